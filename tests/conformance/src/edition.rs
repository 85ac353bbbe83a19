//! The editions of the suite. A profile names its edition, and so says which checks existed when it was written.
//!
//! A check that is added, or that may judge the same broker differently, goes into a new edition at the end of the list.

use std::sync::LazyLock;

use globset::GlobSet;

use crate::names;

/// What an edition has done to the checks: globs of names, separated by spaces.
struct Edition {
    added: &'static str,
    /// What an older profile says about these may be out of date.
    changed: &'static str,
    /// An older check that needs what the changed ones need now. A broker that deviates from it may no longer pass them.
    changed_like: Option<&'static str>,
}

/// The editions from 2 on. Every other check is of edition 1.
const EDITIONS: [Edition; 4] = [
    Edition {
        added: "queue.{classic,quorum,stream}/* */in-teardown
            {basic.cancel,basic.consume,basic.qos,channel.open,queue.bind,tx.select}/answered
            queue.declare/{durable,exclusive,passive,transient}-answered
            connection.close/with-a-consumer-on-an-exclusive-queue",
        // They do without transient queues, or without a consumer on an exclusive queue.
        changed: "basic.consume/tag-in-use-refused basic.recover/to-the-same-consumer
            channel.flow/inactive-stops-deliveries
            queue.arguments/{expires-deletes-an-unused-queue,quorum-exclusive-refused}
            queue.declare/{auto-delete-goes-*,no-wait-fails-all-the-same,other-durability-refused}",
        changed_like: None,
    },
    Edition {
        added: "routing.default/missing-queue-is-unroutable",
        // They no longer publish to a missing queue through the default exchange.
        changed: "basic.publish/{mandatory-unroutable-returned-before-ack,unroutable-not-mandatory-dropped}
            basic.return/{acked-after-it,channel-goes-on,empty-body,in-the-order-of-publishing,large-body}
            basic.return/{on-the-channel-of-the-publish,properties-as-published,without-the-hidden-copies}
            confirm/unroutable-acked connection.blocked/not-told-without-the-capability
            queue.declare/name-of-127-octets routing.default/by-queue-name tx.commit/returns-come-before-commit-ok",
        changed_like: Some("basic.return/says-why-and-where-to"),
    },
    Edition {
        added: "races/*",
        // The client may wait for the server's close-ok before it sends its own.
        changed: "endings/channel-closes-cross",
        changed_like: None,
    },
    Edition {
        added: "basic.qos/holds-after-* confirm/none-from-an-earlier-channel returns/pause-before-the-ack
            observer/*",
        // A client may hold a call until its confirm has come. The others no longer mind frame_max.
        changed: "confirms/during-a-call
            transactions/{commit,rollback} frames/concurrent-publishes returns/large-body
            connection/tune-without-limits endings/close-sends-* races/channel-close-within-a-publish",
        changed_like: None,
    },
];

/// The edition of this program.
pub(crate) const LATEST: u32 = EDITIONS.len() as u32 + 1;
/// The last edition whose profiles and results do not name it.
pub(crate) const LAST_UNNAMED: u32 = 2;
/// The first edition that tries an extension which the broker does not announce.
pub(crate) const TRIES_EXTENSIONS: u32 = 3;

/// For each of [`EDITIONS`], what it has added and what it has changed.
static NAMES: LazyLock<[(GlobSet, GlobSet); EDITIONS.len()]> =
    LazyLock::new(|| EDITIONS.map(|it| (names::set(it.added), names::set(it.changed))));

/// The edition that added this check.
pub(crate) fn of(check: &str) -> u32 {
    let editions = (2..).zip(NAMES.iter());
    let added = editions.filter(|(_, (added, _))| added.is_match(check));
    added.last().map_or(1, |(edition, _)| edition)
}

/// The first edition that has all of these checks.
pub(crate) fn of_all<'a>(checks: impl Iterator<Item = &'a str>) -> u32 {
    checks.map(of).max().unwrap_or(1)
}

/// Whether a profile of this edition cannot know the check as it is now. `lists` tells the deviations of the profile.
pub(crate) fn is_newer(check: &str, edition: u32, lists: impl Fn(&str) -> bool) -> bool {
    let later = (2..).zip(EDITIONS.iter().zip(NAMES.iter()));
    let changed = later
        .filter(|(number, (_, (_, changed)))| *number > edition && changed.is_match(check))
        .any(|(_, (it, _))| lists(check) || it.changed_like.is_some_and(&lists));
    changed || (of(check) > edition && !lists(check))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profile::BUILT_IN;
    use crate::{Check, checks, client};

    #[test]
    fn no_check_is_added_to_an_edition_that_exists() {
        let hint = "profiles rely on these numbers: put a new check into a new edition, and append its number";
        let added = |checks: Vec<Check>| {
            let of_edition = |edition| checks.iter().filter(|it| of(it.name) == edition).count();
            (1..=LATEST).map(of_edition).collect::<Vec<_>>()
        };
        assert_eq!(added(checks::all()), [523, 144, 1, 0, 3], "{hint}");
        // No profile of a client is older than the first 123 checks, so they can count as the oldest.
        assert_eq!(added(client::all()), [123, 0, 0, 10, 1], "{hint}");
    }

    #[test]
    fn the_globs_name_checks() {
        for edition in EDITIONS {
            names::assert_all_match(&edition.added.replace("*/in-teardown", ""));
            names::assert_all_match(edition.changed);
            names::assert_all_match(edition.changed_like.unwrap_or_default());
        }
    }

    #[test]
    fn the_built_in_profiles_are_of_the_latest_edition() {
        for (name, text) in BUILT_IN {
            assert!(text.contains(&format!("\nedition = {LATEST}\n")), "{name}");
        }
    }

    #[test]
    fn a_changed_check_is_newer_only_where_the_profile_shows_a_reason() {
        const CHANGED: &str = "basic.return/acked-after-it";
        let newer = |edition, listed: &str| is_newer(CHANGED, edition, |it| it == listed);
        assert!(newer(2, CHANGED) && newer(1, "basic.return/says-why-and-where-to"));
        assert!(!newer(3, CHANGED) && !newer(1, "basic.return/empty-body"));
    }
}
