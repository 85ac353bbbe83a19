//! Plays each trial on both brokers, and repeats it until its result is certain.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, future, stream};

use super::application::Application;
use super::causes;
use super::change::Change;
use super::difference::{self, Difference};
use super::inventory::NotTried;
use super::outcome::Outcome;
use super::reading::undeclared_copies;
use super::shape::Shapes;
use super::side::Sides;
use super::trial::{Plan, Trial};
use crate::broker::live::Broker;

/// For each attempt, how long an application listens for what should not come.
const QUIET_MILLIS: [u64; 4] = [200, 400, 1000, 2000];
const HIDDEN: &str = "all other scenarios, because the declaration is refused";
const NO_DEFAULT_TYPE: &str = "the default queue type, because a declaration gets no answer";

pub(crate) struct Run<'a> {
    /// The old one, and the new one.
    brokers: &'a [Broker<'a>; 2],
    sides: Sides,
    jobs: usize,
    /// Once this is set, no further scenario begins.
    stop: &'a Cell<bool>,
    summary: RefCell<Summary>,
}

/// How far a run has come.
#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) changes: Vec<Change>,
    pub(crate) compared: usize,
    pub(crate) not_tried: NotTried,
    /// The result of a scenario has varied, or both brokers were silent in one.
    pub(crate) is_uncertain: bool,
    /// Why the run could not go on.
    pub(crate) obstacle: Option<String>,
}

/// What the declaration of a pair of shapes has shown.
struct Declared<'t> {
    differences: Vec<Difference<'t>>,
    /// What the other scenarios are played on, unless that is refused.
    shapes: Option<Shapes>,
}

