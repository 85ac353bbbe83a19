//! What a scenario consists of, and which queues it is played on.

use super::argument::Argument;
use super::shape::{Flag, QueueType, Shape};
use super::step::Step;
use crate::compare::Class;

/// A cause of changes, and the scenarios that can show it.
pub(super) struct Topic {
    /// With the name, this is what accept files call a change. Neither may ever change.
    pub(super) class: Class,
    pub(super) name: &'static str,
    pub(super) title: Title,
    pub(super) scenarios: &'static [Scenario],
}

/// What a report calls it if both brokers take each step, but with different results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Title {
    /// The steps have no result but that they are accepted or refused.
    None,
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
}

#[derive(Clone, Copy)]
pub(super) enum Condition {
    Stream,
    NoStream,
    AutoDelete,
    NoAutoDelete,
    With(Argument),
    Without(Argument),
}

impl Condition {
    pub(super) fn holds_for(self, shape: &Shape) -> bool {
        match self {
            Self::Stream => shape.is(QueueType::Stream),
            Self::NoStream => !shape.is(QueueType::Stream),
            Self::AutoDelete => shape.has_flag(Flag::AutoDelete),
            Self::NoAutoDelete => !shape.has_flag(Flag::AutoDelete),
            Self::With(argument) => shape.has(argument),
            Self::Without(argument) => !shape.has(argument),
        }
    }
}
