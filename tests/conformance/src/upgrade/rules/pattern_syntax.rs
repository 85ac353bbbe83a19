//! The constructs of a pattern that only one of Erlang's two libraries for regular expressions
//! accepts. They were found by compiling patterns with PCRE 8.45 and PCRE2 10.47.

use std::fmt;

use RegexLibrary::{Pcre, Pcre2};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RegexLibrary {
    Pcre,
    Pcre2,
}

/// A part of a pattern that one library refuses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Construct {
    pub(crate) text: String,
    /// What the other library takes it for, in words with which to rewrite it.
    pub(crate) meaning: &'static str,
}

const VARIABLE: &str = "a varying length in a look-behind";
/// PCRE refuses a longer name for a group.
const NAME_MAX: usize = 32;
/// The verbs of PCRE, and its settings for the start of a pattern. A `:` or `=` has an argument.
const PCRE_VERBS: &str = "ACCEPT COMMIT F FAIL MARK: : PRUNE PRUNE: SKIP SKIP: THEN THEN: UTF UTF8 \
    UCP CR LF CRLF ANY ANYCRLF BSR_ANYCRLF BSR_UNICODE NO_AUTO_POSSESS NO_START_OPT LIMIT_MATCH= \
    LIMIT_RECURSION=";

impl RegexLibrary {
    pub(crate) fn of_erlang(release: u32) -> Self {
        if release >= 28 {
            Self::Pcre2
        } else {
            Self::Pcre
        }
    }

    /// The first construct that this library refuses, and the other one accepts.
    pub(crate) fn refused_construct(self, pattern: &str) -> Option<Construct> {
        let mut scanner = Scanner {
            asked: self,
            rest: pattern,
            group: Group::default(),
            outer_groups: Vec::new(),
            groups_max: pattern.matches('(').count(),
            last_length: None,
        };
        while !scanner.rest.is_empty() {
            if let Err(construct) = scanner.token() {
                return Some(construct);
            }
        }
        None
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

/// Reads a pattern that the other library accepts, so it does not look for other errors.
struct Scanner<'p> {
    asked: RegexLibrary,
    rest: &'p str,
    group: Group,
    outer_groups: Vec<Group>,
    groups_max: usize,
    /// The length of what a quantifier would repeat, if there is such a thing.
    last_length: Option<usize>,
}

#[derive(Clone, Copy, Default)]
struct Group {
    is_assertion: bool,
    is_in_assertion: bool,
    /// Whether the innermost assertion is a look-behind, in which PCRE needs fixed lengths.
    looks_behind: bool,
    is_extended: bool,
    /// How many bytes the present alternative has matched, and the one before it.
    length: usize,
    earlier_length: Option<usize>,
}

/// A member of a class, or an escape.
#[derive(PartialEq, Eq)]
enum Member {
    Character,
    Set,
}

impl<'p> Scanner<'p> {
    fn token(&mut self) -> Result<(), Construct> {
        let start = self.rest;
        match self.next() {
            Some('\t'..='\r' | ' ') if self.group.is_extended => {}
            Some('#') if self.group.is_extended => _ = self.through("\n"),
            Some('\\') => self.escape(start)?,
            Some('[') => self.class()?,
            Some('(') => self.open(start)?,
            Some(')') => self.close(start)?,
            Some('|') => self.end_alternative(start)?,
            Some('^' | '$') => self.last_length = None,
            Some('*' | '+' | '?') => self.repeat(start, None)?,
            Some('{') => self.brace(start)?,
            other => self.atom(other.map_or(0, char::len_utf8)),
        }
        Ok(())
    }

    /// Fails with the text from `start` to here, if `library` is the one that is asked.
    fn refuse(
        &self,
        library: RegexLibrary,
        start: &str,
        meaning: &'static str,
    ) -> Result<(), Construct> {
        if library != self.asked {
            return Ok(());
        }
        let text = start.strip_suffix(self.rest).unwrap_or(start).to_owned();
        Err(Construct { text, meaning })
    }

