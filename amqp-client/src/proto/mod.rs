//! One AMQP connection as a pure state machine, for a client on any runtime or on none. It uses no clock, socket or
//! lock, and builds with `default-features = false`. So do [URIs](crate::uri), [`Message`](crate::Message) and builders
//! such as [`QueueDeclare`](crate::QueueDeclare).
//!
//! Its functions take the time as an [`Instant`], so it does not run in a browser, which has none.
//!
//! # The run loop
//!
//! The code that drives a [`Connection`] is called its *owner*. This is a whole owner, on a blocking socket. It opens a
//! channel in confirm mode, publishes a message, and closes when it knows the outcome.
//!
//! ```
//! use std::io::{ErrorKind, Read};
//! use std::net::TcpStream;
//! use std::time::{Duration, Instant};
//!
//! use amqp_client::codec::{Method, ReplyCode, short};
//! use amqp_client::error::CloseCause;
//! use amqp_client::proto::{Authenticator, Batch, Connection, Event, Input, Reply};
//! use amqp_client::{ConfirmOptions, ConnectOptions, Message, Publication};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let runtime = tokio::runtime::Runtime::new()?;
//! # let broker = runtime.block_on(amqp_broker::Broker::start())?;
//! # let url = broker.url();
//! let options = ConnectOptions::try_from(url)?;
//! assert!(!options.uses_tls(), "this owner has no TLS");
//! let mut socket = TcpStream::connect(&options.addresses_or_default()[0])?;
//! // Otherwise a frame that follows an ack can wait 40 ms for the broker's TCP acknowledgement.
//! socket.set_nodelay(true)?;
//! socket.set_write_timeout(Some(Duration::from_secs(30)))?;
//! let mut authenticator = Authenticator::new(&options);
//! // The next connection of this process needs another number, also after a reconnect.
//! let mut connection = Connection::<()>::new(1, options, Instant::now());
//! let mut input = Input::new(connection.limits());
//! let (mut batch, mut channel, mut bytes) = (Batch::new(), None, [0; 16_384]);
//! let failed = |error: std::io::Error| CloseCause::Io(error.into());
//! # let mut returned = false;
//!
//! loop {
//!     // 1. Write. Even a connection that has ended can have a last frame to send.
//!     while connection.poll_transmit(Instant::now(), &mut batch) {
//!         if let Err(error) = batch.write_to(&mut socket) {
//!             connection.handle_transport_end(connection.bytes_written(&batch), failed(error));
//!         }
//!     }
//!     // 2. Handle the events. That can give more to write.
//!     let has_events = connection.has_events();
//!     while let Some(event) = connection.poll_event() {
//!         let request = connection.next_request();
//!         match event {
//!             Event::Opened => channel = Some(connection.open_channel(request)?),
//!             Event::Reply(_, Ok(Reply::Channel(id))) => {
//!                 connection.channel(id)?.select_confirms(request, ConfirmOptions::default())?;
//!             }
//!             Event::Reply(_, Ok(Reply::Method(Method::ConfirmSelectOk(_)))) => {
//!                 let order = Publication::new("", "orders", Message::new("tea").mandatory())?;
//!                 connection.channel(channel.unwrap())?.publish(order, ())?;
//!             }
//!             Event::Settled(_, (), outcome) => {
//!                 println!("{outcome:?}");
//! #               returned = matches!(outcome, amqp_client::Outcome::Returned(_));
//!                 connection.close(Instant::now(), ReplyCode::REPLY_SUCCESS, short!("done"));
//!             }
//!             Event::Reply(_, Err(error)) => return Err(error.into()),
//!             Event::HandshakeFailed(error) => return Err(error.into()),
//!             Event::Closed(how) => println!("the connection is {how}"),
//!             _ => {}
//!         }
//!     }
//!     if has_events {
//!         continue;
//!     } else if connection.closed().is_some() {
//!         break;
//!     }
//!     // 3. Read, but only until the next deadline. A socket takes no timeout of zero.
//!     let left = connection.poll_timeout().map(|at| at.saturating_duration_since(Instant::now()));
//!     socket.set_read_timeout(left.map(|left| left.max(Duration::from_millis(1))))?;
//!     match socket.read(&mut bytes) {
//!         Ok(0) => connection.handle_transport_end(connection.bytes_written(&batch), CloseCause::EndOfStream),
//!         Ok(count) => input.buffer().extend_from_slice(&bytes[..count]),
//!         Err(error) => match error.kind() {
//!             ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted => {}
//!             _ => connection.handle_transport_end(connection.bytes_written(&batch), failed(error)),
//!         },
//!     }
//!     // 4. Pass in the bytes, and then the time. This also keeps the heartbeats going.
//!     connection.handle_input(Instant::now(), &mut input, &mut authenticator);
//!     connection.handle_timeout(Instant::now());
//! }
//! # assert!(returned);
//! # Ok(())
//! # }
//! ```
//!
//! `amqp-client/examples/blocking.rs` wraps this loop in calls that wait, and adds a transaction and a consumer.
//!
//! # The calls of every owner
//!
//! | when | call |
//! |---|---|
//! | the transport takes bytes | [`poll_transmit`](Connection::poll_transmit), and write the [`Batch`] |
//! | bytes have arrived | append them to the [`Input`], then [`handle_input`](Connection::handle_input) |
//! | the transport has ended or failed | [`handle_transport_end`](Connection::handle_transport_end), with [`bytes_written`](Connection::bytes_written) |
//! | the time from [`poll_timeout`](Connection::poll_timeout) has come | [`handle_timeout`](Connection::handle_timeout) |
//! | after any other call | [`poll_event`](Connection::poll_event), until it returns `None` |
//!
//! On a non-blocking transport, [`Batch::write_to`] fails with `WouldBlock`. Repeat the write loop when the socket is
//! writable. A publish fails at once if there is no room for it, as when the outgoing buffer is full. If its reason
//! [is temporary](crate::error::NotSent::is_temporary), publish again after the next write, input or timeout.
//!
//! An owner that reads while it cannot write also stops reading while
//! [`has_too_many_replies`](Connection::has_too_many_replies) is true. The loop has to keep running while the program
//! is idle or busy, or the broker misses the heartbeats and ends the connection.
//!
//! The program acts through [`open_channel`](Connection::open_channel), the [`ChannelView`] that
//! [`channel`](Connection::channel) returns, and [`close`](Connection::close). No call waits. Each request, which has an
//! id from [`next_request`](Connection::next_request), ends with one [`Event::Reply`], at the latest at its deadline.
//! Each publish in confirm mode ends with one [`Event::Settled`]. A mistake of the program is a
//! [`UsageError`](crate::error::UsageError), and one of the broker a [`Violation`](crate::error::Violation). Many errors
//! have the broker's reason as their [`source`](std::error::Error::source), so print the whole chain.
//!
//! You can ignore the calls [for a tuned driver](Connection#for-a-tuned-driver), and with them [`Permit`],
//! [`PublishState`], [`Challenge`] and [`Answer`].
//!
//! # In a proxy
//!
//! A proxy serves its clients with the codec's module `server`, and talks to its broker with this
//! one. With the feature `server`, each request, reply, refusal and message passes between the two
//! in one call. Give each client a connection of its own. The guide's page `proxies` has a whole proxy.
//!
//! # Options
//!
//! The connection heeds all [`ConnectOptions`](crate::ConnectOptions) but those below. [`Connection::new`] logs a
//! warning for each of them that is set, except for the addresses.
//!
//! | option | why not |
//! |---|---|
//! | addresses, `connect_deadline`, `tls` | The owner makes the transport. Check [`uses_tls`](crate::ConnectOptions::uses_tls) before you open a plain socket. To bring your own TLS, use an `amqp` URI with the TLS port. |
//! | the limits `undelivered_bytes`, `returned_messages`, `returned_bytes` and `events` | They bound the buffers of the tokio driver. Here the owner takes every event. Give each consumer a prefetch limit. `undelivered_bytes` applies only to deliveries that arrive before their consume-ok. |

