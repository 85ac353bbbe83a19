//! Requests and replies.

mod accepted;
mod channel;
pub(super) mod requester;
pub(super) mod server;
