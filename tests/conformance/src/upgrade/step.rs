//! Steps and their results. Messages are named m1, m2 and so on, and consumers A, B and so on.

use std::time::Duration;

use amqp_codec::{Method, ShortStr};

use super::shape::Setting;
use crate::compare::describe::Details;

/// In milliseconds.
pub(super) const SHORT_TTL: &str = "50";
pub(super) const WAIT: Duration = Duration::from_millis(200);
pub(super) const REPLY_TO: ShortStr<'static> = ShortStr::from_static("amq.rabbitmq.reply-to");

#[derive(Clone, Copy)]
pub(super) enum Step {
    /// Sends the method that is made from the queue's name, and waits for its answer.
    Call(fn(ShortStr<'static>) -> Method<'static>),
    /// Declares the queue with these further settings, and a queue for its dead letters.
    Declare(&'static [Setting]),
    /// Binds the queue to an exchange of this type with this key. Later publishes go there.
    Bind(&'static str, &'static str),
    /// Closes the connection, and opens one with this `frame_max`.
    Reconnect(u32),
    /// Opens a new channel, with transactions instead of confirms.
    Begin,
    /// Publishes so many mandatory messages. Observes which of them are nacked or returned.
    Publish(usize, Form),
    /// Adds a consumer with these arguments. By default, a stream is read from its start.
    Consume(&'static [Setting]),
    /// These two wait for a message, and hold it.
    Receive,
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
    /// Sends a message three times through a queue in which it expires: as a dead letter, or with
    /// [`Way::Ack`] as a copy with the same headers.
    Retry(Way),
    /// Observes the dead letters, if the queue has them: one for each message that is not held.
    ReadDeadLetters,
    /// Deletes the queue, and waits for the cancel of its consumer.
    Delete,
    AwaitDeletion,
    /// Lets more time pass than [`SHORT_TTL`].
    Wait,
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
    Expiring(&'static str),
    /// With these routing keys in turn. Each is also the value of a header.
    Keys(&'static [&'static str]),
    /// With the routing key "copy" in this header alone.
    CopiedBy(&'static str),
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

/// What an application sees at a step, in words that do not depend on names or times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fact {
    Seen(String),
    /// A difference in these leaves both brokers in the same state.
    Inspected(Details),
    /// The scenario ends here, because a message has not come.
    Missing,
    /// The scenario ends here. The text has the method, and the broker's close or silence.
    Refused(String),
}

#[derive(Default)]
pub(super) struct Outcome {
    /// One for each step that was begun.
    pub(super) facts: Vec<Fact>,
    /// The broker's words for a refusal. Other words for the same refusal are no change.
    pub(super) reply_text: String,
}

impl Outcome {
    pub(super) fn describe(&self, fact: &Fact) -> String {
        match fact {
            Fact::Seen(text) => text.clone(),
            Fact::Inspected(_) => "a message arrives".to_owned(),
            Fact::Missing => "the message does not arrive".to_owned(),
            Fact::Refused(answer) => format!("{answer} {}", self.reply_text).trim_end().into(),
        }
    }

    /// Why the scenario has ended early.
    pub(super) fn failure(&self) -> Option<&Fact> {
        let last = self.facts.last();
        last.filter(|fact| matches!(fact, Fact::Missing | Fact::Refused(_)))
    }
}
