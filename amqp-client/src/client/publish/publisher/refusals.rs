//! What the broker has refused of an unordered batch, and what the batch therefore leaves out.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use amqp_codec::ShortStr;

use crate::client::publish::decision::lacks_exchange;
use crate::client::publish::failure::FailureReason;
use crate::error::UsageError;
use crate::mutex::Mutex;
use crate::proto::ChannelId;

/// A batch stops after so many refusals without a confirm between them. Each costs a channel and a
/// delay, and the broker may refuse every message. This is a documented limit.
const MAX_IN_A_ROW: usize = 32;

/// Only the task of the batch's lane uses this.
#[derive(Default)]
pub(super) struct Refusals {
    /// Spares the messages of a batch without refusals the lock.
    has_any: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// If such an exchange appeared, later messages would get ahead of those that have failed.
    missing_exchanges: BTreeSet<ShortStr<'static>>,
    /// How many channels the refusals have cost since the last confirm.
    in_a_row: usize,
    /// The last of those channels. One close can make many messages invalid.
    last_channel: Option<ChannelId>,
}

impl Refusals {
    #[inline]
    pub(super) fn note_confirm(&self) {
        if self.has_any.load(Ordering::Relaxed) {
            self.state.lock().in_a_row = 0;
        }
    }

    /// Notes the final failure of a message that was sent to `exchange` on `channel`.
    pub(super) fn note_failure(
        &self,
        channel: ChannelId,
        exchange: &ShortStr<'static>,
        reason: &FailureReason,
    ) {
        if !matches!(reason, FailureReason::Invalid(UsageError::ChannelClosed(_))) {
            return;
        }
        self.has_any.store(true, Ordering::Relaxed);

        let mut state = self.state.lock();
        if lacks_exchange(reason) {
            state.missing_exchanges.insert(exchange.clone());
        }
        if state.last_channel.replace(channel) != Some(channel) {
            state.in_a_row += 1;
        }
    }

    pub(super) fn are_too_many(&self) -> bool {
        self.state.lock().in_a_row >= MAX_IN_A_ROW
    }

    #[inline]
    pub(super) fn is_missing(&self, exchange: &ShortStr<'static>) -> bool {
        self.has_any.load(Ordering::Relaxed)
            && self.state.lock().missing_exchanges.contains(exchange)
    }
}
