//! What a subscription is told, and what it asks for in return.

use std::time::Duration;

use tokio::time::Instant;

use super::delivery_limit::DeliveryLimit;
use super::phase::Trigger;
use super::prefetch::PrefetchEvent;
use super::unacked::{ConsumerKey, Replacements};
use crate::client::topology::facts::Fact;
use crate::declare::QueueType;
use crate::proto::DeliveryTag;

/// Something that has happened to the subscription as a whole, or to one of its consumers.
pub(in crate::client::consume) enum Event<'a> {
    Phase(Trigger),
    Prefetch(PrefetchEvent),

    /// The last subscription to the queue has left messages near their delivery limit.
    DangerInherited,
    /// The first consumer is about to start, and can be replaced later.
    Starting(&'a DeliveryLimit),
    /// The first consumer has started.
    Started(Replacements),
    /// The task has tried to consume on the session with this number.
    Tried(u64),
    /// The task will not try to consume soon, so recovery need not wait for that.
    Postponed,
    /// The messages of a worker in an outage have gone back as failed.
    FailedInOutage(&'a DeliveryLimit),

    /// A consumer has ended, and left unread messages with this highest count.
    UnreadLeft(Option<u64>, &'a DeliveryLimit),
    /// The broker may deliver the messages of this consumer again.
    Interrupted(ConsumerKey),
    /// The next consumer may find another queue of that name.
    AnswersOutdated,
    /// Nothing refers to this consumer any more.
    Forgotten(ConsumerKey),

    /// The reader may also take deliveries from this consumer.
    ReserveGrown(ConsumerKey),
    /// It takes no more from any such consumer.
    ReserveDismissed,

    TypeAnswered(Option<QueueType>),
    StreamAnswered(Fact),
    SingleActiveAnswered,
    /// The broker's answers show that the guard's suspect is none.
    SuspectCleared,
    /// The time of [`probation_end`](super::SubscriptionState::probation_end) has come.
    ProbationDue(Instant),

    /// A worker stops. It wakes the others later, so that its handlers give their messages back
    /// first.
    StopAnnounced,
    /// A stop has waited for the end until its deadline.
    StopOverdue,
}

/// Something that has happened to a delivery of one consumer, or to the reader that wants one.
pub(in crate::client::consume) enum DeliveryEvent<'a> {
    /// The consumer has no delivery now. This and the next three end a
    /// [`hold`](super::SubscriptionState::hold).
    NoneYet,
    /// The consumer will never have another delivery.
    NoneLeft,
    /// The delivery is no longer held, and was not settled.
    Released,
    /// `None` for a requeue, and for a verdict that came too late.
    Settled(Option<Handled>),

    /// A consumer with the guard's prefetch has got a message for the first time.
    Fresh,
    /// The application has settled or dropped a redelivery. Its release must follow.
    RedeliveryOver(DeliveryTag),
    /// The same for an ack to a consumer with the guard's prefetch.
    RedeliveryAcked {
        tag: DeliveryTag,
        held_for: Duration,
        count: u64,
        limit: &'a DeliveryLimit,
    },
    /// The handler of a redelivery has returned, and its worker keeps the message.
    Survived(DeliveryTag),
    /// The application has requeued a message in a way that counts as a failed delivery.
    CountedRequeue,
    /// A message with this count exceeds the client's limit, and stays unacked.
    TooLarge(u64),
    /// The same for a failed message that a worker could not copy.
    Uncopied(u64),
    /// More messages are unsettled than a stream hands out.
    OutgrewStream,
    /// The delivery of a failed commit begins to wait for the next consumer.
    AwaitsSuccessor,
    /// That wait is over.
    AwaitedSuccessor,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::consume) enum Handled {
    Acked,
    Rejected,
}

/// Who has to look at the subscription again.
#[must_use]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::consume) enum Wake {
    Nobody,
    Reader,
    Everybody,
}

/// How to cancel a consumer. An event whose cancel must precede an ack on the wire returns this to
/// its caller, because the task would come too late.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::consume) enum Cancel {
    /// The unread deliveries stay in the buffer.
    KeepingUnread,
    /// The same, but only if the channel has so many unsettled deliveries at this moment.
    IfUnsettled(usize),
    /// Nobody reads any more, so a full buffer is emptied, and cancel-ok can arrive.
    ForGood,
}

impl From<Trigger> for Event<'_> {
    fn from(trigger: Trigger) -> Self {
        Event::Phase(trigger)
    }
}

impl From<PrefetchEvent> for Event<'_> {
    fn from(event: PrefetchEvent) -> Self {
        Event::Prefetch(event)
    }
}
