//! A scenario together with the queue that it is played on.

use super::argument::Argument;
use super::inventory::Inventory;
use super::scenario::{On, Scenario, Title, Topic};
use super::scenarios::TOPICS;
use super::shape::{Setting, Shape};
use super::step::{DECLARE, Step};
use crate::compare::{Class, Kind};

#[derive(Clone)]
pub(super) struct Trial<'a> {
    /// The name of the change if the brokers have different results.
    pub(super) kind: Kind,
    pub(super) title: Title,
    pub(super) when: String,
    pub(super) steps: &'static [Step],
    pub(super) shape: Shape,
    /// The operator's queues that have this shape.
    pub(super) queues: &'a [String],
}

/// All trials of a run.
pub(crate) struct Plan<'a> {
    /// One for each shape. Nothing else can be played on a shape that is refused.
    pub(super) declarations: Vec<Trial<'a>>,
    pub(super) scenarios: Vec<Trial<'a>>,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(inventory: &'a Inventory) -> Self {
        // A report then shows a dropped message before a dead-lettered one. The first shape that
        // shows a cause can give the change its name, so this order stays.
        let mut shapes = Vec::from_iter(&inventory.shapes);
        shapes.sort_by_cached_key(|(shape, _)| {
            (shape.has(Argument::DeadLetterExchange), shape.as_text())
        });

        let mut scenarios = Vec::new();
        for topic in TOPICS {
            for scenario in topic.scenarios {
                let On::Copies(conditions) = scenario.on else {
                    scenarios.push(Trial::new(topic, scenario, &Shape::default(), &[]));
                    continue;
                };
                for (shape, queues) in &shapes {
                    if conditions
                        .iter()
                        .all(|condition| condition.holds_for(shape))
                    {
                        scenarios.push(Trial::new(topic, scenario, shape, queues));
                    }
                }
            }
        }

        let declare =
            |(shape, queues): (&Shape, &'a Vec<String>)| Trial::declaration(shape, queues);
        Self {
            declarations: shapes.into_iter().map(declare).collect(),
            scenarios,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.declarations.len() + self.scenarios.len()
    }
}

impl<'a> Trial<'a> {
    fn new(topic: &Topic, scenario: &Scenario, shape: &Shape, queues: &'a [String]) -> Self {
        Self {
            kind: Kind::new(topic.class).with([topic.name]),
            title: topic.title,
            when: scenario.when.to_owned(),
            steps: scenario.steps,
            shape: shape.clone(),
            queues,
        }
    }

    fn declaration(shape: &Shape, queues: &'a [String]) -> Self {
        Self {
            kind: Kind::new(Class::Answer).with(["declare"]),
            title: Title::None,
            when: "Declaring a queue".to_owned(),
            steps: &[DECLARE, DECLARE],
            shape: shape.clone(),
            queues,
        }
    }

    /// This declaration with just one of its settings.
    pub(super) fn with_only(&self, setting: Setting) -> Self {
        Self {
            kind: Kind::new(Class::Answer).with([setting.key()]),
            when: format!("{} with {setting}", self.when),
            shape: self.shape.with_only(setting),
            ..*self
        }
    }

    pub(super) fn is_large(&self) -> bool {
        self.steps.iter().any(|step| step.is_large())
    }
}
