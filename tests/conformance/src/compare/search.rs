//! Plays many sequences, and finds the kinds of their differences.
//!
//! A difference counts only if it shows three times, each time at a slower pace. Between the second
//! and the third time it is reduced. The features that are left then name its kind, and stand for
//! every other difference with the same symptom and at least those features.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::sync::Semaphore;

use super::features;
use super::kind::Kind;
use super::play::{Brokers, Case, Difference, Outcome, Pace, play};
use crate::preflight;

const FAST: Pace = pace(300, 0);
const SLOW: Pace = pace(1000, 10);
const SLOWEST: Pace = pace(3000, 100);
/// After so many sequences, their differences are examined.
const ROUND: usize = 500;
/// How many differences with one symptom are examined side by side. They may have one cause.
const SIDE_BY_SIDE: usize = 2;
/// How many shorter forms of one difference are tried side by side.
const CUTS_AT_ONCE: usize = 8;
/// Differences beyond so many kinds are only counted.
const KINDS_MAX: usize = 200;

const fn pace(patience: u64, pause: u64) -> Pace {
    Pace {
        patience: Duration::from_millis(patience),
        pause: Duration::from_millis(pause),
    }
}

#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) example: Difference,
    /// Whether the reduction has come to its end. Otherwise the kind may have needless words.
    pub(crate) is_reduced: bool,
    pub(crate) sequences: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) sequences: u64,
    pub(crate) moves: u64,
    pub(crate) deliveries: u64,
    pub(crate) kinds: BTreeMap<Kind, Finding>,
    /// How often each accepted kind has come.
    pub(crate) accepted: BTreeMap<Kind, u64>,
    /// Differences that went away at a slower pace.
    pub(crate) by_timing: u64,
    /// Differences that wait to be examined, or for which there was no time.
    pub(crate) unexamined: u64,
    /// Why the run could not go on.
    pub(crate) obstacle: Option<String>,
}

impl Findings {
    /// Whether a wider kind has been found, so that a further reduction would add nothing.
    fn explains(&self, kind: &Kind) -> bool {
        self.kinds.keys().any(|known| known.covers(kind))
    }

    /// Counts the difference if its kind is accepted or known.
    fn absorb(&mut self, difference: &Difference) -> bool {
        let narrowest: Kind = difference.with_features();
        let known = self
            .kinds
            .iter_mut()
            .map(|(kind, finding)| (kind, &mut finding.sequences));
        let found = self
            .accepted
            .iter_mut()
            .chain(known)
            .find(|(kind, _)| kind.covers(&narrowest));
        found.map(|(_, count)| *count += 1).is_some()
    }

    fn add(&mut self, example: Difference, is_reduced: bool) {
        let kind: Kind = example.kind();
        if let Some(known) = self
            .kinds
            .get_mut(&kind)
            .filter(|known| example.moves.len() < known.example.moves.len())
        {
            *known = Finding {
                example,
                is_reduced,
                sequences: known.sequences + 1,
            };
        } else if !self.absorb(&example) {
            let mut sequences: u64 = 1;
            self.kinds.retain(|narrower, finding| {
                sequences += if kind.covers(narrower) {
                    finding.sequences
                } else {
                    0
                };
                !kind.covers(narrower)
            });
            self.kinds.insert(
                kind,
                Finding {
                    example,
                    is_reduced,
                    sequences,
                },
            );
        }
    }
}