impl<'a> Run<'a> {
    pub(crate) fn new(
        brokers: &'a [Broker<'a>; 2],
        sides: Sides,
        jobs: usize,
        stop: &'a Cell<bool>,
    ) -> Self {
        Self {
            brokers,
            sides,
            jobs,
            stop,
            summary: RefCell::default(),
        }
    }

    /// Calls `tell` at the end of each trial, with whether it has shown a difference.
    pub(crate) async fn play(self, plan: &Plan<'_>, tell: impl Fn(bool)) -> Summary {
        if self
            .sides
            .old
            .default_type
            .and(self.sides.new.default_type)
            .is_none()
        {
            let mut summary = self.summary.borrow_mut();
            summary.is_uncertain = true;
            summary
                .not_tried
                .entry(NO_DEFAULT_TYPE.to_owned())
                .or_default();
        }

        let differences = self.differences(plan, tell).await;
        let mut summary = self.summary.into_inner();
        summary.changes = causes::fold(differences);
        if plan.has_exported_queues {
            let queues = summary.not_tried.get(HIDDEN);
            summary.changes.extend(queues.and_then(undeclared_copies));
        }
        summary
    }

    async fn differences<'t>(&self, plan: &Plan<'t>, tell: impl Fn(bool)) -> Vec<Difference<'t>> {
        let mut found = Vec::new();
        let mut playable = BTreeMap::new();
        let declare = async |trial| (trial, self.declare(trial).await);
        let mut declarations = stream::iter(&plan.declarations)
            .map(declare)
            .buffered(self.jobs);
        while let Some((trial, declared)) = declarations.next().await {
            tell(!declared.differences.is_empty());
            found.extend(declared.differences);
            playable.insert(&trial.shapes, declared.shapes);
        }

        let play = async |trial: &Trial<'t>| match playable.get(&trial.shapes) {
            None => self.try_out(trial).await,
            Some(Some(shapes)) => self.try_out(&trial.with_shapes(shapes.clone())).await,
            Some(None) => Vec::new(),
        };
        // A large message is played alone, so that its memory adds to nothing else.
        let may_overlap = |one: &Trial<'_>, next: &Trial<'_>| !one.is_large() && !next.is_large();
        for together in plan.scenarios.chunk_by(may_overlap) {
            let mut played = stream::iter(together).map(&play).buffered(self.jobs);
            while let Some(differences) = played.next().await {
                tell(!differences.is_empty());
                found.extend(differences);
            }
        }
        found
    }

    async fn try_out<'t>(&self, trial: &Trial<'t>) -> Vec<Difference<'t>> {
        if !trial.meets_conditions() {
            return Vec::new();
        }
        match self.settle(trial).await {
            Some(outcomes) => self.compare(trial, &outcomes),
            None => Vec::new(),
        }
    }

    /// If a broker refuses its shape, each setting is declared by itself. That tells the causes
    /// apart without reading the broker's text.
    async fn declare<'t>(&self, trial: &Trial<'t>) -> Declared<'t> {
        let Some(outcomes) = self.settle(trial).await.filter(has_failure) else {
            return Declared {
                differences: Vec::new(),
                shapes: Some(trial.shapes.clone()),
            };
        };
        let whole = self.compare(trial, &outcomes);

        let mut differences = Vec::new();
        let mut rest = trial.shapes.clone();
        for setting in trial.shapes.settings() {
            let part = trial.with_only(setting);
            let Some(outcomes @ [_, new]) = &self.settle(&part).await else {
                continue;
            };
            differences.extend(difference::find(&part, outcomes));
            if new.failure().is_some() {
                rest.new.remove(setting);
            }
        }
        if differences.is_empty() {
            differences = whole;
        }

        // Whoever gives a queue another type drops what that type refuses, and wants to know the rest.
        let changes_type = rest.old.queue_type != rest.new.queue_type;
        let is_playable = changes_type && self.is_accepted(&trial.with_shapes(rest.clone())).await;
        if !is_playable {
            self.leave_out(HIDDEN.to_owned(), trial);
        }
        Declared {
            differences,
            shapes: is_playable.then_some(rest),
        }
    }

    async fn is_accepted(&self, trial: &Trial<'_>) -> bool {
        let outcomes = self.settle(trial).await;
        outcomes.is_some_and(|outcomes| !has_failure(&outcomes))
    }

    fn compare<'t>(&self, trial: &Trial<'t>, outcomes: &[Outcome; 2]) -> Vec<Difference<'t>> {
        let [old, new] = outcomes;
        match new.failure() {
            Some(fact) if old.failure() == Some(fact) && old.facts.len() == new.facts.len() => {
                self.summary.borrow_mut().is_uncertain |= fact.is_silence();
                let failure = new.describe(fact);
                let what = format!("{}, because on both brokers {failure}", trial.when());
                self.leave_out(what, trial);
            }
            _ => self.summary.borrow_mut().compared += 1,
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

            match self.play_once(trial, quiet).await {
                Err(obstacle) => {
                    self.summary.borrow_mut().obstacle.get_or_insert(obstacle);
                    self.stop.set(true);
                }
                Ok([old, new]) => {
                    let is_plain = old.facts == new.facts && new.failure().is_none();
                    let facts = [old.facts.clone(), new.facts.clone()];
                    if is_plain && earlier.is_empty() || earlier.contains(&facts) {
                        return Some([old, new]);
                    }
                    earlier.push(facts);
                }
            }
        }

        self.summary.borrow_mut().is_uncertain = true;
        self.leave_out(
            format!("{}, because its result varies", trial.when()),
            trial,
        );
        None
    }

    async fn play_once(&self, trial: &Trial<'_>, quiet: Duration) -> Result<[Outcome; 2], String> {
        let play = |broker, side, shape| {
            Application::new(broker, side, shape, quiet).play(broker, trial.scenario.steps)
        };
        let old = play(&self.brokers[0], self.sides.old, &trial.shapes.old);
        let new = play(&self.brokers[1], self.sides.new, &trial.shapes.new);
        let (old, new) = future::join(old, new).await;
        Ok([old?, new?])
    }

    fn leave_out(&self, what: String, trial: &Trial<'_>) {
        let not_tried = &mut self.summary.borrow_mut().not_tried;
        not_tried
            .entry(what)
            .or_default()
            .extend(trial.concerned.queues.to_vec());
    }
}

fn has_failure(outcomes: &[Outcome; 2]) -> bool {
    outcomes.iter().any(|outcome| outcome.failure().is_some())
}
