//! Profiles: the known deviations of a broker, as data.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::num::NonZeroU32;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::judge::check::Check;
use crate::judge::edition;
use crate::judge::extra_results;
use crate::output::escape;
use crate::output::input;
use crate::output::secrets;
use crate::wire::extension::NOT_ANNOUNCED;

/// The known deviations of a broker.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    /// Which broker this is, for people: `RabbitMQ 4.0`.
    pub broker: String,
    /// The edition of the suite for which it was written.
    edition: Option<NonZeroU32>,
    /// The edition that added the newest check which it lists.
    #[serde(skip)]
    newest_listed: Option<u32>,
    #[serde(default)]
    deviation: Vec<Deviation>,
}

/// One check that the broker is known not to pass.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deviation {
    /// The check's name.
    pub check: String,
    /// What the broker does instead: what the report says was found. Several where it is up to timing.
    /// With `passes` among them, the check may pass too.
    #[serde(deserialize_with = "one_or_several")]
    pub instead: Vec<String>,
    /// Why, since when, or what it means.
    pub reason: String,
}

impl Deviation {
    /// Whether this is what the broker is known to do instead.
    pub fn covers(&self, found: &str) -> bool {
        self.instead
            .iter()
            .any(|it| it == found || *it == escape::line(found))
    }
}

/// Why a profile cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// Neither a built-in name nor a file.
    #[error(
        "there is no profile {name}: the built-in ones are {known}, anything else is the path of a file ({error})"
    )]
    NotFound {
        /// What was asked for.
        name: String,
        /// The built-in names.
        known: String,
        /// What the system says of the file.
        error: std::io::Error,
    },
    /// Not what a profile looks like.
    #[error("the profile {name} is not one: {error}")]
    Toml {
        /// Which one.
        name: String,
        /// Where and what, without the content of the file.
        error: Box<toml::de::Error>,
    },
    /// It names a check that does not exist.
    #[error("the profile {name} knows a deviation from {check}, which is no check")]
    UnknownCheck {
        /// Which profile.
        name: String,
        /// The name in it.
        check: String,
    },
    /// It names a check twice.
    #[error("the profile {name} has {check} twice")]
    Twice {
        /// Which profile.
        name: String,
        /// The name in it.
        check: String,
    },
}

macro_rules! built_in {
    ($($name:literal),+) => {
        [$(($name, include_str!(concat!("../../profiles/", $name, ".toml")))),+]
    };
}

/// The profiles that come with the program: name and text.
pub const SHIPPED: &[(&str, &str)] = &built_in![
    "rabbitmq-3.10",
    "rabbitmq-3.13",
    "rabbitmq-4.0",
    "rabbitmq-4.1",
    "rabbitmq-4.2",
    "rabbitmq-4.3",
    "rabbitmq-4.4"
];

impl Profile {
    /// A profile with these deviations. It names no edition: see [`with_newer_checks`](Self::with_newer_checks).
    pub fn new(broker: String, deviation: Vec<Deviation>) -> Self {
        Self {
            broker,
            edition: None,
            newest_listed: None,
            deviation,
        }
    }

    /// Makes this a profile of the latest edition of the suite, so that every check can fail a run.
    ///
    /// Otherwise a check that is newer than the profile counts as a [deviation](crate::Verdict::Deviation) if it does
    /// not pass. A profile that names no edition is of edition 1, or 2 if it lists a check that edition 1 did not have.
    #[must_use]
    pub fn with_newer_checks(self) -> Self {
        self.with_edition(Some(edition::LATEST))
    }

    pub(crate) fn with_edition(self, edition: Option<u32>) -> Self {
        Self {
            edition: edition.and_then(NonZeroU32::new),
            ..self
        }
    }

    /// A built-in profile by its name, or a file by its path.
    ///
    /// # Errors
    /// There is none, it cannot be read, it is larger than 4 MiB, or it names what is no check.
    pub fn load(name: &str, checks: &[Check]) -> Result<Self, ProfileError> {
        let text = match SHIPPED.iter().find(|(it, _)| *it == name) {
            Some((_, text)) => (*text).to_owned(),
            None => read(name)?,
        };
        Self::parse(name, &text, checks)
    }

    /// A profile from its text.
    ///
    /// # Errors
    /// It is no profile, or names what is no check, or a check twice.
    pub fn parse(name: &str, text: &str, checks: &[Check]) -> Result<Self, ProfileError> {
        let profile: Self = toml::from_str(text).map_err(|error| ProfileError::Toml {
            name: name.to_owned(),
            error: Box::new(serde::de::Error::custom(secrets::toml_error(&error, text))),
        })?;
        let extra: Vec<_> = extra_results::rules().collect();
        let mut seen = BTreeMap::new();
        for deviation in &profile.deviation {
            let name = name.to_owned();
            let check = deviation.check.clone();
            if !checks.iter().chain(&extra).any(|known| known.name == check) {
                return Err(ProfileError::UnknownCheck { name, check });
            }
            if seen.insert(&deviation.check, ()).is_some() {
                return Err(ProfileError::Twice { name, check });
            }
        }
        Ok(profile.dated(checks))
    }

