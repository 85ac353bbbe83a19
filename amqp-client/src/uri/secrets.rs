//! Finds a secret in a part of a URI that is not meant for one.
//!
//! After a wrong separator, `password=...` becomes a piece of a host, a virtual host or a path.
//! Errors, logs and the broker would all repeat it, so such a URI is refused.

use super::spelling::{letters, resembles};

/// The name of a secret ends with one of these, or is one with a typing error.
const LONG_NAMES: &[&str] = &["password", "passphrase"];
/// These count only as whole names.
const SHORT_NAMES: &[&str] = &["pw", "pwd", "pinvalue"];
/// These words also occur in lawful names, so they count only in the syntax of a query.
const WORDS: &[&str] = &["pass=", "secret=", "token="];
/// These need no separator. curl takes the passphrase after the file's name and a colon.
const MARKERS: &[&str] = &["password=", ".p12:", ".pfx:"];

/// Whether `text` has swallowed a parameter with a secret, or a URI with a login.
pub(super) fn is_in(text: &str) -> bool {
    let text: String = text.to_ascii_lowercase().replace(" =", "=");
    let has_parameter: bool = text
        .split(['?', '&', ';', ',', '|', ' '])
        .skip(1)
        .filter_map(|pair| pair.split_once(['=', ':']))
        .any(|(name, _)| names_secret(&letters(name)));
    let has_word: bool = text
        .split(['?', '&'])
        .skip(1)
        .any(|pair| WORDS.iter().any(|word| pair.starts_with(word)));
    let has_login: bool = text
        .split_once("://")
        .is_some_and(|(_, rest)| rest.contains('@'));
    has_parameter || has_word || has_login || MARKERS.iter().any(|marker| text.contains(marker))
}

fn names_secret(name: &str) -> bool {
    SHORT_NAMES.contains(&name)
        || LONG_NAMES
            .iter()
            .any(|known| name.ends_with(known) || resembles(name, known))
}

/// Returns the start of an unknown parameter's name. Without an `=`, the value is in the name.
pub(super) fn without_value(name: &str) -> &str {
    let ends_name = |next: char| !next.is_alphanumeric() && !"_-.[]".contains(next);
    let name: &str = name.trim_start_matches(ends_name);
    let name: &str = name.split(ends_name).next().unwrap_or_default();
    let lowercase: String = name.to_ascii_lowercase();
    let end: Option<usize> = LONG_NAMES
        .iter()
        .filter_map(|known| lowercase.find(known)?.checked_add(known.len()))
        .min();
    end.and_then(|end| name.get(..end)).unwrap_or(name)
}
