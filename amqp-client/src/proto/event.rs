//! The events of the state machine.

use std::collections::VecDeque;
use std::sync::Arc;

use amqp_codec::{Method, ShortStr};

use super::delivery::Delivery;
use super::ids::{ChannelId, ConsumerId, PublishId, RequestId};
use crate::counts::Counts;
use crate::error::{Closed, HandshakeError, RequestError};
use crate::outcome::{Outcome, Returned};

/// Something that happened on the connection.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<P> {
    /// The handshake is complete: the connection is open.
    Opened,
    /// The handshake failed, and the connection has ended.
    HandshakeFailed(HandshakeError),
    /// The connection has ended. The events of all its publishes, requests and channels came before this one.
    Closed(Arc<Closed>),
    /// The broker has blocked the connection (connection.blocked). Publishes are refused until it unblocks the
    /// connection.
    Blocked(ShortStr<'static>),
    /// The broker has unblocked the connection.
    Unblocked,
    /// A channel ended, by either side. The events of its publishes and requests came before this one, but the reply to
    /// a close may follow. The counts are those of all its publishes in confirm mode.
    ChannelClosed(ChannelId, Arc<Closed>, Counts),
    /// A request has its reply, or failed.
    Reply(RequestId, Result<Reply, RequestError>),
    /// A publish in confirm mode has its outcome. `P` is the value that the connection's owner stored with the publish.
    /// There is no such event if [`PublishData::wants_event`](super::PublishData::wants_event) is `false`.
    Settled(PublishId, P, Outcome),
    /// The broker returned a message that belongs to no publish in flight.
    Returned(ChannelId, Box<Returned>),
    /// A message for a consumer. Among the events from the same input, [`Event::Settled`] comes first, then deliveries,
    /// then the rest. A delivery can therefore come before the reply to its basic.consume.
    Delivered(ConsumerId, Delivery),
    /// basic.recover was sent. The deliveries with these tags can no longer be settled, and will be delivered again.
    /// The tags are sorted.
    Recovering(ChannelId, Vec<u64>),
    /// The server cancelled the consumer with this tag, for example because its queue was deleted.
    ConsumerCancelled(ChannelId, ConsumerId, ShortStr<'static>),
}

/// Events that the owner has not polled yet.
#[derive(Debug)]
pub(super) struct Events<P> {
    /// Publishes that have their outcomes. The owner takes them before all other events, so that the end of a channel
    /// comes after its publishes.
    settled: VecDeque<(PublishId, P)>,
    /// Messages for consumers. They too come before the other events, so that the end of a consumer comes after its
    /// messages.
    delivered: VecDeque<(ConsumerId, Delivery)>,
    other: VecDeque<Event<P>>,
}

impl<P> Events<P> {
    pub(super) fn new() -> Self {
        Events {
            settled: VecDeque::new(),
            delivered: VecDeque::new(),
            other: VecDeque::new(),
        }
    }

    #[inline]
    pub(super) fn settled(&mut self, id: PublishId, data: P) {
        self.settled.push_back((id, data));
    }

    #[inline]
    pub(super) fn delivered(&mut self, consumer: ConsumerId, delivery: Delivery) {
        self.delivered.push_back((consumer, delivery));
    }

    pub(super) fn push_back(&mut self, event: Event<P>) {
        self.other.push_back(event);
    }

    pub(super) fn extend(&mut self, events: impl IntoIterator<Item = Event<P>>) {
        self.other.extend(events);
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.settled.is_empty() && self.delivered.is_empty() && self.other.is_empty()
    }

    /// Swaps the settled publishes with `taken`, which is empty.
    pub(super) fn take_settled(&mut self, taken: &mut VecDeque<(PublishId, P)>) {
        debug_assert!(
            taken.is_empty(),
            "the owner must empty `taken` before it takes more publishes"
        );
        std::mem::swap(&mut self.settled, taken);
    }

    /// The next settled publish.
    pub(super) fn next_settled(&mut self) -> Option<(PublishId, P)> {
        self.settled.pop_front()
    }

    /// Swaps the messages for consumers with `taken`, which is empty.
    pub(super) fn take_delivered(&mut self, taken: &mut VecDeque<(ConsumerId, Delivery)>) {
        debug_assert!(
            taken.is_empty(),
            "the owner must empty `taken` before it takes more deliveries"
        );
        std::mem::swap(&mut self.delivered, taken);
    }

    /// The next event that is not a settled publish.
    #[inline]
    pub(super) fn pop_front(&mut self) -> Option<Event<P>> {
        match self.delivered.pop_front() {
            Some((consumer, delivery)) => Some(Event::Delivered(consumer, delivery)),
            None => self.other.pop_front(),
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.settled.len() + self.delivered.len() + self.other.len()
    }
}

/// The reply to a request.
#[derive(Debug)]
#[non_exhaustive]
pub enum Reply {
    /// The synchronous reply.
    Method(Method<'static>),
    /// The channel that [`open_channel`](super::Connection::open_channel) asked for is open.
    Channel(ChannelId),
    /// The transaction is committed. These are its returned messages.
    Committed(Vec<Returned>),
    /// The transaction is rolled back. These are its returned messages.
    RolledBack(Vec<Returned>),
    /// The reply to basic.get: the message and how many the queue still has, or `None` if the queue was empty.
    Got(Option<(Delivery, u32)>),
}
