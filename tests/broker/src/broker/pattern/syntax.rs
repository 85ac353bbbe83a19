//! Reads a pattern of RabbitMQ with PCRE2, which Erlang has from release 28.

use std::sync::{Arc, LazyLock};

use pcre2::bytes::Regex;

/// The memory of one match, in KiB.
const HEAP_MAX: usize = 32 << 10;
/// The length of the longest pattern, in bytes.
const TEXT_MAX: usize = 128 << 10;
/// Each hyphen that is rewritten takes another compilation.
const HYPHENS_MAX: usize = 2048;

// Error codes of `pcre2.h`.
const PATTERN_TOO_LARGE: i32 = 120;
const CLASS_INVALID_RANGE: i32 = 150;

/// Finds `{,3}`, which is a count to PCRE2, and plain text to the older PCRE.
static COUNT_WITHOUT_MINIMUM: LazyLock<Regex> = LazyLock::new(|| {
    // The first alternative passes over quotations, escapes and classes.
    let source = r"(?sx)
        (?: \\Q .*? (?:\\E|\z) | \\. | \[ \^? \]? (?: \[:\^?\w+:\] | \\. | [^]] )*+ ) (*SKIP)(*FAIL)
        | \{ \ * , \ * \d+ \ * \}";
    Regex::new(source).expect("the pattern is valid")
});

/// Why the broker cannot use a regular expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PatternError {
    /// It has more than 128 KiB, or compiles to more than 64 KiB.
    #[error("the pattern is too large")]
    TooLarge,
    /// It is malformed, or the broker does not support it. The text says why.
    #[error("the pattern is not supported: {0}")]
    Unsupported(String),
}

/// The text of a pattern that PCRE2 compiles.
#[derive(Debug, Clone)]
pub(crate) struct Source(Arc<str>);

impl Source {
    /// Also accepts a hyphen after a set, as in `[\w-.]`. The PCRE of Erlang 27 and older takes it
    /// for a plain hyphen.
    pub(crate) fn new(text: &str) -> Result<Self, PatternError> {
        check_size(text)?;
        check_supported(text)?;

        let mut source = text.to_owned();
        for _ in 0..=HYPHENS_MAX {
            let Err(error) = Regex::new(&source) else {
                return Ok(Self(source.into()));
            };
            match (error.code(), refused_hyphen(&source, &error)) {
                (PATTERN_TOO_LARGE, _) => break,
                (CLASS_INVALID_RANGE, Some(at)) => source.replace_range(at..=at, r"\x2d"),
                _ => return Err(PatternError::Unsupported(error.to_string())),
            }
        }
        Err(PatternError::TooLarge)
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn compile(&self, steps: usize) -> Regex {
        let limited = format!("(*LIMIT_MATCH={steps})(*LIMIT_HEAP={HEAP_MAX}){}", self.0);
        Regex::new(&limited).expect("limits do not make a pattern invalid")
    }
}

/// Refuses a text on which a single compilation could take long.
pub(crate) fn check_size(text: &str) -> Result<(), PatternError> {
    match text.len() > TEXT_MAX {
        true => Err(PatternError::TooLarge),
        false => Ok(()),
    }
}

fn check_supported(text: &str) -> Result<(), PatternError> {
    let unsupported = |reason: &str| Err(PatternError::Unsupported(reason.to_owned()));
    // Such a setting would replace ours.
    if text.starts_with("(*") && text.contains("(*LIMIT_") {
        return unsupported("it sets its own limits");
    }
    if let Ok(true) = COUNT_WITHOUT_MINIMUM.is_match(text.as_bytes()) {
        return unsupported("the versions of Erlang disagree on `{,n}`: write `{0,n}` or `\\{,n}`");
    }
    Ok(())
}

/// The position of the hyphen at which PCRE2 has stopped. Its versions point at it, or after it.
fn refused_hyphen(source: &str, error: &pcre2::Error) -> Option<usize> {
    let offset = error.offset()?;
    (offset.checked_sub(1)?..=offset).find(|at| source.as_bytes().get(*at) == Some(&b'-'))
}
