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
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::case::Case;
use super::cuts::Cut;
use super::difference::{Difference, Group};
use super::findings::{Findings, Tally};
use super::play::{Brokers, Outcome, Pace, play};
use crate::difference::kind::Kind;

const FAST: Pace = pace(300, 0);
const SLOW: Pace = pace(1000, 10);
const SLOWEST: Pace = pace(3000, 40);
/// After so many sequences, their differences are examined.
const ROUND: usize = 500;
/// How long a sequence may go on beyond its [`Budget`]. Only a broker that drips needs this limit.
const OVERTIME: Duration = Duration::from_secs(30);

/// How many smaller cases a reduction tries side by side.
const BATCH: usize = 8;
/// A case of so many moves has few smaller ones, and so needs only [`SHORT_BATCH`] jobs.
const SHORT: usize = 4;
const SHORT_BATCH: usize = 2;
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
    /// A repetition cannot run if it meets an unexpected silence, or needs more than `OVERTIME`.
    is_abandoned: Cell<bool>,
    /// A permit for each job. The groups get them in their order, the most harmful first. If all
    /// were reduced at once, none would finish.
    turns: Semaphore,
}

/// A repetition could not run to its last step, so it shows nothing.
struct Inconclusive;

/// A reduction has not come to its end, because its time is over or the run has been stopped.
struct OutOfTime;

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

    /// Accepts each difference that a known bug of RabbitMQ explains.
    pub(crate) fn accept_known_bugs(&self) {
        self.findings.borrow_mut().accepts_bugs = true;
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
                turns: Semaphore::new(self.jobs),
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
            findings.idle_step = findings.idle_step.or(outcome.idle_step);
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
        let may_be_known = || self.findings.borrow().may_have_kind_of(&first);
        let is_noise = || !self.has_time(examination) && may_be_known();

        // A slow answer can mislead a reduction. The next one then begins anew, at a slower pace.
        for pace in [FAST, SLOW, SLOWEST] {
            let turn = self.wait_for_turn(&first, examination).await;
            if self.findings.borrow_mut().absorb(&first) {
                return Ok(());
            } else if self.stop.get()
                || self.findings.borrow().kinds.len() >= KINDS_MAX
                || is_noise()
            {
                return Err(Inconclusive);
            }

            let Some(mut best) = self.repeat(&first, SLOW, examination).await? else {
                self.findings.borrow_mut().by_timing += 1;
                return Ok(());
            };
            let reduction = self.reduce(&mut best, pace, examination).await;
            drop(turn);
            if self.findings.borrow_mut().absorb(&best) {
                return Ok(());
            } else if reduction.is_err() && is_noise() {
                return Err(Inconclusive);
            }

            let example = self.repeat(&best, SLOWEST, examination).await?;
            if let Some(example) = example.filter(|example| example.symptom == best.symptom) {
                self.findings.borrow_mut().add(example, reduction.is_ok());
                return Ok(());
            } else if reduction.is_err() {
                break;
            }
        }

        // No shorter case has shown again.
        let example = self.repeat(&first, SLOWEST, examination).await?;
        let mut findings = self.findings.borrow_mut();
        match example {
            Some(example) => findings.add(example, self.has_time(examination)),
            None => findings.by_timing += 1,
        }
        Ok(())
    }

    /// Nobody waits beyond the time for reductions.
    async fn wait_for_turn<'e>(
        &self,
        difference: &Difference,
        examination: &'e Examination,
    ) -> Option<SemaphorePermit<'e>> {
        let jobs = match difference.moves.len() {
            ..=SHORT => SHORT_BATCH,
            _ => BATCH,
        };
        let turn = examination.turns.acquire_many(jobs.min(self.jobs) as u32);
        let turn = timeout(examination.budget.left(), turn);
        turn.await.ok()?.ok()
    }

    /// Leaves out features and steps, first in groups and then one by one, as long as the symptom
    /// remains. It ends early if the case comes to be of a known kind.
    async fn reduce(
        &self,
        best: &mut Difference,
        pace: Pace,
        examination: &Examination,
    ) -> Result<(), OutOfTime> {
        for cut in Cut::COARSE {
            self.cut(cut, best, pace, examination).await?;
        }
        loop {
            let before = best.case.clone();
            for cut in Cut::FINE {
                self.cut(cut, best, pace, examination).await?;
            }
            if best.case == before {
                return Ok(());
            }
        }
    }

    async fn cut(
        &self,
        cut: Cut,
        best: &mut Difference,
        pace: Pace,
        examination: &Examination,
    ) -> Result<(), OutOfTime> {
        let mut familiar = self.findings.borrow().familiar();
        familiar.truncate(BATCH);
        for batch in cut.cases(best, &familiar).chunks(BATCH) {
            if self.findings.borrow_mut().absorb(best) {
                break;
            }

            let cases = batch.iter().map(|case| case.clone().common(&best.case));
            let cases = cases.filter(|case| *case != best.case);
            let shown = join_all(cases.map(|case| self.shows(case, best, pace, examination))).await;
            let is_cut_short = shown.iter().any(Result::is_err);
            let mut shown = Vec::from_iter(shown.into_iter().flatten().flatten());

            // Cuts that work one by one usually work together.
            if shown.len() > 1 && !is_cut_short {
                let common = |case: Case, other: &Difference| case.common(&other.case);
                let case = shown.iter().fold(best.case.clone(), common);
                let together = self.shows(case, best, pace, examination).await;
                shown.extend(together.ok().flatten());
            }
            let size = |shown: &Difference| shown.moves.len() + shown.case.features.len();
            if let Some(smallest) = shown.into_iter().min_by_key(size) {
                *best = smallest;
            }
            if is_cut_short {
                return Err(OutOfTime);
            }
        }
        Ok(())
    }

    /// The difference of this case that has the same symptom. A reduction must not turn a new
    /// fault into a known bug.
    async fn shows(
        &self,
        case: Case,
        like: &Difference,
        pace: Pace,
        examination: &Examination,
    ) -> Result<Option<Difference>, OutOfTime> {
        let _slot = self.slots.acquire().await;
        if !self.has_time(examination) {
            return Err(OutOfTime);
        }
        let outcome = self.attempt(&case, pace, examination.budget).await;
        let shown = outcome.difference(&like.symptom);
        Ok(shown.filter(|shown| shown.known == like.known).cloned())
    }
}
