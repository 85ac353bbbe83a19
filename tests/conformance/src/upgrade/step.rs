//! The steps of a scenario. Messages are named m1, m2 and so on, and consumers A, B and so on.

use std::time::Duration;

use super::argument::Value;
use super::rules::QueueType;
use super::shape::Setting;

/// In milliseconds.
pub(super) const SHORT_TTL: i64 = 50;
pub(super) const WAIT: Duration = Duration::from_millis(200);
/// How often [`Step::KeepFailing`] gives a message back.
pub(super) const FAILURES_MAX: u32 = 30;
pub(super) const MIB: usize = 1 << 20;
pub(super) const DECLARE: Step = Step::Declare(&[]);
pub(super) const CONSUME: Step = Step::Consume(Consumer::Ordinary);

#[derive(Clone, Copy)]
pub(super) enum Step {
    /// Declares the queue with these further settings, and a queue for its dead letters.
    Declare(&'static [Setting]),
    /// Declares the queue with [`SHORT_TTL`] in place of its own TTL.
    DeclareWithShortTtl,
    /// Declares the queue again, with this type.
    DeclareAs(QueueType),
    /// Declares an exchange without bindings. Later publishes go there.
    DeclareExchange,
    /// Binds the queue to an exchange of this type with this key. Later publishes go there.
    Bind(&'static str, &'static str),
    /// Declares this exchange passively.
    CheckExchange(&'static str),
    /// Closes the connection, and opens another.
    Reconnect {
        frame_max: u32,
    },
    /// Observes the `channel_max` that the broker has proposed. Opens no channel, because other
    /// programs may need them.
    ReadChannelMax,
    /// Opens a new channel, with transactions instead of confirms.
    Begin,
    Commit,
    Rollback,
    /// Sets the prefetch limit of each later consumer.
    Prefetch(u16),
    /// Sets one prefetch limit for all consumers of the channel.
    GlobalPrefetch(u16),
    /// Publishes so many mandatory messages. Observes which of them are nacked or returned.
    Publish(usize, Form),
    /// Publishes so many empty messages at once. Only for a transaction, which has no confirms.
    PublishEmpty(usize),
    /// Publishes a message whose body has an empty frame between two others.
    PublishWithEmptyFrame,
    Consume(Consumer),
    /// Adds a consumer for direct replies.
    ConsumeReplies,
    /// Cancels consumer A.
    Cancel,
    /// Waits for a delivery, and holds it.
    Receive,
    /// Gets a message, and holds it.
    Get,
    /// Observes the properties and headers of the last message.
    Inspect,
    /// Receives and acks so many messages, one by one. Observes their order.
    Work(usize),
    /// Observes and holds all that the queue delivers without a further step.
    Collect,
    Settle(Way),
    /// Gives a message back each time it comes. Observes how that ends.
    KeepFailing(Way),
    /// Sends a message three times through a queue in which it expires, as a dead letter.
    RetryByRejecting,
    /// Does the same by publishing a copy with the same headers, and acking the message.
    RetryByCopying,
    /// Observes the dead letters, if the queue has them: one for each message that is not held.
    ReadDeadLetters,
    /// Observes how many messages are purged.
    Purge,
    /// Deletes the queue, and waits for the cancel of its consumer.
    Delete,
    AwaitDeletion,
    /// Lets more time pass than [`SHORT_TTL`].
    Wait,
}

/// What a consumer asks for. Without an offset, a stream is read from its start.
#[derive(Clone, Copy)]
pub(super) enum Consumer {
    Ordinary,
    WithoutAcks,
    Priority(i64),
    /// In milliseconds.
    Timeout(i64),
    Offset(Value),
}

/// What a message is like. Each is persistent and small, unless its form says otherwise.
#[derive(Clone, Copy)]
pub(super) enum Form {
    Plain,
    /// Without any property.
    Bare,
    /// With the usual properties, and headers of the usual types.
    Full,
    Bytes(usize),
    /// With these in turn. 0 stands for none.
    Priorities(&'static [u8]),
    /// After so many milliseconds.
    Expiring(i64),
    /// With these routing keys in turn. Each is also the value of a header.
    Keys(&'static [&'static str]),
    /// With the routing key "copy" in this header alone.
    CopiedBy(&'static str),
    /// With "copy" and so many other routing keys in this header.
    CopiedWithOthers(&'static str, usize),
    /// With a time in `x-opt-delivery-time` that is a day ahead.
    DueTomorrow,
    Request,
    /// To the `reply_to` of the last message.
    Reply,
}

/// How a consumer settles what it holds. All but the first two ways requeue it.
#[derive(Clone, Copy)]
pub(super) enum Way {
    Ack,
    Discard,
    Reject,
    Nack,
    Recover,
    /// It closes its channel, and consumes on a new one.
    Close,
}

/// What the result of a step is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Observation {
    Confirms,
    Deliveries,
    DeadLetters,
    Count,
}

impl Step {
    /// The steps that are not named here observe deliveries, or have no result of their own.
    pub(super) fn observation(self) -> Observation {
        match self {
            Self::Publish(..) | Self::PublishWithEmptyFrame => Observation::Confirms,
            Self::ReadDeadLetters => Observation::DeadLetters,
            Self::Purge | Self::ReadChannelMax => Observation::Count,
            _ => Observation::Deliveries,
        }
    }

    /// Whether it publishes a message of a mebibyte or more.
    pub(super) fn is_large(self) -> bool {
        matches!(self, Self::Publish(_, Form::Bytes(MIB..)))
    }
}
