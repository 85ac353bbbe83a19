//! Whether a subscription reads from a stream.

use crate::api::Consume;
use crate::client::topology::writer::Writer;
use crate::declare::QueueType;
use crate::proto::STREAM_OFFSET;

/// Only the application or the broker can make this `Yes`. The header `x-stream-offset` never does,
/// because any publisher can set it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::client) enum IsStream {
    Yes,
    No,
    /// The position is kept as for a stream, but no message is skipped.
    #[default]
    Unknown,
}

impl IsStream {
    /// What the application has said, with an offset for the consumer or a type for the queue.
    pub(in crate::client) fn declared(consume: &Consume, topology: &Writer) -> Self {
        match topology.facts(&consume.method.queue).queue_type {
            _ if consume.method.arguments.contains_key(STREAM_OFFSET) => IsStream::Yes,
            Some(QueueType::Stream) => IsStream::Yes,
            Some(_) => IsStream::No,
            None => IsStream::Unknown,
        }
    }
}
