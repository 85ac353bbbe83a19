//! How a worker or a transaction steers the subscription of a delivery, and what it may ask of it.
//!
//! A [`Delivery`] only settles. Everything else goes through [`Control`], which turns it into an
//! event for the subscription's [state](super::state). This file has the events and questions that
//! need no more than that.
//!
//! | file | is for |
//! |---|---|
//! | [`slow_calls`] | batches that would wait until the consumer timeout |
//! | [`failed_save`] | a message that waits in an outage, and has failed too often for that |
//! | [`giving_up`] | a message that the worker will not handle, or that the broker has taken back |
//! | [`streams`] | a message that no other consumer would get |
//! | [`tx_control`] | a message that a commit settles |

mod failed_save;
mod giving_up;
mod slow_calls;
mod streams;
mod tx_control;

use std::future::pending;
use std::sync::Arc;

pub(in crate::client) use self::failed_save::FailedSave;
pub(in crate::client) use self::tx_control::TxControl;
use super::delivery::{Delivery, Received};
use super::shared_state::Source;
use super::state::{DeliveryEvent, PrefetchEvent, Treatment};

/// The subscription behind a delivery. If the delivery has none, each call does nothing.
#[derive(Clone, Copy)]
pub(in crate::client) struct Control<'d> {
    delivery: &'d Delivery,
}

impl<'d> Control<'d> {
    #[inline]
    pub(in crate::client) fn of(delivery: &'d Delivery) -> Self {
        Control { delivery }
    }

    #[inline]
    fn source(self) -> Option<&'d Arc<Source>> {
        self.delivery.received()?.source()
    }

    fn received(self) -> Option<(&'d Received, &'d Arc<Source>)> {
        self.delivery.received().zip(self.source())
    }

    // ----- the prefetch -----

    /// Tells the subscription that the handler is unavailable, until a message is acked or rejected.
    pub(in crate::client) fn note_outage(self) {
        if let Some(source) = self.source() {
            source.shared.handle(PrefetchEvent::HandlerUnavailable);
        }
    }

    /// Changes the prefetch limit of the running consumer that has received this message. Its
    /// successors start with the subscription's limit.
    pub(in crate::client) async fn add_prefetch(self, deliveries: i16) {
        if let Some(source) = self.source() {
            source.add_prefetch(deliveries).await;
        }
    }

    /// Waits until the subscription of this message cannot fill a batch of `size` messages.
    pub(in crate::client) async fn batch_starves(self, size: u16) {
        if let Some(source) = self.source() {
            let shared = &source.shared;
            shared
                .wait_for(|state| state.starves_batch(size.into()))
                .await;
        }
        // A batch of messages that the broker has taken back keeps its deadline for the next ones.
        // If each redelivery began a new wait, consumer timeouts could recur for ever.
        if !self.delivery.is_outstanding() {
            pending().await
        }
    }

    // ----- messages that may crash the process -----

    /// Whether the worker gets no further message before it has handled this one.
    pub(in crate::client) fn ends_batch(self) -> bool {
        self.treatment() != Treatment::Ordinary
    }

    /// Whether a worker has to handle this message in a call of its own.
    pub(in crate::client) fn goes_alone(self) -> bool {
        matches!(self.treatment(), Treatment::Alone | Treatment::Park)
    }

    /// Whether this message keeps ending the process, and the queue would drop it next time.
    pub(in crate::client) fn is_due_for_parking(self) -> bool {
        self.treatment() == Treatment::Park
    }

    /// Notes that the handler has returned, so the worker may take other messages while it keeps
    /// this one for a retry.
    pub(in crate::client) fn note_survived(self) {
        if let Some(source) = self.source().filter(|_| self.delivery.redelivered()) {
            source.handle(DeliveryEvent::Survived(self.delivery.tag()));
        }
    }

    fn treatment(self) -> Treatment {
        let received = self.delivery.received();
        received.map_or(Treatment::Ordinary, |received| received.treatment)
    }
}
