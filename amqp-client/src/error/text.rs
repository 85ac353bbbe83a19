//! Formats error chains and the peer's reply texts as single lines.

use std::fmt;

use amqp_codec::ShortStr;

/// Displays an error and its causes on one line.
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

/// Displays a string from the peer on one line. Non-printable characters are escaped, so that they cannot affect a
/// terminal or a log.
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

/// Displays a user's text, such as a path, on one line. Unlike [`OneLine`], it keeps the backslashes of Windows.
pub(crate) struct NoControls<T>(pub(crate) T);

impl<T: fmt::Display> fmt::Display for NoControls<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text: String = self.0.to_string();
        text.chars().try_for_each(|char| match char.is_control() {
            true => write!(f, "{}", char.escape_debug()),
            false => write!(f, "{char}"),
        })
    }
}

/// Truncates `text` to at most 255 bytes, at a character boundary.
pub(crate) fn short_text(text: &str) -> ShortStr<'static> {
    let longest = text.len().min(ShortStr::MAX_LEN);
    let cut = (0..=longest).rev().find_map(|end| text.get(..end));
    ShortStr::try_from(cut.unwrap_or_default().to_owned()).unwrap_or_default()
}
