//! The life of one consumer, as a pure state machine.

/// The phases, in order. A consumer can skip phases, but never goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Phase {
    /// The owner has not checked the first delivery yet.
    #[default]
    Starting,
    /// The stream does not have the message at which the consumer is to resume, or not yet.
    Waiting,
    /// The application can take deliveries.
    Active,
    /// The application only settles the deliveries that it holds.
    Draining,
    /// basic.cancel was sent.
    Cancelled,
    /// The channel has closed, and the broker has all unsettled messages again.
    Ended,
}

#[derive(Debug, Default)]
pub(super) struct Life {
    phase: Phase,
    held: u64,
    abandoned: u64,
    /// Whether the application has acked a delivery in time.
    pub(super) has_acked: bool,
}

impl Life {
    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    /// Moves on to `phase`. Returns `false` if the consumer has come that far already.
    pub(super) fn advance(&mut self, phase: Phase) -> bool {
        let before = self.phase;
        self.phase = before.max(phase);
        before < phase
    }

    /// Counts one more delivery as held, if the application may take one.
    pub(super) fn hold(&mut self) -> bool {
        let is_active = self.phase == Phase::Active;
        self.held += u64::from(is_active);
        is_active
    }

    /// Undoes [`hold`](Self::hold).
    pub(super) fn release(&mut self) {
        self.held -= 1;
    }

    /// Counts a delivery that was dropped unsettled. Returns whether the broker still waits for its ack.
    pub(super) fn abandon(&mut self) -> bool {
        let is_unacked = self.phase < Phase::Ended;
        self.abandoned += u64::from(is_unacked);
        is_unacked
    }

    /// Returns the number of abandoned deliveries that the broker has taken back.
    pub(super) fn end(&mut self) -> u64 {
        self.phase = Phase::Ended;
        std::mem::take(&mut self.abandoned)
    }

    /// Whether the application holds no delivery, and will get none.
    pub(super) fn is_drained(&self) -> bool {
        self.phase > Phase::Active && self.held == 0
    }

    /// The part of a prefetch limit that abandoned deliveries leave. `None` without a limit.
    pub(super) fn room(&self, prefetch: u16) -> Option<usize> {
        (prefetch > 0).then(|| u64::from(prefetch).saturating_sub(self.abandoned) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_that_is_stopped_while_it_starts_hands_out_nothing() {
        let mut life = Life::default();
        assert!(!life.hold());
        assert!(life.advance(Phase::Draining));
        assert!(!life.advance(Phase::Draining));
        assert!(!life.advance(Phase::Active));
        assert!(!life.hold());
        assert!(life.is_drained());
    }
}
