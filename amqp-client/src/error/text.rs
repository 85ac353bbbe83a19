//! Formats error chains and the peer's reply texts as single lines.

use std::fmt;

use amqp_codec::ShortStr;

/// Comes before the broker's reply text, at the end of an error's own text.
pub(super) const BROKER_SAYS: &str = "; the broker says: ";

/// Displays an error and its causes on one line, with the broker's reply text only once.
///
/// Each error is formatted with `{}`, so an error's `Display` can use this type for `{:#}`.
pub(crate) struct Chain<'a>(pub(crate) &'a dyn std::error::Error);

impl Chain<'_> {
    /// Whether `text` already shows `cause`. A chain moves the broker's reply text to its end.
    pub(crate) fn shows(text: &str, cause: &str) -> bool {
        cause.split(BROKER_SAYS).all(|part| text.contains(part))
    }
}

impl fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(source) = self.0.source() else {
            return write!(f, "{}", self.0);
        };
        let (own, causes): (String, String) = (self.0.to_string(), Chain(source).to_string());
        match own.rsplit_once(BROKER_SAYS) {
            Some((start, reply)) if causes.contains(reply) => write!(f, "{start}: {causes}"),
            Some(_) | None => write!(f, "{own}: {causes}"),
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
        text.chars().try_for_each(|char| match char {
            _ if char.is_control() => write!(f, "{}", char.escape_debug()),
            _ if is_invisible(char) => write!(f, "{}", char.escape_unicode()),
            _ => write!(f, "{char}"),
        })
    }
}

/// White space and control characters beyond ASCII, and the code points that Unicode calls default ignorable.
pub(crate) fn is_invisible(character: char) -> bool {
    !character.is_ascii() && (character.is_whitespace() || character.is_control())
        || matches!(character,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}'
            | '\u{180b}'..='\u{180f}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{ffa0}'
            | '\u{fff0}'..='\u{fff8}' | '\u{1bca0}'..='\u{1bca3}' | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..='\u{e0fff}')
}

/// Displays the code point of an invisible character, and what it is.
pub(crate) struct Invisible(pub(crate) char);

impl fmt::Display for Invisible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name: &str = match self.0 {
            '\u{a0}' | '\u{202f}' => "no-break space",
            '\u{ad}' => "soft hyphen",
            '\u{200b}' => "zero-width space",
            '\u{feff}' => "byte order mark",
            other if other.is_whitespace() => "white space",
            _ => "invisible character",
        };
        write!(f, "U+{:04X} ({name})", u32::from(self.0))
    }
}

/// Truncates `text` to at most 255 bytes, at a character boundary.
pub(crate) fn short_text(text: &str) -> ShortStr<'static> {
    let longest = text.len().min(ShortStr::MAX_LEN);
    let cut = (0..=longest).rev().find_map(|end| text.get(..end));
    ShortStr::try_from(cut.unwrap_or_default().to_owned()).unwrap_or_default()
}
