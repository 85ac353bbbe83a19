//! The connections of a client, and what lives as long as the client.

pub(super) mod backoff;
pub(super) mod credentials;
pub(super) mod errors;
pub(super) mod ids;
pub(super) mod lazy;
pub(super) mod links;
mod mistakes;
pub(super) mod pool;
pub(super) mod recovery;
pub(super) mod shared;
pub(super) mod suspects;
mod upkeep;
pub(super) mod watched;
