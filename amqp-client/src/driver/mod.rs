//! The background task of a connection, and the handles through which the program uses the connection and its channels.
//! Only the task uses the socket.
//!
//! The task and the handles share the state of the connection behind one lock. The lock is private to this module, and
//! is held only for short operations. A handle encodes its frames directly into the outgoing buffer, and wakes the
//! task. The task writes the buffer, reads from the socket, and wakes the handles that wait for a result.

mod burst;
mod call;
mod connect;
mod consume;
#[cfg(feature = "opentelemetry")]
mod context;
pub(crate) mod discards;
mod event;
mod flush;
mod gather;
mod handle;
mod handover;
mod later;
mod offline;
mod room;
mod state;
mod task;
#[cfg_attr(not(feature = "rustls"), path = "no_tls.rs")]
mod tls;
pub(crate) mod trace;
mod yielding;

pub(crate) use burst::Role;
pub(crate) use call::{Call, close_result};
pub(crate) use connect::{connect, open_over};
pub use event::Event;
pub(crate) use handle::{ChannelCore, ConnectionCore, Unwritten, View, Watcher};
pub use state::Overflow;
pub(crate) use state::{
    Admission, Bounds, ConsumerEnd, DeliveryBatch, Gate, Revocation, Settled, Shared, Unread,
};
pub(crate) use trace::{PublishSpan, process_span};
pub(crate) use yielding::{Patience, Yielding};
