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
use super::findings::{Findings, Tally};
use super::kind::Kind;
use super::play::{Brokers, Case, Difference, Group, Outcome, Pace, play};

const FAST: Pace = pace(300, 0);
const SLOW: Pace = pace(1000, 10);
const SLOWEST: Pace = pace(3000, 40);
/// After so many sequences, their differences are examined.
const ROUND: usize = 500;
/// How long a sequence may go on beyond its [`Budget`]. Only a broker that drips needs this limit.
const OVERTIME: Duration = Duration::from_secs(30);

/// Differences beyond so many kinds are only counted.
const KINDS_MAX: usize = 200;

const fn pace(patience: u64, pause: u64) -> Pace {
    Pace {
        patience: Duration::from_millis(patience),
        pause: Duration::from_millis(pause),
    }
}

/// The time that a part of the run has.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    began: Instant,
    time: Duration,
}

impl Budget {
    /// The time counts from this call.
    pub(crate) fn of_seconds(seconds: u64) -> Self {
        Self {
            began: Instant::now(),
            time: Duration::from_secs(seconds),
        }
    }

    fn left(self) -> Duration {
        self.time.saturating_sub(self.began.elapsed())
    }
}

/// The examination of the differences of one round.
struct Examination {
    /// The time for reductions. Beyond it, one difference of each group is still confirmed.
    budget: Budget,
    /// Set when a repetition could not run after that time, since each further one might wait too.
    is_abandoned: Cell<bool>,
}