    /// The known deviation from this check.
    pub fn deviation(&self, check: &str) -> Option<&Deviation> {
        self.deviation.iter().find(|it| it.check == check)
    }

    /// All of them, in the order of the file.
    pub fn deviations(&self) -> &[Deviation] {
        &self.deviation
    }

    /// Ends a sentence about the profile: `is of edition 3`.
    pub(crate) fn edition_in_words(&self) -> String {
        let how = match self.edition {
            Some(_) => "is of",
            None => "names no edition and is taken for",
        };
        format!("{how} edition {}", self.edition())
    }

    /// Learns from these checks what edition to assume if the profile names none.
    pub(crate) fn dated(self, checks: &[Check]) -> Self {
        let extra: Vec<_> = extra_results::rules().collect();
        let known = checks.iter().chain(&extra);
        let listed = known.filter(|check| self.deviation(check.name).is_some());
        Self {
            newest_listed: listed.map(|check| check.labels.since).max(),
            ..self
        }
    }

    fn edition(&self) -> u32 {
        let assumed = self.newest_listed.unwrap_or(1).min(edition::LAST_UNNAMED);
        self.edition.map_or(assumed, NonZeroU32::get)
    }

    /// Whether the profile was written before the check was as it is now.
    pub(crate) fn predates(&self, check: &Check) -> bool {
        let edition = self.edition();
        let entry = self.deviation(check.name);
        let lists = |check: &str| self.deviation(check).is_some();
        let expects = |found: &&str| entry.is_some_and(|entry| entry.covers(found));

        let has_changed = check
            .labels
            .changes
            .iter()
            .filter(|change| change.edition > edition)
            .filter(|change| change.corrects.is_empty() || change.corrects.iter().any(expects))
            .any(|change| entry.is_some() || change.like.is_some_and(lists));
        has_changed || (check.labels.since > edition && entry.is_none())
    }

    /// Whether the profile was written when the check gave up at a capability that is not announced.
    pub(crate) fn predates_trying(&self, check: &str) -> bool {
        let gave_up = self
            .deviation(check)
            .is_none_or(|it| it.covers(NOT_ANNOUNCED));
        gave_up && self.edition() < edition::TRIES_EXTENSIONS
    }
}

/// A profile that lists every check has less than a tenth of this.
const PROFILE_MAX_MIB: u64 = 4;

fn read(path: &str) -> Result<String, ProfileError> {
    input::read(Path::new(path), PROFILE_MAX_MIB).map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge | ErrorKind::InvalidData => ProfileError::Toml {
            name: path.to_owned(),
            error: Box::new(serde::de::Error::custom(error)),
        },
        _ => ProfileError::NotFound {
            name: secrets::masked(path),
            known: SHIPPED
                .iter()
                .map(|(name, _)| *name)
                .collect::<Vec<&str>>()
                .join(", "),
            error,
        },
    })
}

/// `"a"` or `["a", "b"]`.
fn one_or_several<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Either {
        One(String),
        Several(Vec<String>),
    }
    Ok(match Either::deserialize(from)? {
        Either::One(one) => vec![one],
        Either::Several(several) => several,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::check::{Source, check};

    fn checks() -> Vec<Check> {
        let made_up = |name| {
            check(name)
                .must(Source::Spec("none"), "made up")
                .run(async |_| Ok(()))
        };
        vec![made_up("x/a"), made_up("x/b")]
    }

    fn parse(deviations: &str) -> Result<Profile, ProfileError> {
        Profile::parse("p", &format!("broker = \"B\"\n{deviations}"), &checks())
    }

    #[test]
    fn deviations_by_check() {
        let profile = parse(
            "[[deviation]]\ncheck = \"x/a\"\ninstead = \"silence\"\nreason = \"r\"\n\
             [[deviation]]\ncheck = \"x/b\"\ninstead = [\"silence\", \"end of stream\"]\nreason = \"r\"",
        );
        let profile = profile.expect("a profile");
        let covers =
            |check: &str, found| profile.deviation(check).is_some_and(|it| it.covers(found));
        assert!(covers("x/a", "silence"));
        assert!(!covers("x/a", "silenc"));
        assert!(covers("x/b", "silence") && covers("x/b", "end of stream"));
        assert!(profile.deviation("x/c").is_none());
    }

    #[test]
    fn what_is_no_profile() {
        let one = "[[deviation]]\ncheck = \"x/a\"\ninstead = \"silence\"\nreason = \"r\"\n";
        let twice = parse(&one.repeat(2));
        assert!(matches!(twice, Err(ProfileError::Twice { check, .. }) if check == "x/a"));
        let unknown = parse(&one.replace("x/a", "x/c"));
        assert!(matches!(unknown, Err(ProfileError::UnknownCheck { check, .. }) if check == "x/c"));
        let misspelt = parse(&one.replace("reason", "raison"));
        assert!(matches!(misspelt, Err(ProfileError::Toml { .. })));
        assert!(matches!(
            parse("edition = 0"),
            Err(ProfileError::Toml { .. })
        ));
        let missing = Profile::load("no/such/file", &checks());
        assert!(matches!(missing, Err(ProfileError::NotFound { .. })));
    }
}
