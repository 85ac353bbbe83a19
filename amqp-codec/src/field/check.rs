use alloc::vec::Vec;

use nom::Parser;
use nom::combinator::cond;

use super::grammar::raw_value;
use crate::primitive::{Parsed, fail, short_bytes};
use crate::{DecodeError, DecodeErrorKind, Limits};

/// Checks the bytes of a table, including nested tables and arrays, without recursion.
#[expect(
    clippy::arithmetic_side_effects,
    reason = "the parts that a parser returns lie within its input"
)]
pub(super) fn check_table(content: &[u8], limits: &Limits) -> Result<(), DecodeError> {
    let mut walk = Walk {
        outer_levels: Stack::new(),
        depth: 1,
        level: Level {
            end: content.len(),
            is_array: false,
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
            // `rest` holds the remaining bytes of the current level. `container` is `Some` if the entry's value is a
            // nested table or array. `next` is the offset of the entry's end.
            Ok((rest, container)) => {
                let next = walk.level.end - rest.len();
                at = match container {
                    None => next,
                    Some((len, is_array)) => {
                        walk.enter(Level {
                            end: next,
                            is_array,
                        });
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

/// The state of a traversal through a table and its nested containers (tables and arrays).
struct Walk {
    outer_levels: Stack,
    depth: u32,
    level: Level,
    entries: u32,
}

/// A table or array that is being checked.
#[derive(Clone, Copy)]
struct Level {
    /// The offset at which this container ends, counted from the start of the outermost table.
    end: usize,
    is_array: bool,
}

impl Walk {
    /// Checks one entry. If the entry's value is a container, returns the container's length in bytes and whether the
    /// container is an array.
    fn entry<'a>(&mut self, rest: &'a [u8], limits: &Limits) -> Parsed<'a, Option<(usize, bool)>> {
        if self.depth > u32::from(limits.table_depth) {
            return fail(rest, DecodeErrorKind::TableTooDeep(limits.table_depth));
        }
        if self.entries >= limits.table_entries {
            return fail(rest, DecodeErrorKind::TableTooLong(limits.table_entries));
        }
        self.entries = self.entries.saturating_add(1);
        let (rest, _key) = cond(!self.level.is_array, short_bytes).parse(rest)?;
        let (rest, (tag, bytes)) = raw_value(rest)?;
        let container = matches!(tag, b'F' | b'A').then_some((bytes.len(), tag == b'A'));
        Ok((rest, container))
    }

    #[expect(
        clippy::arithmetic_side_effects,
        reason = "`entry` has checked the depth against `table_depth`, which is a u16"
    )]
    fn enter(&mut self, level: Level) {
        self.outer_levels
            .push(core::mem::replace(&mut self.level, level));
        self.depth += 1;
    }

    /// Moves back to the enclosing container. Returns false if the current container is the outermost table.
    fn leave(&mut self) -> bool {
        let Some(outer) = self.outer_levels.pop() else {
            return false;
        };
        self.level = outer;
        self.depth = self.depth.saturating_sub(1);
        true
    }
}

/// The stack of enclosing containers. The first six are stored inline, and the rest on the heap. Each nesting level
/// takes at least five bytes of input, so the length of the input limits the size of the stack.
struct Stack {
    inline_levels: [Level; 6],
    len: usize,
    heap_levels: Vec<Level>,
}

impl Stack {
    fn new() -> Self {
        Self {
            inline_levels: [Level {
                end: 0,
                is_array: false,
            }; 6],
            len: 0,
            heap_levels: Vec::new(),
        }
    }

    fn push(&mut self, level: Level) {
        match self.inline_levels.get_mut(self.len) {
            Some(slot) => {
                *slot = level;
                self.len = self.len.saturating_add(1);
            }
            None => self.heap_levels.push(level),
        }
    }

    fn pop(&mut self) -> Option<Level> {
        if let Some(level) = self.heap_levels.pop() {
            return Some(level);
        }
        self.len = self.len.checked_sub(1)?;
        self.inline_levels.get(self.len).copied()
    }
}
