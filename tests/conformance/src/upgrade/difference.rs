//! How the two brokers differ in one trial.

use std::collections::BTreeSet;

use super::outcome::{Fact, Outcome};
use super::scenario::Title;
use super::trial::Trial;
use crate::compare::describe::Details;
use crate::compare::{Class, Kind};

pub(super) struct Difference<'a> {
    pub(super) kind: Kind,
    pub(super) effect: Effect,
    pub(super) when: String,
    pub(super) before: String,
    pub(super) now: String,
    pub(super) queues: &'a [String],
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Effect {
    NowRefused,
    RefusedDifferently,
    NowWorks,
    MessageMissing,
    /// A message arrives with another value in this property, header or field.
    OtherDetail(String),
    OtherResult(Title),
}

/// The differences up to the step after which the brokers are in different states.
pub(super) fn find<'a>(trial: &Trial<'a>, [old, new]: &[Outcome; 2]) -> Vec<Difference<'a>> {
    let mut found = Vec::new();
    for (before, now) in old.facts.iter().zip(&new.facts) {
        match (before, now) {
            _ if before == now => {}
            (Fact::Inspected(before), Fact::Inspected(now)) => {
                found.extend(in_details(trial, before, now));
            }
            _ => {
                let effect = effect(trial, before, now);
                found.push(Difference {
                    kind: kind(trial, &effect),
                    effect,
                    when: trial.when.clone(),
                    before: old.describe(before),
                    now: new.describe(now),
                    queues: trial.queues,
                });
                break;
            }
        }
    }
    found
}

fn effect(trial: &Trial<'_>, before: &Fact, now: &Fact) -> Effect {
    match (before, now) {
        (_, Fact::Missing) => Effect::MessageMissing,
        (Fact::Refused { .. }, Fact::Refused { .. }) => Effect::RefusedDifferently,
        (_, Fact::Refused { .. }) => Effect::NowRefused,
        (Fact::Refused { .. } | Fact::Missing, _) => Effect::NowWorks,
        _ => Effect::OtherResult(trial.title),
    }
}

fn kind(trial: &Trial<'_>, effect: &Effect) -> Kind {
    let class = match effect {
        Effect::MessageMissing => return Kind::new(Class::Messages).with(["missing"]),
        Effect::NowRefused => Class::Answer,
        Effect::RefusedDifferently | Effect::NowWorks => Class::ReplyCode,
        Effect::OtherDetail(_) | Effect::OtherResult(_) => trial.kind.class,
    };
    let words = trial.kind.words.clone();
    Kind { class, words }
}

fn in_details<'a>(trial: &Trial<'a>, before: &Details, now: &Details) -> Vec<Difference<'a>> {
    let mut found = Vec::new();
    for key in BTreeSet::from_iter(before.keys().chain(now.keys())) {
        if before.get(key) == now.get(key) {
            continue;
        }

        let (class, name) = key;
        let describe = |details: &Details| match details.get(key) {
            Some(value) => format!("{name} = {value}"),
            None => format!("no {name}"),
        };
        // x-first-death-queue and the like are made from x-death.
        let cause = if name.contains("-death") {
            "x-death"
        } else {
            name
        };
        found.push(Difference {
            kind: Kind::new(*class).with([cause]),
            effect: Effect::OtherDetail(cause.to_owned()),
            when: trial.when.clone(),
            before: describe(before),
            now: describe(now),
            queues: trial.queues,
        });
    }
    found
}
