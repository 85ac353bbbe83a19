//! Plays each scenario on both brokers, and repeats it until its result is certain.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::{StreamExt as _, future, stream};

use super::application::Application;
use super::changes::{self, Change};
use super::difference::{self, Difference};
use super::inventory::NotTried;
use super::outcome::Outcome;
use super::trial::{Plan, Trial};
use crate::fuzz::Broker;

/// For each attempt, how long an application listens for what should not come.
const QUIET_MILLIS: [u64; 4] = [200, 400, 1000, 2000];
const HIDDEN: &str = "all other scenarios, because the declaration is refused";

#[derive(Default)]
pub(crate) struct Run<'a> {
    /// The old one, and the new one.
    pub(crate) brokers: &'a [Broker<'a>],
    pub(crate) jobs: usize,
    /// Once this is set, no further scenario begins.
    pub(crate) stop: Cell<bool>,
    /// Why the run could not go on.
    pub(crate) obstacle: RefCell<Option<String>>,
    pub(crate) compared: Cell<usize>,
    /// The result of a scenario has varied, or both brokers were silent in one.
    pub(crate) is_uncertain: Cell<bool>,
    pub(crate) not_tried: RefCell<NotTried>,
}

impl Run<'_> {
    /// Calls `tell` at the end of each trial, with whether it has shown a difference.
    pub(crate) async fn changes(&self, plan: &Plan<'_>, tell: impl Fn(bool)) -> Vec<Change> {
        let mut found = Vec::new();
        let mut refused = Vec::new();
        let declare = async |trial| (trial, self.refusal(trial).await);
        let mut declared = stream::iter(&plan.declarations)
            .map(declare)
            .buffered(self.jobs);
        while let Some((trial, refusal)) = declared.next().await {
            tell(refusal.is_some());
            if let Some(differences) = refusal {
                refused.push(&trial.shape);
                found.extend(differences);
            }
        }

        // A large message is played alone, so that its memory adds to nothing else.
        let may_overlap = |one: &Trial<'_>, next: &Trial<'_>| !one.is_large() && !next.is_large();
        for together in plan.scenarios.chunk_by(may_overlap) {
            let play = async |trial| self.play(trial, &refused).await;
            let mut played = stream::iter(together).map(play).buffered(self.jobs);
            while let Some(differences) = played.next().await {
                tell(!differences.is_empty());
                found.extend(differences);
            }
        }
        changes::fold(found)
    }

    async fn play<'t>(
        &self,
        trial: &Trial<'t>,
        refused: &[&super::shape::Shape],
    ) -> Vec<Difference<'t>> {
        if refused.contains(&&trial.shape) {
            return Vec::new();
        }
        match self.settle(trial).await {
            Some(outcomes) => self.compare(trial, &outcomes),
            None => Vec::new(),
        }
    }

    /// `None` if both brokers accept the shape. Otherwise each setting is declared by itself, which
    /// tells the causes apart without reading the broker's text.
    async fn refusal<'t>(&self, trial: &Trial<'t>) -> Option<Vec<Difference<'t>>> {
        let outcomes = self.settle(trial).await?;
        outcomes.iter().find_map(Outcome::failure)?;
        let whole = self.compare(trial, &outcomes);
        self.leave_out(HIDDEN.to_owned(), trial);

        let mut found = Vec::new();
        for setting in trial.shape.settings() {
            let part = trial.with_only(setting);
            if let Some(outcomes) = self.settle(&part).await {
                found.extend(difference::find(&part, &outcomes));
            }
        }
        Some(if found.is_empty() { whole } else { found })
    }

    fn compare<'t>(&self, trial: &Trial<'t>, outcomes: &[Outcome; 2]) -> Vec<Difference<'t>> {
        let [old, new] = outcomes;
        match new.failure() {
            Some(fact) if old.failure() == Some(fact) && old.facts.len() == new.facts.len() => {
                if fact.is_silence() {
                    self.is_uncertain.set(true);
                }
                let failure = new.describe(fact);
                let what = format!("{}, because on both brokers {failure}", trial.when);
                self.leave_out(what, trial);
            }
            _ => self.compared.update(|count| count + 1),
        }
        difference::find(trial, outcomes)
    }

    /// Both outcomes, if they are alike and complete at once, or else when they have come twice.
    async fn settle(&self, trial: &Trial<'_>) -> Option<[Outcome; 2]> {
        let mut earlier = Vec::new();
        for quiet in QUIET_MILLIS.map(Duration::from_millis) {
            if self.stop.get() {
                self.leave_out("the rest, because the run ended early".to_owned(), trial);
                return None;
            }

            let play = |broker| Application::play(broker, &trial.shape, trial.steps, quiet);
            match future::join(play(&self.brokers[0]), play(&self.brokers[1])).await {
                (Err(obstacle), _) | (_, Err(obstacle)) => {
                    self.obstacle.borrow_mut().get_or_insert(obstacle);
                    self.stop.set(true);
                }
                (Ok(old), Ok(new)) => {
                    let is_plain = old.facts == new.facts && new.failure().is_none();
                    let facts = [old.facts.clone(), new.facts.clone()];
                    if is_plain && earlier.is_empty() || earlier.contains(&facts) {
                        return Some([old, new]);
                    }
                    earlier.push(facts);
                }
            }
        }

        self.is_uncertain.set(true);
        self.leave_out(format!("{}, because its result varies", trial.when), trial);
        None
    }

    fn leave_out(&self, what: String, trial: &Trial<'_>) {
        let mut not_tried = self.not_tried.borrow_mut();
        let names = not_tried.entry(what).or_default();
        names.extend(trial.queues.to_vec());
    }
}