    fn atom(&mut self, length: usize) {
        self.group.length = self.group.length.saturating_add(length);
        self.last_length = Some(length);
    }

    /// `count` is `None` if it varies.
    fn repeat(&mut self, start: &str, count: Option<usize>) -> Result<(), Construct> {
        let length = self.last_length.take().unwrap_or(0);
        if count.is_none() && length > 0 && self.group.looks_behind {
            self.refuse(Pcre, start, VARIABLE)?;
        }
        let before = self.group.length.saturating_sub(length);
        self.group.length = before.saturating_add(length.saturating_mul(count.unwrap_or(1)));
        Ok(())
    }

    /// Only PCRE2 takes `{,2}` and `{1, 2}` for counts.
    fn brace(&mut self, start: &'p str) -> Result<(), Construct> {
        let inside = self.take_while(|next| matches!(next, '0'..='9' | ',' | ' ' | '\t'));
        let (min, max) = inside.split_once(',').unwrap_or((inside, inside));
        let is_bound = |text: &str| text.trim().bytes().all(|byte| byte.is_ascii_digit());
        let [low, high] = [min, max].map(|text| text.trim().parse::<usize>().ok());
        if !(is_bound(min) && is_bound(max) && low.or(high).is_some() && self.eat("}")) {
            self.rest = &start[1..];
            self.atom(1);
            return Ok(());
        }

        if !min.is_empty() && !inside.contains([' ', '\t']) {
            return self.repeat(start, low.filter(|_| low == high));
        }
        let is_invalid = self.last_length.is_none()
            || high.is_some_and(|high| Some(high) < low)
            || low.max(high) > Some(u16::MAX.into())
            || high.is_none() && self.group.looks_behind;
        if is_invalid {
            self.refuse(Pcre2, start, "plain text")?;
        }
        match self.asked {
            Pcre => self.atom(1),
            Pcre2 => self.last_length = None,
        }
        Ok(())
    }

    fn open(&mut self, start: &str) -> Result<(), Construct> {
        if self.eat("?#") {
            self.through(")");
            return Ok(());
        }

        let mut group = Group {
            is_assertion: false,
            length: 0,
            earlier_length: None,
            ..self.group
        };
        self.last_length = None;
        if let Some(kind) = self.eat_any(&["?=", "?!", "?<=", "?<!"]) {
            group.is_assertion = true;
            group.is_in_assertion = true;
            group.looks_behind = kind.contains('<');
        } else if self.eat_any(&["?*", "?<*", "?[", "?(VERSION"]).is_some() {
            self.refuse(Pcre, start, "a newer kind of group")?;
        } else if self.eat_any(&["?<", "?P<", "?'"]).is_some() {
            let name = self.take_while(|next| next != '>' && next != '\'');
            self.next();
            if name.len() > NAME_MAX {
                self.refuse(Pcre, start, "a long name")?;
            }
        } else if self.eat("?") {
            group.is_extended = self.options(start)?;
            if self.eat(")") {
                self.group.is_extended = group.is_extended;
                return Ok(());
            }
            self.eat_any(&[":", ">", "|"]);
        } else if self.eat("*") {
            self.take_while(|next| next.is_ascii_alphanumeric() || next == '_');
            self.eat_any(&[":", "="]);
            let verb = start.strip_suffix(self.rest).unwrap_or(start);
            if !PCRE_VERBS
                .split(' ')
                .any(|known| verb.strip_prefix("(*") == Some(known))
            {
                self.refuse(Pcre, start, "a newer verb")?;
            }
        }
        self.outer_groups.push(self.group);
        self.group = group;
        Ok(())
    }

    /// Reads the letters of `(?i-x)`. Returns whether white space is ignored after them.
    fn options(&mut self, start: &str) -> Result<bool, Construct> {
        let letters = self.take_while(|next| "imsxJUXanr^-".contains(next));
        if letters.contains(['a', 'n', 'r', '^']) {
            self.refuse(Pcre, start, "a newer option")?;
        }
        let (on, off) = letters.split_once('-').unwrap_or((letters, ""));
        if letters.contains('X') || off.contains('-') {
            self.refuse(
                Pcre2,
                start,
                "options, in which X or a second - can be left out",
            )?;
        }
        Ok((self.group.is_extended || on.contains('x')) && !off.contains('x'))
    }

