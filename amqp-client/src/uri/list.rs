//! Finds the URIs in a text, as it comes from a file or an environment variable.

/// A part of a text.
#[derive(Clone, Copy)]
pub(super) struct Piece<'a> {
    /// Where the piece begins in the whole text, in bytes.
    pub(super) offset: usize,
    pub(super) text: &'a str,
    /// The quotation mark that enclosed the whole text.
    quote: Option<char>,
}

impl<'a> Piece<'a> {
    /// Removes the byte order mark, the white space and one pair of quotation marks around `whole`.
    pub(super) fn trimmed(whole: &'a str) -> Self {
        let is_padding = |char: char| char.is_whitespace() || char == '\u{feff}';
        let rest: &str = whole.trim_start_matches(is_padding);
        // Other white space at the end is a valid part of a virtual host.
        let encloses =
            |quote: &char| rest.starts_with(*quote) && rest.trim_ascii_end().ends_with(*quote);
        let quote: Option<char> = ['"', '\''].into_iter().find(encloses);
        let rest: &str = quote.and_then(|it| rest.strip_prefix(it)).unwrap_or(rest);
        let rest: &str = rest.trim_start_matches(is_padding);
        let text: &str = rest.trim_ascii_end();
        let text: &str = quote.and_then(|it| text.strip_suffix(it)).unwrap_or(text);
        Piece {
            offset: whole.len().saturating_sub(rest.len()),
            text: text.trim_ascii_end(),
            quote,
        }
    }

    /// Returns the first URI, and the text from the next URI on.
    ///
    /// A separator counts only before a scheme. A password or virtual host cannot contain `//`, so it is never cut.
    pub(super) fn split_first(self) -> (Self, Option<Self>) {
        let is_separator = |char: char| {
            char.is_ascii_whitespace() || matches!(char, ',' | ';') || Some(char) == self.quote
        };
        let mut cuts = self
            .text
            .match_indices(is_separator)
            .filter_map(|(at, separator)| {
                let (first, rest) = self
                    .text
                    .split_at_checked(at.saturating_add(separator.len()))?;
                begins_with_scheme(rest).then_some((first, rest))
            });
        let Some((first, rest)) = cuts.next() else {
            return (self, None);
        };
        let rest = Piece {
            offset: self.offset.saturating_add(first.len()),
            text: rest,
            ..self
        };
        let text: &str = first.trim_end_matches(is_separator);
        (Piece { text, ..self }, Some(rest))
    }
}

fn begins_with_scheme(text: &str) -> bool {
    ["amqp://", "amqps://"].into_iter().any(|scheme| {
        let start: Option<&str> = text.get(..scheme.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(scheme))
    })
}
