//! The ways to publish, and their failures.

pub(super) mod backlog;
pub(super) mod failure;
pub(super) mod held;
pub(super) mod outcomes;
pub(super) mod prepare;
pub(super) mod publisher;
pub(super) mod state;
pub(super) mod transaction;
pub(super) mod unconfirmed;
