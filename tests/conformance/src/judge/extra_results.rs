//! The rules that have a result only if they are broken: those of the teardown, and the invariants.

use crate::judge::check::Source::Spec;
use crate::judge::check::{Check, check};
use crate::judge::invariants::Invariant;
use crate::wire::basics;

pub(crate) fn rules() -> impl Iterator<Item = Check> {
    let teardown = Action::ALL.map(Action::rule);
    teardown
        .into_iter()
        .chain(Invariant::ALL.map(Invariant::rule))
}

/// A part of the teardown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
    Cancel,
    Close,
    DeleteQueues,
    DeleteExchanges,
}

impl Action {
    const ALL: [Self; 4] = [
        Self::Cancel,
        Self::Close,
        Self::DeleteQueues,
        Self::DeleteExchanges,
    ];

    /// The name of its result, which is there only if it has failed.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Cancel => "basic.cancel/in-teardown",
            Self::Close => "connection.close/in-teardown",
            Self::DeleteQueues => "queue.delete/in-teardown",
            Self::DeleteExchanges => "exchange.delete/in-teardown",
        }
    }

    /// Its rule, as a check that is never run.
    pub(crate) fn rule(self) -> Check {
        let (method, rule) = match self {
            Self::Cancel => ("basic.cancel", "a cancel is answered by cancel-ok"),
            Self::Close => (
                "connection.close",
                "a close is answered by close-ok, whatever was done before",
            ),
            Self::DeleteQueues => ("queue.delete", "a queue is deleted, or said not to exist"),
            Self::DeleteExchanges => (
                "exchange.delete",
                "an exchange is deleted, or said not to exist",
            ),
        };
        check(self.name())
            .must(Spec(method), rule)
            .since(2)
            .run(async |_| Ok(()))
    }

    /// The check of the same method.
    pub(crate) fn basic(self) -> &'static str {
        match self {
            Self::Cancel => basics::CANCEL,
            Self::Close => basics::CLOSE,
            Self::DeleteQueues => basics::DELETE_QUEUE,
            Self::DeleteExchanges => basics::DELETE_EXCHANGE,
        }
    }
}
