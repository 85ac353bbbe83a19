//! What is known of a queue's delivery limit, and what a message's count means against it. Pure.
//!
//! A quorum queue counts the failed deliveries of each message, and drops the message when they
//! exceed the limit. The client cannot ask for that limit, so it takes the one in the topology, or
//! else RabbitMQ's default. With the default of 20, a count means:
//!
//! ```text
//!  0 . . 3 . . . . . . 10 . . . . 15 . . . . 20
//!        suspect       near, and  last       last delivery
//!                      alone      quarter
//! ```

use crate::client::topology::facts::{Fact, QueueFacts};
use crate::proto::{self, Behaviour, Death};

/// The delivery limit of RabbitMQ 4, unless the queue or a policy sets another one.
const DEFAULT_LIMIT: u64 = 20;

/// Fewer failed deliveries come with ordinary restarts.
const FIRST_SUSPECT_COUNT: u64 = 3;

/// Limits up to this one are common in policies.
const LOW_LIMIT: u64 = 5;

/// The failed deliveries of a message.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::client) struct Counts {
    /// The header `x-delivery-count`.
    pub(in crate::client::consume) total: u64,
    /// Those that this queue has counted, or 0 if that is unknown.
    pub(in crate::client::consume) own: u64,
}

impl Counts {
    /// A dead letter can bring a count with it, and each rejection adds to that. After a
    /// basic.nack, RabbitMQ 4.3 leaves the publisher's header, but no message fails more often than
    /// it was delivered.
    pub(in crate::client::consume) fn of(message: &proto::Delivery) -> Self {
        let total = message.delivery_count();
        let has_counted = |death: &Death| matches!(&*death.reason, "rejected" | "delivery_limit");
        let own = match total == 0 || message.deaths().iter().any(has_counted) {
            true => 0,
            false => total.min(acquired_count(message).unwrap_or(total)),
        };
        Counts { total, own }
    }
}

/// How often the queue has delivered the message before. Only RabbitMQ 4.3 says so.
pub(super) fn acquired_count(message: &proto::Delivery) -> Option<u64> {
    message.header("x-acquired-count")?.as_u64()
}

/// What the facts of a queue and of its broker say about the number of deliveries of a message.
#[derive(Debug, Clone, Copy)]
pub(in crate::client) struct DeliveryLimit {
    pub(in crate::client) facts: QueueFacts,
    pub(in crate::client) broker: Behaviour,
}

impl DeliveryLimit {
    // ----- the limit -----

    /// `None` if the queue has no limit, as far as the client knows.
    fn get(&self) -> Option<u64> {
        let has_default = self.broker.limits_deliveries && self.is_possible();
        let default = has_default.then_some(DEFAULT_LIMIT);
        self.facts.delivery_limit.or(default)
    }

    /// The limit that a count is measured by. A policy can set one where the client knows of none,
    /// and RabbitMQ can let a quorum queue be declared as classic.
    pub(super) fn or_default(&self) -> u64 {
        self.facts.delivery_limit.unwrap_or(DEFAULT_LIMIT)
    }

    /// Whether the queue may have a limit.
    pub(in crate::client::consume) fn is_possible(&self) -> bool {
        self.facts.counts_deliveries != Fact::No
    }

    fn may_lack_dead_letter_exchange(&self) -> bool {
        self.facts.dead_letter_exchange != Fact::Yes
    }

    /// Whether the topology shows a limit, and a requeue counts against that.
    pub(in crate::client::consume) fn is_known_to_count_requeues(&self) -> bool {
        let has_limit = self.facts.counts_deliveries == Fact::Yes
            && self.get().is_some_and(|limit| limit < u64::MAX);
        has_limit && self.broker.counts_requeues
    }

    /// Whether the limit leaves little room for the requeues of an isolation.
    pub(in crate::client::consume) fn is_below_default(&self) -> bool {
        self.or_default() < DEFAULT_LIMIT
    }

    /// Whether a few ordinary restarts would use the limit up.
    pub(in crate::client::consume) fn is_very_low(&self) -> bool {
        self.or_default() < FIRST_SUSPECT_COUNT
    }

