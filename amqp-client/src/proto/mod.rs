//! One AMQP connection as a pure state machine. The code that drives a [`Connection`] is called its owner. The owner
//! passes in received bytes and the current time, and polls the connection for output, events and the next deadline.
//! This module uses no clock, socket, lock or runtime, and also builds with `--no-default-features`.
//!
//! A protocol error by the peer is reported as a [`Violation`](crate::error::Violation). A mistake by the caller is
//! reported as a [`UsageError`](crate::error::UsageError).

use std::time::{Duration, Instant};

use crate::config::NEVER;

mod acks;
mod channel;
mod connection;
mod consumers;
mod delivery;
mod event;
mod handshake;
mod ids;
mod input;
mod login;
mod methods;
mod numbers;
mod publication;
mod publishes;
mod ring;
mod rpc;
mod settlements;
mod tags;
mod trace;
mod transaction;
mod view;

pub use crate::error::RequestError;
pub use amqp_codec::link::Batch;
pub use connection::Connection;
#[cfg(feature = "tokio")]
pub(crate) use delivery::STREAM_OFFSET;
pub use delivery::{Death, Delivery, DeliveryTag, Settle};
pub use event::{Event, Reply};
pub use handshake::ServerInfo;
pub use ids::{ChannelId, ConsumerId, PublishId, PublishSeq, RequestId};
pub use input::Input;
pub use login::{Answer, Authenticator, Challenge};
pub use publishes::{ConfirmStatus, PublishData, PublishState, RoomNeeded};
pub use trace::{trace_received, trace_sent};
pub use view::{ChannelView, Permit};

/// Returns `now + delay`. Caps the delay at [`NEVER`], so that the [`Instant`] does not overflow.
fn after(now: Instant, delay: Duration) -> Instant {
    let at = now.checked_add(delay.min(NEVER));
    at.unwrap_or(now)
}

#[cfg(test)]
mod tests;
