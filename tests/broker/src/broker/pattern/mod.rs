//! Matches the patterns of policies as RabbitMQ's `re:run` does, in bounded time and memory.
//!
//! Work is counted in steps, which are an upper estimate from the pattern and the length of the
//! name. No clock takes part, so the same file always gets the same answers.

mod backtracking;
mod bounds;
mod linear;
mod pcre;
mod permission;
mod prefilter;
mod size;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use fancy_regex::Expr;

use backtracking::Backtracking;
pub(crate) use bounds::{FILE_STEPS_MAX, PatternError, Verdict};
use bounds::{MEMORY_MAX, NAME_MAX, NAME_STEPS_MAX, TEXT_MAX};
use linear::Linear;
use pcre::FinalNewline;
pub(crate) use permission::Permission;
use prefilter::{Fragments, Prefilter};

/// The work of starting a match and of using its verdict, however small the pattern is.
const RUN_STEPS: u64 = 256;

/// Compiles the patterns of definitions within one limit on their memory. Equal patterns share it.
#[derive(Clone, Default)]
pub(crate) struct Compiler {
    policies: HashMap<String, Result<Pattern, PatternError>>,
    permissions: HashMap<String, Result<Permission, PatternError>>,
    /// An estimate in bytes.
    memory: u64,
}

impl Compiler {
    pub(crate) fn policy(&mut self, text: &str) -> Result<Pattern, PatternError> {
        if let Some(known) = self.policies.get(text) {
            return known.clone();
        }
        let pattern = self.new_policy(text);
        self.policies.insert(text.to_owned(), pattern.clone());
        pattern
    }

    /// A permission has the syntax of [`Permissions::new`](crate::Permissions::new).
    pub(crate) fn permission(&mut self, text: &str) -> Result<Permission, PatternError> {
        if let Some(known) = self.permissions.get(text) {
            return known.clone();
        }
        let permission = self.new_permission(text);
        self.permissions.insert(text.to_owned(), permission.clone());
        permission
    }

    fn new_permission(&mut self, text: &str) -> Result<Permission, PatternError> {
        // A small pattern keeps only its text, which the limit on the size of a file covers.
        if text.len() <= TEXT_MAX
            && let Some(small) = Permission::small(text)
        {
            return Ok(small);
        }
        self.reserve_text(text)?;
        Ok(Permission::Compiled(self.linear(text)?.regex))
    }

    fn new_policy(&mut self, text: &str) -> Result<Pattern, PatternError> {
        self.reserve_text(text)?;
        let (engine, prefilter) = match self.translated(text, FinalNewline::Absent) {
            // Definitions may use what only regex-lite knows, such as `\u00e9`.
            Err(unsupported @ PatternError::Unsupported(_)) => match self.linear(text) {
                Ok(linear) => (Engine::Characters(linear), Prefilter::default()),
                Err(PatternError::Unsupported(_)) => return Err(unsupported),
                Err(PatternError::TooLarge) => return Err(PatternError::TooLarge),
            },
            translated => translated?,
        };
        let text = text.to_owned();
        Ok(Pattern(Arc::new(Compiled {
            prefilter,
            engine,
            text,
        })))
    }

    fn translated(
        &mut self,
        text: &str,
        newline: FinalNewline,
    ) -> Result<(Engine, Prefilter), PatternError> {
        let unknown = || {
            PatternError::Unsupported("it is malformed, or needs a rare feature of PCRE".to_owned())
        };
        let source = pcre::translate(text, newline).ok_or_else(unknown)?;
        // No flags are set, so the parser reads bytes and not Unicode.
        let tree = Expr::parse_tree_with_flags(&source, 0);
        let expr = tree.map_err(|_| unknown())?.expr;

        let engine = if backtracking::is_needed(&expr) {
            let engine = Backtracking::new(source, &expr)?;
            self.reserve(engine.memory)?;
            engine.check()?;
            Engine::Backtracking(Box::new(engine))
        } else {
            Engine::Bytes(self.linear(&source)?.measured(&expr))
        };
        Ok((engine, Prefilter::of(&expr)))
    }

