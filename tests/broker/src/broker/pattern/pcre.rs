//! Rewrites a PCRE pattern in the syntax that regex-lite and fancy-regex read alike.
//!
//! RabbitMQ runs PCRE without its Unicode option, so a pattern is a string of bytes and its classes
//! are ASCII. The result spells out each byte and each class, and leaves nothing to the dialect of a
//! library.

use std::fmt::Write as _;

/// Whether the names to match end with a newline. `$` also matches before such a newline, which
/// takes a look-ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FinalNewline {
    Absent,
    Present,
}

/// Returns `None` for a pattern that is malformed, or that has recursion, conditions, verbs, named
/// references, Unicode properties, or a syntax on which the versions of PCRE disagree.
pub(super) fn translate(pattern: &str, newline: FinalNewline) -> Option<String> {
    let pairs = pattern.as_bytes().windows(2);
    let references = pairs.filter_map(|pair| match pair {
        [b'\\', digit @ b'1'..=b'9'] => Some(digit - b'0'),
        _ => None,
    });
    let mut translator = Translator {
        rest: pattern.as_bytes(),
        output: String::new(),
        newline,
        captures_left: references.max().unwrap_or(0),
        flags: Flags::default(),
        outer_flags: Vec::new(),
        may_repeat: false,
    };
    while let Some(byte) = translator.next() {
        translator.token(byte)?;
    }
    let is_balanced = translator.outer_flags.is_empty();
    is_balanced.then_some(translator.output)
}

struct Translator<'p> {
    rest: &'p [u8],
    output: String,
    newline: FinalNewline,
    /// Captures cost memory, so groups capture only up to the last one that a reference names.
    captures_left: u8,
    flags: Flags,
    /// The flags to restore at the end of each open group.
    outer_flags: Vec<Flags>,
    /// Whether the output ends with something that a quantifier can follow.
    may_repeat: bool,
}

/// The flags that the translation applies itself. The libraries get the others.
#[derive(Clone, Copy, Default)]
struct Flags {
    is_multiline: bool,
    is_extended: bool,
}

/// A member of a class.
enum Member {
    Byte(u8),
    Set(Vec<u8>),
}

impl<'p> Translator<'p> {
    fn token(&mut self, byte: u8) -> Option<()> {
        match byte {
            b'\t'..=b'\r' | b' ' if self.flags.is_extended => {}
            b'#' if self.flags.is_extended => _ = self.until_or_end("\n"),
            b'\\' => self.escape()?,
            b'[' => self.class()?,
            b'(' => self.group()?,
            b')' => {
                self.flags = self.outer_flags.pop()?;
                self.atom(")");
            }
            b'.' => self.atom("."),
            b'|' => self.syntax("|"),
            b'^' if self.flags.is_multiline => self.syntax("(?m:^)"),
            b'^' => self.syntax("^"),
            b'$' if self.flags.is_multiline => self.syntax("(?m:$)"),
            b'$' => self.end_of_name(),
            b'*' => self.quantifier("*")?,
            b'+' => self.quantifier("+")?,
            b'?' => self.quantifier("?")?,
            b'{' => self.brace()?,
            _ => self.literal(byte),
        }
        Some(())
    }

    fn end_of_name(&mut self) {
        self.syntax(match self.newline {
            FinalNewline::Absent => r"\z",
            FinalNewline::Present => r"(?=\n?\z)",
        });
    }

    /// A brace that does not begin a count is a literal.
    fn brace(&mut self) -> Option<()> {
        let is_inside = |byte: &&u8| matches!(byte, b'0'..=b'9' | b',' | b' ' | b'\t');
        let length = self.rest.iter().take_while(is_inside).count();
        let (inside, after) = self.rest.split_at(length);
        let commas = inside.iter().filter(|byte| **byte == b',').count();
        if !after.starts_with(b"}") || commas > 1 || !inside.iter().any(u8::is_ascii_digit) {
            self.literal(b'{');
            return Some(());
        }

        // Only newer versions of PCRE take `{,2}` and `{1, 2}` for counts.
        let count = str::from_utf8(self.until("}")?).ok()?;
        let (min, max) = count.split_once(',').unwrap_or((count, count));
        let min = min.parse::<u16>().ok()?;
        let is_valid = max.is_empty() || max.parse::<u16>().ok()? >= min;
        is_valid.then(|| self.quantifier(&format!("{{{count}}}")))?
    }

