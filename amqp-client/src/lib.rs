//! An AMQP 0-9-1 client in which every publish has an [`Outcome`].
//!
//! ```
//! use amqp_client::{Connection, Message, Outcome, QueueDeclare};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let broker = amqp_broker::Broker::start().await?;
//! # let url = broker.url();
//! let connection = Connection::open(url).await?;
//! let channel = connection.open_channel().await?.confirm_select().await?;
//! channel.queue_declare(QueueDeclare::new("orders").durable()).await?;
//!
//! let order = Message::new("{}").persistent().message_id("01J").mandatory();
//! match channel.publish("", "orders", order).await?.await {
//!     Outcome::Acked => {}
//!     Outcome::Returned(returned) => eprintln!("no queue for {:?}", returned.publication),
//!     Outcome::Nacked(publication) => eprintln!("retry later: {publication:?}"),
//!     Outcome::Unknown { publication, .. } => eprintln!("retry with the same id: {publication:?}"),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The [`guide`] has a page for each task, and shows how to port programs from lapin or amqprs.
//!
//! - [`Client`] reconnects when its connection is lost. It restores its topology and its consumers, and retries a
//!   publish until a queue has the message or the deadline passes. The module [`client`] has a
//!   table of what happens after each kind of failure. The types below belong to a single
//!   connection, and do not reconnect. The [`prelude`] has all the names that a program with a
//!   `Client` needs, including its own `Delivery`.
//! - [`Connection`] opens [`Channel`]s. A channel can be turned into a [`ConfirmChannel`], on which every publish has
//!   an outcome, or a [`TxChannel`], which supports transactions. Code that mixes the two modes does not compile.
//! - [`Consumer`] is a stream of [`Delivery`]s. To ack, requeue or reject a delivery, call a method on the delivery or
//!   on its [`Acker`].
//! - [`error`] contains the error types and the types of their causes.
//! - [`proto`] is the connection as a state machine, for programs that do their own I/O. Its page shows a whole client
//!   on a blocking socket. It does not need the feature `tokio`.
//!
//! Names, routing keys and other short strings are limited to 255 bytes. Calls accept `&str`, `String` or
//! [`ShortStr`](codec::ShortStr). A string of up to 22 bytes is copied without an allocation. [`short!`] makes a
//! `ShortStr` from a constant without copying the bytes.
//!
//! Publishes and acks are buffered. Before the program exits, await [`Connection::close`] or
//! [`Connection::flush`]. Otherwise, those that are not yet written are lost, with a warning.
//!
//! The futures must be polled in a tokio runtime with time enabled. Outside such a runtime, a call panics as soon as it
//! has to wait, as tokio's timers do.
//!
//! No call waits forever for an answer, because [`ConnectOptions`] sets deadlines for connecting,
//! replies, confirms and closing. Every future can be dropped before it completes. Each method
//! documents the effect under "Cancel safety".
//!
//! The library emits spans and events through `tracing`. The spans follow OpenTelemetry's messaging conventions. Each
//! connection and each channel has a span. A synchronous method has a span until its reply arrives, and a publish has a
//! span until its outcome is known (target `amqp_client::publish`). [`Consumer::process_span`] creates a span for
//! processing a delivery. Each frame is logged at `TRACE` level (target `amqp_client::frames`). Payloads, header values
//! and secrets are never logged.
//!
//! The library never runs your code while it holds a connection's lock. `tracing` subscribers, wakers and the
//! destructors of message bodies (`Bytes::from_owner`) may therefore call into the connection.

#![forbid(unsafe_code)]
// Makes docs.rs show which Cargo feature an item needs.
#![cfg_attr(docsrs, feature(doc_cfg))]
// Input from a peer or a URI must not cause a panic or an overflow. Each `#[expect]` of these lints gives the reason
// why the code is safe.
#![cfg_attr(
    not(test),
    warn(
        clippy::arithmetic_side_effects,
        clippy::cast_possible_truncation,
        clippy::cast_possible_wrap,
        clippy::cast_sign_loss,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic,
        clippy::string_slice,
        clippy::todo,
        clippy::unimplemented,
        clippy::unreachable
    )
)]
#![cfg_attr(
    not(feature = "client"),
    allow(
        dead_code,
        reason = "a layer does not know which layers above it are built; the full build finds dead code"
    )
)]

#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;

#[cfg(feature = "tokio")]
#[allow(
    clippy::arithmetic_side_effects,
    clippy::cast_possible_truncation,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "sizes and indexes come from the client; `proto` checks the peer's input"
)]
mod api;
pub mod auth;
#[cfg(feature = "client")]
#[allow(
    clippy::arithmetic_side_effects,
    clippy::cast_possible_truncation,
    clippy::indexing_slicing,
    reason = "sizes and indexes come from the client; `proto` checks the peer's input"
)]
pub mod client;
pub mod config;
mod counts;
mod declare;
#[cfg(feature = "tokio")]
#[allow(
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing,
    reason = "sizes and indexes come from the client; `proto` checks the peer's input"
)]
mod driver;
pub mod error;
#[cfg(all(any(doc, doctest), feature = "client"))]
pub mod guide;
mod id_map;
mod message;
mod names;
mod outcome;
#[cfg(feature = "client")]
pub mod prelude;
pub mod proto;
pub mod uri;
mod when;

pub use amqp_codec as codec;
pub use amqp_codec::{short, table};
#[cfg(feature = "tokio")]
pub use api::{
    Acker, Canceller, Channel, ChannelDeliveryBuilder, Committed, Confirm, ConfirmChannel,
    Connection, Consume, Consumer, DIRECT_REPLY_TO, Delivery, Events, Got, Missed, NoWait, Publish,
    Returns, SettlementProbe, TxChannel,
};
/// The modes of a [`Channel`].
#[cfg(feature = "tokio")]
pub mod mode {
    pub use crate::api::{Confirms, Mode, Plain, Tx};
}
pub use auth::{AuthError, Credentials, Login, Mechanism, Sasl, Secret};
/// The type of message bodies.
#[doc(no_inline)]
pub use bytes::Bytes;
#[cfg(feature = "client")]
pub use client::{Client, ClientOptions, Publisher, Subscription, Topology};
pub use codec::connection::TuneOk;
pub use codec::content::Property;
pub use config::{BrokerKind, ConfirmOptions, ConnectOptions, Limits};
pub use counts::Counts;
pub use declare::{
    Binding, DeadLetterStrategy, ExchangeDeclare, ExchangeDelete, ExchangeKind, HeadersMatch,
    LeaderLocator, QueueDeclare, QueueDelete, QueueInfo, QueueOverflow, QueueType, StreamOffset,
};
#[cfg(feature = "tokio")]
pub use driver::{Event, Overflow};
#[cfg(feature = "tokio")]
pub use error::Error;
pub use message::{Message, Publication, RETURN_NUMBER, Unsent};
pub use outcome::{FollowedBy, Outcome, Returned, UnknownReason};
pub use proto::Death;
/// Re-exports the version of rustls that this crate uses. Use it to build the configuration for
/// [`Tls::from_rustls`](config::Tls::from_rustls).
#[cfg(feature = "rustls")]
pub use tokio_rustls::rustls;
pub use uri::{Uri, UriError};
