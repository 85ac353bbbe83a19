//! Runs the application's handler for the deliveries from a queue, for workers and for servers.

pub(in crate::client) mod calls;
pub(in crate::client) mod dispatch;
pub(in crate::client) mod error;
pub(super) mod key_order;
pub(super) mod outage;
pub(in crate::client) mod permits;
pub(super) mod rate_limit;
pub(in crate::client) mod stop;
pub(in crate::client) mod task_pool;
pub(in crate::client) mod waiting_retries;
