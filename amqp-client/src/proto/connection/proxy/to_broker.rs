//! Passes the events of a proxy's client to the broker.

use std::collections::VecDeque;
use std::fmt::Display;

use amqp_codec::server::{self, Batch, Event, Publish, PublishId};
use amqp_codec::{Method, ReplyCode, channel};

use super::link::{Consumer, Link, Purpose, Request, State};
use super::{Client, Connection, Refusal};
use crate::error::UsageError;
use crate::message::Publication;
use crate::proto::delivery::{DeliveryTag, STREAM_OFFSET, Settle};
use crate::proto::ids::{ChannelId, RequestId};
use crate::proto::queue_types::KnownType;

/// The prefetch of a consumer that has none. RabbitMQ's quorum queues have the same limit.
const DEFAULT_PREFETCH: u16 = 2000;
/// The prefetch of a consumer without acks, which its client cannot notice.
const NO_ACK_PREFETCH: u16 = 256;
/// RabbitMQ takes only a consumer without acks here, on the channel that publishes the requests.
const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

pub(super) fn refusal(error: impl Display) -> Refusal {
    let text = format!("PRECONDITION_FAILED - {error:#}");
    channel::Close::new(ReplyCode::PRECONDITION_FAILED, &text)
}

/// Whether an event has been dealt with, or has to wait.
#[derive(PartialEq)]
enum Progress {
    Done,
    Waits,
}

impl Connection<Option<PublishId>> {
    /// Passes a client's events to the broker, and takes them from the front of `events`. Those of
    /// the whole connection, such as a login, are yours to answer, and are dropped here. `output`
    /// is the batch that the client's socket is writing. Call this even if there are no events.
    ///
    /// A publish for which the broker has no room stays in `events` with all that follows. The
    /// client's connection then stops reading at its `unanswered_max`. While this connection is
    /// blocked, so is [each client that publishes](server::Connection::block).
    ///
    /// - A message that is [too large](Publish::too_large) is nacked. Without confirms it closes the
    ///   client's channel with 406, like all else that this connection refuses to send.
    /// - This connection never stops reading for one client, so prefetch limits are all that holds
    ///   the broker back. A consumer without one gets 2,000, as on RabbitMQ's quorum queues.
    /// - A consumer without acks has acks and a prefetch of 256 on the broker, on a second channel.
    ///   Its messages are acked once the client's socket has taken them.
    pub fn forward(
        &mut self,
        client: &mut Client,
        events: &mut VecDeque<Event<DeliveryTag>>,
        output: &Batch,
    ) {
        match self.blocked() {
            Some(reason) => client.block(&reason.to_string()),
            None => client.unblock(),
        }
        self.with_links(client.id(), |connection, links| {
            while let Some(event) = events.front()
                && connection.pass_on(links, client, event) == Progress::Done
            {
                events.pop_front();
            }
            for link in links {
                // If the client has gone, the broker requeues what it has not been sent.
                if client.is_open() {
                    let unwritten = match link.is_closing() {
                        true => 0,
                        false => client.unwritten(output),
                    };
                    connection.settle_all(link.take_written(unwritten), Settle::Ack);
                }
                if let Err(error) = connection.send_requests(link, client.id()) {
                    link.fail(client, error);
                    // Only the close is left, which fails if the broker's channel has ended.
                    link.has_ended |= connection.send_requests(link, client.id()).is_err();
                }
            }
        });
    }

    fn pass_on(
        &mut self,
        links: &mut Vec<Link>,
        client: &mut Client,
        event: &Event<DeliveryTag>,
    ) -> Progress {
        let channel = event.channel();
        match event {
            _ if channel == server::ChannelId::CONNECTION => {}
            Event::Publish(publish) => match find(links, channel, Purpose::Main) {
                Some(link) => return self.pass_publish(link, client, publish),
                None => client.reject(publish.id),
            },
            Event::Settled {
                outcome,
                method,
                deliveries,
                ..
            } => {
                self.settle_all(
                    deliveries.iter().copied(),
                    Settle::from_client(*outcome, *method),
                );
            }
            Event::Consume { consumer, consume } => {
                let purpose = match consume.no_ack && consume.queue != DIRECT_REPLY_TO {
                    true => Purpose::NoAck,
                    false => Purpose::Main,
                };
                let prefetch = match client.consumer_prefetch(channel) {
                    _ if consume.no_ack => NO_ACK_PREFETCH,
                    0 => DEFAULT_PREFETCH,
                    prefetch => prefetch,
                };
                if purpose == Purpose::NoAck && find(links, channel, purpose).is_none() {
                    links.push(Link::new(channel, purpose));
                }
                if let Some(link) = find(links, channel, purpose) {
                    let id = *consumer;
                    link.ask(consume.clone().into(), Some(Consumer { id, prefetch }));
                }
            }
            Event::Request {
                method: Method::ChannelOpen(_),
                ..
            } => links.push(Link::new(channel, Purpose::Main)),
            Event::Request {
                method: Method::ChannelClose(_),
                ..
            }
            | Event::ChannelClosed { .. } => {
                for link in links.iter_mut().filter(|link| link.channel == channel) {
                    link.has_ended |= link.upstream.is_none() && has_given_up(client, channel);
                    link.close();
                }
            }
            Event::Request { method, .. } => self.pass_request(links, client, channel, method),
            Event::Login(_)
            | Event::Open { .. }
            | Event::Closed(_)
            | Event::Room { .. }
            | Event::Cancelled { .. } => {}
        }
        Progress::Done
    }

