//! A scenario together with the queues that it is played on.

use std::collections::BTreeSet;

use super::argument::Argument;
use super::inventory::Inventory;
use super::scenario::{Condition, On, Scenario, Topic};
use super::scenarios::{DECLARATION, TOPICS};
use super::shape::{Setting, Shapes};
use super::step::Step;
use crate::difference::kind::Class;

#[derive(Clone)]
pub(super) struct Trial<'a> {
    pub(super) topic: &'static Topic,
    pub(super) scenario: &'static Scenario,
    pub(super) shapes: Shapes,
    pub(super) concerned: Concerned<'a>,
    /// For a declaration that has just this one of a queue's settings.
    pub(super) setting: Option<Setting>,
}

/// The parts of the export that a trial stands for.
#[derive(Clone, Copy, Default)]
pub(super) struct Concerned<'a> {
    pub(super) queues: &'a [String],
    pub(super) bindings: Option<&'a BTreeSet<String>>,
}

/// All trials of a run.
pub(crate) struct Plan<'a> {
    /// One for each pair of shapes. It decides what else can be played on them.
    pub(super) declarations: Vec<Trial<'a>>,
    pub(super) scenarios: Vec<Trial<'a>>,
    /// Whether the copies are those of an export, and not of the common queues.
    pub(super) has_exported_queues: bool,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(inventory: &'a Inventory) -> Self {
        Self {
            declarations: trials(&DECLARATION, inventory),
            scenarios: TOPICS
                .iter()
                .flat_map(|topic| trials(topic, inventory))
                .collect(),
            has_exported_queues: inventory.has_exported_queues,
        }
    }

    /// One broker can differ from itself only where the two copies do.
    pub(crate) fn keep_only_changed_queues(&mut self) {
        for trials in [&mut self.declarations, &mut self.scenarios] {
            trials.retain(|trial| trial.shapes.old != trial.shapes.new);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.declarations.len() + self.scenarios.len()
    }
}

fn trials<'a>(topic: &'static Topic, inventory: &'a Inventory) -> Vec<Trial<'a>> {
    // A report then shows a dropped message before a dead-lettered one. The first shape that shows
    // a cause can give the change its name, so this order stays.
    let mut copies = Vec::from_iter(&inventory.shapes);
    copies.sort_by_cached_key(|(shapes, _)| {
        (
            shapes.old.has(Argument::DeadLetterExchange),
            shapes.old.as_text(),
        )
    });

    let mut trials = Vec::new();
    for scenario in topic.scenarios {
        let plain = Trial {
            topic,
            scenario,
            shapes: Shapes::default(),
            concerned: Concerned::default(),
            setting: None,
        };
        match scenario.on {
            On::PlainQueue => trials.push(plain),
            On::PlainQueueForBindings => {
                let mut trial = plain;
                trial.concerned.bindings = inventory.bindings.as_ref();
                trials.push(trial);
            }
            On::Copies(_) => {
                let on_copies = copies.iter().map(|&(shapes, queues)| {
                    let mut trial = plain.with_shapes(shapes.clone());
                    trial.concerned.queues = queues;
                    trial
                });
                trials.extend(on_copies.filter(Trial::meets_conditions));
            }
        }
    }
    trials
}

impl Trial<'_> {
    pub(super) fn with_shapes(&self, shapes: Shapes) -> Self {
        Self { shapes, ..*self }
    }

    /// This declaration with just one of its settings.
    pub(super) fn with_only(&self, setting: Setting) -> Self {
        Self {
            shapes: self.shapes.with_only(setting),
            setting: Some(setting),
            ..*self
        }
    }

    pub(super) fn meets_conditions(&self) -> bool {
        let holds = |condition: &Condition| condition.holds_for(&self.shapes);
        match self.scenario.on {
            On::Copies(conditions) => conditions.iter().all(holds),
            On::PlainQueue | On::PlainQueueForBindings => true,
        }
    }

    pub(super) fn when(&self) -> String {
        match self.setting {
            Some(setting) => format!("{} with {setting}", self.scenario.when),
            None => self.scenario.when.to_owned(),
        }
    }

    /// Whether a message that the application has not got from the new broker by the end is gone.
    pub(super) fn shows_drops(&self) -> bool {
        let reads_dead_letters =
            |step: &Step| matches!(step, Step::ReadDeadLetters | Step::KeepFailing(_));
        self.topic.class == Class::Messages
            && (!self.shapes.new.has(Argument::DeadLetterExchange)
                || self.scenario.steps.iter().any(reads_dead_letters))
    }

    pub(super) fn is_large(&self) -> bool {
        self.scenario.steps.iter().copied().any(Step::is_large)
    }
}
