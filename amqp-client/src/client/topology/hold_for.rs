//! Which failures of the topology hold a message back. Each way to publish makes its own choice.

/// The failed items that a message waits for. Every message waits for those that are about to come
/// back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum HoldFor {
    Nothing,
    /// A queue or binding that may be gone. The broker would leave the queue out, and not say so.
    Missing,
    /// Also the one queue that a mandatory message names. The broker would return the message, but
    /// the rest of its commit would take effect.
    MissingOrReturning,
    /// Like `Missing`, and also a queue that is down. Each retry after its nack would leave a copy in the other queues.
    MissingOrDown,
}
