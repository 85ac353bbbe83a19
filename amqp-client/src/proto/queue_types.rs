//! What the declarations of a connection tell about the types of its queues.

use std::collections::BTreeMap;

use amqp_codec::{ShortStr, queue};

/// Beyond this number, the type of some queue becomes unknown again.
const MAX_QUEUES: usize = 4096;

/// Whether a queue is a quorum queue. A later variant calls for more care than an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum IsQuorum {
    #[default]
    No,
    Unknown,
    Yes,
}

impl IsQuorum {
    /// What holds if the broker accepts this declaration.
    pub(super) fn after(declare: &queue::Declare<'_>) -> IsQuorum {
        match declare.arguments.get_str("x-queue-type") {
            Some("quorum") => IsQuorum::Yes,
            // The broker compares nothing, and a wrong `No` could cost acks.
            _ if declare.passive => IsQuorum::Unknown,
            Some("classic" | "stream") => IsQuorum::No,
            _ if !declare.durable || declare.exclusive || declare.auto_delete => IsQuorum::No,
            // The default type of the virtual host applies.
            _ => IsQuorum::Unknown,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct QueueTypes(BTreeMap<ShortStr<'static>, IsQuorum>);

impl QueueTypes {
    pub(super) fn get(&self, queue: &ShortStr<'_>) -> Option<IsQuorum> {
        self.0.get(queue.as_bytes()).copied()
    }

    pub(super) fn is_quorum(&self, queue: &ShortStr<'_>) -> IsQuorum {
        self.get(queue).unwrap_or(IsQuorum::Unknown)
    }

    pub(super) fn set(&mut self, queue: &ShortStr<'_>, is_quorum: IsQuorum) {
        if self.0.len() == MAX_QUEUES && self.get(queue).is_none() {
            self.0.pop_first();
        }
        self.0.insert(queue.clone().into_owned(), is_quorum);
    }
}
