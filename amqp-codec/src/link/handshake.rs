//! The handshake of each side, from connection.start to connection.open-ok. Use it to write a proxy, or a broker or
//! client that handles all later frames itself.
//!
//! Create a [`ClientHandshake`] or a [`ServerHandshake`], and call `step` in a loop. Each step tells you to send a
//! frame, to receive one, or to make a decision. The last step has the [`Negotiated`] values.
//!
//! ```
//! use std::io::{Read, Write};
//! use std::net::{TcpListener, TcpStream};
//!
//! use amqp_codec::link::handshake::{ClientHandshake, ClientStep, Negotiated, ServerHandshake, ServerStep};
//! use amqp_codec::{Frame, Limits, ProtocolHeader, RawFrame, ReplyCode, frame};
//!
//! type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
//! const HEADER: [u8; 8] = ProtocolHeader::AMQP_0_9_1.to_bytes();
//!
//! fn connect(socket: &mut TcpStream) -> Result<Negotiated> {
//!     socket.set_nodelay(true)?;
//!     socket.write_all(&HEADER)?;
//!     let mut handshake = ClientHandshake::new().virtual_host("shop");
//!     loop {
//!         match handshake.step()? {
//!             ClientStep::Send(frame) => write_frame(socket, &frame)?,
//!             ClientStep::Receive => handshake.receive(&read_frame(socket, &mut Vec::new())?),
//!             ClientStep::Login(_) => handshake.log_in_plain("ann", "secret"),
//!             ClientStep::Done(negotiated) => return Ok(negotiated),
//!             _ => return Err("PLAIN has no challenges".into()),
//!         }
//!     }
//! }
//!
//! fn accept(socket: &mut TcpStream) -> Result<Negotiated> {
//!     socket.set_nodelay(true)?;
//!     read_header(socket)?;
//!     let mut handshake = ServerHandshake::new();
//!     loop {
//!         match handshake.step()? {
//!             ServerStep::Send(frame) => write_frame(socket, &frame)?,
//!             ServerStep::Receive => handshake.receive(&read_frame(socket, &mut Vec::new())?),
//!             ServerStep::Login(login) if login.user_and_password() == Some(("ann", "secret")) => handshake.accept(),
//!             ServerStep::VirtualHost(name) if name == "shop" => handshake.accept(),
//!             ServerStep::Done(negotiated) => return Ok(negotiated),
//!             _ => handshake.refuse(ReplyCode::ACCESS_REFUSED, "only ann may enter, and only the shop"),
//!         }
//!     }
//! }
//!
//! /// A server answers any other protocol with the header of its own.
//! fn read_header(socket: &mut TcpStream) -> Result<()> {
//!     let mut header = [0; 8];
//!     socket.read_exact(&mut header)?;
//!     if header != HEADER {
//!         socket.write_all(&HEADER)?;
//!         return Err("the client speaks another protocol".into());
//!     }
//!     Ok(())
//! }
//!
//! fn read_frame<'a>(socket: &mut TcpStream, bytes: &'a mut Vec<u8>) -> Result<Frame<'a>> {
//!     let limits = Limits::default();
//!     while RawFrame::parse(bytes, &limits)?.is_none() {
//!         let start = bytes.len();
//!         bytes.resize(start + frame::needed(bytes).min(4096), 0);
//!         socket.read_exact(&mut bytes[start..])?;
//!     }
//!     let (raw, _) = RawFrame::parse(bytes, &limits)?.expect("the frame is complete");
//!     Ok(raw.decode(&limits)?)
//! }
//!
//! fn write_frame(socket: &mut TcpStream, frame: &Frame<'_>) -> Result<()> {
//!     let mut bytes = Vec::new();
//!     frame.encode(&mut bytes)?;
//!     Ok(socket.write_all(&bytes)?)
//! }
//!
//! # fn main() -> Result<()> {
//! let listener = TcpListener::bind("127.0.0.1:0")?;
//! let mut socket = TcpStream::connect(listener.local_addr()?)?;
//! # socket.set_read_timeout(Some(std::time::Duration::from_secs(60)))?;
//! let server = std::thread::spawn(move || accept(&mut listener.accept()?.0));
//! assert_eq!(connect(&mut socket)?.tune.frame_max, 131_072);
//! assert_eq!(server.join().unwrap()?.virtual_host, "shop");
//! # Ok(())
//! # }
//! ```
//!
//! With tokio, the loops are the same. A `Framed` with the crate's `FrameCodec` reads and writes the frames.
//!
//! A client names its virtual host only after its login was accepted. So a proxy that lets the broker check the login
//! accepts it at first, connects to the broker at [`ServerStep::VirtualHost`], and passes on a refusal there.
//!
//! These parts are left to you:
//! - **The protocol header** is not a frame. A client writes it before the first step, and a server reads it.
//! - **A deadline.** The handshake has no clock, so limit how long the whole loop may take.
//! - **The end.** If `step` returns an error, all frames have been sent. Close the transport.
//! - **The negotiated values.** Keep to [`Negotiated::tune`], and set [`Limits::frame_max`](crate::Limits) from it.
//!   Unless its `heartbeat` is 0, the peer expects heartbeats. [`Heartbeat`](super::Heartbeat) says when to send them.

