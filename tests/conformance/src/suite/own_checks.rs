//! The checks that another program adds to those of the suite.

use std::collections::BTreeSet;

use crate::judge::check::Check;
use crate::suite::catalog;

/// Why a check cannot be added.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NameError {
    #[error(
        "the name of the check {0:?} is not GROUP/NAME, where each part begins with a letter or a \
         digit, and has only those and `-`, `_` and `.`"
    )]
    Malformed(&'static str),
    #[error("the suite has a check {0} already")]
    BuiltIn(&'static str),
    #[error("two checks have the name {0}")]
    Twice(&'static str),
}

/// Filters, profiles and results know a check only by its name, which is also the path of its
/// transcript.
pub(crate) fn validate(checks: &[Check]) -> Result<(), NameError> {
    let mut seen = BTreeSet::new();
    for &Check { name, .. } in checks {
        let parts = name.split_once('/');
        if !parts.is_some_and(|(group, rest)| is_part(group) && is_part(rest)) {
            return Err(NameError::Malformed(name));
        }
        if catalog::is_built_in(name) {
            return Err(NameError::BuiltIn(name));
        }
        if !seen.insert(name) {
            return Err(NameError::Twice(name));
        }
    }
    Ok(())
}

fn is_part(text: &str) -> bool {
    let is_allowed = |letter: char| letter.is_alphanumeric() || "-_.".contains(letter);
    text.starts_with(char::is_alphanumeric) && text.chars().all(is_allowed)
}

/// How this process was started. The stock program could not repeat a run with further checks.
pub(crate) fn program() -> Option<String> {
    let program = std::env::args_os().next()?;
    Some(program.to_string_lossy().into_owned())
}
