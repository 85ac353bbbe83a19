//! Plays each scenario on both brokers, and repeats it until its result is certain.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::{StreamExt as _, future, stream};

use super::application::Application;
use super::changes::{self, Change};
use super::inventory::{NotTried, Trial};
use super::scenarios::DECLARATION;
use super::shape::{Shape, TYPE};
use super::step::{Fact, Outcome};
use crate::event::SILENCE;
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
    pub(crate) async fn changes(&self, trials: &[Trial<'_>], tell: impl Fn(bool)) -> Vec<Change> {
        let is_first = |trial: &Trial<'_>| trial.topic.name == DECLARATION;
        let (first, rest) = trials.split_at(trials.partition_point(is_first));
        let refusals = stream::iter(first).map(|trial| self.refusal(trial));
        let refusals = refusals
            .buffered(self.jobs)
            .inspect(|refusal| tell(refusal.is_some()));
        let (refused, mut found): (Vec<_>, Vec<_>) = refusals.flat_map(stream::iter).unzip().await;

        let play = async |trial: &Trial<'_>| {
            let outcomes = match refused.contains(&&trial.shape) {
                true => None,
                false => self.settle(trial).await,
            };
            let found = outcomes.map_or(Vec::new(), |both| self.compare(trial, &both));
            tell(!found.is_empty());
            found
        };
        // A large message is played alone, so that its memory adds to nothing else.
        for together in rest.chunk_by(|one, next| !one.is_large() && !next.is_large()) {
            let played = stream::iter(together).map(&play).buffered(self.jobs);
            found.extend(played.collect::<Vec<_>>().await);
        }
        changes::fold(found.into_iter().flatten().collect())
    }

    /// `None` if both brokers accept the shape. Otherwise each setting is declared by itself, which
    /// tells the causes apart without reading the broker's text.
    async fn refusal<'t>(&self, trial: &'t Trial<'_>) -> Option<(&'t Shape, Vec<Change>)> {
        let outcomes = self.settle(trial).await?;
        outcomes.iter().find_map(Outcome::failure)?;
        let whole = self.compare(trial, &outcomes);
        self.leave_out(HIDDEN.to_owned(), trial);

        let mut found = Vec::new();
        for (key, value) in trial.shape.0.iter().filter(|(key, _)| **key != TYPE) {
            let mut part = trial.clone();
            part.shape.keep_only(key);
            (part.topic.name, part.when) = (key, format!("{} with {key}={value}", trial.when));
            if let Some(outcomes) = self.settle(&part).await {
                found.extend(changes::find(&part, &outcomes));
            }
        }
        Some((&trial.shape, if found.is_empty() { whole } else { found }))
    }

    fn compare(&self, trial: &Trial<'_>, outcomes @ [old, new]: &[Outcome; 2]) -> Vec<Change> {
        match new.failure() {
            Some(fact) if old.failure() == Some(fact) && old.facts.len() == new.facts.len() => {
                if !matches!(fact, Fact::Refused(answer) if !answer.ends_with(SILENCE)) {
                    self.is_uncertain.set(true);
                }
                let (when, failure) = (&trial.when, new.describe(fact));
                self.leave_out(format!("{when}, because on both brokers {failure}"), trial);
            }
            _ => self.compared.update(|count| count + 1),
        }
        changes::find(trial, outcomes)
    }

    /// Both outcomes, if they are alike and complete at once, or else when they have come twice.
    async fn settle(&self, trial: &Trial<'_>) -> Option<[Outcome; 2]> {
        let mut earlier = Vec::new();
        for quiet in QUIET_MILLIS.map(Duration::from_millis) {
            if self.stop.get() {
                self.leave_out("the rest, because the run ended early".to_owned(), trial);
                return None;
            }

            let play = |broker| Application::play(broker, trial, quiet);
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
