//! What a broker says stays text in terminals and reports.

use std::fmt::Write as _;

/// Characters that command a terminal, end a line, change the direction of writing, or are not
/// allowed in XML.
fn is_special(char: char) -> bool {
    char.is_control()
        || matches!(char, '\u{fffe}' | '\u{ffff}')
        || matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// One line, with such characters as Rust escapes them.
pub(crate) fn line(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for char in text.chars() {
        match is_special(char) {
            true => out.extend(char.escape_default()),
            false => out.push(char),
        }
    }
    out
}

/// As [`line()`], but the ends of lines stay.
pub(crate) fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// The same JSON, with the characters escaped that JSON itself allows in a string.
pub(crate) fn json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for char in json.chars() {
        match char > '~' && is_special(char) {
            true => _ = write!(out, "\\u{:04x}", u32::from(char)),
            false => out.push(char),
        }
    }
    out
}
