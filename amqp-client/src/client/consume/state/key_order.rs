//! Decides how the messages of a worker with `ordered_by` get to the next worker in their order.
//!
//! A quorum queue puts requeued messages in front, in the order of their requeues. So at a stop they
//! are held back, and then all go back together. A standby would still get later messages between
//! the cancel and the requeues. Only the close of the channel does both in one step, but a quorum
//! queue counts that as a failure.

use super::delivery_limit::DeliveryLimit;
use crate::client::topology::facts::Fact;

impl DeliveryLimit {
    /// Whether the consumer ends by the close of its channel. `count` is the highest among the
    /// messages that go back.
    pub(in crate::client::consume) fn closes_for_key_order(
        &self,
        count: u64,
        is_exclusive: bool,
    ) -> bool {
        // A quorum queue ignores `exclusive`.
        let keeps_others_out =
            self.facts.single_active == Fact::Yes || (is_exclusive && !self.is_possible());
        self.broker.requeues_in_order && keeps_others_out && self.affords_failure_for_order(count)
    }

    /// Whether a message that has not begun can be left to the next worker, because it will neither
    /// be dropped nor be overtaken.
    pub(in crate::client::consume) fn returns_in_key_order(&self, count: u64) -> bool {
        let facts = &self.facts;
        let may_drop = facts.auto_delete != Fact::No
            || facts.is_temporary == Fact::Yes
            || facts.expires_messages == Fact::Yes
            || facts.may_drop_head();
        // Handling the message takes no risk. So it fails again only if the queue keeps its dead
        // letters, and if later stops can requeue it for free.
        let may_fail_again =
            facts.dead_letter_exchange == Fact::Yes && !self.broker.counts_requeues;
        let affords_failure =
            self.affords_failure_for_order(count) && (count == 0 || may_fail_again);
        let is_in_order = match facts.single_active {
            Fact::Unknown => false,
            Fact::Yes | Fact::No if !self.is_possible() => true,
            Fact::Yes => affords_failure,
            Fact::No if !self.broker.counts_requeues => self.survives_failure(count),
            // Without a limit, such a broker puts a requeued message at the back. Before the default
            // limit, RabbitMQ also shuffles more than 32 that go back together.
            Fact::No => {
                affords_failure && self.broker.limits_deliveries && self.or_default() < u64::MAX
            }
        };
        self.broker.requeues_in_order
            && !may_drop
            && facts.delays_returns != Fact::Yes
            && is_in_order
    }

    /// Order gives way at half of the limit. A policy may have set any limit, so the topology has to
    /// state it, or show that the queue keeps its dead letters.
    fn affords_failure_for_order(&self, count: u64) -> bool {
        let is_safe =
            self.facts.delivery_limit.is_some() || self.facts.dead_letter_exchange == Fact::Yes;
        !self.is_possible() || (is_safe && self.survives_failure(count) && !self.is_near(count))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::client::consume::state::test_fixtures::*;

    #[test]
    fn messages_go_back_only_where_that_drops_and_reorders_none() {
        let limited = |limit| quorum().delivery_limit(limit);
        let single = |limit| limited(limit).single_active_consumer();
        let unstated = || quorum().single_active_consumer();
        let minute = Duration::from_secs(60);
        // The queue, the count, whether a message goes back, and whether that takes a close.
        let rows = [
            (v4_3(single(20)), 0, true, true),
            (v4_3(single(20)), 9, false, true),
            (v4_3(unstated().dead_letter_exchange("d")), 10, false, false),
            (v4_3(single(20)), 10, false, false),
            (v4_0(single(5).dead_letter_exchange("d")), 1, false, true),
            (v4_0(single(5)), 2, false, false),
            (v4_3(single(0)), 0, false, false),
            (v4_3(unstated()), 0, false, false),
            (v4_3(unstated().dead_letter_exchange("d")), 9, true, true),
            (v4_3(single(20).max_length(9)), 0, false, true),
            (v4_3(classic().single_active_consumer()), 30, true, true),
            (v4_3(quorum()), 19, true, false),
            (v4_3(limited(0)), 0, false, false),
            (v4_0(quorum()), 0, false, false),
            (v4_0(limited(20)), 0, true, false),
            (v4_0(limited(20)), 1, false, false),
            (
                v4_0(quorum().argument("x-delivery-limit", -1)),
                0,
                false,
                false,
            ),
            (
                v4_3(quorum().argument("x-delayed-retry-type", "all")),
                0,
                false,
                false,
            ),
            (v4_0(classic()), 0, true, false),
            (v4_3(classic().auto_delete()), 0, false, false),
            (v4_3(classic().exclusive()), 0, false, false),
            (v4_3(classic().expires(minute)), 0, false, false),
            (v4_3(classic().message_ttl(minute)), 0, false, false),
            (v4_3(unknown()), 0, false, false),
        ];
        for (index, (limit, count, goes_back, closes)) in rows.into_iter().enumerate() {
            assert_eq!(limit.returns_in_key_order(count), goes_back, "row {index}");
            assert_eq!(
                limit.closes_for_key_order(count, false),
                closes,
                "row {index}"
            );
        }
        let mut v3 = v4_0(limited(20));
        v3.broker.limits_deliveries = false;
        assert!(!v3.returns_in_key_order(0));
        assert!(v4_3(classic()).closes_for_key_order(0, true));
        assert!(!v4_3(limited(20)).closes_for_key_order(0, true));
    }
}
