//! The connections of a client, and their channels.

pub(super) mod connections;
pub(super) mod lazy;
pub(super) mod links;
pub(super) mod low_disk;
pub(super) mod mistakes;
pub(super) mod pool;
pub(super) mod publishers;
pub(super) mod quarantine;
mod retirement;
pub(super) mod watched;
