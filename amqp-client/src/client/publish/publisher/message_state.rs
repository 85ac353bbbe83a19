//! Who has the message of a publish.
//!
//! ```text
//!             the first attempt             an ack
//!    Owned -----------------------> Lent ------------> the publish ends
//!     | ^                            |
//!     | +----------------------------+ any other end of that attempt
//!     |
//!     +---> Rerouted: the broker has returned the message, and `on_unroutable` has a destination
//! ```
//!
//! Only a first attempt that need not wait lends the message to its channel, because a copy would
//! cost a sixth more. Every other attempt sends a copy, and leaves the state as it is.

use amqp_codec::ShortStr;
use bytes::Bytes;

use crate::client::publish::attempts::Destination;
use crate::message::{Message, Publication};

/// An exchange and a routing key.
pub(super) type OwnedDestination = (ShortStr<'static>, ShortStr<'static>);

pub(super) enum MessageState {
    Owned(Publication),
    /// A channel has the message, and gives it back unless it is acked.
    Lent(OwnedDestination),
    /// A message is rerouted at most once, to prevent a loop.
    Rerouted {
        /// The message as the caller gets it back after a failure.
        original: Box<Publication>,
        rerouted: Box<Publication>,
    },
}

impl MessageState {
    #[inline]
    pub(super) fn is_lent(&self) -> bool {
        matches!(self, MessageState::Lent(_))
    }

    pub(super) fn is_rerouted(&self) -> bool {
        matches!(self, MessageState::Rerouted { .. })
    }

    /// The message as the next attempt sends it.
    #[inline]
    #[expect(clippy::unreachable, reason = "no input decides this")]
    pub(super) fn publication(&self) -> &Publication {
        match self {
            MessageState::Owned(publication) => publication,
            MessageState::Rerouted { rerouted, .. } => rerouted,
            MessageState::Lent(_) => unreachable!("a lent message comes back before it is read"),
        }
    }

    /// Where the attempts send the message.
    pub(super) fn destination(&self) -> Destination<'_> {
        if let MessageState::Lent((exchange, routing_key)) = self {
            return (exchange, routing_key);
        }
        let publication = self.publication();
        (&publication.exchange, &publication.routing_key)
    }

    /// Takes the message out for its first attempt.
    #[inline(always)]
    #[expect(clippy::unreachable, reason = "no input decides this")]
    pub(super) fn lend(&mut self) -> Publication {
        let publication = self.publication();
        let destination = (
            publication.exchange.clone(),
            publication.routing_key.clone(),
        );
        match std::mem::replace(self, MessageState::Lent(destination)) {
            MessageState::Owned(publication) => publication,
            MessageState::Lent(_) | MessageState::Rerouted { .. } => {
                unreachable!("a message is owned before its first attempt")
            }
        }
    }

    /// Keeps what an attempt has given back, unless that is only a copy.
    pub(super) fn take_back(&mut self, sent: Publication) {
        if self.is_lent() {
            *self = MessageState::Owned(sent);
        }
    }

    pub(super) fn reroute(&mut self, rerouted: Publication) {
        *self = MessageState::Rerouted {
            original: Box::new(self.publication().clone()),
            rerouted: Box::new(rerouted),
        };
    }

    /// Returns the message as the caller has passed it in.
    pub(super) fn into_original(self) -> Publication {
        match self {
            MessageState::Owned(original) => original,
            MessageState::Rerouted { original, .. } => *original,
            MessageState::Lent(destination) => without_message(destination),
        }
    }
}

/// Only a panic in the middle of a send, as of a subscriber for traces, fails a publish whose
/// message is lent. A second panic would abort the process.
fn without_message((exchange, routing_key): OwnedDestination) -> Publication {
    Publication {
        exchange,
        routing_key,
        message: Message::new(Bytes::new()),
    }
}
