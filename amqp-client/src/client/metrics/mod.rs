//! What a client counts and measures.

mod ages;
#[cfg(feature = "metrics")]
mod facade;
pub(super) mod recorder;
pub(super) mod snapshot;
