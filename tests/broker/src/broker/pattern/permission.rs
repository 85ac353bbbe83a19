//! The patterns of permissions.

use std::sync::Arc;

use regex_lite::{Regex, RegexBuilder};

/// The size of the largest pattern that is compiled at each login, in bytes. It has 1,024 states.
const SMALL_SIZE_MAX: usize = 32 << 10;

/// A valid pattern in the syntax of regex-lite.
#[derive(Debug, Clone)]
pub(crate) enum Permission {
    /// Definitions can have a user for each of many devices, and a compiled pattern is about 50
    /// times as large as its text. So a small pattern is compiled only while its user is logged in.
    Text(Arc<str>),
    Compiled(Regex),
}

impl Permission {
    /// Returns `None` if the pattern is large or invalid.
    pub(super) fn small(text: &str) -> Option<Self> {
        let regex = RegexBuilder::new(text).size_limit(SMALL_SIZE_MAX).build();
        regex.is_ok().then(|| Self::Text(text.into()))
    }

    pub(crate) fn compile(&self) -> Regex {
        match self {
            Self::Text(text) => Regex::new(text).expect("`small` has compiled this text"),
            Self::Compiled(regex) => regex.clone(),
        }
    }
}
