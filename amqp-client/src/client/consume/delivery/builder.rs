//! Deliveries for unit tests.

use amqp_codec::{ShortStr, TooLong};

use super::{Delivery, Fate, Origin, Progress};
use crate::error::UsageError;
use crate::message::{Message, Publication};
use crate::names::owned;
use crate::proto::{self, ChannelId, DeliveryTag};

/// No channel accepts this tag.
const MADE_UP_TAG: DeliveryTag = DeliveryTag {
    channel: ChannelId {
        connection: u64::MAX,
        incarnation: 0,
        number: 0,
    },
    tag: 1,
    needs_ack: false,
};

/// Builds a [`Delivery`] for the unit test of a handler. Returned by [`Delivery::builder`].
///
/// The delivery needs no runtime and no broker. Its first settlement returns [`Settled::Sent`](super::Settled::Sent),
/// and [`Delivery::verdict`] tells which it was. The [guide](crate::guide::testing#a-handler-alone) has an example.
#[derive(Debug, Clone)]
#[must_use]
pub struct DeliveryBuilder {
    publication: Publication,
    redelivered: bool,
    attempt: u32,
    first_error: Option<Box<UsageError>>,
}

impl Delivery {
    /// Starts to build a delivery with the body and the properties of `message`, for a test.
    pub fn builder(message: Message) -> DeliveryBuilder {
        DeliveryBuilder {
            publication: Publication {
                exchange: ShortStr::EMPTY,
                routing_key: ShortStr::EMPTY,
                message,
            },
            redelivered: false,
            attempt: 1,
            first_error: None,
        }
    }
}

impl DeliveryBuilder {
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
        if let Some(error) = self.first_error {
            return Err(*error);
        }
        if let Some(property) = self.publication.message.invalid_property() {
            return Err(UsageError::InvalidProperty(property));
        }
        let message =
            proto::Delivery::from_publication(MADE_UP_TAG, &self.publication, self.redelivered)?;
        let progress = Progress::new(Fate::Held { on_drop: None });
        let delivery = Delivery::from_parts(Origin::Builder(message), progress);
        delivery.set_attempt(self.attempt);
        Ok(delivery)
    }
}
