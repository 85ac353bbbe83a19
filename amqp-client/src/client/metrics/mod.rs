//! What a client counts and measures.

mod ages;
#[cfg_attr(not(feature = "metrics"), path = "no_facade.rs")]
mod facade;
pub(super) mod labels;
pub(super) mod recorder;
pub(super) mod snapshot;
mod tally;
