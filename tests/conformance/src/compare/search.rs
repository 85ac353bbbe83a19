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

use super::features::{self, Features};
use super::kind::Kind;
use super::play::{Brokers, Case, Difference, Group, Outcome, Pace, play};
use crate::preflight;

const FAST: Pace = pace(300, 0);
const SLOW: Pace = pace(1000, 10);
const SLOWEST: Pace = pace(3000, 40);
/// After so many sequences, their differences are examined.
const ROUND: usize = 500;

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

    fn examples(&self, group: Group) -> impl Iterator<Item = &Difference> {
        let examples = self.kinds.values().map(|finding| &finding.example);
        examples.filter(move |example| example.group() == group)
    }

    /// Takes the difference of a group that is least like its known kinds, since that may have
    /// another cause. Of several it takes the shortest, which is the cheapest to reduce.
    fn take_next(&self, alike: &mut Vec<Difference>) -> Option<Difference> {
        let known: Features = self
            .examples(alike.first()?.group())
            .flat_map(|example| example.case.features.clone())
            .collect();
        let index: usize = (0..alike.len()).min_by_key(|&index| {
            let Difference { case, moves, .. } = &alike[index];
            (case.features.intersection(&known).count(), moves.len())
        })?;
        Some(alike.swap_remove(index))
    }

    /// Counts the difference if its kind is accepted or known.
    fn absorb(&mut self, difference: &Difference) -> bool {
        let narrowest: Kind = difference.with_features();
        let known = self.kinds.iter_mut().filter_map(|(kind, finding)| {
            let is_alike = finding.example.symptom.covers(&difference.symptom);
            is_alike.then_some((kind, &mut finding.sequences))
        });
        let mut all = self.accepted.iter_mut().chain(known);
        let found = all.find(|(kind, _)| kind.covers(&narrowest));
        found.map(|(_, count)| *count += 1).is_some()
    }

    /// The new kind takes the place of the narrower ones.
    fn add(&mut self, example: Difference, is_reduced: bool) {
        if !self.absorb(&example) {
            let kind: Kind = example.kind();
            let narrower = self.kinds.iter().filter(|(known, _)| kind.covers(known));
            let finding = Finding {
                sequences: narrower.fold(1, |sum, (_, known)| sum + known.sequences),
                example,
                is_reduced,
            };
            self.kinds.retain(|known, _| !kind.covers(known));
            self.kinds.insert(kind, finding);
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
        let mut findings = Findings::default();
        findings
            .accepted
            .extend(accepted.into_iter().zip(std::iter::repeat(0)));
        Self {
            stop: Cell::new(false),
            findings: RefCell::new(findings),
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
            let mut groups: BTreeMap<Group, Vec<Difference>> = BTreeMap::new();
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
                        let group: Group = difference.group();
                        groups.entry(group).or_default().push(difference);
                    }
                }
            }
            let began = Instant::now();
            let has_time = || began.elapsed() < reduce_time && !self.stop.get();
            let examine = |alike| self.examine_all(alike, &has_time);
            join_all(groups.into_values().map(examine)).await;
        }
    }

    async fn attempt(&self, case: &Case, mut pace: Pace) -> Outcome {
        pace.patience = pace.patience.mul_f64(self.timeout_factor);
        pace.pause = pace.pause.mul_f64(self.timeout_factor);
        let mut outcome: Outcome = play(self.brokers, case, pace, &self.stop).await;
        for endpoint in &self.brokers.live {
            let (target, seed) = (endpoint.broker.target, case.seed);
            // A busy broker is not lost, so this waits three times as long as the suite.
            if outcome.had_outage
                && let Some(lost) = preflight::lost(target, 3.0 * self.timeout_factor, false).await
            {
                outcome.obstacle = Some(format!(
                    "{target}: {lost} during seed {seed}; if a sequence did that, --jobs 1 shows which"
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
        let _slot = self.slots.acquire().await;
        self.attempt(case, pace).await.difference(symptom)
    }

    async fn examine_all(&self, mut alike: Vec<Difference>, has_time: &impl Fn() -> bool) {
        let next = || self.findings.borrow().take_next(&mut alike);
        for difference in std::iter::from_fn(next) {
            if self.examine(difference, has_time).await {
                self.findings.borrow_mut().unexamined -= 1;
            }
        }
    }

    /// Returns whether it has come to a result.
    async fn examine(&self, first: Difference, has_time: &impl Fn() -> bool) -> bool {
        let symptom: &Kind = &first.symptom;
        // Without a reduction, a second example of a group would only be noise.
        let has_example = || self.findings.borrow().examples(first.group()).count() > 0;
        let is_noise = || !has_time() && has_example();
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
        use Cut::{Doubtful, Features, Steps};
        let groups = [Doubtful, Features(9), Features(3), Steps(3)];
        let singles = [Features(1), Steps(1)].into_iter().cycle();
        let mut passes_in_vain: usize = 0;
        for cut in groups.into_iter().chain(singles) {
            let before: Case = best.case.clone();
            for fewer in cut.cases(&best) {
                let case: Case = fewer.common(&best.case);
                let _slot = self.slots.acquire().await;
                if !has_time() || self.findings.borrow().explains(&best.kind()) {
                    return (best, false);
                } else if case != best.case {
                    let outcome: Outcome = self.attempt(&case, FAST).await;
                    best = outcome.difference(&best.symptom).unwrap_or(best);
                }
            }
            let is_in_vain = matches!(cut, Features(1) | Steps(1)) && best.case == before;
            passes_in_vain = if is_in_vain { passes_in_vain + 1 } else { 0 };
            if passes_in_vain == 2 {
                break;
            }
        }
        (best, true)
    }
}

/// What to leave out, and how many at once.
#[derive(Clone, Copy)]
enum Cut {
    Doubtful,
    Features(usize),
    Steps(usize),
}

impl Cut {
    fn cases(self, difference: &Difference) -> Vec<Case> {
        let case: &Case = &difference.case;
        let without_steps = |group: &[usize]| {
            let mut fewer: Case = case.clone();
            fewer
                .steps
                .get_or_insert_default()
                .retain(|step| !group.contains(step));
            fewer
        };
        let without_features = |group: &[&str]| {
            let mut fewer: Case = case.clone();
            fewer.features.retain(|feature| !group.contains(feature));
            fewer
        };
        match self {
            Self::Doubtful => difference
                .doubtful
                .iter()
                .map(|group| without_steps(group))
                .collect(),
            Self::Features(size) => {
                let used = features::all().filter(|feature| case.features.contains(feature));
                used.collect::<Vec<&str>>()
                    .rchunks(size)
                    .map(without_features)
                    .collect()
            }
            Self::Steps(size) => {
                // The last step is the one that differs.
                let steps: &[usize] = case.steps.as_deref().unwrap_or_default();
                steps[..steps.len().saturating_sub(1)]
                    .rchunks(size)
                    .map(without_steps)
                    .collect()
            }
        }
    }
}
