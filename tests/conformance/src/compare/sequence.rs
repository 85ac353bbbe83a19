//! What a sequence is made of. Nothing here knows what a broker answers.

use amqp_codec::basic::Properties;
use amqp_codec::{Method, ShortStr, basic, queue};

pub(super) use crate::wire::shorthand::{method, short};

pub(super) type Name = ShortStr<'static>;

/// The queue name of direct reply-to.
pub(super) const REPLY_QUEUE: Name = Name::from_static("amq.rabbitmq.reply-to");

/// How a client sets up its channel, each time that it opens it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Plain,
    Confirms,
    Transactions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueueType {
    Classic,
    Quorum,
    Stream,
}

impl QueueType {
    pub(super) fn of(declare: &queue::Declare<'_>) -> Self {
        match declare.arguments.get_str("x-queue-type") {
            Some("quorum") => Self::Quorum,
            Some("stream") => Self::Stream,
            _ => Self::Classic,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Sequence {
    /// Each client has a connection with one channel. The last client only watches streams.
    pub(super) clients: Vec<Mode>,
    pub(super) queues: Vec<Queue>,
    pub(super) steps: Vec<Step>,
}

impl Sequence {
    pub(super) fn queue_named(&self, name: &Name) -> Option<usize> {
        self.queues.iter().position(|queue| queue.name == *name)
    }

    /// Whether dead letters of one queue can reach another, directly or through further queues.
    pub(super) fn feeds(&self, from: usize, to: usize) -> bool {
        std::iter::successors(self.queues[to].source, |&queue| self.queues[queue].source)
            .take(self.queues.len())
            .any(|source| source == from)
    }
}

/// What holds for a name in the whole sequence, whichever type its queue has.
#[derive(Debug, Clone)]
pub(super) struct Queue {
    pub(super) name: Name,
    /// The client that declares it.
    pub(super) home: usize,
    /// The client that gets a message from it, when a step has nothing to settle.
    pub(super) getter: usize,
    /// The queue that sends its dead letters here. Two ways into a queue would race, so there is
    /// at most one source, and a queue that has one is not bound to the exchanges of the clients.
    pub(super) source: Option<usize>,
}

#[derive(Debug, Clone)]
pub(super) struct Step {
    /// Its place in the whole sequence, from 1.
    pub(super) number: usize,
    pub(super) client: usize,
    /// The queue that it was made for.
    pub(super) queue: usize,
    /// A queue that is declared first, if it does not exist.
    pub(super) needs: Option<queue::Declare<'static>>,
    pub(super) action: Action,
    pub(super) trial: Option<Trial>,
}

impl Step {
    /// The argument to which it gives a new value, if it declares its queue a second time.
    pub(super) fn changed_argument(&self) -> Option<String> {
        let (Action::Send(Method::QueueDeclare(second)), Some(first)) = (&self.action, &self.needs)
        else {
            return None;
        };
        let mut arguments = second.arguments.iter();
        let changed =
            arguments.find(|(key, value)| first.arguments.get(key).as_ref() != Some(value));
        changed.map(|(key, _)| key.to_string())
    }
}

/// A few steps that try one edge value, with names of their own. A trial ends at a refusal or a
/// difference, and the sequence goes on with the next trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Trial {
    pub(super) number: usize,
    /// The argument or field that has the value.
    pub(super) subject: &'static str,
    /// Without these features, the whole trial is left out.
    pub(super) features: &'static [&'static str],
}

/// The subjects of the trials that put a name into some field.
#[rustfmt::skip]
pub(super) const ODD_NAMES: [&str; 7] =
    ["name", "long-name", "empty-name", "reply-queue", "reply-address", "made-queue", "made-tag"];

impl Trial {
    /// Whether these moves, in words, have its value. A name or a type cannot be left out.
    pub(super) fn is_sent_in(self, moves: &[String]) -> bool {
        ODD_NAMES.contains(&self.subject)
            || self.subject == "exchange-type"
            || moves.iter().any(|text| text.contains(self.subject))
    }
}

/// `pick` chooses among what the clients have when the step is played. If they have nothing, a
/// settlement gets a message first, and other steps are left out.
#[derive(Debug, Clone)]
pub(super) enum Action {
    Send(Method<'static>),
    Publish(Box<Message>),
    /// Publishes the last delivery of a channel, with the headers that the broker has added.
    Republish {
        queue: Name,
    },
    Cancel {
        pick: usize,
    },
    Settle {
        pick: usize,
        how: Settlement,
    },
}

#[derive(Debug, Clone, Default)]
pub(super) struct Message {
    pub(super) publish: basic::Publish<'static>,
    pub(super) properties: Properties<'static>,
    pub(super) body: Vec<u8>,
}

impl Message {
    /// The properties that mean nothing to a broker.
    pub(super) fn free_texts<'p>(
        properties: &'p mut Properties<'static>,
    ) -> [&'p mut Option<Name>; 8] {
        [
            &mut properties.content_type,
            &mut properties.content_encoding,
            &mut properties.correlation_id,
            &mut properties.reply_to,
            &mut properties.message_id,
            &mut properties.kind,
            &mut properties.app_id,
            &mut properties.cluster_id,
        ]
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Settlement {
    Ack { multiple: bool },
    Nack { multiple: bool, requeue: bool },
    Reject { requeue: bool },
}