    /// PCRE lets only the alternatives of the look-behind itself differ in length.
    fn end_alternative(&mut self, start: &str) -> Result<(), Construct> {
        let length = std::mem::take(&mut self.group.length);
        let earlier = self.group.earlier_length.replace(length);
        self.last_length = None;
        let must_agree = self.group.looks_behind && !self.group.is_assertion;
        match must_agree && earlier.is_some_and(|earlier| earlier != length) {
            true => self.refuse(Pcre, start, VARIABLE),
            false => Ok(()),
        }
    }

    fn close(&mut self, start: &str) -> Result<(), Construct> {
        let inner = self.group;
        self.end_alternative(start)?;
        self.group = self.outer_groups.pop().unwrap_or_default();
        self.atom(if inner.is_assertion { 0 } else { inner.length });
        Ok(())
    }

    fn escape(&mut self, start: &str) -> Result<(), Construct> {
        let Some(letter) = self.next() else {
            return Ok(());
        };
        match letter {
            'E' => {}
            'Q' => {
                for _ in self.through(r"\E").bytes() {
                    self.atom(1);
                }
            }
            'K' if self.group.is_in_assertion => {
                self.refuse(Pcre2, start, "a new start of the match, in a look-around")?;
            }
            'A' | 'b' | 'B' | 'G' | 'K' | 'z' | 'Z' => self.last_length = None,
            'R' | '1'..='7' if self.group.looks_behind => self.refuse(Pcre, start, VARIABLE)?,
            // With enough groups, this is a reference.
            '8' | '9' if self.groups_max < 8 => self.refuse(Pcre2, start, "a plain digit")?,
            _ => {
                self.escaped_member(start, letter)?;
                self.atom(1);
            }
        }
        Ok(())
    }

    /// The escapes that mean the same inside and outside of a class.
    fn escaped_member(&mut self, start: &str, letter: char) -> Result<Member, Construct> {
        match letter {
            'd' | 'D' | 'h' | 'H' | 's' | 'S' | 'v' | 'V' | 'w' | 'W' => return Ok(Member::Set),
            'p' | 'P' => {
                let is_newer = if self.eat("{") {
                    let name = self.through("}").trim_start_matches('^');
                    name.starts_with(char::is_lowercase) || name.contains([':', '=', ' '])
                } else {
                    self.next().is_some_and(char::is_lowercase)
                };
                if is_newer {
                    self.refuse(Pcre, start, "a newer spelling of a property")?;
                }
                return Ok(Member::Set);
            }
            'F' | 'i' | 'I' | 'j' | 'J' | 'm' | 'M' | 'O' | 'q' | 'T' | 'y' | 'Y' => {
                self.refuse(Pcre2, start, "a plain letter")?;
            }
            'x' | 'o' | 'g' | 'k' if self.eat("{") => {
                let inside = self.through("}");
                if inside.contains([' ', '+']) {
                    self.refuse(Pcre, start, "a newer spelling of a number or a name")?;
                }
            }
            'x' => {
                let digits = self.rest.bytes().take(2).take_while(u8::is_ascii_hexdigit);
                match digits.count() {
                    0 => self.refuse(Pcre2, start, r"\x00")?,
                    count => self.rest = &self.rest[count..],
                }
            }
            'c' => _ = self.next(),
            _ => {}
        }
        Ok(Member::Character)
    }

    fn class(&mut self) -> Result<(), Construct> {
        self.eat("^");
        let mut is_first = true;
        while !self.rest.is_empty() && (std::mem::take(&mut is_first) || !self.eat("]")) {
            let start = self.rest;
            let member = self.member()?;
            if !self.rest.starts_with("-]") && self.eat("-") {
                self.member()?;
                if member == Member::Set {
                    self.refuse(Pcre2, start, r"a plain hyphen, which is \- in both")?;
                }
            }
        }
        self.atom(1);
        Ok(())
    }

