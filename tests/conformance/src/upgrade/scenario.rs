//! What a scenario consists of, and which queues it is played on.

use super::argument::Argument;
use super::rules::QueueType;
use super::shape::{Flag, Shapes};
use super::step::{Observation, Step};
use crate::difference::kind::Class;

/// A cause of changes, and the scenarios that can show it.
pub(super) struct Topic {
    /// With the name, this is what accept files call a change. Neither may ever change.
    pub(super) class: Class,
    pub(super) name: &'static str,
    /// For a difference in this observation. Any other gets a title that is made from its scenario.
    pub(super) title: Option<(Observation, Title)>,
    pub(super) scenarios: &'static [Scenario],
}

/// What a report calls it if both brokers take each step, but with different results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Title {
    Fixed(&'static str),
    /// The result on the new broker completes these words.
    BeforeResult(&'static str),
}

pub(super) struct Scenario {
    /// What the application does.
    pub(super) when: &'static str,
    pub(super) on: On,
    pub(super) steps: &'static [Step],
}

/// The queues on which a scenario is played.
#[derive(Clone, Copy)]
pub(super) enum On {
    /// The copy of each queue that meets all these conditions.
    Copies(&'static [Condition]),
    /// One queue without settings. The scenario concerns any application, whatever its queues.
    PlainQueue,
    /// The same, for a scenario that stands for the bindings with more than two `#`.
    PlainQueueForBindings,
}

/// The two copies of a queue can differ. A scenario about a setting shows what it does if either
/// copy has it. A scenario that cannot end without a setting needs it on both.
#[derive(Clone, Copy)]
pub(super) enum Condition {
    Classic,
    Stream,
    NoStream,
    AutoDelete,
    NoAutoDelete,
    With(Argument),
    BothWith(Argument),
    Without(Argument),
}

impl Condition {
    pub(super) fn holds_for(self, shapes: &Shapes) -> bool {
        match self {
            Self::Classic => shapes.either(|shape| shape.is(QueueType::Classic)),
            Self::Stream => shapes.both(|shape| shape.is(QueueType::Stream)),
            Self::NoStream => shapes.both(|shape| !shape.is(QueueType::Stream)),
            Self::AutoDelete => shapes.both(|shape| shape.has_flag(Flag::AutoDelete)),
            Self::NoAutoDelete => shapes.both(|shape| !shape.has_flag(Flag::AutoDelete)),
            Self::With(argument) => shapes.either(|shape| shape.has(argument)),
            Self::BothWith(argument) => shapes.both(|shape| shape.has(argument)),
            Self::Without(argument) => shapes.both(|shape| !shape.has(argument)),
        }
    }
}
