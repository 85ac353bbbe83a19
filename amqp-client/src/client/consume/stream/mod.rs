//! Streams: where a subscription is, and how it resumes there.

mod open;
pub(super) mod position;
mod probe;
mod resume;

pub(in crate::client) use probe::takes_offset;
pub(super) use resume::Bookmark;
