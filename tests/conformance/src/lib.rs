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

// From the top: `cli`; the commands `suite`, `client`, `fuzz`, `compare` and `upgrade`, of which
// none uses another; `judge`; `difference`; `broker`; `wire`; `output`. Each imports only from those
// below it.
mod broker;
pub mod cli;
mod client;
mod compare;
mod difference;
mod fuzz;
mod judge;
mod output;
mod suite;
mod upgrade;
mod wire;

pub use broker::context::{self, Context};
pub use broker::{control, preflight};
pub use judge::check::{self, Check, Level, Source, check};
pub use judge::profile::{self, Profile};
pub use judge::verdict::{self, Verdict};
pub use suite::{checks, runner};
pub use wire::connection::{self, Confirm, Connection, Login};
pub use wire::damage::Damage;
pub use wire::event::{self, Content, Event};
pub use wire::failure::{self, Failure, ensure, ensure_eq};
pub use wire::target::{self, Target};
pub use wire::{ending, incident, verify};

/// What a run has found, for people and for programs.
pub mod report {
    pub use crate::judge::report::{
        CheckResult, Report, causes, failure, first_profile, junit, matrix, table,
    };
    pub use crate::suite::document::{document, summary};
}
