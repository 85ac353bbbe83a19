//! What the commits of one run have reported, and what they have stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use amqp_client::error::CommitError;
use amqp_client::{Committed, Publication};

use super::queues::{Attempt, Destination, Label};
use super::words::Interface;
use super::world::{COMMITS, World};
use crate::Result;
use crate::harm::{Harm, is_much_later};

/// Programs that both repeat a commit differ by up to this factor, because of their pauses.
const REPEATS_FACTOR: usize = 2;

/// What an attempt has told the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// The program need not repeat the commit. It may have got messages back.
    Done,
    NoEffect,
    /// Any message may be stored. This is also the answer of an attempt that has not ended.
    Unknown,
}

/// What the program knows. It outlives a crash.
#[derive(Default)]
pub(super) struct Log {
    /// In the order of their beginnings.
    attempts: Vec<(Attempt, Answer)>,
    /// The messages in `Committed::returned` and `RefusedCommit::publications`.
    handed_back: Vec<Label>,
    /// For each commit that is done, the time since the start of the run.
    done: BTreeMap<u32, Duration>,
}

impl Log {
    pub(super) fn begin(&mut self, commit: u32) -> Attempt {
        let earlier = self.attempts.iter().map(|(attempt, _)| attempt.commit);
        let number = earlier.filter(|earlier| *earlier == commit).count() as u32;
        let attempt = Attempt { commit, number };
        self.attempts.push((attempt, Answer::Unknown));
        attempt
    }

    pub(super) fn end(&mut self, attempt: Attempt, result: &Result<Committed>, after: Duration) {
        let label = |publication: &Publication| Label::of(publication.message.body());
        let answer = match result.as_ref().map_err(|error| error.downcast_ref()) {
            Ok(committed) => {
                let returned = committed.returned.iter();
                let labels = returned.map(|returned| label(&returned.publication));
                self.handed_back.extend(labels);
                Answer::Done
            }
            Err(Some(CommitError::Refused(refused))) if !refused.publications.is_empty() => {
                let labels = refused.publications.iter().map(label);
                self.handed_back.extend(labels);
                Answer::Done
            }
            // Without a `CommitError`, the attempt has failed before its commit.
            Err(Some(CommitError::NotCommitted(_) | CommitError::NotSent(_)) | None) => {
                Answer::NoEffect
            }
            Err(Some(_)) => Answer::Unknown,
        };

        *self.attempts.last_mut().expect("the attempt has begun") = (attempt, answer);
        if answer == Answer::Done {
            self.done.entry(attempt.commit).or_insert(after);
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.done.len() == COMMITS as usize
    }

    pub(super) fn has_just_failed(&self) -> bool {
        let last = self.attempts.last();
        last.is_some_and(|(_, answer)| *answer != Answer::Done)
    }

    /// The first commit that is not done. Another one goes between two attempts, if there is one.
    pub(super) fn next_commit(&self) -> Option<u32> {
        let last = self.attempts.last().map(|(attempt, _)| attempt.commit);
        let open = (0..COMMITS).filter(|commit| !self.done.contains_key(commit));
        open.min_by_key(|commit| Some(*commit) == last)
    }
}

/// The numbers are those of commits. A commit is *finished* if the program was told so, or if its
/// input is gone.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// Finished, although a message is neither in its queue nor handed back.
    pub(super) lost: BTreeSet<u32>,
    /// Have reported no effect, but have stored a message.
    pub(super) misreported: Vec<Attempt>,
    /// Finished, but the program has the only copy of a message. The guide's example prints it.
    pub(super) sidelined: BTreeSet<u32>,
    /// Have stored some of their messages, and not the others.
    pub(super) torn: Vec<Attempt>,
    pub(super) unfinished: BTreeSet<u32>,
    /// The number of further copies of messages that a queue already has.
    pub(super) repeats: usize,
    /// From the start of the run to the last commit that is done.
    time: Duration,
}

impl Outcome {
    /// `waiting` are the inputs that are still in their queue.
    pub(super) fn new(
        world: World,
        log: &Log,
        stored: &[(Label, Destination)],
        waiting: &[u32],
    ) -> Self {
        let places = |part| (Destination::of(world, part).iter()).map(move |queue| (part, *queue));
        let whole = Vec::from_iter((0..world.messages_per_commit()).flat_map(places));
        let mut by_attempt = BTreeMap::<_, BTreeSet<_>>::new();
        let mut distinct = BTreeSet::new();
        for &(Label { attempt, part }, queue) in stored {
            by_attempt.entry(attempt).or_default().insert((part, queue));
            distinct.insert((attempt.commit, part, queue));
        }
        let mut outcome = Self {
            repeats: stored.len() - distinct.len(),
            time: log.done.values().copied().max().unwrap_or_default(),
            ..Self::default()
        };

        for (attempt, answer) in &log.attempts {
            let count = by_attempt.get(attempt).map_or(0, BTreeSet::len);
            if count > 0 && *answer == Answer::NoEffect {
                outcome.misreported.push(*attempt);
            }
            if count > 0 && count < whole.len() {
                outcome.torn.push(*attempt);
            }
        }

        for commit in (0..COMMITS).filter(|commit| !world.is_refused(*commit)) {
            let is_acked = world.interface == Interface::ConsumeTx && !waiting.contains(&commit);
            if !is_acked && !log.done.contains_key(&commit) {
                outcome.unfinished.insert(commit);
                continue;
            }
            for &(part, queue) in &whole {
                let is_this = |label: &Label| (label.attempt.commit, label.part) == (commit, part);
                if distinct.contains(&(commit, part, queue)) {
                    continue;
                } else if log.handed_back.iter().any(is_this) {
                    outcome.sidelined.insert(commit);
                } else {
                    outcome.lost.insert(commit);
                }
            }
        }
        outcome
    }

    /// The gravest way in which this run is worse than `other`.
    pub(super) fn gravest_harm(&self, world: World, other: &Self) -> Option<Harm> {
        // Chance decides whether an interruption takes the answer to a commit. A program without
        // inputs then repeats that commit.
        let by_chance = match world.interface {
            Interface::Transaction if world.is_interrupted() => 2 * world.messages_per_commit(),
            Interface::Transaction | Interface::ConsumeTx => 0,
        };

        if self.lost.len() > other.lost.len() {
            Some(Harm::LosesMessages)
        } else if self.sidelined.len() > other.sidelined.len() {
            Some(Harm::Sidelines)
        } else if self.torn.len() > other.torn.len() * REPEATS_FACTOR {
            Some(Harm::Tears)
        } else if self.unfinished.len() > other.unfinished.len() {
            Some(Harm::Stalls)
        } else if self.repeats > other.repeats * REPEATS_FACTOR + by_chance as usize {
            Some(Harm::Repeats)
        } else if is_much_later(self.time, other.time) {
            Some(Harm::Slows)
        } else {
            None
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "lost={} misreported={} sidelined={} torn={} unfinished={} repeats={} ms={}",
            self.lost.len(),
            self.misreported.len(),
            self.sidelined.len(),
            self.torn.len(),
            self.unfinished.len(),
            self.repeats,
            self.time.as_millis(),
        )
    }
}
