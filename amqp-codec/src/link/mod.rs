//! Building blocks for either end of a connection. [`Input`] splits received bytes into frames. [`Outgoing`] collects
//! frames into batches, and interleaves the large bodies of different channels. [`Heartbeat`] decides when to send a
//! heartbeat and when the peer has timed out. [`handshake`] opens a connection from either side, and uses [`tune`] to
//! negotiate its limits.
//!
//! Both clients and servers can use this module. It performs no I/O, and the caller passes in the current time.
//!
//! ```
//! use amqp_codec::link::{Batch, Input, InputFrame, Outgoing};
//! use amqp_codec::{Limits, MethodId, frame, tx};
//! use bytes::Buf;
//!
//! // One end writes a method.
//! let mut outgoing = Outgoing::new(1 << 20, 1 << 20);
//! outgoing.write(|buf| frame::encode_method(1, &tx::Select {}, buf).expect("a vector has room"));
//! let mut batch = Batch::new();
//! outgoing.hand_out(&mut batch);
//!
//! // The other end reads it.
//! let mut input = Input::new(Limits::default(), MethodId::BASIC_PUBLISH);
//! input.buffer().extend_from_slice(batch.chunk());
//! let mut channels = Vec::new();
//! let more = input.decode(usize::MAX, |frame, _| channels.push(frame.channel()));
//! assert_eq!((more, channels), (Ok(false), vec![1]));
//! ```

pub mod handshake;
mod heartbeat;
mod input;
mod outgoing;
pub mod tune;

pub use heartbeat::Heartbeat;
pub use input::{Input, InputError, InputFrame, NotAmqp};
pub use outgoing::{Backlog, Batch, Outgoing};
pub use tune::{TuneError, Wanted, WantedHeartbeat};
