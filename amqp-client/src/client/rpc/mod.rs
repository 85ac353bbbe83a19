//! Requests and replies.

mod accepted;
pub(super) mod requester;
pub(super) mod server;
