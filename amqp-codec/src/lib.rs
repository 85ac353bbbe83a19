//! A codec for AMQP 0-9-1, for clients, brokers and proxies. It decodes bytes to frames, methods, properties, field
//! tables and messages, and encodes them to the same bytes again. The crate performs no I/O, reads no clock, and
//! supports `no_std` with `alloc`. The decoder is written with nom. Decoding a frame allocates only for deeply nested
//! tables.
//!
//! ```
//! use amqp_codec::{Frame, Limits, RawFrame, basic, frame, short};
//!
//! let publish = basic::Publish {
//!     exchange: short!("orders"),
//!     routing_key: short!("order.created"),
//!     mandatory: true,
//!     ..Default::default()
//! };
//! let mut wire = Vec::new();
//! frame::encode_method(1, &publish, &mut wire).unwrap();
//!
//! let limits = Limits::default();
//! let (raw, consumed) = RawFrame::parse(&wire, &limits).unwrap().expect("the frame is complete");
//! assert_eq!(consumed, wire.len());
//! assert_eq!(raw.decode(&limits), Ok(Frame::Method { channel: 1, method: publish.into() }));
//! ```
//!
//! - [`frame`]: frames. A [`RawFrame`] has an undecoded payload, and a [`Frame`] is decoded and valid.
//! - [`connection`], [`channel`], [`exchange`], [`queue`], [`basic`], [`tx`], [`confirm`], [`access`]: a struct
//!   for each method. [`Method`] is an enum of all of them.
//! - [`field`]: tables. They keep their encoded form, so that they can be relayed unchanged.
//! - [`content`]: assembles messages from frames, and splits messages into frames.
//! - [`routing`]: whether a message matches a binding of a topic or headers exchange.
//! - [`Limits`]: the largest frames, tables and bodies to accept from a peer. [`DecodeError`] and [`ContentError`]
//!   return the reply code to close the connection with.
//! - [`link`]: the handshake of each side, input and output buffers, and heartbeat timing.
//!
//! # Where to start
//!
//! - **A proxy**: [`link::handshake`] opens the connection to each side. [`Assembler::receive`] collects the frames of a
//!   channel, and [`content::Received::encode`] writes them again. [`Frame`] and [`Method`] display as log lines without
//!   secrets. To answer clients itself, or to share a connection among them, a proxy uses `server`.
//! - **A broker**: the module `server` is the whole server side of a connection. To write that
//!   part yourself, use the same pieces as a proxy.
//! - **A fuzzer**: the module `conversation` generates what a client or a server sends, either valid or with one
//!   violation.
//! - **A tool that looks for lost messages**: the module `observer` tells from the frames of both
//!   directions what became of each publish and each delivery.
//!
//! # Features
//!
//! Only `std` is on by default. `observer` and `serde` work without it.
//!
//! | feature | adds |
//! |---|---|
//! | `std` | the module `link` |
//! | `server` | the module `server`, without another dependency |
//! | `observer` | the module `observer`, without another dependency |
//! | `serde` | tables and message properties in serde's formats, and tables as Rust types |
//! | `tokio-util` | the module `framed`, with codecs for `tokio_util::codec::Framed` |
//! | `arbitrary` | the modules `conversation` and `observer`, and values for fuzzers |
//!
//! With `arbitrary`, frames, methods, properties and tables implement `arbitrary::Arbitrary`. The
//! values are limited in size and depth. They are valid, except for raw tables and raw frames.
#![no_std]
#![forbid(unsafe_code)]
// Makes docs.rs show which feature an item needs.
#![cfg_attr(docsrs, feature(doc_cfg))]
// Bytes from a peer must not cause a panic or an overflow. Each exception to these lints has an `#[expect]` attribute
// with a reason.
#![warn(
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
)]

extern crate alloc;
#[cfg(feature = "std")]
extern crate std;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(feature = "arbitrary")]
mod arbitrary;
mod close;
mod codes;
pub mod content;
#[cfg(feature = "arbitrary")]
pub mod conversation;
mod display;
mod error;
pub mod field;
pub mod frame;
#[cfg(feature = "tokio-util")]
pub mod framed;
// The generator formats this module itself, so that the generated code does not depend on the version of rustfmt.
#[rustfmt::skip]
#[expect(clippy::arithmetic_side_effects, reason = "only encoded lengths are added up")]
mod generated;
mod limits;
#[cfg(feature = "std")]
pub mod link;
mod log_field;
mod method;
#[cfg(feature = "observer")]
pub mod observer;
mod primitive;
mod redacted;
pub mod routing;
#[cfg(feature = "server")]
pub mod server;
mod string;

pub use codes::{MethodId, ReplyCode};
pub use content::{Assembler, Content, ContentError, ContentHeader};
pub use error::{DecodeError, DecodeErrorKind, EncodeError};
pub use field::{Array, Decimal, RawTable, Table, Value};
pub use frame::{DecodedFrame, Frame, OwnedFrame, OwnedMethod, ProtocolHeader, RawFrame};
pub use generated::{
    Method, Request, access, basic, channel, confirm, connection, exchange, queue, tx,
};
pub use limits::Limits;
pub use method::{Direction, MethodFields};
pub use string::{LongStr, ShortStr, TooLong};
