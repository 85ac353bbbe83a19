//! Helpers for the project's tests:
//!
//! - [`rabbitmq`]: private RabbitMQ nodes and clusters, which a test starts, stops, freezes and kills.
//! - [`peer`]: a scripted server in raw frames, over TCP or in memory with virtual time.
//! - [`server`]: a peer that keeps track of its channels, and answers or misbehaves by itself.
//! - [`raw`]: a client in raw frames, to ask a broker without the client under test. [`drain`] reads a queue.
//! - [`proxy`]: a TCP proxy that cuts, holds, delays and throttles at chosen bytes, and lets a hook change frames.
//! - [`wrong`]: hooks for that proxy, which make a broker break a rule.
//! - [`pki`]: certificate authorities and certificates.
//! - [`Log`]: captures what the client logs.
//! - [`process`]: runs a test in a process of its own, to measure its memory.
//! - [`programs`]: finds an example or a tool that cargo has built.
//! - [`wire`]: the framed connection that `peer` and `raw` share: sending, waiting with a deadline, the transcript.
//!
//! A failure panics with what was expected, what was received instead, and the last lines of the transcript.
#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "a harness asserts: its panics are the tests' failures"
)]

pub mod address;
pub mod log;
pub mod peer;
pub mod pki;
pub mod process;
pub mod programs;
pub mod proxy;
mod queue;
pub mod rabbitmq;
pub mod raw;
pub mod server;
pub mod wire;
pub mod wrong;

pub use log::Log;
pub use peer::Peer;
pub use proxy::Proxy;
pub use queue::{Got, drain};
pub use rabbitmq::{Broker, Cluster, Version};
pub use raw::RawClient;

/// Runs the programs of this page of the guide, because `amqp-client` lacks the crates for traces.
#[cfg(doctest)]
#[doc = include_str!("../../amqp-client/guide/observing.md")]
struct Observing;
