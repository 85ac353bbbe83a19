//! Counts the operations on the longest path through a pattern, which bounds one step of a match.
//!
//! A path takes one alternative of each group, so a list of a thousand names counts like one name.
//! Literal text is free: it uses up the name, so a step cannot pass much of it.

/// A class may have so many sets, such as `\pL`, at no cost.
const FREE_SETS: usize = 4;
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

/// `source` must be a valid pattern without comments.
pub(super) fn operations(source: &str) -> usize {
    let mut outer = Vec::new();
    let mut group = Group::default();
    let mut rest = source;
    while let Some(token) = take_char(&mut rest) {
        match token {
            '\\' => group.add(usize::from(take_escape(&mut rest) == Escape::Assertion)),
            '[' => group.add(take_class(&mut rest)),
            '^' | '$' | '?' | '*' | '{' => group.add(1),
            '(' => outer.push(std::mem::take(&mut group)),
            '|' => {
                group.longest = group.longest();
                group.present = 0;
            }
            ')' => {
                let once = group.longest().saturating_add(1);
                group = outer.pop().unwrap_or_default();
                group.add(once.saturating_mul(copies(rest)));
            }
            _ => {}
        }
    }
    group.longest()
}

/// What follows a backslash.
#[derive(PartialEq)]
enum Escape {
    Text,
    Set,
    /// It can match without using up the name, as `\B` or a back reference does.
    Assertion,
}

fn take_char(rest: &mut &str) -> Option<char> {
    let mut chars = rest.chars();
    let first = chars.next();
    *rest = chars.as_str();
    first
}

fn take_escape(rest: &mut &str) -> Escape {
    match take_char(rest) {
        Some('Q') => *rest = rest.split_once(r"\E").map_or("", |(_, after)| after),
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

/// How often PCRE2 copies the group that `rest` follows: the largest number in its `{2,5}`.
fn copies(mut rest: &str) -> usize {
    // These can stand between a group and its count.
    let skip = |text| {
        let text = str::trim_start(text);
        text.strip_prefix(r"\Q\E").or(text.strip_prefix(r"\E"))
    };
    while let Some(after) = skip(rest) {
        rest = after;
    }

    let count = rest.trim_start().strip_prefix('{');
    let count = count.and_then(|count| count.split('}').next());
    let numbers = count.unwrap_or_default().split(',');
    let largest = numbers
        .filter_map(|number| number.trim().parse().ok())
        .max();
    largest.unwrap_or(1_usize).max(1)
}
