//! The server side of one connection, without I/O: handshake, channels, contents, confirms, prefetch, acknowledgements,
//! heartbeats and closes. A broker adds queues, exchanges and the socket.
//!
//! A proxy must pass most methods on, and this module answers many of them itself. To write a proxy, use
//! [`crate::link::handshake`], and start from `amqp-codec/examples/proxy.rs`.
//!
//! [`Connection::poll`] turns received bytes into [`Event`]s. The broker answers them with commands:
//!
//! | event | the broker's answer |
//! |---|---|
//! | [`Event::Login`] | [`accept_login`](Connection::accept_login), [`challenge`](Connection::challenge) or [`refuse_login`](Connection::refuse_login) |
//! | [`Event::Open`] | [`accept_open`](Connection::accept_open) or [`fail`](Connection::fail) |
//! | [`Event::Request`] | [`reply`](Connection::reply), [`reply_get`](Connection::reply_get) or [`fail`](Connection::fail) |
//! | [`Event::Consume`] | [`accept_consumer`](Connection::accept_consumer) or [`fail`](Connection::fail); then [`deliver`](Connection::deliver) |
//! | [`Event::Publish`] | [`return_message`](Connection::return_message) if needed, then [`confirm`](Connection::confirm) or [`reject`](Connection::reject) |
//! | [`Event::Room`] | [`deliver`](Connection::deliver) |
//! | [`Event::Settled`], [`Event::Cancelled`], [`Event::ChannelClosed`], [`Event::Closed`] | none |
//!
//! From [`Event::Open`] on, [`negotiated`](Connection::negotiated) returns the values of the handshake.
//!
//! What a broker keeps for a delivery, such as the message and the name of its queue, comes back with [`Event::Settled`] or
//! [`Event::ChannelClosed`]. Messages that were requeued or not settled go back to the front of their queue, in that order.
//!
//! A broker may also [`cancel`](Connection::cancel) a consumer, [`fail`](Connection::fail) a channel or the connection, and
//! slow down publishers with [`block`](Connection::block) or [`stop_flow`](Connection::stop_flow).
//!
//! The connection answers all other methods itself: the broker never sees `channel.open`, `basic.qos`, `basic.ack`,
//! `confirm.select` or `tx.select`. If a client breaks a rule, the connection closes the channel or itself, with the
//! reply codes of RabbitMQ 4.0.
//!
//! # Driving a connection
//! One task for each connection reads, polls and writes. [`Input`] is kept outside of the [`Connection`], so that a broker
//! may put the connection behind a lock and read from the socket without it:
//!
//! ```text
//! let (connection, mut input) = Connection::accept(config, now);
//! loop {
//!     while let Some(event) = connection.poll(&mut input, now) { ... }
//!     connection.take_output(&mut batch, now);
//!     if connection.has_ended() && batch.is_empty() { break }
//!     // Wait until one of these happens:
//!     // - bytes were read into `input.buffer()`, if `connection.wants_input()`; at the end, call `disconnected`
//!     // - bytes of `batch` were written, if it is not empty
//!     // - `connection.deadline()` has come
//!     // - another task woke this one
//! }
//! ```
//! `examples/small.rs` is a whole broker with this loop.
//!
//! # Delivering from other tasks
//! A publish on one connection becomes a delivery on others. [`deliver`](Connection::deliver) only appends to the output
//! in memory and takes well under a microsecond, so another connection's task may lock this connection and call it. If
//! [`take_wake`](Connection::take_wake) then returns true, the task that drives this connection must be woken.
//!
//! Do not keep a connection locked while you handle its events: release the lock, change queues, and lock again for the
//! answer. Commands for a channel, consumer or publish that has ended in the meantime do nothing.

mod channel;
mod config;
mod confirms;
mod connection;
mod consumers;
mod event;
mod fault;
mod feature;
mod ledger;
mod message;
mod quirk;
mod read_ahead;
mod unsettled;

pub use crate::link::handshake::Negotiated;
pub use crate::link::{Batch, Input};
pub use config::Config;
pub use connection::Connection;
pub use event::{
    ChannelEnded, ChannelId, Commit, ConsumerId, Delivered, Ended, Event, Login, Outcome, Publish,
    PublishId, Redelivered, Reservation, Settlement,
};
pub use feature::Feature;
pub use message::Message;
pub use quirk::Quirk;
