//! Finds out that no return follows an ack.
//!
//! A broker that is not known to return first may ack an unroutable message, and return it afterwards. That return still
//! comes before the reply to a method that the client sends after it has seen the ack.

use std::time::Instant;

use super::outcomes::Ending;
use super::{PublishData, Publishes, Report};
use crate::proto::after;

impl<P: PublishData> Publishes<P> {
    /// Starts a round trip for all acks so far, if they need one and none is under way. Returns whether the channel
    /// has to send a method for it.
    pub(crate) fn start_round_trip(&mut self) -> bool {
        if self.is_in_round_trip || self.outcomes.unproven.is_empty() {
            return false;
        }
        self.is_in_round_trip = true;
        for is_started in self.outcomes.unproven.values_mut() {
            *is_started = true;
        }
        true
    }

    /// Handles the reply to that method.
    pub(crate) fn end_round_trip(&mut self, now: Instant, report: &mut Report<'_, P>) {
        self.is_in_round_trip = false;
        for (seq, is_started) in std::mem::take(&mut self.outcomes.unproven) {
            match (is_started, self.options.return_wait) {
                (true, None) => self.outcomes.settle_held(seq, Ending::Ack, report),
                (true, Some(wait)) => self.outcomes.hold_until(seq, after(now, wait)),
                (false, _) => _ = self.outcomes.unproven.insert(seq, false),
            }
        }
        self.drop_settled_deadlines();
    }
}
