//! Reads a pattern of RabbitMQ with PCRE2, which Erlang has from release 28.

use std::sync::{Arc, LazyLock};

use pcre2::bytes::Regex;

/// The limits of one match. The first is that of RabbitMQ 4.3, and the second is in KiB.
const LIMITS: &str = "(*LIMIT_MATCH=50000)(*LIMIT_HEAP=32768)";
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

    pub(super) fn compile(&self) -> Regex {
        Regex::new(&format!("{LIMITS}{}", self.0)).expect("limits do not make a pattern invalid")
    }

    /// An upper bound on the memory of the compiled pattern, in bytes.
    ///
    /// The crate does not tell the size. But PCRE2 copies a group for each repetition, and refuses
    /// a program of more than 64 KiB.
    pub(super) fn memory(&self) -> usize {
        let program = match Regex::new(&format!("(?:{}){{32}}", self.0)) {
            Ok(_) => 2 << 10,
            Err(_) => 64 << 10,
        };
        let group_names = size_of::<Option<String>>() * self.0.matches('(').count();
        (2 << 10) + program + group_names + 2 * self.0.len()
    }
}

fn check_supported(text: &str) -> Result<(), PatternError> {
    let unsupported = |reason: &str| Err(PatternError::Unsupported(reason.to_owned()));
    if text.len() > TEXT_MAX {
        return Err(PatternError::TooLarge);
    }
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
