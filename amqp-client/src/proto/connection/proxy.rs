//! Opens a channel for each channel of a proxy's clients, and remembers whose it is.
//!
//! ```text
//!   server::Event --forward--> Link --requests, publishes, settlements--> broker
//!   server::Connection <--forward_back-- Link <--Event-- broker
//! ```

use std::collections::HashMap;

use amqp_codec::server::{self, PublishId};
use amqp_codec::{Method, channel};

use self::culprits::Culprits;
use self::link::{Link, Purpose};
use super::Connection;
use crate::error::Closed;
use crate::proto::event::Event;
use crate::proto::forward::Client;
use crate::proto::ids::{ChannelId, RequestId};

mod culprits;
mod from_broker;
mod link;
mod to_broker;

type Refusal = channel::Close<'static>;

/// The links of all clients. A client is known by its [id](server::Connection::id).
#[derive(Default)]
pub(super) struct Links {
    by_client: HashMap<u64, Vec<Link>>,
    client_of_channel: HashMap<ChannelId, u64>,
    client_of_request: HashMap<RequestId, u64>,
    /// The last suspect that was sent. Suspects go one at a time, so that the next close of the
    /// connection tells which is guilty.
    on_trial: Option<RequestId>,
    /// The request for which the broker has closed this connection, once that has been looked for.
    culprit: Option<Option<RequestId>>,
    culprits: Culprits,
}

impl Links {
    /// Returns false if another suspect has not been answered yet.
    fn start_trial(&mut self, request: RequestId) -> bool {
        let is_free = (self.on_trial).is_none_or(|id| !self.client_of_request.contains_key(&id));
        if is_free {
            self.on_trial = Some(request);
        }
        is_free
    }

    /// The suspect on trial, or the only request with the method that the broker has named.
    fn culprit(&mut self, closed: &Closed) -> Option<RequestId> {
        *self.culprit.get_or_insert_with(|| {
            let links = self.by_client.values().flatten();
            let requests = links.flat_map(|link| &link.requests);
            let suspects: Vec<_> = requests.filter_map(|it| it.suspected_by(closed)).collect();
            match suspects[..] {
                [only] if closed.method.is_some() => Some(only),
                _ => self.on_trial.filter(|id| suspects.contains(id)),
            }
        })
    }
}

/// # In a proxy
///
/// These calls let the clients of a proxy share this connection. They need the feature `server`.
/// Accept each client with [`Config::proxy`](server::Config::proxy) and an
/// [id](server::Connection::accept_with_id) of its own. Then, after each input, write and timeout:
///
/// 1. Give each client's events to [`forward`](Self::forward).
/// 2. Ask [`client_of`](Self::client_of) for each event of this connection, and give the event to
///    [`forward_back`](Self::forward_back) with that client.
/// 3. Keep a client until it has no [`forwarded_requests`](Self::forwarded_requests). Answer its
///    connection.close then, too.
/// 4. When this connection has ended, let a new one [`take_over`](Self::take_over).
impl Connection<Option<PublishId>> {
    /// The id of the client that an event is for. `None` for an event of the whole connection, or
    /// of a channel that you have opened yourself.
    pub fn client_of(&self, event: &Event<Option<PublishId>>) -> Option<u64> {
        let client = match event {
            Event::Reply(request, _) => self.links.client_of_request.get(request),
            event => self.links.client_of_channel.get(&event.channel()?),
        };
        client.copied()
    }

    /// The forwarded request that a reply answers, and the client's channel for it. Ask before
    /// [`forward_back`](Self::forward_back).
    pub fn forwarded_request(
        &self,
        request: RequestId,
    ) -> Option<(server::ChannelId, &Method<'static>)> {
        let client = self.links.client_of_request.get(&request)?;
        let mut links = self.links.by_client.get(client)?.iter();
        links.find_map(|link| Some((link.channel, &link.request(request)?.method)))
    }

    /// A client's requests that wait for the broker, and those that are still in effect: each
    /// channel.open and basic.consume, for example, until the broker has ended that channel or
    /// consumer.
    pub fn forwarded_requests(&self, client: u64) -> impl Iterator<Item = &Method<'static>> {
        let links = self.links.by_client.get(&client).into_iter().flatten();
        links.flat_map(Link::methods)
    }

    /// Makes a request of the proxy's own, on a channel of its own, at the next
    /// [`forward`](Self::forward) for this client. It counts as a request of the client, which gets
    /// neither the reply nor a refusal.
    pub fn call_for(&mut self, client: u64, method: Method<'static>) {
        let mut link = Link::new(server::ChannelId::CONNECTION, Purpose::OwnCall);
        link.ask(method, None);
        link.close();
        self.links.by_client.entry(client).or_default().push(link);
    }

    /// Takes the clients of a connection that has ended, and whose events have all been handled.
    /// Once this one is open, it restores their channels, modes and consumers, and repeats their
    /// unanswered requests. The broker delivers their unacked messages again.
    ///
    /// By then, [`forward_back`](Self::forward_back) has nacked each unconfirmed publish, and has
    /// closed the connection of each client that cannot go on:
    ///
    /// - With the broker's error, if a request of the client has caused it. If the error fits
    ///   several requests, those are repeated one at a time, which may cost another connection. For
    ///   five minutes, the same request for a queue or exchange then gets that error without
    ///   reaching the broker, unless a client deletes its queue. If the broker denies transient
    ///   queues, that holds for each such queue.
    /// - With 320, if the client has a channel that has transactions, reads a stream or direct
    ///   replies, or has published without confirms since its last reply. Nothing else could tell
    ///   the client what was lost.
    pub fn take_over(&mut self, ended: Self) {
        let closed = ended.closed().cloned();
        self.links.by_client = ended.links.by_client;
        self.links.culprits = ended.links.culprits;
        for link in self.links.by_client.values_mut().flatten() {
            link.start_anew(closed.as_deref());
        }
    }

    /// Runs `step` on the links of a client, which must be apart from `self` meanwhile.
    fn with_links(&mut self, client: u64, step: impl FnOnce(&mut Self, &mut Vec<Link>)) {
        let mut links = self.links.by_client.remove(&client).unwrap_or_default();
        step(self, &mut links);

        for link in links.extract_if(.., |link| link.has_ended) {
            if let Some(upstream) = &link.upstream {
                self.links.client_of_channel.remove(upstream);
            }
            for request in link.unanswered() {
                self.links.client_of_request.remove(&request);
            }
        }
        if !links.is_empty() {
            self.links.by_client.insert(client, links);
        }
    }
}
