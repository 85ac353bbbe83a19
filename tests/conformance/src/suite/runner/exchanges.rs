//! Keeps the exchanges of a run few, because an operator can limit those of the whole cluster.
//!
//! A check that waited for room in its middle could miss its deadline or a timer. So the runner
//! knows beforehand which checks declare exchanges, and begins one only if there is room for them.

use crate::judge::check::Check;
use crate::suite::catalog;
use crate::wire::transport::record::{Leftover, Record};

/// The most exchanges that the running checks have together. No check needs more than two, but the
/// races and the checks of `x-expires` hold theirs for seconds, so a lower number slows the run.
pub(super) const AT_ONCE: usize = 6;

/// A part of a name, and the most exchanges that a check with such a name declares. The first row
/// that fits counts. A row may fit a check that declares fewer: that only makes it wait.
const DEMANDS: &[(&str, usize)] = &[
    ("alternate-exchange-takes-", 2),
    ("basic.publish/mandatory-in-part-is-not-returned", 2),
    ("content/empty-has-no-body-frame", 2),
    ("exchange.bind/", 2),
    ("exchange.declare/type-", 2),
    ("exchange.unbind/", 2),
    ("/scale-bindings", 2),
    ("basic.publish/", 1),
    ("basic.return/", 1),
    ("confirm/", 1),
    ("exchange.", 1),
    ("exchange/", 1),
    ("limits/method-of-one-full-frame", 1),
    ("queue.arguments/dead-letter-keeps-its-key", 1),
    ("queue.bind/", 1),
    ("queue.declare/empty-name-is-the-last-declared", 1),
    ("queue.delete/", 1),
    ("queue.race/", 1),
    ("queue.stream/foreign-arguments-refused", 1),
    ("queue.unbind/", 1),
    ("routing", 1),
    ("tx.commit/returns-come-before-commit-ok", 1),
    ("/at-least-once-keeps-what-has-no-route", 1),
    ("/expires-anew-", 1),
    ("/races", 1),
    ("/says-where-from", 1),
    ("/scale-", 1),
];

pub(super) fn demand(check: &str) -> usize {
    let row = DEMANDS.iter().find(|(part, _)| check.contains(part));
    row.map_or(0, |(_, count)| *count)
}

/// Reminds the author of a new built-in check of [`DEMANDS`]. A check that hurts runs alone.
pub(super) fn assert_is_listed(check: &Check, record: &Record) {
    let is_exchange = |leftover: &Leftover| matches!(leftover, Leftover::Exchange(_));
    debug_assert!(
        !record.leftovers.borrow().iter().any(is_exchange)
            || demand(check.name) > 0
            || check.hurts
            || !catalog::is_check_of_brokers(check.name),
        "{} declares an exchange, so it needs a row in DEMANDS",
        check.name
    );
}