    fn member(&mut self) -> Result<Member, Construct> {
        let start = self.rest;
        if self.eat("[:") {
            self.take_while(|next| next.is_ascii_lowercase() || next == '^');
            if self.eat(":]") {
                return Ok(Member::Set);
            }
            self.rest = start;
        }
        if self.next() != Some('\\') {
            return Ok(Member::Character);
        }

        match self.next() {
            Some('Q') => _ = self.through(r"\E"),
            Some('A' | 'B' | 'C' | 'G' | 'K' | 'R' | 'X' | 'z' | 'Z') => {
                self.refuse(Pcre2, start, "a plain letter")?;
            }
            Some(letter) => return self.escaped_member(start, letter),
            None => {}
        }
        Ok(Member::Character)
    }

    fn next(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let next = characters.next();
        self.rest = characters.as_str();
        next
    }

    /// Skips `text` if it comes next.
    fn eat(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        rest.inspect(|rest| self.rest = rest).is_some()
    }

    fn eat_any(&mut self, texts: &[&'static str]) -> Option<&'static str> {
        texts.iter().copied().find(|text| self.eat(text))
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'p str {
        let end = self.rest.find(|next| !belongs(next));
        let (taken, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    /// Returns the text before the next `end`, and skips both.
    fn through(&mut self, end: &str) -> &'p str {
        let (before, rest) = self.rest.split_once(end).unwrap_or((self.rest, ""));
        self.rest = rest;
        before
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Patterns, with the only library that refuses them. A real node judges these too.
    #[rustfmt::skip]
    pub(in crate::upgrade::rules) const CASES: [(Option<RegexLibrary>, &[&str]); 3] = [
        (None, &[
            r"^orders[\w.-]+$", r"[\w\-.]", r"[-\w]", r"[a-z-9]", r"\[\w-.]", r"\Q[\w-.]\\y\E",
            r"(?#[\w-.]\y)a", "(?x)a # \\y", r"\\y", r"\x4z[\b]", r"a\K", r"^(?!amq\.).*", "a{,3}",
            "^{a}é{", "(?<=a|bc)d", "(?<=(a|b)c{2})d", "(?<=a(?=b?))c", "(?i-s)a", "(*UTF8)a",
            r"\p{Lu}", "(?<name>a)", r"(a)(b)(c)(d)(e)(f)(g)(h)\8",
        ]),
        (Some(Pcre2), &[
            r"^orders[\w-.]+$", r"[^]\d-z]", "[[:alpha:]-_]", r"[\p{L}-z]", r"^\my", r"[\y]",
            r"[\A]", r"a\xz", r"a\8", r"(?=a\K)", "(?X)a", "(?-i-s)a", "^{,3}", "a{3, 2}",
        ]),
        (Some(Pcre), &[
            "(?<=a?)b", "(?<!a{1,3})b", "(?<=(a|bc))d", r"(a)(?<=\1)", "(?n)a", "(?^i)a", "(?*a)",
            "(*pla:a)", "(*COMMIT:a)", r"\p{latin}", r"\x{ 41 }",
            "(?<a23456789012345678901234567890123>a)",
        ]),
    ];

    #[test]
    fn each_library_refuses_its_constructs_and_no_others() {
        for (refusing, patterns) in CASES {
            for pattern in patterns {
                let found = [Pcre, Pcre2].map(|library| library.refused_construct(pattern));
                let expected = [Pcre, Pcre2].map(|library| refusing == Some(library));
                assert_eq!(found.map(|found| found.is_some()), expected, "{pattern}");

                // A pattern can end anywhere.
                for (end, _) in pattern.char_indices() {
                    _ = [Pcre, Pcre2].map(|library| library.refused_construct(&pattern[..end]));
                }
            }
        }
    }
}