    fn quantifier(&mut self, text: &str) -> Option<()> {
        if !self.may_repeat {
            return None;
        }
        self.syntax(text);
        let mode = ["?", "+"].into_iter().find(|mode| self.eat(mode));
        self.output.extend(mode);
        Some(())
    }

    fn group(&mut self) -> Option<()> {
        if self.eat("?#") {
            return self.until(")").map(drop);
        }
        let kinds = ["?:", "?=", "?!", "?<=", "?<!", "?>"];
        if let Some(kind) = kinds.into_iter().find(|kind| self.eat(kind)) {
            self.open(kind);
            return Some(());
        }

        if self.eat("?<") || self.eat("?P<") {
            self.until(">")?;
        } else if self.eat("?'") {
            self.until("'")?;
        } else if self.eat("?") {
            return self.set_flags();
        }
        self.open(if self.captures_left > 0 { "" } else { "?:" });
        self.captures_left = self.captures_left.saturating_sub(1);
        Some(())
    }

    fn open(&mut self, kind: &str) {
        self.outer_flags.push(self.flags);
        self.syntax(&format!("({kind}"));
    }

    /// Reads the rest of `(?i)` or of `(?i-s:`.
    fn set_flags(&mut self) -> Option<()> {
        let mut flags = self.flags;
        let mut passed_on = String::new();
        let mut is_on = true;
        loop {
            match self.next()? {
                b'-' if is_on => is_on = false,
                b'm' => flags.is_multiline = is_on,
                b'x' if !self.rest.starts_with(b"x") => flags.is_extended = is_on,
                flag @ (b'i' | b's' | b'U') => {
                    let sign = if is_on { "" } else { "-" };
                    write!(passed_on, "(?{sign}{})", char::from(flag)).ok()?;
                }
                b':' => break self.open("?:"),
                b')' => break,
                _ => return None,
            }
        }
        self.flags = flags;
        self.syntax(&passed_on);
        Some(())
    }

    fn escape(&mut self) -> Option<()> {
        match self.next()? {
            b'A' | b'G' => self.syntax("^"),
            b'z' => self.syntax(r"\z"),
            b'Z' => self.end_of_name(),
            b'b' => self.syntax(r"\b"),
            b'B' => self.syntax(r"\B"),
            b'N' => self.atom(r"[^\n]"),
            b'E' => {}
            b'Q' => {
                for byte in self.until_or_end(r"\E") {
                    self.literal(*byte);
                }
            }
            // With more digits, the number of groups decides between a reference and an octal code.
            b'1'..=b'9' if self.rest.first().is_some_and(u8::is_ascii_digit) => return None,
            digit @ b'1'..=b'9' => self.atom(&format!(r"(?:\{})", char::from(digit))),
            other => match self.escaped_member(other)? {
                Member::Byte(byte) => self.literal(byte),
                Member::Set(bytes) => self.set(bytes, false),
            },
        }
        Some(())
    }

    /// The escapes that mean the same inside and outside of a class.
    fn escaped_member(&mut self, letter: u8) -> Option<Member> {
        let set = |name| named_set(name, letter.is_ascii_uppercase()).map(Member::Set);
        Some(Member::Byte(match letter {
            b'd' | b'D' => return set(b"digit"),
            b's' | b'S' => return set(b"space"),
            b'w' | b'W' => return set(b"word"),
            b'h' | b'H' => return set(b"\\h"),
            b'v' | b'V' => return set(b"\\v"),
            b'a' => 0x07,
            b'e' => 0x1B,
            b'f' => 0x0C,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'c' => self.next().filter(u8::is_ascii)?.to_ascii_uppercase() ^ 0x40,
            b'0' => self.two_digits(8).unwrap_or(0),
            b'x' if self.eat("{") => number(self.until("}")?, 16)?,
            b'x' => self.two_digits(16)?,
            _ if letter.is_ascii_alphanumeric() => return None,
            _ => letter,
        }))
    }

    /// Reads a number of one or two digits.
    fn two_digits(&mut self, radix: u32) -> Option<u8> {
        let is_digit = |byte: &&u8| char::from(**byte).is_digit(radix);
        let length = self.rest.iter().take(2).take_while(is_digit).count();
        number(self.rest.split_off(..length)?, radix)
    }

