//! What a channel in confirm mode is for. Only a caller who wants the same gets that channel again.

use crate::config::ConfirmOptions;

#[derive(Clone, PartialEq)]
pub(super) struct Usage {
    pub(super) options: ConfirmOptions,
    pub(super) stream: Option<StreamId>,
}

/// Stands for a stream whose channels carry no other messages.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::client) struct StreamId(pub(in crate::client) u64);
