//! Keeps the lines of a report short.

use std::fmt::Write as _;

use crate::output::escape;

/// The columns of the details in a report.
pub(crate) const WIDE: usize = 160;
/// How many checks are named in a list.
const NAMES: usize = 5;

/// The first few names, and how many more there are.
pub(crate) fn some_of(names: &[String]) -> String {
    match names.split_at_checked(NAMES) {
        Some((some, more)) if !more.is_empty() => {
            format!("{} and {} more", some.join(", "), more.len())
        }
        _ => names.join(", "),
    }
}

/// Escaped, and no wider than this.
pub(crate) fn cut(line: &str, width: usize) -> String {
    let line = escape::line(line);
    match line.chars().count() > width {
        true => line.chars().take(width - 3).chain("...".chars()).collect(),
        false => line,
    }
}

/// Escaped, and broken at spaces into a few lines. The rest is cut.
pub(crate) fn wrapped(line: &str) -> String {
    // Without the dots, a broker could choose how a line begins.
    const INDENT: &str = "        ... ";
    let mut rest = escape::line(line);
    let mut out = String::new();
    for _ in 0..5 {
        let Some((end, _)) = rest.char_indices().nth(WIDE) else {
            break;
        };
        let end = rest[..end]
            .rfind(' ')
            .filter(|at| *at > INDENT.len())
            .unwrap_or(end);
        let _ = writeln!(out, "{}", &rest[..end]);
        rest = format!("{INDENT}{}", rest[end..].trim_start());
    }
    out + &cut(&rest, WIDE)
}
