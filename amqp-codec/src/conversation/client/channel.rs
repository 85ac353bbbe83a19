//! What the client has asked for on one channel. The observer knows its messages.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;

use super::routes::Name;
use crate::basic;
use crate::conversation::network::{ChannelId, Network};
use crate::observer::DeliveryState;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Plain,
    Confirms,
    Transaction,
}

/// A tag names a consumer only within its channel.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ConsumerId {
    pub(super) on: ChannelId,
    pub(super) tag: Name,
}

impl fmt::Display for ConsumerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChannelId { connection, number } = self.on;
        write!(
            f,
            "{:?} on channel {number} of connection {connection}",
            self.tag
        )
    }
}

pub(super) struct Consumer {
    pub(super) queue: Name,
    no_ack: bool,
    /// How many limits the channel had set when the consumer began.
    limits_before: usize,
    /// The consumers that the client has ended since this one began.
    pub(super) outlived: Vec<ConsumerId>,
}

#[derive(Default)]
pub(super) struct Channel {
    pub(super) id: ChannelId,
    pub(super) mode: Mode,
    /// The broker has stopped publishes with channel.flow.
    pub(super) is_paused: bool,
    /// The exchanges of the publishes that get no answer, which the broker may look up at any time.
    pub(super) unanswered: BTreeSet<Name>,
    pub(super) consumers: BTreeMap<Name, Consumer>,
    /// The queues that it has consumed without acks. A close can lose their messages.
    pub(super) drained: BTreeSet<Name>,
    /// The prefetch count of each basic.qos.
    pub(super) limits: Vec<u16>,
}

impl Channel {
    pub(super) fn add_consumer(&mut self, tag: Name, consume: &basic::Consume<'static>) {
        if consume.no_ack {
            self.drained.insert(consume.queue.clone());
        }
        let consumer = Consumer {
            queue: consume.queue.clone(),
            no_ack: consume.no_ack,
            limits_before: self.limits.len(),
            outlived: Vec::new(),
        };
        self.consumers.insert(tag, consumer);
    }

    pub(super) fn consumers(&self) -> impl Iterator<Item = (ConsumerId, &Consumer)> {
        self.consumers.iter().map(|(tag, consumer)| {
            let (on, tag) = (self.id, tag.clone());
            (ConsumerId { on, tag }, consumer)
        })
    }

    /// The queue of each consumer.
    pub(super) fn queues(&self) -> impl Iterator<Item = &Name> {
        self.consumers.values().map(|consumer| &consumer.queue)
    }

    pub(super) fn consumes(&self, queue: &Name) -> bool {
        self.queues().any(|consumed| consumed == queue)
    }

    /// The tags of the channel's deliveries in this state.
    pub(super) fn tags(&self, state: DeliveryState, network: &Network) -> Vec<u64> {
        let deliveries = network.deliveries(self.id);
        deliveries
            .filter(|delivery| delivery.state == state)
            .map(|delivery| delivery.tag)
            .collect()
    }

    /// Each consumer that can take a delivery under the narrowest reading of basic.qos.
    pub(super) fn consumers_with_room(
        &self,
        network: &Network,
        is_per_consumer: bool,
    ) -> Vec<(ConsumerId, &Consumer)> {
        let has_room = |(ConsumerId { tag, .. }, consumer): &(ConsumerId, &Consumer)| {
            let held: usize = network
                .deliveries(self.id)
                .filter(|delivery| !is_per_consumer || delivery.consumer.as_ref() == Some(tag))
                .count();
            let mut limits = self
                .limits
                .iter()
                .skip(consumer.limits_before.saturating_sub(1));
            consumer.no_ack || limits.all(|limit| *limit == 0 || held < usize::from(*limit))
        };
        self.consumers().filter(has_room).collect()
    }
}
