//! Decides how long a graceful close or a flush waits for acks, nacks and rejects to take effect.
//!
//! A RabbitMQ channel holds back settlements while a quorum queue has 32 of its commands pending, and discards them
//! when it closes (`rabbit_fifo_client.erl`). basic.cancel and basic.get go through the queue's log, so their replies
//! prove that earlier settlements are in effect. No method without side effects proves that for later ones.

use std::time::{Duration, Instant};

use amqp_codec::MethodId;

use super::after;

/// So many settlements are never held back. Each can cause a second command: the return of a delivery that arrives at
/// the channel after basic.cancel.
const NEVER_HELD_BACK: u64 = 15;

/// The time that a queue gets to write one command to its log, after which the channel sends all the others.
const PAUSE: Duration = Duration::from_millis(200);

/// Counts the calls with which a channel has settled deliveries. Acks count one by one even if they are joined, because
/// the broker makes a command for each consumer.
#[derive(Debug, Default)]
pub(super) struct Settlements {
    /// The calls since the last basic.get.
    sent: u64,
    /// How many of `sent` came before the last basic.cancel.
    before_cancel: u64,
    /// Whether a cancel may have crossed many deliveries. The broker's channel returns each of them
    /// with a command of its own. Those that it still holds back at the close count as failed.
    may_return_many: bool,
    /// How many of `sent` came before the last pause of a flush.
    before_pause: u64,
    pause_ends: Option<Instant>,
    /// How many of `sent` came before the last call of `take_new`.
    taken: u64,
}

/// What a graceful close waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    /// Only for time to pass.
    Pause,
    /// For a reply or a confirm.
    Reply,
}

impl Settlements {
    #[inline]
    pub(super) fn count(&mut self) {
        self.sent = self.sent.wrapping_add(1);
    }

    /// Returns whether there were settlements since the last call.
    pub(super) fn take_new(&mut self) -> bool {
        std::mem::replace(&mut self.taken, self.sent) != self.sent
    }

    /// `prefetch` is the limit of the channel's last consumer, or 0 for none.
    pub(super) fn method_sent(&mut self, method: MethodId, prefetch: u16) {
        match method {
            MethodId::BASIC_CANCEL => {
                self.before_cancel = self.sent;
                self.may_return_many |= prefetch == 0 || u64::from(prefetch) > NEVER_HELD_BACK;
            }
            MethodId::BASIC_GET => *self = Settlements::default(),
            _ => {}
        }
    }

    /// Returns until when a flush pauses, once the broker has read the settlements.
    pub(super) fn pause_after_flush(&mut self, now: Instant) -> Option<Instant> {
        let in_effect: u64 = self.before_cancel.max(self.before_pause);
        if self.sent.saturating_sub(in_effect) > NEVER_HELD_BACK {
            self.before_pause = self.sent;
            self.pause_ends = Some(after(now, PAUSE));
        }
        self.pause_ends.filter(|end| *end > now)
    }

    pub(super) fn may_be_held_back(&self) -> bool {
        self.may_return_many || self.sent > self.before_cancel.max(NEVER_HELD_BACK)
    }
}

impl Wait {
    /// The longest wait. The other half of the close deadline is for close-ok.
    #[expect(clippy::arithmetic_side_effects, reason = "two is not zero")]
    pub(super) fn limit(self, close_deadline: Duration) -> Duration {
        let half = close_deadline / 2;
        match self {
            Wait::Pause => PAUSE.min(half),
            Wait::Reply => half,
        }
    }
}
