//! Subscriptions, their deliveries, and workers.

pub(super) mod handling;
pub(super) mod subscription;
pub(super) mod worker;
