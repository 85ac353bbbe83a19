//! Streams: where a subscription is, and how it resumes there.

pub(super) mod position;
mod resume;

pub(in crate::client) use resume::takes_offset;
pub(super) use resume::{Bookmark, open};
