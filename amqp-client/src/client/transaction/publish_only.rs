//! Transactions that only publish.

mod open;
pub(in crate::client) mod transaction;
