//! Folds the differences of all scenarios into one change for each cause.

use std::collections::BTreeSet;

use serde::Serialize;

use super::inventory::Trial;
use super::step::{Fact, Outcome};
use crate::compare::Class::{Answer, InternalError, Messages, ReplyCode};
use crate::compare::Kind;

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

/// What one scenario shows on one shape, up to the step after which the brokers' states differ.
pub(super) fn find(trial: &Trial<'_>, [old, new]: &[Outcome; 2]) -> Vec<Change> {
    let (Trial { topic, when, .. }, cause) = (trial, trial.topic.name);
    let mut found = Vec::new();
    let mut add = |class, cause: &str, title, [before, now]: [String; 2]| {
        let cases = vec![Case {
            when: vec![when.clone()],
            before,
            now,
            queues: trial.queues.iter().cloned().collect(),
        }];
        let kind = Kind::new(class).with([cause]);
        found.push(Change { kind, title, cases });
    };

    for (before, now) in old.facts.iter().zip(&new.facts) {
        let texts = [old.describe(before), new.describe(now)];
        let (class, cause, title) = match (before, now) {
            _ if before == now => continue,
            (Fact::Inspected(before), Fact::Inspected(now)) => {
                let keys = BTreeSet::from_iter(before.keys().chain(now.keys()));
                for key @ (class, name) in keys {
                    let show = |value| format!("{name} = {value}");
                    let texts =
                        [before, now].map(|all| all.get(key).map_or(format!("no {name}"), show));
                    // x-first-death-queue and the like are made from x-death.
                    let name = name.find("-death").map_or(&**name, |_| "x-death");
                    if texts[0] != texts[1] {
                        add(*class, name, format!("Deliveries differ in {name}"), texts);
                    }
                }
                continue;
            }
            (_, Fact::Missing) => (Messages, "missing", "A message no longer arrives"),
            (Fact::Refused(_), Fact::Refused(_)) => {
                (ReplyCode, cause, "{when} is refused differently")
            }
            (_, Fact::Refused(_)) => (Answer, cause, "{when} is now refused"),
            (Fact::Refused(_) | Fact::Missing, _) => (ReplyCode, cause, "{when} now works"),
            _ => (topic.class, cause, topic.title),
        };
        let title = title.replace("{when}", when).replace("{now}", &texts[1]);
        add(class, cause, title, texts);
        break;
    }
    found
}

/// The changes come in the order of the table, each with one case. Losses and refusals go first.
pub(super) fn fold(mut found: Vec<Change>) -> Vec<Change> {
    found.sort_by_key(|change| match change.kind.class {
        Answer => InternalError,
        class => class,
    });

    let mut changes = Vec::<Change>::new();
    for mut change in found {
        // One cause, such as refused transactions, can have the same effect under many topics.
        let Case { before, now, .. } = &change.cases[0];
        let is_refusal = change.kind.class == Answer;
        let is_alike = |case: &Case| case.now == *now && (is_refusal || case.before == *before);
        let shares_cause = |known: &&mut Change| {
            known.kind.words == change.kind.words || known.cases.iter().any(is_alike)
        };
        match changes.iter_mut().find(shares_cause) {
            Some(known) => known.cases.append(&mut change.cases),
            None => changes.push(change),
        }
    }

    for change in &mut changes {
        merge(&mut change.cases, |case| &case.when);
        merge(&mut change.cases, |case| &case.queues);
    }
    changes
}

/// Makes one case of those that have the same results, and one more part in common.
fn merge<T: Eq>(cases: &mut Vec<Case>, part: fn(&Case) -> &T) {
    for mut case in std::mem::take(cases) {
        let key = (&case.before, &case.now, part(&case));
        let is_same = |known: &&mut Case| (&known.before, &known.now, part(known)) == key;
        match cases.iter_mut().find(is_same) {
            Some(known) => {
                known.queues.append(&mut case.queues);
                known.when.append(&mut case.when);
                known.when.dedup();
            }
            None => cases.push(case),
        }
    }
}
