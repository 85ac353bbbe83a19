//! What the declarations of a connection tell about the types of its queues.

use std::collections::BTreeMap;

use amqp_codec::{ShortStr, queue};

use crate::declare::{QueueType, checked};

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
        match checked::queue_type(declare) {
            Some(QueueType::Quorum) => IsQuorum::Yes,
            // The broker does not check a passive one, and a wrong `No` could cost acks.
            Some(_) if !declare.passive => IsQuorum::No,
            Some(_) | None => IsQuorum::Unknown,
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
