//! Deliveries, and how they are settled (acked, requeued or rejected).

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::driver::{ChannelCore, View};
use crate::error::UsageError;
use crate::message::Message;
use crate::proto::{self, DeliveryTag, Settle};

/// A message that a [`Channel`](crate::Channel) has received. It derefs to [`proto::Delivery`], which provides the
/// body, properties, exchange and routing key.
///
/// The subscriptions, workers and servers of a `Client` hand out another type, `client::Delivery`.
///
/// A delivery must be [acked](Self::ack), [requeued](Self::requeue) or [rejected](Self::reject), unless it was consumed
/// without acks. Dropping a delivery does not settle it: the broker keeps the message, and delivers it again after the
/// channel has closed. The client logs a warning the first time that an unsettled delivery is dropped on each channel.
/// [`Consume::requeue_dropped`] requeues dropped deliveries instead.
///
/// [`Consume::requeue_dropped`]: crate::Consume::requeue_dropped
#[must_use = "a delivery stays with this channel until it is acked, requeued or rejected"]
pub struct Delivery {
    message: proto::Delivery,
    core: Arc<ChannelCore>,
    on_drop: OnDrop,
    /// Whether this handle has settled the delivery, or has made an [`Acker`] for it.
    settled: AtomicBool,
}

// `Delivery` is kept at 128 bytes or less, so that moves are inlined.
const _: () = assert!(size_of::<Delivery>() <= 128);

/// What happens to a delivery that is dropped without being settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnDrop {
    /// Nothing happens, because the delivery needs no ack.
    Nothing,
    Log,
    Requeue,
}

/// Defines the methods that settle a delivery, for [`Delivery`] and [`Acker`].
macro_rules! settle_methods {
    () => {
        /// Acknowledges that the message was processed (basic.ack). Acks that wait for the same write become one frame
        /// with `multiple`, up to the first delivery that is still unsettled.
        ///
        /// # Errors
        /// The delivery was already settled or needs no ack, or the channel is not open. In these cases nothing is
        /// sent.
        pub fn ack(&self) -> Result<(), UsageError> {
            self.settle(|view, tag| view.settle(tag, Settle::Ack))
        }

        /// Puts the message back into its queue, to be delivered again (basic.nack with requeue).
        /// Since RabbitMQ 4.3, this does not count against the delivery limit of a quorum queue.
        /// In earlier versions it does.
        ///
        /// # Errors
        /// Like [`ack`](Self::ack).
        #[doc(alias = "nack")]
        pub fn requeue(&self) -> Result<(), UsageError> {
            self.settle(|view, tag| view.settle(tag, Settle::Nack { requeue: true }))
        }

        /// Like [`requeue`](Self::requeue), but every version of RabbitMQ counts it against the
        /// [delivery limit](crate::QueueDeclare::delivery_limit) of a quorum queue (basic.reject with requeue).
        ///
        /// # Errors
        /// Like [`ack`](Self::ack).
        pub fn requeue_as_failed(&self) -> Result<(), UsageError> {
            self.settle(|view, tag| view.settle(tag, Settle::Reject { requeue: true }))
        }

        /// Removes the message from its queue (basic.reject without requeue). The message is dead-lettered if the queue
        /// has a dead-letter exchange.
        ///
        /// # Errors
        /// Like [`ack`](Self::ack).
        #[doc(alias = "nack")]
        pub fn reject(&self) -> Result<(), UsageError> {
            self.settle(|view, tag| view.settle(tag, Settle::Reject { requeue: false }))
        }

        /// Acks this message and all earlier unsettled deliveries on the channel. **That includes
        /// the deliveries of the channel's other consumers**, even those that are still unread.
        ///
        /// # Errors
        /// Like [`ack`](Self::ack).
        pub fn ack_multiple(&self) -> Result<(), UsageError> {
            self.settle_multiple(Settle::Ack)
        }

        /// Requeues this message and all earlier unsettled deliveries on the channel, also those of
        /// other consumers.
        ///
        /// # Errors
        /// Like [`ack`](Self::ack).
        pub fn requeue_multiple(&self) -> Result<(), UsageError> {
            self.settle_multiple(Settle::Nack { requeue: true })
        }

        /// Rejects this message and all earlier unsettled deliveries on the channel, also those of
        /// other consumers (basic.nack without requeue).
        ///
        /// # Errors
        /// Like [`ack`](Self::ack).
        pub fn reject_multiple(&self) -> Result<(), UsageError> {
            self.settle_multiple(Settle::Nack { requeue: false })
        }

        #[inline]
        fn settle_multiple(&self, how: Settle) -> Result<(), UsageError> {
            self.settle(|view, tag| {
                view.settle_multiple(tag, how)?;
                self.core.set_settled_up_to(tag.number());
                Ok(())
            })
        }
    };
}

