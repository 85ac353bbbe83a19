//! The search for an invalid message, from one batch to the next.
//!
//! The broker closes the channel for such a message, does not say which one it was, and discards
//! those behind it. A batch sends nothing twice, so all of them fail. If the program puts them into
//! another batch, they would fail together again. They therefore go with fewer and fewer in flight,
//! as the retries of a publisher do, until the invalid one is alone.

use std::collections::HashSet;

use amqp_codec::ShortStr;

use crate::client::publish::decision::{RetryPhase, SEARCH_FACTOR, Scope, is_about_one_message};
use crate::client::publish::failure::FailureReason;
use crate::outcome::UnknownReason;

/// The suspects of one batch.
#[derive(Default)]
pub(super) struct Search {
    ids: HashSet<ShortStr<'static>>,
    /// The most messages that can have been in flight with one of them.
    window: usize,
}

impl Search {
    /// Returns the phase in which the message with this id begins.
    pub(super) fn phase_of(&self, id: &ShortStr<'static>) -> RetryPhase {
        match self.ids.contains(id) {
            true => RetryPhase::Isolated {
                scope: Scope::Channel,
                window: self.window.min(self.ids.len()).div_ceil(SEARCH_FACTOR),
            },
            false => RetryPhase::Normal,
        }
    }

    /// Notes the failure of a message that began in `phase`.
    pub(super) fn note(&mut self, id: &ShortStr<'static>, phase: RetryPhase, why: &FailureReason) {
        if let FailureReason::Unknown(UnknownReason::ChannelClosed(closed)) = why
            && is_about_one_message(closed)
        {
            self.ids.insert(id.clone());
            self.window = self.window.max(match phase {
                RetryPhase::Isolated { window, .. } => window,
                RetryPhase::Normal | RetryPhase::Repaired => usize::MAX,
            });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }
}