pub(crate) struct Search<'a> {
    /// Once this is set, each sequence ends after its present step, and cleans up.
    pub(crate) stop: Cell<bool>,
    pub(crate) findings: RefCell<Findings>,
    brokers: &'a Brokers<'a>,
    jobs: usize,
    slots: Semaphore,
    timeout_factor: f64,
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        brokers: &'a Brokers<'a>,
        accepted: Vec<Kind>,
        jobs: usize,
        timeout_factor: f64,
    ) -> Self {
        let accepted: BTreeMap<Kind, u64> = accepted.into_iter().map(|kind| (kind, 0)).collect();
        Self {
            stop: Cell::new(false),
            findings: RefCell::new(Findings {
                accepted,
                ..Findings::default()
            }),
            brokers,
            jobs,
            slots: Semaphore::new(jobs),
            timeout_factor,
        }
    }

    /// After each round of sequences, it reduces for at most `reduce_time`.
    pub(crate) async fn run(&self, cases: impl Iterator<Item = Case>, reduce_time: Duration) {
        let mut cases = cases.take_while(|_| !self.stop.get()).peekable();
        while cases.peek().is_some() {
            let mut by_symptom: BTreeMap<Kind, Vec<Difference>> = BTreeMap::new();
            let mut outcomes = stream::iter(cases.by_ref().take(ROUND))
                .map(async |case| self.attempt(&case, FAST).await)
                .buffer_unordered(self.jobs);
            while let Some(outcome) = outcomes.next().await {
                let mut findings = self.findings.borrow_mut();
                findings.sequences += 1;
                findings.moves += outcome.moves;
                findings.deliveries += outcome.deliveries;
                for difference in outcome.differences {
                    if !findings.absorb(&difference) {
                        findings.unexamined += 1;
                        by_symptom
                            .entry(difference.symptom.clone())
                            .or_default()
                            .push(difference);
                    }
                }
            }
            let began = Instant::now();
            let has_time = || began.elapsed() < reduce_time && !self.stop.get();
            join_all(
                by_symptom
                    .into_values()
                    .map(|alike| self.examine_all(alike, &has_time)),
            )
            .await;
        }
    }

    async fn attempt(&self, case: &Case, mut pace: Pace) -> Outcome {
        let _slot = self.slots.acquire().await;
        pace.patience = pace.patience.mul_f64(self.timeout_factor);
        pace.pause = pace.pause.mul_f64(self.timeout_factor);
        let mut outcome: Outcome = play(self.brokers, case, pace, &self.stop).await;
        for endpoint in self
            .brokers
            .live
            .iter()
            .filter(|_| outcome.had_outage && !self.stop.get())
        {
            // A busy broker is not lost, so this waits three times as long as the suite.
            if let Some(lost) =
                preflight::lost(endpoint.broker.target, 3.0 * self.timeout_factor, false).await
            {
                let (target, seed) = (endpoint.broker.target, case.seed);
                outcome.obstacle = Some(format!(
                    "{target}: {lost} during seed {seed}; with --jobs 1 that is the seed to blame"
                ));
            }
        }
        if let Some(obstacle) = outcome.obstacle.take() {
            self.findings.borrow_mut().obstacle.get_or_insert(obstacle);
            self.stop.set(true);
        }
        outcome
    }

    /// Plays the case, and returns its difference with this symptom.
    async fn repeat(&self, case: &Case, symptom: &Kind, pace: Pace) -> Option<Difference> {
        let differences: Vec<Difference> = self.attempt(case, pace).await.differences;
        differences
            .into_iter()
            .find(|difference| difference.symptom == *symptom)
    }

    /// The shortest come first: they are the cheapest to reduce, and may explain the others.
    async fn examine_all(&self, mut alike: Vec<Difference>, has_time: &impl Fn() -> bool) {
        alike.sort_by_key(|difference| difference.moves.len());
        let width: usize = if alike.iter().any(|one| one.needs_features) {
            SIDE_BY_SIDE
        } else {
            1
        };
        let examine = async |difference: Difference| {
            if self.examine(difference, has_time).await {
                self.findings.borrow_mut().unexamined -= 1;
            }
        };
        stream::iter(alike)
            .for_each_concurrent(width, examine)
            .await;
    }

    /// Returns whether it has come to a result.
    async fn examine(&self, first: Difference, has_time: &impl Fn() -> bool) -> bool {
        let symptom: &Kind = &first.symptom;
        // Without a reduction, a second example of a symptom would only be noise.
        let is_noise = || {
            !has_time()
                && self
                    .findings
                    .borrow()
                    .kinds
                    .values()
                    .any(|known| known.example.symptom == *symptom)
        };
        if self.findings.borrow_mut().absorb(&first) {
            return true;
        } else if self.stop.get() || self.findings.borrow().kinds.len() >= KINDS_MAX || is_noise() {
            return false;
        }
        if let Some(whole) = self.repeat(&first.case, symptom, SLOW).await {
            let (reduced, is_reduced): (Difference, bool) =
                self.reduce(whole.clone(), has_time).await;
            if !is_reduced && self.findings.borrow_mut().absorb(&reduced) {
                return true;
            } else if !is_reduced && is_noise() {
                return false;
            }
            // A slow answer can have misled the reduction.
            for (case, is_reduced) in [(reduced.case, is_reduced), (whole.case, false)] {
                if let Some(example) = self.repeat(&case, symptom, SLOWEST).await {
                    self.findings.borrow_mut().add(example, is_reduced);
                    return true;
                }
            }
        }
        self.findings.borrow_mut().by_timing += u64::from(!self.stop.get());
        !self.stop.get()
    }

    /// Leaves out features and steps, first in groups and then one by one, as long as the symptom
    /// remains. Also returns whether it has come to the end of that.
    async fn reduce(
        &self,
        mut best: Difference,
        has_time: &impl Fn() -> bool,
    ) -> (Difference, bool) {
        use Part::{Features, Steps};
        let groups = [(Features, 4), (Steps, 6)];
        let singles = [(Features, 1), (Steps, 1)].into_iter().cycle();
        let mut passes_in_vain: usize = 0;
        for (part, size) in groups.into_iter().chain(singles) {
            let before: Case = best.case.clone();
            let cuts: Vec<Case> = part.cuts(&before, size);
            let kind: Kind = best.kind();
            let goes_on = || has_time() && !self.findings.borrow().explains(&kind);
            best = self.apply(cuts, best, &goes_on).await;
            passes_in_vain = if size == 1 && best.case == before {
                passes_in_vain + 1
            } else {
                0
            };
            if !goes_on() || passes_in_vain == 2 {
                break;
            }
        }
        (best, passes_in_vain == 2 && has_time())
    }

    /// Tries each cut by itself, side by side, because most of the time goes into waiting. Then it
    /// combines those that keep the symptom: all at once if it can, and else half by half.
    async fn apply(
        &self,
        cuts: Vec<Case>,
        mut best: Difference,
        goes_on: &impl Fn() -> bool,
    ) -> Difference {
        let symptom: Kind = best.symptom.clone();
        let attempt = async |case: Case| match goes_on() {
            true => self.repeat(&case, &symptom, FAST).await,
            false => None,
        };
        let attempts = stream::iter(cuts).map(attempt).buffered(CUTS_AT_ONCE);
        let mut good: Vec<Difference> = attempts.flat_map(stream::iter).collect().await;
        good.sort_by_key(|difference| std::cmp::Reverse(difference.moves.len()));
        best = good.pop().unwrap_or(best);
        let mut pending: Vec<&[Difference]> = vec![&good];
        while let Some(group) = pending.pop() {
            let case: Case = group
                .iter()
                .fold(best.case.clone(), |case, cut| case.common(&cut.case));
            if case == best.case {
                continue;
            }
            match attempt(case).await {
                Some(shorter) => best = shorter,
                None if group.len() > 1 => pending.extend(group.chunks(group.len().div_ceil(2))),
                None => {}
            }
        }
        best
    }
}

#[derive(Clone, Copy)]
enum Part {
    Steps,
    Features,
}

impl Part {
    /// The case without each group of this size. The last step stays: it is the one that differs.
    fn cuts(self, case: &Case, size: usize) -> Vec<Case> {
        // In this order, a group has features that belong together.
        let features: Vec<&str> = features::all()
            .filter(|feature| case.features.contains(feature))
            .collect();
        let steps: &[usize] = case.steps.as_deref().unwrap_or_default();
        let count: usize = match self {
            Self::Steps => steps.len().saturating_sub(1),
            Self::Features => features.len(),
        };
        let cut = |start: usize| {
            let (mut fewer, end) = (case.clone(), count.min(start + size));
            match self {
                Self::Steps => fewer.steps = Some([&steps[..start], &steps[end..]].concat()),
                Self::Features => fewer
                    .features
                    .retain(|feature| !features[start..end].contains(feature)),
            }
            fewer
        };
        // A group that has everything is not worth a try.
        (0..count)
            .step_by(size)
            .filter(|_| size == 1 || count > size)
            .map(cut)
            .collect()
    }
}
