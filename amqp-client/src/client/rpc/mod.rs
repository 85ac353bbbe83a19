//! Requests and replies.

pub(super) mod requester;
pub(super) mod server;
