//! Helpers that several test programs share, and that use the client. The harness, `amqp-tests`, does not use it.
#![allow(clippy::unwrap_used, reason = "its panics are the tests' failures")]

pub mod account;
pub mod broker;
pub mod busy_thread;
pub mod client;
pub mod handshake;
pub mod live;
pub mod scripted;
pub mod wait;
