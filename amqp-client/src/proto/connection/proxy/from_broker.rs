//! Passes what the broker sends to a proxy's client.

use amqp_codec::server::{Delivered, Message, PublishId};
use amqp_codec::{Method, ReplyCode, channel};

use super::link::{Link, Purpose, Unwritten};
use super::to_broker::refusal;
use super::{Client, Connection, Refusal};
use crate::error::{CloseCause, Initiator, RequestError};
use crate::proto::delivery::STREAM_OFFSET;
use crate::proto::event::{Event, Reply};
use crate::proto::forward::lost_broker;
use crate::proto::ids::{ConsumerId, RequestId};

impl Connection<Option<PublishId>> {
    /// Passes an event to [its client](Self::client_of): a reply, a refusal, a confirm, a return, a
    /// delivery or a cancel. Each message passes through `edit`, which may be
    /// [`identity`](std::convert::identity).
    ///
    /// A delivery that finds the client's `output_max` reached closes that client's connection with
    /// 506. The broker then requeues its unacked messages.
    pub fn forward_back(
        &mut self,
        client: &mut Client,
        event: Event<Option<PublishId>>,
        edit: impl FnMut(Message) -> Message,
    ) {
        let closed = self.closed().cloned();
        let culprit = closed
            .as_ref()
            .and_then(|closed| self.links.culprit(closed));
        if let Event::Reply(request, _) = &event {
            match (self.forwarded_request(*request), closed) {
                (Some((_, method)), Some(closed)) if culprit == Some(*request) => {
                    let method = method.clone();
                    self.links.culprits.add(method, &closed, self.shared.now);
                }
                (Some((_, Method::QueueDelete(delete))), _) => {
                    let queue = delete.queue.clone();
                    self.links.culprits.forget_queue(&queue);
                }
                _ => {}
            }
            self.links.client_of_request.remove(request);
        }
        self.with_links(client.id(), |_, links| {
            pass_back(links, client, event, culprit, edit)
        });
    }
}

fn pass_back(
    links: &mut [Link],
    client: &mut Client,
    event: Event<Option<PublishId>>,
    culprit: Option<RequestId>,
    edit: impl FnMut(Message) -> Message,
) {
    let is_for = |link: &Link| match &event {
        Event::Reply(request, _) => link.request(*request).is_some(),
        event => link.upstream.is_some() && link.upstream == event.channel(),
    };
    let Some(link) = links.iter_mut().find(|link| is_for(link)) else {
        return;
    };
    let channel = link.channel;
    let was_closing = link.is_closing();
    link.receive(client, event, culprit, edit);

    let is_over = |link: &Link| link.channel != channel || link.has_ended;
    if was_closing && links.iter().all(is_over) {
        let close_ok = Reply::Method(channel::CloseOk {}.into());
        close_ok.forward(client, channel, std::convert::identity);
    }
}

impl Link {
    fn receive(
        &mut self,
        client: &mut Client,
        event: Event<Option<PublishId>>,
        culprit: Option<RequestId>,
        mut edit: impl FnMut(Message) -> Message,
    ) {
        let consumer_of = |ConsumerId(request)| Some(self.request(request)?.consumer?.id);
        match event {
            Event::Settled(_, Some(publish), outcome) => outcome.forward(client, publish, edit),
            Event::Returned(_, returned) => {
                let message = edit((&returned.publication).into());
                client.return_on(self.channel, returned.code, &message);
            }
            // The close requeues it.
            Event::Delivered(..) if self.is_closing() => {}
            Event::Delivered(consumer, delivery) => {
                let consumer = consumer_of(consumer);
                let body_len = delivery.body().len();
                self.would_miss_messages |= delivery.header(STREAM_OFFSET).is_some();
                match consumer.map(|to| delivery.forward(client, to, edit)) {
                    Some(Delivered::Settled(tag)) if self.purpose == Purpose::NoAck => {
                        self.unwritten.push_back(Unwritten { tag, body_len });
                    }
                    Some(Delivered::NoRoom(_)) => {
                        let text = "too many bytes wait to be read: set a lower prefetch";
                        client.fail(self.channel, ReplyCode::RESOURCE_ERROR, text);
                    }
                    Some(Delivered::Unsettled | Delivered::Settled(_) | Delivered::Gone(_))
                    | None => {}
                }
            }
            Event::MessageTooLarge(.., too_large) => self.fail(client, refusal(too_large)),
            Event::ConsumerCancelled(_, consumer, _) => {
                if let Some(consumer) = consumer_of(consumer) {
                    client.cancel(consumer);
                }
                self.requests.retain(|request| !request.has_id(consumer.0));
            }
            Event::Reply(request, Ok(reply)) => self.reply(client, request, reply, edit),
            Event::ChannelClosed(_, closed, _) => match &closed.cause {
                Some(CloseCause::Connection(_)) => self.lose(client),
                // The reply to the close follows.
                _ if closed.initiator == Initiator::Client => {}
                _ => self.end(client, (&*closed).into()),
            },
            Event::Reply(request, Err(RequestError::ConnectionClosed { closed, .. })) => {
                match culprit == Some(request) {
                    true => self.end(client, (&*closed).into()),
                    // If the link is closing, no other event tells of the loss.
                    false if self.is_closing() => self.lose(client),
                    false => {}
                }
            }
            Event::Reply(_, Err(RequestError::ChannelClosed { closed, .. })) => {
                self.end(client, (&*closed).into())
            }
            // Without the broker's close-ok, the last publishes may not have arrived.
            Event::Reply(_, Err(_)) if self.is_closing() => self.end(client, lost_broker()),
            Event::Reply(_, Err(error)) => self.fail(client, refusal(error)),
            Event::Settled(_, None, _)
            | Event::Opened
            | Event::HandshakeFailed(_)
            | Event::Closed(_)
            | Event::Blocked(_)
            | Event::Unblocked
            | Event::Recovering(..)
            | Event::LateCancelOk(_)
            | Event::LateChannelError(..) => {}
        }
    }

    fn reply(
        &mut self,
        client: &mut Client,
        request: RequestId,
        reply: Reply,
        edit: impl FnMut(Message) -> Message,
    ) {
        let consumer = self.request(request).and_then(|request| request.consumer);
        self.answered(request);
        match consumer {
            Some(consumer) => client.accept_consumer(consumer.id),
            // The client's close-ok waits for both links of its channel.
            None if self.has_ended => {}
            None => reply.forward(client, self.channel, edit),
        }
    }

    /// Refuses the client's channel, after the broker's has ended.
    fn end(&mut self, client: &mut Client, refusal: Refusal) {
        self.fail(client, refusal);
        self.has_ended = true;
    }

    fn lose(&mut self, client: &mut Client) {
        if !self.can_be_restored() {
            self.end(client, lost_broker());
        }
    }
}
