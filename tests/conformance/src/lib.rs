//! A conformance suite for AMQP 0-9-1 brokers: named checks in raw frames, aimed at any address.
//!
//! - [`mod@check`]: what a check is; [`checks`] has all of them, one file a group, and says how to write one.
//! - [`context`] and [`connection`]: what a check is given to talk to the broker with.
//! - [`verify`]: what is right and what is not, said of [events](event) alone.
//! - [`profile`]: the known deviations of a broker, as data; [`verdict`] what an outcome counts as, [`ending`] how
//!   connections and channels ended.
//! - [`runner`] and [`preflight`]: run them; [`report`] what was found; [`incident`] when the broker did not survive it.
//!
//! The suite for clients is the command `client` of [`cli`], and the fuzzer is its command `fuzz`.
//! `upgrade-check` plays fixed scenarios on two brokers, and `compare` random sequences.

mod addresses;
mod alarm;
mod basics;
mod catalog;
pub mod check;
pub mod checks;
pub mod cli;
mod client;
mod compare;
pub mod connection;
pub mod context;
pub mod control;
mod damage;
#[cfg(test)]
mod digest;
mod edition;
pub mod ending;
mod escape;
pub mod event;
mod extension;
mod extra_results;
pub mod failure;
mod forwarding;
mod fuzz;
mod harm;
pub mod incident;
mod input;
mod invariants;
mod labels;
mod leftovers;
mod limit;
mod policy;
pub mod preflight;
pub mod profile;
mod record;
pub mod report;
pub mod runner;
mod secrets;
mod shorthand;
mod size;
mod stream;
pub mod target;
mod tls;
mod transcript;
mod upgrade;
pub mod verdict;
pub mod verify;
mod watch;
mod wire;

pub use check::{Check, Level, Source, check};
pub use connection::{Confirm, Connection, Login};
pub use context::Context;
pub use damage::Damage;
pub use event::{Content, Event};
pub use failure::{Failure, ensure, ensure_eq};
pub use profile::Profile;
pub use target::Target;
pub use verdict::Verdict;
