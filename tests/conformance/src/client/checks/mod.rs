//! The checks of clients, one file a group.
//!
//! - The server does only what the specification allows, or a real broker does. A check in which it does anything else has
//!   the level `silent`, and only records what happens.
//! - A check waits for results, not for a while. To show that a publish is not told `acked` too early, nack it later.
//! - A second call while one is open, and a channel with confirms, end the check as unsupported where the client lacks
//!   them. Ask for the other offers with `require`.
//! - A new or changed check states its harm and edition, as [those of brokers](crate::checks) do.
//! - Each check needs a client that it catches: a row in `tests/conformance/adapters/ours/tests/wrong_clients/rows.rs`.

mod confirms;
mod connection;
mod deliveries;
mod endings;
mod fields;
mod frames;
mod races;
mod returns;
mod transactions;

use super::check::ClientCheck;
use crate::judge::check::Check;

pub(crate) fn all() -> Vec<ClientCheck> {
    [
        confirms::checks(),
        returns::checks(),
        endings::checks(),
        transactions::checks(),
        deliveries::checks(),
        races::checks(),
        frames::checks(),
        fields::checks(),
        connection::checks(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// What filters and profiles need of the checks.
pub(crate) fn rules() -> Vec<Check> {
    all().into_iter().map(|check| check.rule).collect()
}
