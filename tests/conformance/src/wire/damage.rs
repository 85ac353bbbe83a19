//! What a check has found to have happened to a message.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What has happened to a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Damage {
    /// It has not come.
    Missing,
    /// It has come twice, or should not have come at all.
    Extra,
    /// It has come with another content, or another message has come in its place.
    Changed,
    /// Its publisher has got a wrong confirm or return, or no return.
    FalselyAnswered,
}

impl Damage {
    /// Compares two numbers of messages.
    pub(crate) fn of_count<T: Ord>(found: T, expected: T) -> Option<Self> {
        match found.cmp(&expected) {
            std::cmp::Ordering::Less => Some(Self::Missing),
            std::cmp::Ordering::Equal => None,
            std::cmp::Ordering::Greater => Some(Self::Extra),
        }
    }

    /// Compares two lists of bodies. Another order is no damage.
    pub(crate) fn of_bodies(
        found: &[impl AsRef<str>],
        expected: &[impl AsRef<str>],
    ) -> Option<Self> {
        let mut found: Vec<_> = found.iter().map(AsRef::as_ref).collect();
        let mut expected: Vec<_> = expected.iter().map(AsRef::as_ref).collect();
        found.sort_unstable();
        expected.sort_unstable();

        let is_expected = |body| expected.binary_search(body).is_ok();
        let other_bodies = match found.iter().all(is_expected) {
            true => Self::Extra,
            false => Self::Changed,
        };
        Self::of_count(found.len(), expected.len()).or((found != expected).then_some(other_bodies))
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Missing => "a message is missing",
            Self::Extra => "a message is doubled, or should not be there",
            Self::Changed => "a message is changed, or another has come in its place",
            Self::FalselyAnswered => "a publish is falsely answered",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_are_compared_in_any_order() {
        let rows = [
            ("2 1", None),
            ("2", Some(Damage::Missing)),
            ("1 2 3", Some(Damage::Extra)),
            ("1 1", Some(Damage::Extra)),
            ("1 x", Some(Damage::Changed)),
        ];
        for (found, damage) in rows {
            let found: Vec<_> = found.split(' ').collect();
            assert_eq!(Damage::of_bodies(&found, &["1", "2"]), damage, "{found:?}");
        }
    }
}