use alloc::collections::VecDeque;
use core::fmt;

use super::TuneError;
use crate::connection::{CloseOk, TuneOk};
use crate::error::Chain;
use crate::{Frame, Method, MethodId, ReplyCode, ShortStr, Table, TooLong, table};

mod client;
mod server;

pub use client::{ClientHandshake, ClientStep};
pub use server::{ServerHandshake, ServerStep};

/// Only a client with this capability is told why its login was refused. Others see the transport end.
const FAILURE_CLOSE: &str = "authentication_failure_close";

/// The result of a handshake. It contains no credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Negotiated {
    /// The number of channels, the frame size and the heartbeat interval. A server can see 0, which means "no limit",
    /// as `channel_max` or `frame_max`, but only if it has proposed 0.
    pub tune: TuneOk,
    /// What the peer says about itself, such as its product, version and capabilities.
    pub peer_properties: Table<'static>,
    /// The SASL mechanism of the login, such as `PLAIN`.
    pub mechanism: ShortStr<'static>,
    /// The virtual host.
    pub virtual_host: ShortStr<'static>,
}

impl Negotiated {
    /// Whether the peer announces a capability, such as `connection.blocked`.
    pub fn peer_has_capability(&self, name: &str) -> bool {
        let capabilities = self.peer_properties.get_table("capabilities");
        capabilities.is_some_and(|capabilities| capabilities.get_bool(name) == Some(true))
    }
}

