//! Retries a message that the handler has failed, and parks it after the last retry.
//!
//! The [`attempt_loop`] runs for each message. After each failure, [`retry_or_park`] moves the message
//! to one of the [`retry_queues`], or to the [`parked_queue`].

pub(super) mod attempt_loop;
pub(super) mod declare_at_start;
pub(super) mod failed_copy;
pub(super) mod headers;
pub(super) mod logs_and_metrics;
pub(super) mod original_route;
pub(in crate::client) mod parked_queue;
pub(super) mod parking_fallback;
pub(super) mod retry_exchanges;
pub(super) mod retry_or_park;
pub(super) mod retry_queues;
