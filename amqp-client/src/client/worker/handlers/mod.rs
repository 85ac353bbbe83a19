//! Runs the application's handler for the deliveries from a queue, for workers and for servers.

pub(in crate::client) mod calls;
pub(super) mod concurrency;
pub(in crate::client) mod dispatch;
pub(in crate::client) mod error;
pub(in crate::client) mod in_memory_retries;
pub(super) mod key_order;
pub(super) mod outage;
pub(in crate::client) mod stop;
pub(in crate::client) mod task_pool;