/// Why a handshake failed. `{:#}` also shows the causes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The peer sent connection.close. RabbitMQ refuses a login with 403, and a virtual host with 530.
    RefusedByPeer {
        /// The peer's reply code.
        code: ReplyCode,
        /// The peer's reply text.
        text: ShortStr<'static>,
    },
    /// [`ServerHandshake::refuse`] was called.
    Refused {
        /// The reply code that was passed to `refuse`.
        code: ReplyCode,
        /// The text that was passed to `refuse`.
        text: ShortStr<'static>,
    },
    /// The server speaks another version than 0-9.
    Version {
        /// The server's major version.
        major: u8,
        /// The server's minor version.
        minor: u8,
    },
    /// The client chose a mechanism that the server does not offer.
    Mechanism(ShortStr<'static>),
    /// The two sides cannot agree on the limits.
    #[error(transparent)]
    Tune(#[from] TuneError),
    /// The peer sent a method that does not belong at this point of the handshake.
    UnexpectedMethod(MethodId),
    /// The peer sent content, or used another channel than 0.
    UnexpectedFrame {
        /// The channel of the frame.
        channel: u16,
    },
    /// The name that was passed to [`ClientHandshake::virtual_host`] has more than 255 bytes.
    VirtualHost(#[source] TooLong),
    /// The caller gave an answer that the last step had not asked for.
    NotAsked,
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            _ if f.alternate() => Chain(self).fmt(f),
            HandshakeError::RefusedByPeer { code, text } => {
                write!(f, "the peer refused the connection with {code}: {text:?}")
            }
            HandshakeError::Refused { code, text } => {
                write!(f, "the client was refused with {code}: {text:?}")
            }
            HandshakeError::Version { major, minor } => {
                write!(f, "the server speaks AMQP {major}-{minor}, not 0-9")
            }
            HandshakeError::Mechanism(name) => write!(f, "the mechanism {name:?} was not offered"),
            HandshakeError::Tune(error) => error.fmt(f),
            HandshakeError::UnexpectedMethod(method) => write!(f, "{method} is not expected"),
            HandshakeError::UnexpectedFrame { channel } => write!(
                f,
                "a frame on channel {channel} is not part of the handshake"
            ),
            HandshakeError::VirtualHost(_) => {
                f.write_str("the name of the virtual host is too long")
            }
            HandshakeError::NotAsked => {
                f.write_str("the handshake got an answer that it had not asked for")
            }
        }
    }
}

/// The state that both sides have.
#[derive(Debug, Clone, Default)]
struct Shared {
    negotiated: Negotiated,
    unsent: VecDeque<Method<'static>>,
    failure: Option<HandshakeError>,
}

impl Shared {
    /// Returns the next frame to send. A failure is reported only after the last frame, which may be a close.
    fn next_frame(&mut self) -> Result<Option<Frame<'static>>, HandshakeError> {
        match self.unsent.pop_front() {
            Some(method) => Ok(Some(Frame::Method { channel: 0, method })),
            None => self.failure.clone().map_or(Ok(None), Err),
        }
    }

    fn send(&mut self, method: impl Into<Method<'static>>) {
        if self.failure.is_none() {
            self.unsent.push_back(method.into());
        }
    }

    /// Keeps the first error.
    fn fail(&mut self, error: impl Into<HandshakeError>) {
        self.failure.get_or_insert(error.into());
    }

    /// Handles the frames that mean the same to both sides. Returns the method of any other frame.
    fn receive<'a>(&mut self, frame: &'a Frame<'a>) -> Option<&'a Method<'a>> {
        match frame {
            _ if self.failure.is_some() => {}
            Frame::Heartbeat => {}
            Frame::Method { channel: 0, method } => {
                let Method::ConnectionClose(close) = method else {
                    return Some(method);
                };
                self.send(CloseOk {});
                self.fail(HandshakeError::RefusedByPeer {
                    code: close.reply_code,
                    text: close.reply_text.clone().into_owned(),
                });
            }
            Frame::Method { channel, .. }
            | Frame::Header { channel, .. }
            | Frame::Body { channel, .. } => {
                self.fail(HandshakeError::UnexpectedFrame { channel: *channel });
            }
        }
        None
    }

    fn choose_mechanism(&mut self, mechanism: ShortStr<'_>, offered: &[u8]) {
        let mechanism = mechanism.into_owned();
        let mut offered = offered.split(u8::is_ascii_whitespace);
        if offered.any(|name| !name.is_empty() && name == mechanism.as_bytes()) {
            self.negotiated.mechanism = mechanism;
        } else {
            self.fail(HandshakeError::Mechanism(mechanism));
        }
    }
}

/// Announces only the capability that the handshake itself provides.
fn default_properties() -> Table<'static> {
    table! {
        "product" => env!("CARGO_PKG_NAME"),
        "version" => env!("CARGO_PKG_VERSION"),
        "capabilities" => table! { "authentication_failure_close" => true },
    }
}

#[cfg(test)]
#[allow(clippy::expect_used, clippy::panic, reason = "tests")]
mod tests;
