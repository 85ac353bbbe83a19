//! Folds the differences of all trials into one change for each cause.

use std::collections::BTreeSet;

use serde::Serialize;

use super::difference::{Difference, Effect};
use super::scenario::Title;
use crate::compare::{Class, Kind};

/// An entry of the report.
#[derive(Debug, Serialize)]
pub(crate) struct Change {
    pub(crate) kind: Kind,
    pub(crate) title: String,
    pub(crate) cases: Vec<Case>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Case {
    /// What the application does, in one or more scenarios.
    pub(crate) when: Vec<String>,
    pub(crate) before: String,
    pub(crate) now: String,
    /// Empty for a scenario that is not about particular queues.
    pub(crate) queues: BTreeSet<String>,
}

/// The worst come first. The order within each is that of the trials.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Loss,
    Refusal,
    Other(Class),
}

impl Severity {
    fn of(kind: &Kind) -> Self {
        match kind.class {
            Class::Messages => Self::Loss,
            Class::Answer => Self::Refusal,
            class => Self::Other(class),
        }
    }
}

/// The differences that have one cause. The first, which is the worst, names it.
struct Cause<'a> {
    differences: Vec<Difference<'a>>,
}

/// The differences come in the order of the trials.
pub(super) fn fold(mut differences: Vec<Difference<'_>>) -> Vec<Change> {
    differences.sort_by_key(|difference| Severity::of(&difference.kind));

    let mut causes = Vec::<Cause<'_>>::new();
    for difference in differences {
        match causes.iter_mut().find(|cause| cause.explains(&difference)) {
            Some(cause) => cause.differences.push(difference),
            None => causes.push(Cause {
                differences: vec![difference],
            }),
        }
    }
    causes.into_iter().map(Cause::into_change).collect()
}

impl Cause<'_> {
    fn first(&self) -> &Difference<'_> {
        &self.differences[0]
    }

    /// One cause, such as refused transactions, can have the same effect under many topics.
    fn explains(&self, other: &Difference<'_>) -> bool {
        let is_refusal = other.kind.class == Class::Answer;
        let is_alike = |known: &Difference<'_>| {
            known.now == other.now && (is_refusal || known.before == other.before)
        };
        self.first().kind.words == other.kind.words || self.differences.iter().any(is_alike)
    }

    fn title(&self) -> String {
        let Difference { when, now, .. } = self.first();
        match &self.first().effect {
            Effect::NowRefused => format!("{when} is now refused"),
            Effect::RefusedDifferently => format!("{when} is refused differently"),
            Effect::NowWorks => format!("{when} now works"),
            Effect::MessageMissing => "A message no longer arrives".to_owned(),
            Effect::OtherDetail(name) => format!("Deliveries differ in {name}"),
            Effect::OtherResult(Title::None) => String::new(),
            Effect::OtherResult(Title::Fixed(title)) => (*title).to_owned(),
            Effect::OtherResult(Title::BeforeResult(words)) => format!("{words} {now}"),
        }
    }

    fn into_change(self) -> Change {
        let kind = self.first().kind.clone();
        let title = self.title();

        let cases = self.differences.into_iter().map(|difference| Case {
            when: vec![difference.when],
            before: difference.before,
            now: difference.now,
            queues: difference.queues.iter().cloned().collect(),
        });
        let cases = merge(cases, |one, other| one.when == other.when);
        let cases = merge(cases, |one, other| one.queues == other.queues);
        Change { kind, title, cases }
    }
}

/// Makes one case of those that have the same results, and belong together.
fn merge(
    cases: impl IntoIterator<Item = Case>,
    belong_together: fn(&Case, &Case) -> bool,
) -> Vec<Case> {
    let mut merged = Vec::<Case>::new();
    for mut case in cases {
        let is_same = |known: &&mut Case| {
            known.before == case.before && known.now == case.now && belong_together(known, &case)
        };
        match merged.iter_mut().find(is_same) {
            Some(known) => {
                known.queues.append(&mut case.queues);
                known.when.append(&mut case.when);
                known.when.dedup();
            }
            None => merged.push(case),
        }
    }
    merged
}