impl Delivery {
    pub(super) fn new(core: Arc<ChannelCore>, message: proto::Delivery, on_drop: OnDrop) -> Self {
        Delivery {
            message,
            core,
            on_drop,
            settled: AtomicBool::new(false),
        }
    }

    settle_methods!();

    pub(crate) fn message_mut(&mut self) -> &mut proto::Delivery {
        &mut self.message
    }

    /// Makes the drop do nothing.
    pub(crate) fn disarm(&mut self) {
        *self.settled.get_mut() = true;
    }

    /// Returns a copy without the body, whose drop takes the place of this delivery's drop.
    pub(crate) fn detach(&self) -> Delivery {
        Delivery {
            message: self.message.without_body(),
            core: self.core.clone(),
            on_drop: self.on_drop,
            settled: self.settled.swap(true, Ordering::Relaxed).into(),
        }
    }

    /// Returns a handle that can settle the delivery but does not hold the message. After this call, dropping the
    /// `Delivery` neither logs a warning nor requeues the message.
    pub fn acker(&self) -> Acker {
        self.settled.store(true, Ordering::Relaxed);
        Acker::new(self.core.clone(), self.tag())
    }

    /// Returns the body, and a handle that can settle the delivery.
    pub fn into_parts(mut self) -> (Bytes, Acker) {
        (self.message.take_body(), self.acker())
    }

    #[inline]
    fn settle(
        &self,
        how: impl FnOnce(&mut View<'_>, DeliveryTag) -> Result<(), UsageError>,
    ) -> Result<(), UsageError> {
        self.settled.store(true, Ordering::Relaxed);
        let tag = self.tag();
        self.core.with(|view| how(view, tag))
    }
}

impl Drop for Delivery {
    #[inline]
    fn drop(&mut self) {
        if !*self.settled.get_mut() && self.on_drop != OnDrop::Nothing {
            let requeue = self.on_drop == OnDrop::Requeue;
            self.core.handle_unsettled_drop(&self.message, requeue);
        }
    }
}

impl Deref for Delivery {
    type Target = proto::Delivery;

    fn deref(&self) -> &proto::Delivery {
        &self.message
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message.fmt(f)
    }
}

/// Converts a delivery into a message that can be published again. It is a [verbatim copy](proto::Delivery::verbatim_copy).
impl From<&Delivery> for Message {
    fn from(delivery: &Delivery) -> Self {
        Message::from(&delivery.message)
    }
}

/// A handle for settling one delivery from any task. Its methods do not wait.
///
/// A delivery can be settled only once, and only while its channel is open. Any other attempt returns an error and
/// sends nothing.
#[derive(Clone)]
#[must_use = "a delivery stays with this channel until it is acked, requeued or rejected"]
pub struct Acker {
    core: Arc<ChannelCore>,
    tag: DeliveryTag,
}

impl Acker {
    pub(super) fn new(core: Arc<ChannelCore>, tag: DeliveryTag) -> Self {
        Acker { core, tag }
    }

    settle_methods!();

    /// The delivery's tag.
    pub fn tag(&self) -> DeliveryTag {
        self.tag
    }

    fn settle(
        &self,
        how: impl FnOnce(&mut View<'_>, DeliveryTag) -> Result<(), UsageError>,
    ) -> Result<(), UsageError> {
        self.core.with(|view| how(view, self.tag))
    }
}

impl fmt::Debug for Acker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Acker").field(&self.tag.number()).finish()
    }
}

/// A message from basic.get.
#[derive(Debug)]
#[non_exhaustive]
pub struct Got {
    /// The message.
    pub delivery: Delivery,
    /// The number of messages left in the queue.
    pub message_count: u32,
}
