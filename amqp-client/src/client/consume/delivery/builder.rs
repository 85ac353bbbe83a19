//! Deliveries for unit tests.

use amqp_codec::{ShortStr, TooLong};

use super::progress::{Fate, Progress};
use super::{Delivery, Origin};
use crate::api::{self, ChannelDeliveryBuilder};
use crate::error::UsageError;
use crate::message::Message;
use crate::proto;

/// Builds a [`Delivery`] for the unit test of a handler. Returned by [`Delivery::builder`].
///
/// The delivery needs no runtime and no broker. Its first settlement returns [`Settled::Sent`](super::Settled::Sent),
/// and [`Delivery::verdict`] tells which it was. The [guide](crate::guide::recipes#test-a-handler) has an example.
#[derive(Debug, Clone)]
#[must_use]
pub struct DeliveryBuilder {
    message: ChannelDeliveryBuilder,
    attempt: u32,
}

impl Delivery {
    /// Starts to build a delivery with the body and the properties of `message`, for a test.
    pub fn builder(message: Message) -> DeliveryBuilder {
        DeliveryBuilder {
            message: api::Delivery::builder(message),
            attempt: 1,
        }
    }
}

impl DeliveryBuilder {
    /// Sets the exchange. Default: the empty name.
    pub fn exchange<'a>(mut self, name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        self.message = self.message.exchange(name);
        self
    }

    /// Sets the routing key. Default: the empty key.
    pub fn routing_key<'a>(
        mut self,
        key: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Self {
        self.message = self.message.routing_key(key);
        self
    }

    /// Marks the delivery as [redelivered](proto::Delivery::redelivered).
    pub fn redelivered(mut self) -> Self {
        self.message = self.message.redelivered();
        self
    }

    /// Sets the [number of the attempt](Delivery::attempt). The default and lowest number is 1.
    pub fn attempt(mut self, attempt: u32) -> Self {
        self.attempt = attempt.max(1);
        self
    }

    /// Returns the delivery.
    ///
    /// # Errors
    /// The exchange or the routing key is longer than 255 bytes, or the message has an invalid property.
    pub fn build(self) -> Result<Delivery, UsageError> {
        let message: proto::Delivery = self.message.into_message()?;
        let progress = Progress::new(Fate::Held { on_drop: None });
        let delivery = Delivery::from_parts(Origin::Builder(message), progress);
        delivery.set_attempt(self.attempt);
        Ok(delivery)
    }
}
