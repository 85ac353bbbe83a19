//! Formats error chains and the peer's reply texts as single lines.

use std::fmt;

use amqp_codec::ShortStr;

/// An error and its causes on one line.
#[cfg(feature = "tokio")]
pub(crate) struct Chain<'a>(pub(crate) &'a dyn std::error::Error);

#[cfg(feature = "tokio")]
impl fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        match self.0.source() {
            Some(source) => write!(f, ": {}", Chain(source)),
            None => Ok(()),
        }
    }
}

/// A text of the peer on one line. Control characters and others that do not print are escaped, so that they do not
/// affect a terminal or a log.
pub(crate) struct OneLine<'a>(pub(crate) &'a ShortStr<'a>);

impl fmt::Display for OneLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .to_string_lossy()
            .chars()
            .try_for_each(|char| match char {
                '\'' | '"' => write!(f, "{char}"),
                _ => write!(f, "{}", char.escape_debug()),
            })
    }
}

/// The start of a text: at most 255 bytes, cut between characters.
pub(crate) fn short_text(text: &str) -> ShortStr<'static> {
    let longest = text.len().min(ShortStr::MAX_LEN);
    let cut = (0..=longest).rev().find_map(|end| text.get(..end));
    ShortStr::try_from(cut.unwrap_or_default().to_owned()).unwrap_or_default()
}
