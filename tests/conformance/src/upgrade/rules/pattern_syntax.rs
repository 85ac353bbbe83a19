//! Which patterns each of Erlang's two libraries for regular expressions refuses.
//!
//! We ask PCRE2 itself. For a downgrade, we look for what it has added to PCRE 8.45.

use std::fmt;
use std::sync::LazyLock;

use pcre2::bytes::Regex;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RegexLibrary {
    Pcre,
    Pcre2,
}

/// A pattern, or a part of it, that one library refuses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Construct {
    pub(crate) text: String,
    pub(crate) reason: String,
}

const VARYING: &str = "a varying length in a look-behind";
/// The error code of `pcre2.h` for a look-behind of varying length that can exceed 255 bytes.
const MAX_VAR_LOOKBEHIND_EXCEEDED: i32 = 200;

/// What only PCRE2 accepts, each with the regular expression that finds it in a pattern. The
/// searches for a `}` are limited, or their time would grow with the square of a pattern's length.
#[rustfmt::skip]
const NEWER_SYNTAX: [(&str, &str); 7] = [
    ("a newer kind of group", r"\(\? (?: <?\* | \[ | \(VERSION )"),
    ("a long name", r"\(\? (?: P?< | ' ) \w{33,}"),
    ("a newer option", r"\(\? [imsxJU-]*+ [anr^]"),
    ("a newer verb", r"\(\* (?! (?: ACCEPT | COMMIT | F | FAIL | UTF8? | UCP | CR | LF | CRLF | ANY
        | ANYCRLF | BSR_ANYCRLF | BSR_UNICODE | NO_AUTO_POSSESS | NO_START_OPT ) \)
        | (?: PRUNE | SKIP | THEN ) [:)] | (?:MARK)? : | LIMIT_(?:MATCH|RECURSION) = ) \w* [:=]?"),
    (VARYING, r"\(\?<[=!] (?: [^)\\] | \\[^1-7] ){0,255}+ \\[1-7]"),
    ("a newer spelling of a property", r"(?: \[ (?: \\[^pP] | [^]\\] | \\[pP]\{[A-Z]\w*\} )*+ )?
        \\[pP] (?: [a-z] | \{ (?= \^?[a-z] | [\w^]*+ [:=\ ] ) [^}]{0,255}+ \} )"),
    ("a newer spelling of a number or a name", r"\\[xogk] \{ \w*+ [\ +] [^}]{0,255}+ \}"),
];

/// Passes over a quotation, an escape, a comment or a class, which contain no syntax.
const SKIP_PLAIN_TEXT: &str = r"(?: \\Q .*? (?:\\E|\z) | \\. | \(\?\# [^)]*+
    | \[ \^? \]? (?: \[:\^?\w+:\] | \\. | [^]] )*+ ) (*SKIP)(*FAIL)";

static FINDERS: LazyLock<[(&str, Regex); NEWER_SYNTAX.len()]> = LazyLock::new(|| {
    NEWER_SYNTAX.map(|(reason, source)| {
        let finder = Regex::new(&format!("(?sx) {source} | {SKIP_PLAIN_TEXT}"));
        (reason, finder.expect("the table has valid patterns"))
    })
});

impl RegexLibrary {
    pub(crate) fn of_erlang(release: u32) -> Self {
        if release >= 28 {
            Self::Pcre2
        } else {
            Self::Pcre
        }
    }

    /// What this library refuses in a pattern that the other one accepts.
    pub(crate) fn refused_construct(self, pattern: &str) -> Option<Construct> {
        match self {
            Self::Pcre => newer_syntax(pattern).or_else(|| varying_look_behind(pattern)),
            Self::Pcre2 => Regex::new(pattern).err().map(|error| Construct {
                text: pattern.to_owned(),
                reason: error.to_string().replace("PCRE2: ", ""),
            }),
        }
    }
}

impl fmt::Display for RegexLibrary {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Pcre => "PCRE (Erlang 27 and older)",
            Self::Pcre2 => "PCRE2 (Erlang 28 and later)",
        })
    }
}

fn newer_syntax(pattern: &str) -> Option<Construct> {
    FINDERS.iter().find_map(|(reason, finder)| {
        let found = finder.find(pattern.as_bytes()).ok()??;
        Some(Construct {
            text: String::from_utf8_lossy(found.as_bytes()).into_owned(),
            reason: (*reason).to_owned(),
        })
    })
}

/// PCRE2 limits the length of a look-behind only if that length varies within an alternative. So a
/// further alternative that exceeds the limit makes it tell.
fn varying_look_behind(pattern: &str) -> Option<Construct> {
    let padded = pattern.replace("(?<=", "(?<=.{256}|");
    let error = Regex::new(&padded.replace("(?<!", "(?<!.{256}|")).err()?;
    (error.code() == MAX_VAR_LOOKBEHIND_EXCEEDED).then(|| Construct {
        text: pattern.to_owned(),
        reason: VARYING.to_owned(),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::RegexLibrary::{self, Pcre, Pcre2};

    /// Patterns, with the only library that refuses them. A real node judges these too.
    #[rustfmt::skip]
    pub(in crate::upgrade::rules) const CASES: [(Option<RegexLibrary>, &[&str]); 3] = [
        (None, &[
            r"^orders[\w.-]+$", r"[\w\-.]", r"[-\w]", r"[a-z-9]", r"\[\w-.]", r"\Q[\w-.]\\y\E",
            r"(?#[\w-.]\y)a", "(?x)a # \\y", r"\\y", r"\x4z[\b]", r"a\K", r"^(?!amq\.).*", "a{,3}",
            "^{a}é{", "(?<=a|bc)d", "(?<=(a|b)c{2})d", "(?<=a(?=b?))c", "(?i-s)a", "(*UTF8)a",
            r"\p{Lu}", "(?<name>a)", r"(a)(b)(c)(d)(e)(f)(g)(h)\8",
            r"\(?n", "[(?n)]", r"\Q(?<=a?)", r"\\p{latin}", r"[\p{Lu}]", "a(*PRUNE:b)(*F)",
        ]),
        (Some(Pcre2), &[
            r"^orders[\w-.]+$", r"[^]\d-z]", "[[:alpha:]-_]", r"[\p{L}-z]", r"^\my", r"[\y]",
            r"[\A]", r"a\xz", r"a\8", r"(?=a\K)", "(?X)a", "(?-i-s)a", "^{,3}", "a{3, 2}",
        ]),
        (Some(Pcre), &[
            "(?<=a?)b", "(?<!a{1,3})b", "(?<=(a|bc))d", r"(a)(?<=\1)", "(?n)a", "(?^i)a", "(?*a)",
            "(*pla:a)", "(*COMMIT:a)", r"\p{latin}", r"\x{ 41 }",
            "(?<a23456789012345678901234567890123>a)", r"[\p{Lu}\p{latin}]", r"(?<=\R)a",
        ]),
    ];

    #[test]
    fn each_library_refuses_its_constructs_and_no_others() {
        for (refusing, patterns) in CASES {
            for pattern in patterns {
                let found = [Pcre, Pcre2].map(|library| library.refused_construct(pattern));
                let expected = [Pcre, Pcre2].map(|library| refusing == Some(library));
                assert_eq!(found.map(|found| found.is_some()), expected, "{pattern}");
            }
        }
    }
}
