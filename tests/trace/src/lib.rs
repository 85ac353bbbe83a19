//! Frames for people to read, and for scripts. The program `amqp-trace` prints those that pass between clients and a broker,
//! `amqp-decode` those of a capture or a recording.

#![forbid(unsafe_code)]

mod describe;
mod fields;
#[doc(hidden)]
pub mod line;
mod proxy;

pub use describe::Described;
pub use proxy::{Format, serve};
