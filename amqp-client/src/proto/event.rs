//! The events that the connection state machine reports to its *owner*, the code that drives it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{Method, MethodId, ShortStr};

use super::delivery::{Delivery, DeliveryTag};
use super::ids::{ChannelId, ConsumerId, PublishId, RequestId};
use crate::counts::Counts;
use crate::error::{Closed, HandshakeError, MessageTooLarge, RequestError};
use crate::outcome::{Outcome, Returned};

/// Something that happened on the connection.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<P> {
    /// The handshake is complete: the connection is open.
    Opened,
    /// The handshake failed, and the connection has ended. No [`Event::Closed`] follows.
    HandshakeFailed(HandshakeError),
    /// The connection has ended. This event comes after the events of all its publishes, requests and channels.
    Closed(Arc<Closed>),
    /// The broker has blocked the connection (connection.blocked). Publishes are refused until it unblocks the
    /// connection.
    Blocked(ShortStr<'static>),
    /// The broker has unblocked the connection.
    Unblocked,
    /// A channel has ended, whichever side closed it. This event comes after the events of the channel's publishes and
    /// requests, but the reply to a close request may still follow. The [`Counts`] cover all publishes that the channel
    /// made in confirm mode.
    ChannelClosed(ChannelId, Arc<Closed>, Counts),
    /// A request has received its reply or has failed.
    Reply(RequestId, Result<Reply, RequestError>),
    /// The outcome of a publish in confirm mode is known. `P` is the value that the caller attached to the publish.
    /// This event is omitted if [`PublishData::wants_event`](super::PublishData::wants_event) returns `false`.
    Settled(PublishId, P, Outcome),
    /// The broker returned a message that belongs to no publish in flight.
    Returned(ChannelId, Box<Returned>),
    /// A message has arrived for a consumer. Pending events are returned in this order: [`Event::Settled`], deliveries,
    /// and all other events. A delivery can therefore come before the reply to its consumer's basic.consume.
    Delivered(ConsumerId, Delivery),
    /// basic.recover was sent. The deliveries with these tags can no longer be settled, and will be delivered again.
    /// That includes those whose settlement still waited for a commit or rollback: it is not sent.
    /// The tags are sorted. A direct reply can have one of them too, but is not redelivered.
    Recovering(ChannelId, Vec<u64>),
    /// The server cancelled the consumer with this tag, for example because its queue was deleted.
    ConsumerCancelled(ChannelId, ConsumerId, ShortStr<'static>),
    /// The server has answered the cancel of this consumer after the request had
    /// [timed out](RequestError::TimedOut). No more messages arrive for the consumer.
    LateCancelOk(ConsumerId),
    /// The server has closed a channel that the program was closing at the same time, for example
    /// because its last publish named a missing exchange. This reason replaces the one in the
    /// earlier [`Event::ChannelClosed`].
    LateChannelError(ChannelId, Arc<Closed>),
    /// A message for a consumer exceeds the limits, and its body is skipped. It counts towards the
    /// prefetch limit until the channel closes, unless you settle it with this tag.
    MessageTooLarge(ConsumerId, DeliveryTag, Box<MessageTooLarge>),
}

impl<P> Event<P> {
    fn too_large(consumer: ConsumerId, delivery: &Delivery) -> Self {
        Event::MessageTooLarge(consumer, delivery.tag(), Box::new(delivery.to_too_large()))
    }
}

/// Events that the owner has not polled yet.
#[derive(Debug)]
pub(super) struct Events<P> {
    /// The publishes whose outcome is known. The owner takes them before all other events, so that a channel's outcomes
    /// are reported before the end of that channel.
    settled: VecDeque<(PublishId, P)>,
    /// The deliveries for consumers. The owner takes them before the events in `other`, so that a consumer's deliveries
    /// are reported before the end of that consumer.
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

    pub(super) fn timed_out(&mut self, request: RequestId, method: MethodId, after: Duration) {
        let error = RequestError::TimedOut { method, after };
        self.push_back(Event::Reply(request, Err(error)));
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.settled.is_empty() && self.delivered.is_empty() && self.other.is_empty()
    }

    /// Moves the settled publishes to the end of `taken`.
    pub(super) fn take_settled(&mut self, taken: &mut VecDeque<(PublishId, P)>) {
        move_all(&mut self.settled, taken);
    }

    pub(super) fn settled_len(&self) -> usize {
        self.settled.len()
    }

    /// Removes and returns the next settled publish.
    pub(super) fn next_settled(&mut self) -> Option<(PublishId, P)> {
        self.settled.pop_front()
    }

    /// Turns the deliveries that are too large into other events.
    pub(super) fn set_too_large_apart(&mut self) {
        let too_large = (self.delivered.iter()).filter(|(_, delivery)| delivery.is_too_large());
        for (consumer, delivery) in too_large.rev() {
            self.other.push_front(Event::too_large(*consumer, delivery));
        }
        self.delivered
            .retain(|(_, delivery)| !delivery.is_too_large());
    }

    /// Moves the deliveries to the end of `taken`.
    pub(super) fn take_delivered(&mut self, taken: &mut VecDeque<(ConsumerId, Delivery)>) {
        move_all(&mut self.delivered, taken);
    }

    /// Removes and returns the next event other than [`Event::Settled`].
    #[inline]
    pub(super) fn pop_front(&mut self) -> Option<Event<P>> {
        match self.delivered.pop_front() {
            Some((consumer, delivery)) if delivery.is_too_large() => {
                Some(Event::too_large(consumer, &delivery))
            }
            Some((consumer, delivery)) => Some(Event::Delivered(consumer, delivery)),
            None => self.other.pop_front(),
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.settled.len() + self.delivered.len() + self.other.len()
    }
}

#[inline]
fn move_all<T>(from: &mut VecDeque<T>, to: &mut VecDeque<T>) {
    match to.is_empty() {
        true => std::mem::swap(from, to),
        false => to.append(from),
    }
}

/// The reply to a request.
#[derive(Debug)]
#[non_exhaustive]
pub enum Reply {
    /// The method with which the server replied.
    Method(Method<'static>),
    /// The channel requested with [`open_channel`](super::Connection::open_channel) is now open.
    Channel(ChannelId),
    /// The transaction was committed. The list holds the messages that the broker returned during the transaction.
    Committed(Vec<Returned>),
    /// The transaction was rolled back. The list holds the messages that the broker returned during the transaction.
    RolledBack(Vec<Returned>),
    /// The reply to basic.get. It holds the message and the number of messages left in the queue, or `None` if the
    /// queue was empty.
    Got(Option<(Delivery, u32)>),
}
