use std::sync::Arc;
use std::time::Instant;

use super::letter::Letter;

/// A message in one queue.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) letter: Arc<Letter>,
    /// The place in the queue, or the offset in a stream.
    pub(super) place: u64,
    /// The bytes that count towards the queue's limit.
    pub(super) weight: usize,
    pub(super) expires: Option<Instant>,
    /// How often the message has come back.
    pub(super) returns: u32,
    /// How often it has come back as failed, in this queue and in those that it died in.
    pub(super) failures: u32,
    pub(super) was_delayed: bool,
}

impl Entry {
    pub(super) fn new(letter: Arc<Letter>, place: u64) -> Self {
        Self {
            place,
            weight: letter.message.body().len(),
            expires: None,
            returns: 0,
            failures: letter.failures,
            was_delayed: false,
            letter,
        }
    }
}
