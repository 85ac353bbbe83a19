//! Finds the labels of a built-in check by its name, which is all that profiles and stored results
//! have of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use crate::check::Check;
use crate::invariants::Invariant;
use crate::labels::Labels;
use crate::runner::Action;
use crate::{checks, client};

static LABELS: LazyLock<BTreeMap<&str, Labels>> =
    LazyLock::new(|| all().map(|check| (check.name, check.labels)).collect());

fn all() -> impl Iterator<Item = Check> {
    checks::all()
        .into_iter()
        .chain(client::all())
        .chain(Action::ALL.map(Action::rule))
        .chain(Invariant::ALL.map(Invariant::rule))
}

/// A check that is not built in has the default labels.
pub(crate) fn labels(check: &str) -> Labels {
    LABELS.get(check).copied().unwrap_or_default()
}

pub(crate) fn is_built_in(check: &str) -> bool {
    LABELS.contains_key(check)
}

pub(crate) fn is_check_of_brokers(check: &str) -> bool {
    static NAMES: LazyLock<BTreeSet<&str>> =
        LazyLock::new(|| checks::all().iter().map(|check| check.name).collect());
    NAMES.contains(check)
}

/// The first edition that has all of these checks.
pub(crate) fn edition_of<'a>(checks: impl Iterator<Item = &'a str>) -> u32 {
    checks.map(|check| labels(check).since).max().unwrap_or(1)
}

/// Whether a profile of this edition cannot know the check as it is now. `instead` tells what the
/// profile expects of a check that it lists.
pub(crate) fn is_newer<'a>(
    check: &str,
    edition: u32,
    instead: impl Fn(&str) -> Option<&'a [String]>,
) -> bool {
    let Labels { since, changes, .. } = labels(check);
    let lists = |check: &str| instead(check).is_some();
    let expects = |found: &&str| instead(check).is_some_and(|all| all.iter().any(|it| it == found));
    let changed: bool = changes
        .iter()
        .filter(|change| change.edition > edition)
        .filter(|change| change.corrects.is_empty() || change.corrects.iter().any(expects))
        .any(|change| lists(check) || change.like.is_some_and(lists));
    changed || (since > edition && !lists(check))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edition::LATEST;
    use crate::profile::SHIPPED;

    #[test]
    fn no_two_checks_have_the_same_name() {
        assert_eq!(LABELS.len(), all().count());
    }

    #[test]
    fn no_check_is_added_to_an_edition_that_exists() {
        let hint = "profiles rely on these numbers: put a new check into a new edition, and append its number";
        let added = |checks: Vec<Check>| {
            let mut counts = [0; LATEST as usize];
            for check in checks {
                counts[check.labels.since as usize - 1] += 1;
            }
            counts.to_vec()
        };
        let of_brokers = [523, 144, 1, 0, 3, 0, 12, 36, 10, 0];
        assert_eq!(added(checks::all()), of_brokers, "{hint}");
        // No profile of a client is older than the first 123 checks, so they count as the oldest.
        assert_eq!(
            added(client::all()),
            [123, 0, 0, 10, 1, 0, 0, 0, 0, 0],
            "{hint}"
        );
    }

    #[test]
    fn a_new_check_states_its_harm() {
        for check in all().filter(|check| check.labels.since > 2) {
            assert!(check.labels.stated_harm.is_some(), "{}", check.name);
        }
    }

    #[test]
    fn labels_name_checks_and_editions_that_exist() {
        for (name, labels) in LABELS.iter() {
            assert!(labels.since <= LATEST, "{name}");
            for change in labels.changes {
                assert!(
                    (labels.since + 1..=LATEST).contains(&change.edition),
                    "{name}"
                );
                assert!(
                    change.like.is_none_or(|like| LABELS.contains_key(like)),
                    "{name}"
                );
            }
            if let Some(extension) = labels.promised_by {
                assert!(LABELS.contains_key(extension.check), "{name}");
            }
        }
    }

    #[test]
    fn the_built_in_profiles_are_of_the_latest_edition() {
        for &(name, text) in SHIPPED {
            assert!(text.contains(&format!("\nedition = {LATEST}\n")), "{name}");
        }
    }

    #[test]
    fn a_changed_check_is_newer_only_where_the_profile_shows_a_reason() {
        const CHANGED: &str = "basic.return/acked-after-it";
        let newer = |edition, listed: &str| {
            is_newer(CHANGED, edition, |check| {
                (check == listed).then_some(&[][..])
            })
        };
        assert!(newer(2, CHANGED) && newer(1, "basic.return/says-why-and-where-to"));
        assert!(!newer(3, CHANGED) && !newer(1, "basic.return/empty-body"));
    }
}
