//! What is known of the suite's own checks by their names.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use crate::judge::check::Check;
use crate::judge::extra_results;
use crate::suite::checks;

/// The checks of brokers, and the rules of the extra results.
fn built_in() -> impl Iterator<Item = Check> {
    checks::all().into_iter().chain(extra_results::rules())
}

pub(crate) fn is_built_in(check: &str) -> bool {
    static NAMES: LazyLock<BTreeSet<&str>> =
        LazyLock::new(|| built_in().map(|check| check.name).collect());
    NAMES.contains(check)
}

pub(crate) fn is_check_of_brokers(check: &str) -> bool {
    static NAMES: LazyLock<BTreeSet<&str>> =
        LazyLock::new(|| checks::all().iter().map(|check| check.name).collect());
    NAMES.contains(check)
}

/// The first edition that has all of these checks.
pub(crate) fn edition_of<'a>(checks: impl Iterator<Item = &'a str>) -> u32 {
    let names: BTreeSet<_> = checks.collect();
    let named = built_in().filter(|check| names.contains(check.name));
    named.map(|check| check.labels.since).max().unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client;
    use crate::judge::edition::LATEST;
    use crate::judge::profile::{Profile, SHIPPED};

    fn all() -> impl Iterator<Item = Check> {
        built_in().chain(client::rules())
    }

    fn names() -> BTreeSet<&'static str> {
        all().map(|check| check.name).collect()
    }

    #[test]
    fn no_two_checks_have_the_same_name() {
        assert_eq!(names().len(), all().count());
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
            added(client::rules()),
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
        let names = names();
        for Check { name, labels, .. } in all() {
            assert!(labels.since <= LATEST, "{name}");
            for change in labels.changes {
                assert!(
                    (labels.since + 1..=LATEST).contains(&change.edition),
                    "{name}"
                );
                assert!(
                    change.like.is_none_or(|like| names.contains(like)),
                    "{name}"
                );
            }
            if let Some(extension) = labels.promised_by {
                assert!(names.contains(extension.check), "{name}");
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
        let checks = checks::all();
        let changed = checks.iter().find(|check| check.name == CHANGED);
        let newer = |edition: u32, listed: &str| {
            let entry = format!("{{ check = '{listed}', instead = 'x', reason = 'r' }}");
            let text = format!("broker = 'B'\nedition = {edition}\ndeviation = [{entry}]");
            let profile = Profile::parse("p", &text, &checks).expect("a profile");
            profile.predates(changed.expect("a check"))
        };
        assert!(newer(2, CHANGED) && newer(1, "basic.return/says-why-and-where-to"));
        assert!(!newer(3, CHANGED) && !newer(1, "basic.return/empty-body"));
    }
}
