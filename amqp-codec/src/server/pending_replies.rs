//! The replies of a channel that wait to be written, for [`Quirk::LimitsPendingReplies`].

use std::collections::VecDeque;
use std::format;

use super::fault::Fault;
use super::{Config, Quirk};
use crate::ReplyCode;
use crate::link::Backlog;

const COUNT_MAX: usize = 4000;
/// The limit on bytes is never below this.
const BYTES_MAX_AT_LEAST: usize = 32 << 20;
/// How many channels can reach their limit together before the connection stops reading.
const FULL_CHANNELS_MAX: usize = 8;

/// Stays empty without the quirk.
#[derive(Debug, Default)]
pub(super) struct PendingReplies {
    /// The oldest first.
    replies: VecDeque<Reply>,
    /// The sum of their `bytes`.
    bytes: usize,
    /// How many bytes have left the channel's backlog so far.
    pumped: u64,
}

#[derive(Debug)]
struct Reply {
    /// The value of `pumped` at which all of the reply has left the backlog.
    end: u64,
    /// The size of its properties and its body.
    bytes: usize,
}

/// What became of the last batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LastBatch {
    Written,
    Unfinished,
}

impl PendingReplies {
    /// Counts the reply that was just put into the output, with a content of so many bytes.
    pub(super) fn add(&mut self, config: &Config, backlog: &Backlog, bytes: usize) {
        if config.imitates(Quirk::LimitsPendingReplies) {
            let end = self.pumped.saturating_add(backlog.bytes() as u64);
            self.replies.push_back(Reply { end, bytes });
            self.bytes = self.bytes.saturating_add(bytes);
        }
    }

    /// So many bytes have moved from the backlog into the batch.
    pub(super) fn pumped(&mut self, bytes: usize) {
        self.pumped = self.pumped.saturating_add(bytes as u64);
    }

    /// The transport has taken the batch.
    pub(super) fn handed_out(&mut self) {
        while let Some(reply) = self.replies.pop_front_if(|reply| reply.end <= self.pumped) {
            self.bytes = self.bytes.saturating_sub(reply.bytes);
        }
    }

    /// Refuses the channel's next method if too many replies wait.
    pub(super) fn check(&self, config: &Config, last_batch: LastBatch) -> Result<(), Fault> {
        let count = self.replies.len();
        // One read can bring thousands of requests. RabbitMQ writes while it answers them, so their
        // small replies pile up only if the client does not read.
        let has_too_many = count >= COUNT_MAX && last_batch == LastBatch::Unfinished;
        if !has_too_many && self.bytes < bytes_max(config) {
            return Ok(());
        }

        let bytes = self.bytes;
        let text = format!("{count} replies ({bytes} bytes) are pending delivery to the client");
        Err(Fault::new(ReplyCode::RESOURCE_ERROR, text))
    }
}

fn bytes_max(config: &Config) -> usize {
    let message_max = usize::try_from(config.message_max).unwrap_or(usize::MAX);
    message_max.saturating_mul(2).max(BYTES_MAX_AT_LEAST)
}

/// The size of all unwritten replies above which a connection stops reading.
pub(super) fn reading_limit(config: &Config) -> usize {
    match config.imitates(Quirk::LimitsPendingReplies) {
        true => bytes_max(config).saturating_mul(FULL_CHANNELS_MAX),
        false => config.output_max,
    }
}