    // ----- a message with a count -----

    /// Whether the message may be what ends the process. A count above the limit proves that the
    /// queue has another limit.
    pub(in crate::client::consume) fn is_suspect(&self, count: u64) -> bool {
        let Some(limit) = self.get() else {
            return false;
        };
        let first = match self.facts.single_active == Fact::Yes {
            // A single active consumer loses its turn when it is replaced, which changes the order.
            true => before_last(limit, (limit / 2 + 1).max(FIRST_SUSPECT_COUNT + 1)),
            false => (limit / 8).max(FIRST_SUSPECT_COUNT).min(half(limit)),
        };
        (first..=limit).contains(&count)
    }

    /// Whether the message has used up half of its limit.
    pub(in crate::client::consume) fn is_near(&self, count: u64) -> bool {
        count >= half(self.or_default())
    }

    /// Whether the message cannot afford to share a crash with others. That begins at half of the
    /// limit. A low limit gets more, because one lost connection must not slow a worker down.
    /// `excused` of its failures are known to have another cause.
    pub(in crate::client::consume) fn goes_alone(&self, count: u64, excused: u64) -> bool {
        self.get().is_some_and(|limit| {
            let first = (limit / 2).max(FIRST_SUSPECT_COUNT + 1);
            count >= before_last(limit, first + excused)
        })
    }

    /// Whether the message would survive one more failure.
    pub(in crate::client::consume) fn survives_failure(&self, count: u64) -> bool {
        count < self.or_default()
    }

    /// Whether one more failure takes the message over its limit.
    pub(in crate::client::consume) fn is_last_delivery(&self, count: u64) -> bool {
        self.get() == Some(count)
    }

    /// Whether one more failure drops the message, and no dead-letter exchange is known to get it.
    pub(in crate::client::consume) fn calls_for_rescue(&self, count: u64) -> bool {
        self.is_last_delivery(count) && self.may_lack_dead_letter_exchange()
    }

    /// Whether the message is better parked than put at risk once more. With a low count, it gets
    /// its attempt all the same.
    pub(in crate::client::consume) fn calls_for_parking(&self, count: u64) -> bool {
        self.calls_for_rescue(count) && count >= FIRST_SUSPECT_COUNT
    }

    // ----- requeues -----

    /// Whether the messages behind this one can afford a requeue. Where that counts, it would take
    /// too much of a low limit. A policy may have set one, unless the count is above it.
    pub(in crate::client::consume) fn affords_isolation(&self, count: u64) -> bool {
        !self.broker.counts_requeues || count > LOW_LIMIT
    }

    /// Whether the message is safer in the queue than in the buffer of a process that may crash.
    pub(in crate::client::consume) fn is_safer_in_queue(&self, count: u64) -> bool {
        self.get()
            .is_none_or(|limit| match self.broker.counts_requeues {
                true => count.saturating_add(1) < limit - limit / 4,
                false => count <= limit,
            })
    }

    /// Whether a requeue may drop one of some messages, the highest of whose counts is given.
    pub(in crate::client::consume) fn may_drop_at_requeue(&self, highest_count: u64) -> bool {
        let is_reached = |limit: u64| match self.broker.counts_requeues {
            true => highest_count >= limit,
            false => highest_count > limit,
        };
        self.may_lack_dead_letter_exchange() && self.get().is_some_and(is_reached)
    }

    /// Whether a worker in an outage takes only one message after an interruption. `count` is the
    /// highest that it has got. That message loses its place at the next interruption, so a single
    /// active consumer waits until half of the limit.
    pub(in crate::client::consume) fn holds_one_in_outage(&self, count: u64) -> bool {
        self.is_possible()
            && (self.facts.single_active != Fact::Yes || self.is_near(count.saturating_add(1)))
    }
}

fn half(limit: u64) -> u64 {
    (limit / 2).max(1)
}

/// Lowers a count so that it comes before the last delivery, unless that is the first failure.
fn before_last(limit: u64, count: u64) -> u64 {
    count.min(limit.saturating_sub(1)).max(1)
}
