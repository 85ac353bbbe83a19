use alloc::vec::Vec;

use super::value::{self, Shape};
use crate::primitive::{Parsed, be_u8, fail, long_bytes, take};
use crate::{DecodeError, DecodeErrorKind, Limits, ShortStr};

/// Checks the bytes of a table, including nested tables and arrays, without recursion.
#[expect(
    clippy::arithmetic_side_effects,
    reason = "the parts that a parser returns lie within its input"
)]
pub(super) fn check_table(content: &[u8], limits: &Limits) -> Result<(), DecodeError> {
    let mut walk = Walk {
        outer: Stack::new(),
        depth: 1,
        level: Level {
            end: content.len(),
            array: false,
        },
        entries: 0,
    };
    let mut at = 0;
    loop {
        while at == walk.level.end {
            match walk.leave() {
                true => {}
                false => return Ok(()),
            }
        }
        let rest = content.get(at..walk.level.end).unwrap_or_default();
        match walk.entry(rest, limits) {
            // `rest` holds the container's bytes after this entry. `next` is the offset of the entry's end.
            Ok((rest, entered)) => {
                let next = walk.level.end - rest.len();
                at = match entered {
                    None => next,
                    Some((len, array)) => {
                        walk.enter(Level { end: next, array });
                        next - len
                    }
                };
            }
            Err(nom::Err::Error(error) | nom::Err::Failure(error)) => {
                let offset = (walk.level.end - error.rest.len()) as u64;
                return Err(DecodeError {
                    kind: error.kind,
                    offset,
                });
            }
            Err(nom::Err::Incomplete(_)) => {
                return Err(DecodeError {
                    kind: DecodeErrorKind::Truncated,
                    offset: at as u64,
                });
            }
        }
    }
}

/// The position in the table.
struct Walk {
    outer: Stack,
    depth: u32,
    level: Level,
    entries: u32,
}

/// A table or array that is being checked.
#[derive(Clone, Copy)]
struct Level {
    /// The offset of its end in the outermost table.
    end: usize,
    array: bool,
}

impl Walk {
    /// Checks one entry. If its value is a table or array, returns its length and whether it is an array.
    fn entry<'a>(&mut self, rest: &'a [u8], limits: &Limits) -> Parsed<'a, Option<(usize, bool)>> {
        if self.depth > u32::from(limits.table_depth) {
            return fail(rest, DecodeErrorKind::TableTooDeep(limits.table_depth));
        }
        if self.entries >= limits.table_entries {
            return fail(rest, DecodeErrorKind::TableTooLong(limits.table_entries));
        }
        self.entries = self.entries.saturating_add(1);
        let rest = match self.level.array {
            true => rest,
            false => ShortStr::parse(rest)?.0,
        };
        let (after_tag, tag) = be_u8(rest)?;
        match value::shape(tag) {
            Some(Shape::Fixed(len)) => {
                let (rest, _) = take(after_tag, len)?;
                Ok((rest, None))
            }
            Some(Shape::Bytes) => Ok((long_bytes(after_tag)?.0, None)),
            Some(Shape::Table | Shape::Array) => {
                let (rest, content) = long_bytes(after_tag)?;
                Ok((rest, Some((content.len(), tag == b'A'))))
            }
            None => fail(rest, DecodeErrorKind::UnknownFieldType(tag)),
        }
    }

    #[expect(
        clippy::arithmetic_side_effects,
        reason = "`entry` has checked the depth against `table_depth`, which is a u16"
    )]
    fn enter(&mut self, level: Level) {
        self.outer.push(core::mem::replace(&mut self.level, level));
        self.depth += 1;
    }

    /// Returns to the enclosing container. False if there is none.
    fn leave(&mut self) -> bool {
        let Some(outer) = self.outer.pop() else {
            return false;
        };
        self.level = outer;
        self.depth = self.depth.saturating_sub(1);
        true
    }
}

/// The enclosing containers: up to six inline, more on the heap. Each nesting level takes at least five bytes of input,
/// so the length of the input limits the size of the stack.
struct Stack {
    few: [Level; 6],
    len: usize,
    more: Vec<Level>,
}

impl Stack {
    fn new() -> Self {
        Self {
            few: [Level {
                end: 0,
                array: false,
            }; 6],
            len: 0,
            more: Vec::new(),
        }
    }

    fn push(&mut self, level: Level) {
        match self.few.get_mut(self.len) {
            Some(slot) => {
                *slot = level;
                self.len = self.len.saturating_add(1);
            }
            None => self.more.push(level),
        }
    }

    fn pop(&mut self) -> Option<Level> {
        if let Some(level) = self.more.pop() {
            return Some(level);
        }
        self.len = self.len.checked_sub(1)?;
        self.few.get(self.len).copied()
    }
}
