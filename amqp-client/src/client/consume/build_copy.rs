//! The one way to copy a delivery: for a forward, a commit, a retry, parking, a replay, a listing
//! and a save. Each caller adds what is its own. Pure.

use crate::message::Message;
use crate::proto;

/// The broker's notes on the first and the last queue that has dead-lettered a message. The first
/// header of each names the queue.
pub(in crate::client) const DEATH_NOTES: [[&str; 3]; 2] = [
    [
        "x-first-death-queue",
        "x-first-death-exchange",
        "x-first-death-reason",
    ],
    [
        "x-last-death-queue",
        "x-last-death-exchange",
        "x-last-death-reason",
    ],
];

/// Where a copy goes.
#[derive(Clone, Copy)]
pub(in crate::client) enum Target {
    /// The copy takes the place of its original, so it keeps its time to live and all its keys.
    SameQueue,
    /// The sender's time to live and `CC` keys were meant for the first queue. The former would cut
    /// a delay short, and the latter would route the copy to further queues.
    OtherQueue,
}

/// The copy is invalid if the headers of the delivery cannot be published.
pub(in crate::client) fn of(delivery: &proto::Delivery, target: Target) -> Message {
    let copy = delivery.verbatim_copy();
    match target {
        Target::OtherQueue => copy.without_header("CC").without_expiration(),
        // The notes repeat `x-death`, and only in a copy do they count against a limit in bytes.
        Target::SameQueue if delivery.header("x-death").is_some() => {
            let notes = DEATH_NOTES.into_iter().flatten();
            notes.fold(copy, Message::without_header)
        }
        Target::SameQueue => copy,
    }
}