    fn class(&mut self) -> Option<()> {
        let is_negated = self.eat("^");
        let mut bytes = Vec::new();
        while bytes.is_empty() || !self.eat("]") {
            match self.member()? {
                Member::Set(set) => bytes.extend(set),
                Member::Byte(first) if !self.rest.starts_with(b"-]") && self.eat("-") => {
                    match self.member()? {
                        Member::Byte(last) if first <= last => bytes.extend(first..=last),
                        Member::Byte(_) | Member::Set(_) => return None,
                    }
                }
                Member::Byte(byte) => bytes.push(byte),
            }
        }
        self.set(bytes, is_negated);
        Some(())
    }

    fn member(&mut self) -> Option<Member> {
        if self.eat("[:") {
            let is_negated = self.eat("^");
            return named_set(self.until(":]")?, is_negated).map(Member::Set);
        }
        match self.next()? {
            b'\\' if self.eat("b") => Some(Member::Byte(0x08)),
            b'\\' => self.next().and_then(|letter| self.escaped_member(letter)),
            byte => Some(Member::Byte(byte)),
        }
    }

    fn set(&mut self, mut bytes: Vec<u8>, is_negated: bool) {
        bytes.sort_unstable();
        bytes.dedup();
        self.atom(if is_negated { "[^" } else { "[" });
        for range in bytes.chunk_by(|byte, next| next - byte == 1) {
            if let (Some(first), Some(last)) = (range.first(), range.last()) {
                self.atom(&format!("{}-{}", spelled(*first), spelled(*last)));
            }
        }
        self.atom("]");
    }

    fn literal(&mut self, byte: u8) {
        self.atom(&spelled(byte));
    }

    /// Writes something that a quantifier can follow.
    fn atom(&mut self, text: &str) {
        self.output.push_str(text);
        self.may_repeat = true;
    }

    /// Writes something that no quantifier can follow.
    fn syntax(&mut self, text: &str) {
        self.output.push_str(text);
        self.may_repeat = false;
    }

    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    /// Skips `text` if it comes next.
    fn eat(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text.as_bytes());
        rest.inspect(|rest| self.rest = rest).is_some()
    }

    /// Returns the bytes before the next `end`, and skips both.
    fn until(&mut self, end: &str) -> Option<&'p [u8]> {
        let mut windows = self.rest.windows(end.len());
        let length = windows.position(|window| window == end.as_bytes())?;
        let before = self.rest.split_off(..length);
        self.eat(end);
        before
    }

    fn until_or_end(&mut self, end: &str) -> &'p [u8] {
        self.until(end)
            .unwrap_or_else(|| std::mem::take(&mut self.rest))
    }
}

/// Under `(?i)`, regex-lite refuses an escaped letter in a range.
fn spelled(byte: u8) -> String {
    match byte.is_ascii_alphabetic() {
        true => char::from(byte).to_string(),
        false => format!(r"\x{byte:02X}"),
    }
}

fn number(digits: &[u8], radix: u32) -> Option<u8> {
    u8::from_str_radix(str::from_utf8(digits).ok()?, radix).ok()
}

/// The bytes of a POSIX class, or of `\h` or `\v`.
fn named_set(name: &[u8], is_negated: bool) -> Option<Vec<u8>> {
    let contains: fn(&u8) -> bool = match name {
        b"alnum" => u8::is_ascii_alphanumeric,
        b"alpha" => u8::is_ascii_alphabetic,
        b"ascii" => u8::is_ascii,
        b"blank" => |byte| matches!(byte, b'\t' | b' '),
        b"cntrl" => u8::is_ascii_control,
        b"digit" => u8::is_ascii_digit,
        b"graph" => u8::is_ascii_graphic,
        b"lower" => u8::is_ascii_lowercase,
        b"print" => |byte| matches!(byte, b' '..=b'~'),
        b"punct" => u8::is_ascii_punctuation,
        b"space" => |byte| matches!(byte, b'\t'..=b'\r' | b' '),
        b"upper" => u8::is_ascii_uppercase,
        b"word" => |byte| byte.is_ascii_alphanumeric() || *byte == b'_',
        b"xdigit" => u8::is_ascii_hexdigit,
        b"\\h" => |byte| matches!(byte, b'\t' | b' ' | 0xA0),
        b"\\v" => |byte| matches!(byte, b'\n'..=b'\r' | 0x85),
        _ => return None,
    };
    let bytes = (0..=u8::MAX).filter(|byte| contains(byte) != is_negated);
    Some(bytes.collect())
}
