//! Counts the operations on the longest path through a pattern, which bounds one step of a match.
//!
//! A path takes one alternative of each group, so a list of a thousand names counts like one name.
//! Literal text is free: it uses up the name, so a step cannot pass much of it. The count is an
//! estimate, which leaves out recursion, for example.

/// A class may have so many sets, such as `\pL`, at no cost.
const FREE_SETS: usize = 8;
/// A repeated class looks up each of its sets for each character, and half a name has so many.
const COST_OF_SET: usize = 128;

/// A group whose end is still to come.
#[derive(Default)]
struct Group {
    /// Of the alternatives before the present one.
    longest: usize,
    present: usize,
}

impl Group {
    fn add(&mut self, operations: usize) {
        self.present = self.present.saturating_add(operations);
    }

    fn longest(&self) -> usize {
        self.longest.max(self.present)
    }
}

/// `source` must be a valid pattern.
pub(super) fn operations(source: &str) -> usize {
    let mut outer = Vec::new();
    let mut group = Group::default();
    // The operations of the group to which a count would apply.
    let mut last_group = 0_usize;
    let mut has_line_comments = false;

    let mut rest = source;
    while let Some(token) = take_char(&mut rest) {
        let repeated = std::mem::take(&mut last_group);
        match token {
            '\\' => match take_escape(&mut rest) {
                Escape::Assertion => group.add(1),
                Escape::Quote => last_group = repeated,
                Escape::Text | Escape::Set => {}
            },
            '[' => group.add(take_class(&mut rest)),
            '^' | '$' | '?' | '*' => group.add(1),
            '{' => group.add(repeated.saturating_mul(largest_count(rest)).max(1)),
            '#' if has_line_comments => {
                skip_past(&mut rest, "\n");
                last_group = repeated;
            }
            '(' if is_comment_or_verb(rest) => {
                skip_past(&mut rest, ")");
                group.add(1);
                last_group = repeated;
            }
            '(' => {
                has_line_comments |= options(rest).contains('x');
                outer.push(std::mem::take(&mut group));
            }
            '|' => {
                group.longest = group.longest();
                group.present = 0;
            }
            ')' => {
                last_group = group.longest().saturating_add(1);
                group = outer.pop().unwrap_or_default();
                group.add(last_group);
            }
            // White space can stand between a group and its count.
            _ if !token.is_ascii_graphic() => last_group = repeated,
            _ => {}
        }
    }
    group.longest()
}

/// The letters of options such as `(?ix)`. `rest` follows the parenthesis.
fn options(rest: &str) -> &str {
    let letters = rest.strip_prefix('?').unwrap_or_default();
    let end = letters.find(|letter: char| !letter.is_ascii_lowercase());
    &letters[..end.unwrap_or(0)]
}

/// Whether `rest` follows the parenthesis of `(?#text)` or of a verb such as `(*MARK:text)`.
fn is_comment_or_verb(rest: &str) -> bool {
    let is_verb = |name: &str| !name.starts_with(|first: char| first.is_ascii_lowercase());
    rest.starts_with("?#") || rest.strip_prefix('*').is_some_and(is_verb)
}

/// What follows a backslash.
#[derive(PartialEq)]
enum Escape {
    Text,
    Set,
    /// `\Q` with its text, or `\E`. Either may stand for nothing.
    Quote,
    /// It can match without using up the name, as `\B` or a back reference does.
    Assertion,
}

fn take_char(rest: &mut &str) -> Option<char> {
    let mut chars = rest.chars();
    let first = chars.next();
    *rest = chars.as_str();
    first
}

fn skip_past(rest: &mut &str, end: &str) {
    *rest = rest.split_once(end).map_or("", |(_, after)| after);
}

fn take_escape(rest: &mut &str) -> Escape {
    match take_char(rest) {
        Some('Q') => {
            skip_past(rest, r"\E");
            return Escape::Quote;
        }
        Some('E') => return Escape::Quote,
        Some('c') => _ = take_char(rest),
        Some('p' | 'P' | 'w' | 'W' | 'd' | 'D' | 's' | 'S') => return Escape::Set,
        Some('b' | 'B' | 'A' | 'z' | 'Z' | 'G' | 'K' | 'g' | 'k' | '1'..='9') => {
            return Escape::Assertion;
        }
        _ => {}
    }
    Escape::Text
}

/// Returns the operations of the class.
fn take_class(rest: &mut &str) -> usize {
    // A `]` at the beginning is a member.
    *rest = rest.strip_prefix('^').unwrap_or(rest);
    *rest = rest.strip_prefix(']').unwrap_or(rest);

    let mut sets = 0_usize;
    while let Some(token) = take_char(rest) {
        match token {
            ']' => break,
            '\\' => sets += usize::from(take_escape(rest) == Escape::Set),
            '[' => sets += usize::from(take_named_set(rest)),
            _ => {}
        }
    }
    sets.saturating_sub(FREE_SETS) * COST_OF_SET
}

/// Takes the rest of a set such as `[:alpha:]`, if one follows.
fn take_named_set(rest: &mut &str) -> bool {
    let is_in_name = |letter: char| letter == '^' || letter.is_ascii_lowercase();
    let after = rest
        .strip_prefix(':')
        .and_then(|name| name.trim_start_matches(is_in_name).strip_prefix(":]"));
    after.inspect(|after| *rest = after).is_some()
}

/// How often PCRE2 copies a group for a count such as `{2,5}`. `rest` follows the brace.
fn largest_count(rest: &str) -> usize {
    let is_in_count = |letter: char| letter.is_ascii_digit() || ", \t".contains(letter);
    let count = rest.split(|letter| !is_in_count(letter)).next();
    let numbers = count.unwrap_or_default().split(',');
    let numbers = numbers.filter_map(|number| number.trim().parse().ok());
    numbers.max().unwrap_or(0)
}