use std::time::{Duration, Instant};

use crate::config::NEVER;

mod acks;
mod brokers;
mod buffers;
mod channel;
mod connection;
mod consumers;
mod delivery;
mod event;
#[cfg(feature = "server")]
mod forward;
mod handshake;
mod held_back;
mod ids;
mod input;
#[cfg(feature = "serde")]
mod json;
mod login;
mod methods;
mod numbers;
mod publication;
mod publishes;
mod queue_types;
mod ring;
mod rpc;
mod sent;
mod tags;
mod trace;
mod transaction;
mod unsettled;
pub(crate) mod unwritten;
mod view;

pub use crate::error::RequestError;
pub use amqp_codec::link::Batch;
#[cfg(feature = "tokio")]
pub(crate) use brokers::Behaviour;
pub use connection::Connection;
#[cfg(feature = "tokio")]
pub(crate) use delivery::STREAM_OFFSET;
pub use delivery::{Death, Delivery, DeliveryTag, Settle};
pub use event::{Event, Reply};
pub use handshake::ServerInfo;
pub use ids::{ChannelId, ConsumerId, PublishId, PublishSeq, RequestId};
pub use input::Input;
pub use login::{Answer, Authenticator, Challenge};
#[cfg(feature = "tokio")]
pub(crate) use publishes::AwaitedPublish;
pub use publishes::{ConfirmStatus, PublishData, PublishState, RoomNeeded};
#[cfg(feature = "tokio")]
pub(crate) use queue_types::KnownType;
#[cfg(feature = "tokio")]
pub(crate) use rpc::Gets;
pub use trace::{trace_received, trace_sent};
pub use view::{ChannelView, Permit};

/// Returns `now + delay`. Caps the delay at [`NEVER`], so that the [`Instant`] does not overflow.
fn after(now: Instant, delay: Duration) -> Instant {
    let at = now.checked_add(delay.min(NEVER));
    at.unwrap_or(now)
}

#[cfg(test)]
mod tests;
