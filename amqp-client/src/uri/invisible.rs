//! Finds characters that cannot be seen. They come along when a URI is copied from a web page or a chat.

use super::UriError;
use super::list::Piece;
use crate::error::is_invisible;

/// Returns the error that names the first such character, unless that may be a part of a password.
pub(super) fn find(whole: Piece<'_>) -> Option<UriError> {
    let mut offset: usize = whole.offset;
    // Each part has the user name and password of at most one URI.
    for part in whole.text.split_inclusive("://") {
        let (secret, rest) = part.split_at(part.rfind('@').unwrap_or_default());
        let shown: &str = rest.split("password=").next()?;
        if let Some((at, character)) = shown.char_indices().find(|(_, it)| is_invisible(*it)) {
            let offset: usize = offset.saturating_add(secret.len()).saturating_add(at);
            return Some(UriError::Invisible { character, offset });
        }
        offset = offset.saturating_add(part.len());
    }
    None
}

/// Logs such a character in a valid URI. A name may have one, but more likely the broker will not know that name.
pub(super) fn warn(whole: Piece<'_>) {
    if let Some(error) = find(whole) {
        tracing::warn!("{error}");
    } else if whole.text.contains(is_invisible) {
        tracing::warn!("an invisible character in the user name or password of the URI: {REMEDY}");
    }
}

pub(super) const REMEDY: &str = "remove it, or percent-encode it if it belongs there";
