//! What `compare` and `upgrade-check` have in common: two brokers, and the names of their
//! differences.

pub(crate) mod describe;
pub(crate) mod kind;
pub(crate) mod pair;
