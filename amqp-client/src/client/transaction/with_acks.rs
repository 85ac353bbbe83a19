//! Subscriptions whose acks and publishes commit together.
//!
//! Such a subscription has the same task as any other, but the channels of its consumers are in transaction mode. Each
//! [`delivery`] keeps its own publishes, and nothing is sent before its commit. The [`committer`] of the channel then
//! sends the whole transaction at once, so the channel never has an open one that somebody else could commit. If the
//! publishes are not safe in a transaction, it waits for their confirms first, and commits only the settlements.

pub(in crate::client) mod delivery;
mod hand_back;
pub(in crate::client) mod pauses;
pub(in crate::client) mod subscription;
