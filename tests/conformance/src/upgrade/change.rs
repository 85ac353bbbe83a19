//! An entry of the report.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::difference::kind::{Class, Kind};

// The remedies that tried and read changes share.

/// A stricter limit wins, wherever it is set. RabbitMQ 3 refuses -1 in a policy.
pub(super) const LIFT_LIMIT: &str = "set \"delivery-limit\": -1 in the policy that these queues \
    have on RabbitMQ 4, unless classic queues share it, and remove any limit from their arguments \
    and operator policy";
pub(super) const SPLIT_BINDING: &str = "replace the binding by others with at most two # each";

/// One cause, and all that follows from it.
#[derive(Debug, Serialize)]
pub(crate) struct Change {
    pub(crate) kind: Kind,
    /// True of each case.
    pub(crate) title: String,
    /// What to do about it, in one line.
    pub(crate) remedy: String,
    pub(crate) evidence: Evidence,
    pub(crate) cases: Vec<Case>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Evidence {
    /// Both brokers have played a scenario.
    Tried,
    /// It follows from the export and the rules of RabbitMQ.
    Read,
    /// It follows from the two versions of RabbitMQ.
    Known,
}

#[derive(Debug, Serialize)]
pub(crate) struct Case {
    /// What the application does, in one or more scenarios, or the part of the export.
    pub(crate) when: Vec<String>,
    pub(crate) before: String,
    pub(crate) now: String,
    /// Empty for a case that is not about particular queues.
    pub(crate) queues: BTreeSet<String>,
    /// For a scenario about bindings, those of the export that it concerns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bindings: Option<BTreeSet<String>>,
}

/// The worst comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Loss,
    Refusal,
    Other(Class),
}

impl Severity {
    pub(super) fn of(kind: &Kind) -> Self {
        match kind.class {
            Class::Messages => Self::Loss,
            Class::Answer => Self::Refusal,
            class => Self::Other(class),
        }
    }
}

/// Puts what follows from the operator's own settings before what concerns everybody, and within
/// each of the two the worst first.
pub(crate) fn sort(changes: &mut [Change]) {
    changes.sort_by_key(|change| (change.concerns_everybody(), Severity::of(&change.kind)));
}

impl Change {
    fn concerns_everybody(&self) -> bool {
        let names_nothing = |case: &Case| {
            case.queues.is_empty() && case.bindings.as_ref().is_none_or(BTreeSet::is_empty)
        };
        self.evidence != Evidence::Read && self.cases.iter().all(names_nothing)
    }
}
