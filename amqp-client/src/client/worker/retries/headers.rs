//! The headers that a worker or a replay adds to a message.

use super::{original_route, retry_queues};
use crate::client::consume::build_copy::DEATH_NOTES;
use crate::proto::{self, Death};

/// The header that counts the retries of a message.
pub(in crate::client) const RETRIES: &str = "x-retries";
/// The header that holds the last error of a message.
pub(in crate::client) const ERROR: &str = "x-error";
/// The header that holds the time of the last failure of a parked message.
pub(in crate::client) const FAILED_AT: &str = "x-failed-at";
/// The number of the replay that has made a copy, which may come to that replay again.
pub(in crate::client) const COPIED_BY: &str = "x-copied-by";

/// Returns those headers of a message that the worker of `queue` has retried, or got from a replay.
/// On a forwarded copy, the next worker would take them for its own.
#[cold]
pub(super) fn of_retries(delivery: &proto::Delivery, queue: &str) -> Vec<&'static str> {
    // There they are another worker's record of why the message was parked.
    if retry_queues::is_parked(queue) {
        return Vec::new();
    }
    let is_own = |other: &str| retry_queues::belongs_to(queue, other);
    let mut names = vec![RETRIES, ERROR, COPIED_BY];
    names.extend(original_route::HEADERS);
    let deaths: Vec<Death> = delivery.deaths();
    if !deaths.is_empty() && deaths.iter().all(|death| is_own(&death.queue)) {
        names.push("x-death");
    }
    names.extend(death_notes(delivery, is_own));
    names
}

/// Returns the names of the broker's notes on a death in one of some queues.
pub(in crate::client) fn death_notes(
    delivery: &proto::Delivery,
    is_meant: impl Fn(&str) -> bool,
) -> impl Iterator<Item = &'static str> {
    let names_one = move |[dead_letterer, ..]: &[&str; 3]| {
        delivery.header_str(dead_letterer).is_some_and(&is_meant)
    };
    DEATH_NOTES.into_iter().filter(names_one).flatten()
}
