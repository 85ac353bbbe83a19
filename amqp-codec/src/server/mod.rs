//! The server side of one connection, without I/O: handshake, channels, contents, confirms, prefetch, acknowledgements,
//! heartbeats and closes. A broker adds queues, exchanges and the socket.
//!
//! It also serves the clients of a proxy: see [In front of another broker](#in-front-of-another-broker).
//!
//! # A whole server
//! Choose the [`Feature`]s that your broker has with [`Config::new`]. The others are neither
//! announced nor passed on. Then poll, answer, write and read. This server stores what a client
//! publishes, with confirms or in transactions:
//!
//! ```no_run
//! use std::io::{self, ErrorKind, Read};
//! use std::net::TcpStream;
//! use std::sync::Arc;
//! use std::time::{Duration, Instant};
//!
//! use amqp_codec::server::{Batch, Config, Connection, Event, Feature, Publish};
//! use amqp_codec::{Method, ReplyCode, tx};
//!
//! fn serve(mut socket: TcpStream) -> io::Result<()> {
//!     let config = Arc::new(Config::new(&[Feature::Transactions]));
//!     let (mut connection, mut input) = Connection::accept(config, Instant::now());
//!     let (mut batch, mut bytes) = (Batch::new(), [0; 16_384]);
//!     // Otherwise a small frame can wait 40 ms for the client's TCP acknowledgement.
//!     socket.set_nodelay(true)?;
//!     // With timers, wait until `connection.deadline()` instead.
//!     socket.set_read_timeout(Some(Duration::from_millis(250)))?;
//!     socket.set_write_timeout(Some(Duration::from_secs(30)))?;
//!     loop {
//!         while let Some(event) = connection.poll(&mut input, Instant::now()) {
//!             answer(&mut connection, event);
//!         }
//!         connection.take_output(&mut batch, Instant::now());
//!         if !batch.is_empty() {
//!             if batch.write_to(&mut socket).is_err() {
//!                 connection.disconnected();
//!             }
//!         } else if connection.has_ended() {
//!             return Ok(());
//!         } else if connection.wants_input() {
//!             match socket.read(&mut bytes).map_err(|error| error.kind()) {
//!                 Ok(count @ 1..) => input.buffer().extend_from_slice(&bytes[..count]),
//!                 Err(ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {}
//!                 Ok(0) | Err(_) => connection.disconnected(),
//!             }
//!         }
//!     }
//! }
//!
//! fn answer(connection: &mut Connection<()>, event: Event<()>) {
//!     let missing = ReplyCode::NOT_IMPLEMENTED;
//!     match event {
//!         Event::Login(login) => match login.user_and_password() {
//!             Some((user, password)) if is_known(&user, &password) => connection.accept_login(),
//!             _ => connection.refuse_login("wrong user or password"),
//!         },
//!         Event::Open { .. } => connection.accept_open(),
//!         Event::Publish(publish) => match store(std::slice::from_ref(&publish)) {
//!             Ok(()) => connection.confirm(publish.id),
//!             Err(_) => connection.reject(publish.id),
//!         },
//!         Event::Request { channel, method: Method::TxCommit(_) } => {
//!             let Some(commit) = connection.take_commit(channel) else { return };
//!             // A broker that delivers stores `commit.settlements` in the same step.
//!             match store(&commit.publishes) {
//!                 Ok(()) => connection.reply(channel, tx::CommitOk {}),
//!                 Err(_) => connection.fail(channel, ReplyCode::INTERNAL_ERROR, "not stored"),
//!             }
//!         }
//!         Event::Request { channel, .. } => connection.fail(channel, missing, "no queues"),
//!         Event::Consume { consumer, .. } => {
//!             connection.fail(consumer.channel(), missing, "no queues");
//!         }
//!         _ => {}
//!     }
//! }
//! # fn store(_: &[Publish]) -> io::Result<()> { Ok(()) }
//! # fn is_known(_: &str, _: &str) -> bool { false }
//! ```
//!
//! This loop answers each event at once. With late answers it would spin while `wants_input` is
//! false: wait for a wake then, as in [Driving a connection](#driving-a-connection).
//!
//! # Events and their answers
//! [`Connection::poll`] turns received bytes into [`Event`]s. The broker answers them with commands:
//!
//! | event | the broker's answer |
//! |---|---|
//! | [`Event::Login`] | [`accept_login`](Connection::accept_login), [`challenge`](Connection::challenge) or [`refuse_login`](Connection::refuse_login) |
//! | [`Event::Open`] | [`accept_open`](Connection::accept_open) or [`fail`](Connection::fail) |
//! | [`Event::Request`] | [`reply`](Connection::reply), [`reply_get`](Connection::reply_get) or [`fail`](Connection::fail) |
//! | [`Event::Request`] with tx.commit | [`take_commit`](Connection::take_commit), then [`reply`](Connection::reply) or [`fail`](Connection::fail) |
//! | [`Event::Consume`] | [`accept_consumer`](Connection::accept_consumer) or [`fail`](Connection::fail); then [`deliver`](Connection::deliver) |
//! | [`Event::Publish`] | [`return_message`](Connection::return_message) if needed, then [`confirm`](Connection::confirm), [`reject`](Connection::reject) or [`fail_publish`](Connection::fail_publish), **also without confirm mode** |
//! | [`Event::Room`] | [`deliver`](Connection::deliver) or [`try_reserve`](Connection::try_reserve) |
//! | [`Event::Settled`], [`Event::Cancelled`], [`Event::ChannelClosed`], [`Event::Closed`] | none |
//!
//! From [`Event::Open`] on, [`negotiated`](Connection::negotiated) returns the values of the handshake.
//!
//! What a broker keeps for a delivery, such as the message and the name of its queue, comes back with [`Event::Settled`] or
//! [`Event::ChannelClosed`]. Both list the deliveries in their order, so that the broker can put
//! them back at the front of their queue.
//!
//! A broker may also [`cancel`](Connection::cancel) a consumer, [`fail`](Connection::fail) a channel or the connection, and
//! slow down publishers with [`block`](Connection::block) or [`stop_flow`](Connection::stop_flow).
//!
//! The connection answers all other methods itself, such as `channel.open`, `basic.qos` and
//! `confirm.select`, unless the broker takes over that [`Decision`]. If a client breaks a rule, the connection closes the channel or itself, with the
//! reply codes of RabbitMQ 4.0. Malformed frames get those of the specification.
//!
//! # Answering late
//! Each answer may wait for a disk, and answers may come in any order.
//!
//! - **Publishes.** The connection stops reading while `unanswered_max` bytes wait for the broker.
//!   So answer each publish and commit when it is stored, even if its channel has ended. The limit
//!   is for one connection: limit their number too, and count one until its work is done.
//! - **Refusals.** Events may have come behind a publish that you refuse. Drop the publishes and
//!   requests of that channel, and requeue what it settles.
//! - **Logins.** `handshake_timeout` includes your own time, so keep them away from a busy disk.
//! - **Consumers.** They have no room before the accept. If you have asked earlier,
//!   [`Event::Room`] follows the accept. Otherwise start to deliver without it.
//! - **Deliveries.** Call [`try_reserve`](Connection::try_reserve), fetch the message, and call
//!   [`deliver_reserved`](Connection::deliver_reserved). Requeue what is [`Delivered::Gone`].
//!   Give an unused reservation to [`cancel_reservation`](Connection::cancel_reservation).
//! - **Requests.** A channel waits for the answer to its request. The others go on until
//!   `read_ahead_max` bytes wait, or a get exceeds `get_max`. If the transport ends without a
//!   close, those bytes are dropped, and a commit that was not taken is rolled back.
//! - **Order.** Nothing waits for a publish or a settlement. Apply the events of a channel in their
//!   order, or a basic.get can miss the message that was published before it.
//! - **Closes.** A client's close is answered without waiting for its publishes, whose confirms,
//!   returns and errors are then not sent. Only a confirm or tx.commit-ok means "stored".
//!
//! # In front of another broker
//! A proxy answers when its broker has. Start from [`Config::proxy`], with which
//! opens, closes, selects, basic.qos and basic.cancel come as requests too. Pass on a refusal with
//! [`fail_with`](Connection::fail_with), and a return that names no publish with
//! [`return_on`](Connection::return_on). With its feature `server`, `amqp-client` connects this
//! module to its own state machine `proto`. Its guide's page `proxies` has a whole proxy.
//!
//! # Driving a connection
//! One task for each connection reads, polls and writes. [`Input`] is kept outside of the [`Connection`], so that a broker
//! may put the connection behind a lock and read from the socket without it:
//!
//! ```text
//! socket.set_nodelay(true)?;
//! let (connection, mut input) = Connection::accept_with_id(config, id, now);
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
//! `tests/broker/examples/small.rs` is a whole broker with this loop.
//!
//! # Delivering from other tasks
//! A publish on one connection becomes a delivery on others. [`deliver`](Connection::deliver) only appends to the output
//! in memory, so another connection's task may lock this connection and call it. If
//! [`take_wake`](Connection::take_wake) then returns true, the task that drives this connection must be woken.
//!
//! Do not keep a connection locked while you handle its events: release the lock, change queues, and lock again for the
//! answer. Commands for a channel, consumer or publish that has ended in the meantime send nothing.
//!
//! Number your connections with [`accept_with_id`](Connection::accept_with_id). A command that you
//! give to the wrong connection is then refused, instead of reaching another client.
//!
//! # The field type `U`
//! The grammar of the specification has `U` for a signed 16-bit integer. RabbitMQ follows the
//! errata, which have `s` instead, and so does this module: `U` closes the connection with 502.
//! Headers reach consumers unchanged, so accepting it would let one publisher store a message
//! whose headers no consumer that follows the errata can decode.

mod channel;
mod config;
mod confirms;
mod connection;
mod consumers;
mod decision;
mod event;
mod fault;
mod feature;
mod ledger;
mod message;
mod pending_replies;
mod quirk;
mod read_ahead;
mod stored;
mod unsettled;

pub use crate::link::handshake::Negotiated;
pub use crate::link::{Batch, Input};
pub use config::Config;
pub use connection::Connection;
pub use decision::Decision;
pub use event::{
    ChannelEnded, ChannelId, Commit, ConsumerId, Delivered, Ended, Event, Login, Outcome, Publish,
    PublishId, Redelivered, Reservation, Settlement,
};
pub use feature::Feature;
pub use message::Message;
pub use quirk::Quirk;
pub use stored::StoredError;