    fn linear(&mut self, source: &str) -> Result<Linear, PatternError> {
        let linear = Linear::new(source)?;
        self.reserve(linear.memory())?;
        Ok(linear)
    }

    /// Also a pattern that turns out to be unsupported takes time to read.
    fn reserve_text(&mut self, text: &str) -> Result<(), PatternError> {
        match text.len() {
            length @ ..=TEXT_MAX => self.reserve(32 * length as u64),
            _ => Err(PatternError::TooLarge),
        }
    }

    fn reserve(&mut self, bytes: u64) -> Result<(), PatternError> {
        self.memory = self.memory.saturating_add(bytes);
        match self.memory {
            ..=MEMORY_MAX => Ok(()),
            _ => Err(PatternError::TooLarge),
        }
    }
}

/// The compiled pattern of a policy.
#[derive(Debug, Clone)]
pub(crate) struct Pattern(Arc<Compiled>);

#[derive(Debug)]
struct Compiled {
    prefilter: Prefilter,
    engine: Engine,
    text: String,
}

#[derive(Debug)]
enum Engine {
    /// A translated pattern, in which each character stands for a byte.
    Bytes(Linear),
    /// A pattern in the dialect of regex-lite.
    Characters(Linear),
    Backtracking(Box<Backtracking>),
}

/// Tests one name against patterns, within one limit on their work.
pub(crate) struct Matcher<'n> {
    name: &'n [u8],
    /// The name with one character for each byte.
    latin1: String,
    fragments: Fragments,
    steps: u64,
}

impl<'n> Matcher<'n> {
    pub(crate) fn new(name: &'n [u8]) -> Self {
        Self {
            name,
            latin1: name.iter().copied().map(char::from).collect(),
            fragments: Fragments::of(name),
            steps: 0,
        }
    }

    /// The work so far.
    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }

    /// Counts the work of a [`test`](Self::test), and runs it only if the count depends on that.
    pub(crate) fn count(&mut self, pattern: &Pattern) {
        match &pattern.0.engine {
            Engine::Bytes(linear) if !self.name.ends_with(b"\n") => {
                let is_admitted = pattern.0.prefilter.admits(&self.fragments, &mut self.steps);
                if is_admitted && self.steps <= NAME_STEPS_MAX {
                    self.steps += RUN_STEPS + linear.steps(&self.latin1);
                }
            }
            _ => _ = self.test(pattern),
        }
    }

    pub(crate) fn test(&mut self, Pattern(pattern): &Pattern) -> Verdict {
        if !pattern.prefilter.admits(&self.fragments, &mut self.steps) {
            return Verdict::NoMatch;
        }
        if self.steps > NAME_STEPS_MAX || self.name.len() > NAME_MAX {
            return Verdict::Undecided;
        }
        let is_translated = !matches!(pattern.engine, Engine::Characters(_));
        if !is_translated || !self.name.ends_with(b"\n") {
            return self.run(&pattern.engine);
        }

        // Such a name is rare, so its variant of the pattern is not kept.
        let mut compiler = Compiler::default();
        let variant = compiler.translated(&pattern.text, FinalNewline::Present);
        self.steps += compiler.memory + 256 * pattern.text.len() as u64;
        variant.map_or(Verdict::Undecided, |(engine, _)| self.run(&engine))
    }

    fn run(&mut self, engine: &Engine) -> Verdict {
        self.steps += RUN_STEPS;
        let steps = &mut self.steps;
        match engine {
            Engine::Bytes(linear) => linear.test(&self.latin1, steps),
            Engine::Characters(linear) => linear.test(&String::from_utf8_lossy(self.name), steps),
            Engine::Backtracking(engine) => engine.test(self.name, steps),
        }
    }
}