    fn pass_request(
        &mut self,
        links: &mut [Link],
        client: &mut Client,
        channel: server::ChannelId,
        method: &Method<'static>,
    ) {
        let has_consumer = |link: &mut Link| match method {
            Method::BasicCancel(cancel) => {
                (link.requests.iter()).any(|it| it.starts_consumer(cancel.consumer_tag.as_bytes()))
            }
            _ => false,
        };
        let purpose = match find(links, channel, Purpose::NoAck).is_some_and(has_consumer) {
            true => Purpose::NoAck,
            false => Purpose::Main,
        };
        let Some(link) = find(links, channel, purpose) else {
            return;
        };

        if let Method::TxCommit(_) = method {
            // Without its settlements, which have ended with the channel, a commit would be partial.
            let Some(commit) = client.take_commit(channel) else {
                return;
            };
            for it in commit.settlements {
                self.settle_all(it.deliveries, Settle::from_client(it.outcome, it.method));
            }
        }
        link.ask(method.clone(), None);
    }

    fn pass_publish(
        &mut self,
        link: &mut Link,
        client: &mut Client,
        publish: &Publish,
    ) -> Progress {
        let upstream = link.upstream.filter(|_| link.is_set_up());
        let Some(Ok(mut view)) = upstream.map(|id| self.channel(id)) else {
            if !has_given_up(client, link.channel) {
                return Progress::Waits;
            }
            client.reject(publish.id);
            return Progress::Done;
        };
        match Publication::try_from(publish).map(|it| view.publish(it, Some(publish.id))) {
            Ok(Ok(Some(_))) => {}
            Ok(Ok(None)) => {
                link.has_unconfirmed = true;
                client.confirm(publish.id);
            }
            Ok(Err(error)) if error.reason.is_temporary() => return Progress::Waits,
            Ok(Err(error)) => link.fail(client, refusal(error)),
            Err(_) if publish.id.number() > 0 => client.reject(publish.id),
            Err(too_large) => link.fail(client, refusal(too_large)),
        }
        Progress::Done
    }

    fn settle_all(&mut self, tags: impl IntoIterator<Item = DeliveryTag>, how: Settle) {
        for tag in tags {
            // If the tag's channel has ended, the broker has requeued the message.
            if let Ok(mut view) = self.channel(tag.channel) {
                let _ = view.settle(tag, how);
            }
        }
    }

    fn send_requests(&mut self, link: &mut Link, client: u64) -> Result<(), Refusal> {
        if !self.is_open() || link.has_ended {
            return Ok(());
        }
        let is_unsent = |request: &&mut Request| request.state == State::Unsent;
        for request in link.requests.iter_mut().filter(is_unsent) {
            let now = self.shared.now;
            if let Some(refusal) = self.links.culprits.refusal_of(&request.method, now) {
                return Err(refusal);
            }
            let id = self.next_request();
            if request.is_suspect && !self.links.start_trial(id) {
                break;
            }

            match link.upstream {
                None => link.upstream = Some(self.open_link(id, client).map_err(refusal)?),
                Some(upstream) => {
                    link.would_miss_messages |= self.cannot_resume(&request.method);
                    self.send_request(upstream, id, request, link.purpose)
                        .map_err(refusal)?;
                }
            }
            request.state = State::Sent(id);
            self.links.client_of_request.insert(id, client);
        }
        Ok(())
    }

    /// Opens a channel for a client, which takes further requests at once.
    fn open_link(&mut self, id: RequestId, client: u64) -> Result<ChannelId, UsageError> {
        let upstream = self.open_channel(id)?;
        let view = self.channel(upstream)?;
        view.channel.use_early(view.shared);
        self.links.client_of_channel.insert(upstream, client);
        Ok(upstream)
    }

    /// Whether the method starts a consumer that [would miss messages](Link::would_miss_messages).
    fn cannot_resume(&self, method: &Method<'_>) -> bool {
        let Method::BasicConsume(consume) = method else {
            return false;
        };
        consume.queue == DIRECT_REPLY_TO
            || consume.arguments.contains_key(STREAM_OFFSET)
            || self.shared.queue_types.type_of(&consume.queue) == KnownType::Stream
    }

    fn send_request(
        &mut self,
        upstream: ChannelId,
        id: RequestId,
        request: &Request,
        purpose: Purpose,
    ) -> Result<(), UsageError> {
        let mut view = self.channel(upstream)?;
        match (request.method.clone(), request.consumer) {
            (Method::BasicConsume(mut consume), Some(consumer)) => {
                consume.no_ack &= purpose != Purpose::NoAck;
                view.consume(id, &consume, Some(consumer.prefetch))
            }
            (method, _) => view.forward(id, method),
        }
    }
}

/// The link for new work of a client's channel.
fn find(links: &mut [Link], channel: server::ChannelId, purpose: Purpose) -> Option<&mut Link> {
    let mut links = links.iter_mut();
    links.find(|link| link.channel == channel && link.purpose == purpose && !link.is_closing())
}

/// Whether the channel has ended, and its client waits for no close-ok. Its work then need not wait
/// for a broker that may never come back.
fn has_given_up(client: &Client, channel: server::ChannelId) -> bool {
    client.channel(channel.number()) != Some(channel)
        && client.awaited(server::ChannelId::CONNECTION).is_none()
}
