//! Frames for people to read, and for scripts. The program `amqp-trace` prints those that pass between clients and a broker,
//! `amqp-decode` those of a capture or a recording.

#![forbid(unsafe_code)]

mod cut;
mod describe;
#[doc(hidden)]
pub mod event;
mod fields;
#[doc(hidden)]
pub mod interrupt;
#[doc(hidden)]
pub mod line;
mod proxy;
#[doc(hidden)]
pub mod summary;

pub use describe::Described;
pub use line::Format;
pub use proxy::serve;
#[doc(hidden)]
pub use proxy::{refuse_uri, summarize};
