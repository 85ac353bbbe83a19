//! Lists of checks in this crate's tables: globs of names, separated by spaces.

use globset::{Glob, GlobSet};

pub(crate) fn set(globs: &'static str) -> GlobSet {
    let globs = globs.split_whitespace().map(Glob::new);
    let globs: Result<Vec<Glob>, _> = globs.collect();
    globs
        .and_then(GlobSet::new)
        .expect("the built-in globs parse")
}

/// Each glob matches a check, and so does each of the names in its braces.
#[cfg(test)]
pub(crate) fn assert_all_match(globs: &str) {
    let mut checks = crate::checks::all();
    checks.extend(crate::client::all());
    checks.extend(crate::invariants::Invariant::ALL.map(|invariant| invariant.rule()));
    for glob in globs.split_whitespace() {
        let (before, rest) = glob.split_once('{').unwrap_or(("", glob));
        let (choices, after) = rest.split_once('}').unwrap_or((rest, ""));
        for glob in choices.split(',').map(|it| [before, it, after].concat()) {
            let matcher = Glob::new(&glob).expect("a glob").compile_matcher();
            assert!(checks.iter().any(|it| matcher.is_match(it.name)), "{glob}");
        }
    }
}
