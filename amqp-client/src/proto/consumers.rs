//! The consumers of one channel, and its unsettled deliveries.

use std::collections::BTreeMap;

use amqp_codec::{ShortStr, basic};

use super::ids::ConsumerId;
use super::tags::TagRing;
use crate::error::Violation;

/// The consumers of one channel, and its unsettled deliveries.
#[derive(Debug)]
pub(super) struct Consumers {
    /// The consumers by consumer tag. A `BTreeMap` is used because a channel has few consumers, and comparing a few
    /// tags is faster than hashing a tag.
    by_tag: BTreeMap<ShortStr<'static>, Consumer>,
    /// Deliveries that the client has not acked, nacked or rejected.
    unsettled: TagRing<()>,
    /// Whether the client is waiting for basic.recover-ok. The server also requeues the deliveries that arrive during
    /// that wait.
    recovering: bool,
    /// Whether the server may hold a delivery as unsettled that is not in `unsettled`. `multiple` would include it.
    has_lost_track: bool,
}

#[derive(Debug)]
struct Consumer {
    /// The consumer's id, or `None` if the program has dropped the consumer and cancel-ok has not arrived yet.
    id: Option<ConsumerId>,
    no_ack: bool,
}

impl Consumers {
    pub(super) fn new() -> Self {
        Consumers {
            by_tag: BTreeMap::new(),
            unsettled: TagRing::new(),
            recovering: false,
            has_lost_track: false,
        }
    }

    /// Registers a new consumer. `id` is `None` if the program has already dropped the consumer.
    pub(super) fn start(&mut self, tag: ShortStr<'static>, id: Option<ConsumerId>, no_ack: bool) {
        self.by_tag.insert(tag, Consumer { id, no_ack });
    }

    /// Whether the server has a consumer with this tag.
    pub(super) fn has(&self, tag: &[u8]) -> bool {
        self.by_tag.contains_key(tag)
    }

    /// Returns the id of the consumer with this tag, unless the program has dropped that consumer.
    pub(super) fn id_of(&self, tag: &[u8]) -> Option<ConsumerId> {
        self.by_tag.get(tag)?.id
    }

    /// Marks a consumer as dropped by the program. Returns the consumer tag, so that the caller can send basic.cancel.
    pub(super) fn forget(&mut self, id: ConsumerId) -> Option<ShortStr<'static>> {
        let (tag, consumer) = self
            .by_tag
            .iter_mut()
            .find(|(_, consumer)| consumer.id == Some(id))?;
        consumer.id = None;
        Some(tag.clone())
    }

    /// Removes a consumer that the client or the server has cancelled. Returns the consumer's id, unless the program
    /// has dropped the consumer.
    pub(super) fn end(&mut self, tag: &[u8]) -> Option<ConsumerId> {
        self.by_tag.remove(tag)?.id
    }

    /// Handles basic.deliver. Returns the consumer that should receive the message, if any.
    #[inline]
    pub(super) fn recv_deliver(
        &mut self,
        deliver: &basic::Deliver<'_>,
    ) -> Result<Option<ConsumerId>, Violation> {
        // RabbitMQ 4.3 can redeliver messages to a consumer after cancelling that consumer. A delivery with an unknown
        // consumer tag is therefore valid, and counts as unsettled.
        let consumer = self.by_tag.get(deliver.consumer_tag.as_bytes());
        let no_ack = consumer.is_some_and(|consumer| consumer.no_ack);
        let id = consumer.and_then(|consumer| consumer.id);
        self.recv_delivery(deliver.delivery_tag, no_ack)?;
        // While basic.recover is pending, a message that needs an ack is not passed to its consumer, because the server
        // will deliver the message again after recover-ok.
        let will_be_redelivered = self.recovering && !no_ack;
        Ok(id.filter(|_| !will_be_redelivered))
    }

    /// Records a delivery tag as unsettled, unless the delivery needs no ack or basic.recover is pending.
    pub(super) fn recv_delivery(&mut self, delivery: u64, no_ack: bool) -> Result<(), Violation> {
        if no_ack {
            return Ok(());
        }
        if self.recovering {
            // A server may also send the recovered messages before recover-ok.
            self.lose_track();
        } else if !self.unsettled.insert(delivery, ()) {
            return Err(Violation::DeliveryTag(delivery));
        }
        Ok(())
    }

    /// Records that a delivery which the client has forgotten may still be unsettled at the server.
    pub(super) fn lose_track(&mut self) {
        self.has_lost_track = true;
    }

    /// A tag below which the client has settled every delivery.
    #[inline]
    pub(super) fn settled_below(&self) -> u64 {
        match self.has_lost_track {
            true => 0,
            false => self.unsettled.first().unwrap_or(u64::MAX),
        }
    }

    /// The tags of the unsettled deliveries, lowest first.
    pub(super) fn unsettled(&self) -> impl Iterator<Item = u64> {
        self.unsettled.iter_after(0).map(|(tag, ())| tag)
    }

    pub(super) fn is_unsettled(&self, delivery: u64) -> bool {
        self.unsettled.contains(delivery)
    }

    /// Settles a delivery. With `multiple`, also settles all earlier deliveries. Calls `on_settled` for each tag that
    /// it settles.
    pub(super) fn settle(
        &mut self,
        delivery: u64,
        multiple: bool,
        mut on_settled: impl FnMut(u64),
    ) {
        if multiple {
            self.unsettled
                .remove_through(delivery, |tag, ()| on_settled(tag));
        } else if self.unsettled.remove(delivery).is_some() {
            on_settled(delivery);
        }
    }

    /// Makes a delivery unsettled again, after a rollback.
    pub(super) fn restore(&mut self, delivery: u64) {
        self.unsettled.restore(delivery, ());
    }

    /// Records that basic.recover was sent. Removes the tags of all unsettled deliveries, because the server will
    /// deliver those messages again with new tags. Returns the removed tags in order.
    pub(super) fn start_recover(&mut self) -> Vec<u64> {
        let mut tags = Vec::new();
        self.unsettled.remove_all(|tag, ()| tags.push(tag));
        self.recovering = true;
        tags
    }

    pub(super) fn recovered(&mut self) {
        self.recovering = false;
    }
}
