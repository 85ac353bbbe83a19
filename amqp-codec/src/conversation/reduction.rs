//! Shortens the choices of a failed conversation.

use alloc::vec::Vec;

use super::choices::STEP_LEN;
use super::referee::Failure;
use super::violation::Violation;

/// Only this many bytes of the choices are tried, which bounds the number of candidates.
const CHOICES_MAX: usize = 4096;

/// Searches for a shorter conversation that fails in the same way. You run the candidates, so you
/// can stop at any time and take the best result so far.
///
/// ```no_run
/// # fn converse(client: Peer) -> Peer { client }
/// use amqp_codec::conversation::{Peer, Reduction, seed};
///
/// // `converse` runs the client against your broker.
/// let run = |choices: &[u8]| converse(Peer::client(choices)).verdict();
/// let choices = seed(1);
/// if let Err(failure) = run(&choices) {
///     let mut reduction = Reduction::new(&choices, failure);
///     while let Some(candidate) = reduction.candidate() {
///         reduction.report(run(&candidate));
///     }
///     panic!("{}", reduction.failure());
/// }
/// ```
#[derive(Debug, Clone)]
pub struct Reduction {
    choices: Vec<u8>,
    failure: Failure,
    /// The next candidate lacks this many bytes before `end`. Each pass moves to the front.
    width: usize,
    end: usize,
    has_pass_shortened: bool,
}

impl Reduction {
    /// Begins with the choices of a conversation and its failure.
    pub fn new(choices: &[u8], failure: Failure) -> Self {
        let end: usize = choices.len().min(CHOICES_MAX).next_multiple_of(STEP_LEN);
        Self {
            choices: choices.into(),
            failure,
            width: (end.next_power_of_two() / 2).max(STEP_LEN),
            end,
            has_pass_shortened: false,
        }
    }

    /// The choices to try next, or `None` if no step can be left out.
    pub fn candidate(&self) -> Option<Vec<u8>> {
        let choices = || self.choices.iter().copied().take(CHOICES_MAX);
        let before = choices().take(self.end.saturating_sub(self.width));
        (self.end > 0).then(|| before.chain(choices().skip(self.end)).collect())
    }

    /// Takes the verdict on the present candidate, and moves on to the next.
    pub fn report(&mut self, verdict: Result<Option<Violation>, Failure>) {
        let Some(candidate) = self.candidate() else {
            return;
        };
        if let Err(failure) = verdict
            && failure.is_like(&self.failure)
        {
            self.choices = candidate;
            self.failure = failure;
            self.has_pass_shortened = true;
        }
        self.end = self.end.saturating_sub(self.width);
        if self.end == 0 && (self.width > STEP_LEN || self.has_pass_shortened) {
            self.width = (self.width / 2).max(STEP_LEN);
            self.end = self
                .choices
                .len()
                .min(CHOICES_MAX)
                .next_multiple_of(STEP_LEN);
            self.has_pass_shortened = false;
        }
    }

    /// The shortest choices that have failed so far.
    pub fn choices(&self) -> &[u8] {
        &self.choices
    }

    /// The failure of those choices, with its transcript.
    pub fn failure(&self) -> &Failure {
        &self.failure
    }
}
