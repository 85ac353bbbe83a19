//! A channel's deliveries for unit tests.

use std::fmt;
use std::sync::Arc;

use amqp_codec::{ShortStr, TooLong};

use super::delivery::{Delivery, OnDrop};
use crate::driver::ChannelCore;
use crate::error::UsageError;
use crate::message::{Message, Publication};
use crate::mutex::Mutex;
use crate::names::owned;
use crate::proto::{self, DeliveryTag, Settle};

/// Builds a channel's [`Delivery`] for the unit test of a handler. Returned by
/// [`Delivery::builder`].
///
/// The delivery needs no runtime and no broker. Like any other, it can be settled once.
///
/// ```
/// use amqp_client::proto::Settle;
/// use amqp_client::{Delivery, Message};
///
/// let (order, probe) = Delivery::builder(Message::new("tea")).routing_key("orders").build()?;
/// order.reject()?;
/// assert_eq!(probe.settlement(), Some(Settle::Reject { requeue: false }));
/// # Ok::<(), amqp_client::Error>(())
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct ChannelDeliveryBuilder {
    publication: Publication,
    redelivered: bool,
    first_error: Option<Box<UsageError>>,
}

impl Delivery {
    /// Starts to build a delivery with the body and the properties of `message`, for a test.
    #[doc(alias = "mock")]
    pub fn builder(message: Message) -> ChannelDeliveryBuilder {
        ChannelDeliveryBuilder {
            publication: Publication {
                exchange: ShortStr::EMPTY,
                routing_key: ShortStr::EMPTY,
                message,
            },
            redelivered: false,
            first_error: None,
        }
    }
}

impl ChannelDeliveryBuilder {
    /// Sets the exchange. Default: the empty name.
    pub fn exchange<'a>(mut self, name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        self.publication.exchange = owned("exchange", name, &mut self.first_error);
        self
    }

    /// Sets the routing key. Default: the empty key.
    pub fn routing_key<'a>(
        mut self,
        key: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Self {
        self.publication.routing_key = owned("routing key", key, &mut self.first_error);
        self
    }

    /// Marks the delivery as [redelivered](proto::Delivery::redelivered).
    pub fn redelivered(mut self) -> Self {
        self.redelivered = true;
        self
    }

    /// Returns the delivery, and a probe that tells how it was settled.
    ///
    /// # Errors
    /// The exchange or the routing key exceeds 255 bytes, or the message has an invalid property.
    pub fn build(self) -> Result<(Delivery, SettlementProbe), UsageError> {
        let core: Arc<ChannelCore> = ChannelCore::offline();
        let delivery = Delivery::new(core.clone(), self.into_message()?, OnDrop::Nothing);
        let seen: Mutex<Option<Settle>> = Mutex::new(None);
        Ok((delivery, SettlementProbe { core, seen }))
    }

    pub(crate) fn into_message(self) -> Result<proto::Delivery, UsageError> {
        if let Some(error) = self.first_error {
            return Err(*error);
        }
        if let Some(property) = self.publication.message.invalid_property() {
            return Err(UsageError::InvalidProperty(property));
        }
        proto::Delivery::from_publication(DeliveryTag::OFFLINE, &self.publication, self.redelivered)
            .map_err(UsageError::from)
    }
}

/// Tells a test what became of the delivery from a [`ChannelDeliveryBuilder`].
pub struct SettlementProbe {
    core: Arc<ChannelCore>,
    seen: Mutex<Option<Settle>>,
}

impl SettlementProbe {
    /// What the delivery or its acker would have sent to the broker. `None` while it is unsettled.
    pub fn settlement(&self) -> Option<Settle> {
        let mut seen = self.seen.lock();
        *seen = seen.or_else(|| self.core.take_settlement());
        *seen
    }
}

impl fmt::Debug for SettlementProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SettlementProbe")
            .field(&self.settlement())
            .finish()
    }
}
