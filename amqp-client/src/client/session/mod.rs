//! The connections of a client, and what lives as long as the client.

pub(super) mod backoff;
pub(super) mod channels;
pub(super) mod random;
pub(super) mod recovery;
pub(super) mod shared;
