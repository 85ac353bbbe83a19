//! Estimates the memory of a pattern and the work of a match, which PCRE2's crate does not tell.
//!
//! PCRE2 counts a step only where it may have to backtrack, and counts anew from each position in
//! the name. Between two steps, it can run through thousands of operations such as `\B`. So a
//! pattern with long steps gets fewer of them.

use pcre2::bytes::Regex;

use super::longest_path;

/// The limit of RabbitMQ 4.3 on the steps from one position in the name.
pub(super) const STEPS_MAX: usize = 50_000;
/// The length of the longest name, in bytes.
pub(super) const NAME_MAX: usize = 255;
/// The operations of one match. A pattern with up to 64 in a step has all steps at each position.
const OPERATIONS_MAX: usize = 64 * STEPS_MAX * (NAME_MAX + 1);
/// The size of the largest program of PCRE2, in bytes.
const PROGRAM_MAX: usize = 64 << 10;

/// An upper bound on the memory of the compiled pattern, in bytes.
pub(super) fn memory(source: &str) -> usize {
    let group_names = size_of::<Option<String>>() * source.matches('(').count();
    (2 << 10) + program_size(source) + group_names + 2 * source.len()
}

/// The steps that a match may take from each position.
pub(super) fn steps(source: &str) -> usize {
    let positions = if is_anchored(source) { 1 } else { NAME_MAX + 1 };
    let steps = OPERATIONS_MAX / positions / longest_path::operations(source).max(1);
    let steps = steps.clamp(1, STEPS_MAX);

    // Each such verb that finds no mark starts the match again, with a new count.
    match source.contains("(*SKIP:") {
        true => steps.isqrt(),
        false => steps,
    }
}

/// PCRE2 refuses a `DEFINE` group with alternatives, and so tells whether the `^` holds for all.
fn is_anchored(source: &str) -> bool {
    let body = without_settings(source);
    (body.starts_with('^') || body.starts_with(r"\A"))
        && (!body.contains('|') || Regex::new(&format!("(?(DEFINE){body})")).is_ok())
}

/// Leaves out leading settings such as `(*UTF8)` and `(?i)`. With `(?m)`, a `^` is no anchor.
fn without_settings(mut source: &str) -> &str {
    while let Some((setting, rest)) = source
        .strip_prefix('(')
        .and_then(|text| text.split_once(')'))
    {
        let is_setting = match setting.split_at_checked(1) {
            Some(("*", name)) => name.starts_with('U'),
            Some(("?", letters)) => letters.chars().all(|letter| "isx".contains(letter)),
            _ => false,
        };
        if !is_setting {
            break;
        }
        source = rest;
    }
    source
}

/// An upper bound on the size of the program. PCRE2 copies a group for each repetition, and refuses
/// a program above its limit.
fn program_size(source: &str) -> usize {
    match Regex::new(&format!("(?:{source}){{32}}")) {
        Ok(_) => PROGRAM_MAX / 32,
        Err(_) => PROGRAM_MAX,
    }
}