/// A repetition could not run to its last step, so it shows nothing.
struct Inconclusive;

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
        let unseen = accepted.into_iter().map(|kind| (kind, Tally::default()));
        findings.accepted.extend(unseen);
        Self {
            stop: Cell::new(false),
            findings: RefCell::new(findings),
            brokers,
            jobs,
            slots: Semaphore::new(jobs),
            timeout_factor,
        }
    }

    /// After each round of sequences, it reduces for at most `reduce_seconds`.
    pub(crate) async fn run(
        &self,
        cases: impl Iterator<Item = Case>,
        budget: Budget,
        reduce_seconds: u64,
    ) {
        let mut cases = cases.take_while(|_| !self.stop.get()).peekable();
        while cases.peek().is_some() {
            let groups = self.play_round(cases.by_ref().take(ROUND), budget).await;

            let examination = Examination {
                budget: Budget::of_seconds(reduce_seconds),
                is_abandoned: Cell::new(false),
            };
            let examine = |alike| self.examine_all(alike, &examination);
            join_all(groups.into_values().map(examine)).await;
            self.findings.borrow_mut().end_round();
        }

        // The last sequences may have cost a broker without noticing it.
        for endpoint in self.brokers.live.iter().filter(|_| !self.stop.get()) {
            endpoint.broker.check().await;
        }
        self.stop_at(self.brokers.loss());
    }

    /// Returns the differences whose kinds are neither known nor accepted.
    async fn play_round(
        &self,
        cases: impl Iterator<Item = Case>,
        budget: Budget,
    ) -> BTreeMap<Group, Vec<Difference>> {
        let mut groups = BTreeMap::<Group, Vec<Difference>>::new();
        let mut outcomes = stream::iter(cases)
            .map(async |case| self.attempt(&case, FAST, budget).await)
            .buffer_unordered(self.jobs);

        while let Some(outcome) = outcomes.next().await {
            let mut findings = self.findings.borrow_mut();
            findings.sequences += 1;
            findings.moves += outcome.moves;
            findings.deliveries += outcome.deliveries;
            for difference in outcome.differences {
                if !findings.absorb(&difference) {
                    findings.unexamined += 1;
                    let group = difference.group();
                    groups.entry(group).or_default().push(difference);
                }
            }
        }
        groups
    }

    async fn attempt(&self, case: &Case, mut pace: Pace, budget: Budget) -> Outcome {
        pace.patience = pace.patience.mul_f64(self.timeout_factor);
        pace.pause = pace.pause.mul_f64(self.timeout_factor);
        let overtime = OVERTIME.mul_f64(self.timeout_factor);
        let time = budget.left().saturating_add(overtime);
        let mut outcome = play(self.brokers, case, pace, time, &self.stop).await;

        if let Some(loss) = self.brokers.loss() {
            // What a broker says while it dies is no answer to these steps.
            (outcome.differences, outcome.is_cut_short) = (Vec::new(), true);
            let under_way = &mut self.findings.borrow_mut().under_way;
            under_way.extend(outcome.played.take());
            outcome.obstacle = Some(loss);
        }
        self.stop_at(outcome.obstacle.take());
        outcome
    }

    fn stop_at(&self, obstacle: Option<String>) {
        if let Some(obstacle) = obstacle {
            self.findings.borrow_mut().obstacle.get_or_insert(obstacle);
            self.stop.set(true);
        }
    }

    fn has_time(&self, examination: &Examination) -> bool {
        !examination.budget.left().is_zero() && !self.stop.get()
    }

    /// Plays the case of a difference again. Returns that difference, or else another one that has
    /// ended the case. `None` means that the brokers have agreed to the end.
    async fn repeat(
        &self,
        Difference { case, symptom, .. }: &Difference,
        pace: Pace,
        examination: &Examination,
    ) -> Result<Option<Difference>, Inconclusive> {
        let _slot = self.slots.acquire().await;
        if examination.is_abandoned.get() {
            return Err(Inconclusive);
        }

        let outcome = self.attempt(case, pace, examination.budget).await;
        let shown = outcome.difference(symptom);
        if shown.is_none() && outcome.is_cut_short {
            examination.is_abandoned.set(!self.has_time(examination));
            return Err(Inconclusive);
        }
        Ok(shown.or(outcome.divergence()).cloned())
    }

    async fn examine_all(&self, mut alike: Vec<Difference>, examination: &Examination) {
        let next = || self.findings.borrow().take_next(&mut alike);
        for difference in std::iter::from_fn(next) {
            if self.examine(difference, examination).await.is_ok() {
                self.findings.borrow_mut().unexamined -= 1;
            }
        }
    }

    /// Counts the difference under a kind, or as one that came from timing.
    async fn examine(
        &self,
        first: Difference,
        examination: &Examination,
    ) -> Result<(), Inconclusive> {
        // Without a reduction, a second example of a group would only be noise.
        let has_example = || self.findings.borrow().examples(first.group()).count() > 0;
        let is_noise = || !self.has_time(examination) && has_example();
        if self.findings.borrow_mut().absorb(&first) {
            return Ok(());
        } else if self.stop.get() || self.findings.borrow().kinds.len() >= KINDS_MAX || is_noise() {
            return Err(Inconclusive);
        }

        if let Some(whole) = self.repeat(&first, SLOW, examination).await? {
            let (reduced, is_reduced) = self.reduce(whole, examination).await;
            if !is_reduced && self.findings.borrow_mut().absorb(&reduced) {
                return Ok(());
            } else if !is_reduced && is_noise() {
                return Err(Inconclusive);
            }

            // A slow answer can have misled the reduction.
            for (candidate, is_reduced) in [(&reduced, is_reduced), (&first, false)] {
                if let Some(example) = self.repeat(candidate, SLOWEST, examination).await? {
                    let is_reduced = is_reduced && example.symptom == candidate.symptom;
                    self.findings.borrow_mut().add(example, is_reduced);
                    return Ok(());
                }
            }
        }
        self.findings.borrow_mut().by_timing += 1;
        Ok(())
    }

    /// Leaves out features and steps, first in groups and then one by one, as long as the symptom
    /// remains. Also returns whether it has come to the end of that.
    async fn reduce(&self, mut best: Difference, examination: &Examination) -> (Difference, bool) {
        use Cut::{Doubtful, Features, Steps};
        let groups = [Doubtful, Features(9), Features(3), Steps(3)];
        let singles = [Features(1), Steps(1)].into_iter().cycle();
        let mut passes_in_vain: usize = 0;
        for cut in groups.into_iter().chain(singles) {
            let before: Case = best.case.clone();
            for fewer in cut.cases(&best) {
                let case: Case = fewer.common(&best.case);
                let _slot = self.slots.acquire().await;
                if !self.has_time(examination) || self.findings.borrow().explains(&best) {
                    return (best, false);
                } else if case != best.case {
                    let outcome = self.attempt(&case, FAST, examination.budget).await;
                    best = outcome.difference(&best.symptom).cloned().unwrap_or(best);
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
