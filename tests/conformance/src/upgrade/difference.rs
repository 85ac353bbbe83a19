//! How the two brokers differ in one trial.

use std::collections::BTreeSet;

use super::argument::Argument;
use super::outcome::{Fact, Outcome};
use super::remedies;
use super::scenario::Title;
use super::shape::Setting;
use super::step::{Observation, Step};
use super::trial::{Concerned, Trial};
use crate::difference::describe::Details;
use crate::difference::kind::{Class, Kind};

pub(super) struct Difference<'a> {
    pub(super) kind: Kind,
    pub(super) effect: Effect,
    /// Whether the new broker drops a confirmed message that the old one has kept or refused.
    pub(super) is_drop: bool,
    pub(super) remedy: String,
    pub(super) when: String,
    pub(super) before: String,
    pub(super) now: String,
    pub(super) concerned: Concerned<'a>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Effect {
    NowRefused,
    RefusedDifferently,
    NowWorks,
    MessageMissing,
    /// A message arrives with another value in this property, header or field.
    OtherDetail(String),
    /// The difference that the topic is about.
    Expected(Title),
    /// A difference at another step, which the topic's title would not be true of.
    Other(Observation),
}

/// The differences up to the step after which the brokers are in different states.
pub(super) fn find<'a>(trial: &Trial<'a>, [old, new]: &[Outcome; 2]) -> Vec<Difference<'a>> {
    let mut found = Vec::new();
    let facts = old.facts.iter().zip(&new.facts);
    for (step, (before, now)) in trial.scenario.steps.iter().zip(facts) {
        match (before, now) {
            _ if before == now => {}
            (Fact::Inspected(before), Fact::Inspected(now)) => {
                found.extend(in_details(trial, before, now));
            }
            _ => {
                let effect = effect(trial, *step, before, now);
                let is_complete = old.failure().or(new.failure()).is_none();
                let is_drop = is_complete && trial.shows_drops() && new.gone > old.gone;
                let (kind, remedy) = match is_drop {
                    true => (kind_of_drop(trial), remedies::for_drop(trial)),
                    false => (kind(trial, &effect), remedy(trial, &effect)),
                };
                found.push(Difference {
                    kind,
                    remedy,
                    is_drop,
                    effect,
                    when: trial.when(),
                    before: old.describe(before),
                    now: new.describe(now),
                    concerned: trial.concerned,
                });
                break;
            }
        }
    }
    found
}

fn effect(trial: &Trial<'_>, step: Step, before: &Fact, now: &Fact) -> Effect {
    match (before, now) {
        (_, Fact::Missing) => Effect::MessageMissing,
        (Fact::Refused { .. }, Fact::Refused { .. }) => Effect::RefusedDifferently,
        (_, Fact::Refused { .. }) => Effect::NowRefused,
        (Fact::Refused { .. } | Fact::Missing, _) => Effect::NowWorks,
        _ => match trial.topic.title {
            Some((observation, title)) if observation == step.observation() => {
                Effect::Expected(title)
            }
            _ => Effect::Other(step.observation()),
        },
    }
}

fn kind(trial: &Trial<'_>, effect: &Effect) -> Kind {
    let class = match effect {
        Effect::MessageMissing => return Kind::new(Class::Messages).with(["missing"]),
        Effect::NowRefused => Class::Answer,
        Effect::RefusedDifferently | Effect::NowWorks => Class::ReplyCode,
        Effect::OtherDetail(_) | Effect::Expected(_) | Effect::Other(_) => trial.topic.class,
    };
    let name = match trial.setting {
        // The argument's own name belongs to the consumer that has it. That entry is about any
        // classic queue, so a line that accepts it must not accept a queue that cannot exist.
        Some(Setting::Argument(Argument::ConsumerTimeout, _)) if *effect == Effect::NowRefused => {
            "declare-x-consumer-timeout"
        }
        Some(setting) => setting.key(),
        None => trial.topic.name,
    };
    Kind::new(class).with(name.split('+'))
}

/// This is one word, so a line that accepts the topic does not accept a drop.
fn kind_of_drop(trial: &Trial<'_>) -> Kind {
    Kind::new(Class::Messages).with([&*format!("{}-drop", trial.topic.name)])
}

fn remedy(trial: &Trial<'_>, effect: &Effect) -> String {
    match effect {
        Effect::NowRefused => remedies::for_refusal(trial),
        Effect::RefusedDifferently => remedies::FOR_OTHER_REFUSAL.to_owned(),
        Effect::NowWorks => remedies::FOR_ENDED_REFUSAL.to_owned(),
        Effect::MessageMissing => remedies::FOR_MISSING_MESSAGE.to_owned(),
        Effect::OtherDetail(name) => remedies::for_detail(name),
        Effect::Expected(_) | Effect::Other(_) => remedies::for_result(trial),
    }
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
        let effect = Effect::OtherDetail(cause.to_owned());
        found.push(Difference {
            kind: Kind::new(*class).with([cause]),
            remedy: remedy(trial, &effect),
            effect,
            is_drop: false,
            when: trial.when(),
            before: describe(before),
            now: describe(now),
            concerned: trial.concerned,
        });
    }
    found
}
