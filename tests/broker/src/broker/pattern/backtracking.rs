//! Patterns with look-arounds, atomic groups or references, on fancy-regex.
//!
//! fancy-regex limits how often a match backtracks, but neither limits the work in between nor
//! tells how much a match took. So this file estimates that work from the pattern, and tries a match
//! under rising limits. A match is charged for each limit that it needed.

use std::sync::OnceLock;

use fancy_regex::{Assertion, BytesMode, Expr, Regex, RegexBuilder};

use super::bounds::{MATCH_STEPS_MAX, NAME_MAX, PatternError, Verdict};
use super::size::elements;

/// The limits on backtracking under which nearly all matches end. Their programs are kept.
const LOW_LIMITS: [u64; 2] = [8, 128];
/// The last of these is the match limit of RabbitMQ 4.3.
const HIGH_LIMITS: [u64; 2] = [2048, 50_000];
/// A program keeps the stack of its longest match, so it is not kept for more work than this.
const KEPT_STEPS_MAX: u64 = 1 << 16;
/// The most elements of a pattern, with its counted repetitions written out.
const ELEMENTS_MAX: u64 = 100_000;
/// The work is estimated for lengths of names in steps of this many bytes.
const LENGTH_STEP: usize = 16;

#[derive(Debug)]
pub(super) struct Backtracking {
    source: String,
    programs: [OnceLock<Option<Regex>>; LOW_LIMITS.len()],
    /// The most work between two backtracks, by the length of the name.
    steps: [u64; NAME_MAX / LENGTH_STEP + 1],
    /// An estimate in bytes. It also stands for the steps that compiling takes.
    pub(super) memory: u64,
}

impl Backtracking {
    /// Compiles nothing yet, so that the caller can look at `memory` first.
    pub(super) fn new(source: String, expr: &Expr) -> Result<Self, PatternError> {
        let elements = elements(expr);
        if elements > ELEMENTS_MAX {
            return Err(PatternError::TooLarge);
        }
        Ok(Self {
            programs: Default::default(),
            steps: std::array::from_fn(|index| steps(expr, ((index + 1) * LENGTH_STEP) as u64)),
            memory: 8192 * automata(expr) + 256 * elements + 16 * source.len() as u64,
            source,
        })
    }

    pub(super) fn check(&self) -> Result<(), PatternError> {
        let program = self.compile(LOW_LIMITS[0]);
        let program = program.map_err(|error| PatternError::Unsupported(error.to_string()))?;
        self.programs[0].get_or_init(|| Some(program));
        Ok(())
    }

    fn compile(&self, limit: u64) -> Result<Regex, fancy_regex::Error> {
        RegexBuilder::new(&self.source)
            .bytes_mode(BytesMode::Ascii)
            .backtrack_limit(limit as usize)
            // The cache of a lazy DFA would grow to megabytes for each pattern.
            .delegate_dfa_size_limit(0)
            .build()
    }

    /// Adds its work to `spent`.
    pub(super) fn test(&self, name: &[u8], spent: &mut u64) -> Verdict {
        let Some(&steps) = self.steps.get(name.len() / LENGTH_STEP) else {
            return Verdict::Undecided;
        };
        let affordable = MATCH_STEPS_MAX / steps.max(1);
        for (index, limit) in LOW_LIMITS.into_iter().chain(HIGH_LIMITS).enumerate() {
            if limit > affordable {
                break;
            }
            *spent += limit * steps;

            let compile = || self.compile(limit).ok();
            let run = |program: &Option<Regex>| program.as_ref()?.is_match(name).ok();
            let is_match = match self.programs.get(index) {
                Some(kept) if steps <= KEPT_STEPS_MAX => run(kept.get_or_init(compile)),
                _ => {
                    *spent += self.memory;
                    run(&compile())
                }
            };
            if let Some(is_match) = is_match {
                return Verdict::from(is_match);
            }
        }
        Verdict::Undecided
    }
}

/// Whether regex-lite lacks a part of the pattern.
pub(super) fn is_needed(expr: &Expr) -> bool {
    expr.has_descendant_or_self(|part| {
        matches!(
            part,
            Expr::LookAround(..) | Expr::AtomicGroup(_) | Expr::Backref { .. }
        )
    })
}

/// Whether fancy-regex can hand this part to an automaton, in place of backtracking through it.
fn is_automaton(expr: &Expr) -> bool {
    !is_needed(expr)
        && !expr.has_descendant_or_self(|part| {
            use Assertion::{NotWordBoundary, WordBoundary};
            matches!(
                part,
                Expr::Group(_) | Expr::Assertion(WordBoundary | NotWordBoundary)
            )
        })
}

/// About how many automata the program has.
fn automata(expr: &Expr) -> u64 {
    match expr {
        _ if is_automaton(expr) => 1,
        Expr::Concat(parts) => {
            let runs = parts.chunk_by(|part, next| is_automaton(part) && is_automaton(next));
            runs.filter_map(<[Expr]>::first).map(automata).sum()
        }
        _ => expr.children_iter().map(automata).sum(),
    }
}

/// The most work without a backtrack, for a name of up to `length` bytes.
fn steps(expr: &Expr, length: u64) -> u64 {
    match expr {
        _ if is_automaton(expr) => automaton_steps(std::slice::from_ref(expr), length),
        Expr::Concat(parts) => {
            let runs = parts.chunk_by(|part, next| is_automaton(part) && is_automaton(next));
            let steps = runs.map(|run| match run {
                [part] => steps(part, length),
                _ => automaton_steps(run, length),
            });
            steps.fold(0, u64::saturating_add)
        }
        Expr::Repeat { child, lo, hi, .. } => {
            let rounds = (*hi as u64).min(*lo as u64 + length);
            steps(child, length).saturating_mul(rounds)
        }
        Expr::Backref { .. } => length,
        // Each further alternative takes a backtrack.
        _ => {
            let steps = expr.children_iter().map(|part| steps(part, length));
            steps.max().unwrap_or(0).saturating_add(1)
        }
    }
}

/// An automaton can be in each of its states at each byte. Without repetitions, it is in
/// few states at a time.
fn automaton_steps(parts: &[Expr], length: u64) -> u64 {
    let elements = parts.iter().map(elements).fold(0, u64::saturating_add);
    let repeats =
        |part: &Expr| part.has_descendant_or_self(|inner| matches!(inner, Expr::Repeat { .. }));
    match parts.iter().any(repeats) {
        true => elements.saturating_mul(length),
        false => elements,
    }
}
