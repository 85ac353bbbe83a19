//! The consumers of one channel, and its unsettled deliveries.

use std::collections::BTreeMap;

use amqp_codec::{ShortStr, basic};

use super::ids::ConsumerId;
use super::tags::TagRing;
use crate::error::Violation;

/// The consumers of one channel, and its unsettled deliveries.
#[derive(Debug)]
pub(super) struct Consumers {
    /// Not a `HashMap`: a channel has few consumers, and comparing a few tags is faster than hashing a tag.
    by_tag: BTreeMap<ShortStr<'static>, Consumer>,
    /// Deliveries that the client has not acked, nacked or rejected.
    unsettled: TagRing<()>,
    /// basic.recover was sent and is not answered. Deliveries that arrive meanwhile are requeued by the server too.
    recovering: bool,
}

#[derive(Debug)]
struct Consumer {
    /// `None` when the program has dropped the consumer and the server has not yet confirmed its cancel.
    id: Option<ConsumerId>,
    no_ack: bool,
}

impl Consumers {
    pub(super) fn new() -> Self {
        Consumers {
            by_tag: BTreeMap::new(),
            unsettled: TagRing::new(),
            recovering: false,
        }
    }

    /// The server has started a consumer. `id` is `None` if the program has dropped it.
    pub(super) fn start(&mut self, tag: ShortStr<'static>, id: Option<ConsumerId>, no_ack: bool) {
        self.by_tag.insert(tag, Consumer { id, no_ack });
    }

    /// Whether the server has a consumer with this tag.
    pub(super) fn has(&self, tag: &[u8]) -> bool {
        self.by_tag.contains_key(tag)
    }

    /// The consumer with this tag, unless the program has dropped it.
    pub(super) fn id_of(&self, tag: &[u8]) -> Option<ConsumerId> {
        self.by_tag.get(tag)?.id
    }

    /// The program has dropped the consumer. Returns its tag, for the cancel.
    pub(super) fn forget(&mut self, id: ConsumerId) -> Option<ShortStr<'static>> {
        let (tag, consumer) = self
            .by_tag
            .iter_mut()
            .find(|(_, consumer)| consumer.id == Some(id))?;
        consumer.id = None;
        Some(tag.clone())
    }

    /// The consumer was cancelled by either side, and gets no more messages.
    pub(super) fn end(&mut self, tag: &[u8]) -> Option<ConsumerId> {
        self.by_tag.remove(tag)?.id
    }

    /// Handles basic.deliver. Returns the consumer of the message, or `None` if no consumer gets it.
    #[inline]
    pub(super) fn recv_deliver(
        &mut self,
        deliver: &basic::Deliver<'_>,
    ) -> Result<Option<ConsumerId>, Violation> {
        // RabbitMQ 4.3 redelivers messages to a consumer that it has cancelled. So a delivery with an unknown consumer
        // tag is valid, and counts as unsettled.
        let consumer = self.by_tag.get(deliver.consumer_tag.as_bytes());
        let no_ack = consumer.is_some_and(|consumer| consumer.no_ack);
        let id = consumer.and_then(|consumer| consumer.id);
        self.recv_delivery(deliver.delivery_tag, no_ack)?;
        // The server delivers the message again after recover-ok.
        let comes_again = self.recovering && !no_ack;
        Ok(id.filter(|_| !comes_again))
    }

    /// Handles the delivery tag of a message.
    pub(super) fn recv_delivery(&mut self, delivery: u64, no_ack: bool) -> Result<(), Violation> {
        let unsettled = !no_ack && !self.recovering;
        if unsettled && !self.unsettled.insert(delivery, ()) {
            return Err(Violation::DeliveryTag(delivery));
        }
        Ok(())
    }

    pub(super) fn is_unsettled(&self, delivery: u64) -> bool {
        self.unsettled.contains(delivery)
    }

    /// Settles one delivery, or with `multiple` all up to it. Calls `each` with every settled tag.
    pub(super) fn settle(&mut self, delivery: u64, multiple: bool, mut each: impl FnMut(u64)) {
        if multiple {
            self.unsettled.remove_through(delivery, |tag, ()| each(tag));
        } else if self.unsettled.remove(delivery).is_some() {
            each(delivery);
        }
    }

    /// Makes a delivery unsettled again, after a rollback.
    pub(super) fn restore(&mut self, delivery: u64) {
        self.unsettled.restore(delivery, ());
    }

    /// basic.recover was sent. The server delivers all unsettled messages again, with new tags. Returns the old tags,
    /// in order.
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
