//! Keeps a prefetched batch from waiting until the broker's consumer timeout.
//!
//! The timeout counts from the delivery. A batch that waits behind a call needs the time of two
//! calls, so calls of more than half of the timeout would each be done twice.

use std::time::Duration;

use super::Control;
use crate::client::consume::delivery::{Delivery, Verdict};
use crate::client::consume::state::{
    PrefetchEvent, Reason, SHORTEST_TIMEOUT, SubscriptionState, replacement_plan,
};
use crate::client::consume::task::cancel;

/// A call is slow from this share of the timeout. A message can wait behind two calls if the first
/// batch was not full, or if the prefetch has just been raised. Three calls must therefore fit.
const SLOW_CALL_PERCENT: u32 = 30;

impl Control<'_> {
    /// Whether calls like the one for this message may take a spare batch to the consumer timeout,
    /// or have done so. The worker has held the message for `held`, of which the call took `call`.
    /// After a slow call, a timeout also leaves the next consumer with no more than `prefetch`.
    pub(in crate::client) fn note_call(
        self,
        call: Duration,
        held: Duration,
        prefetch: u16,
    ) -> bool {
        // A stream takes no message back.
        let Some((received, source)) = self
            .received()
            .filter(|_| self.offset_in_stream().is_none())
        else {
            return false;
        };
        let is_slow = |timeout: Duration| call >= timeout / 100 * SLOW_CALL_PERCENT;

        let limit = (held >= SHORTEST_TIMEOUT).then_some(prefetch);
        source
            .shared
            .handle(PrefetchEvent::LimitAfterTimeout(limit));

        if source.is_revoked() {
            return limit.is_some() && source.may_have_timed_out();
        }
        let timeout = || received.limit().facts.consumer_timeout;
        is_slow(SHORTEST_TIMEOUT) && timeout().is_some_and(is_slow)
    }

    /// Lowers the prefetch of this message's subscription, and requeues `spare` and the unread
    /// messages. The next consumer gets them first, with the whole timeout.
    ///
    /// Returns `false` if the subscription has no more than `prefetch` anyway, or if its consumer
    /// cannot be replaced now.
    pub(in crate::client) fn restart_with_prefetch(
        self,
        prefetch: u16,
        spare: &[&Delivery],
    ) -> bool {
        let Some((received, source)) = self.received() else {
            return false;
        };
        let shared = &source.shared;
        let reason = match source.is_revoked() {
            true => Reason::TimedOut(self.delivery.delivery_count()),
            false => Reason::SlowCalls,
        };

        // After a timeout or a low start, this is a later consumer than the message's own.
        let Some(current) = shared.source() else {
            return false;
        };
        let consumer = &current.consumer;
        let Ok(_requeuing) = shared.requeuing.try_lock() else {
            return false;
        };
        // The messages of a low start come on top of the prefetch, so as many others have to wait.
        let was_raised = source.consume.prefetch < prefetch;
        // The first timeout has lowered the prefetch, but the batch that came then has had to wait.
        let was_lowered = source.consume.prefetch > prefetch && !spare.is_empty();
        let requested = shared.read(SubscriptionState::requested_prefetch);
        let has_excess =
            requested > prefetch || was_lowered || (was_raised && consumer.unread().count > 0);
        let mut situation = current.situation(received.client.topology.facts(received.queue()));
        let counts = spare.iter().map(|delivery| delivery.delivery_count());
        situation.highest_waiting = counts.fold(situation.highest_waiting, u64::max);
        if !has_excess || replacement_plan::plan(reason, &situation).is_none() {
            return false;
        }

        let Some(how) = current.calls_are_slow(prefetch, reason) else {
            return false;
        };
        // The task's cancel would come after the acks of the call, which fetch another batch.
        cancel::now(&current, how);
        spare
            .iter()
            .for_each(|delivery| Control::of(delivery).requeue_spare());
        true
    }

    /// Unlike a requeue by the application, this one explains no delivery count of other messages.
    fn requeue_spare(self) {
        match self.is_revoked() {
            true => self.give_up(),
            false => {
                _ = self
                    .delivery
                    .settle_by(Verdict::Requeue, |message| message.requeue().is_ok())
            }
        }
    }
}
