//! Folds the differences of all trials into one change for each cause.

use super::change::{Case, Change, Evidence, Severity};
use super::difference::{Difference, Effect};
use super::scenario::Title;
use super::step::Observation;
use crate::difference::kind::Class;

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

impl<'a> Cause<'a> {
    fn first(&self) -> &Difference<'a> {
        &self.differences[0]
    }

    /// One cause, such as refused transactions, can have the same effect under many topics.
    fn explains(&self, other: &Difference<'_>) -> bool {
        let is_refusal = other.kind.class == Class::Answer;
        let is_alike = |known: &Difference<'_>| {
            known.now == other.now && (is_refusal || known.before == other.before)
        };
        // Whoever accepts the name of another change must still hear of a drop.
        if self.first().is_drop != other.is_drop {
            return false;
        }
        self.first().kind.words == other.kind.words || self.differences.iter().any(is_alike)
    }

    fn title(&self) -> String {
        let effect = &self.first().effect;
        let is_mixed = self.differences.iter().any(|other| other.effect != *effect);
        let names_result = matches!(effect, Effect::Expected(Title::BeforeResult(_)));
        if self.first().is_drop && (is_mixed || !names_result) {
            return self.say_of_scenarios("now drops confirmed messages");
        } else if is_mixed {
            return self.say_of_scenarios("has another result");
        }

        match effect {
            Effect::NowRefused => self.say_of_scenarios("is now refused"),
            Effect::RefusedDifferently => self.say_of_scenarios("is refused differently"),
            Effect::NowWorks => self.say_of_scenarios("now works"),
            Effect::MessageMissing => "A message no longer arrives".to_owned(),
            Effect::OtherDetail(name) => format!("Deliveries differ in {name}"),
            Effect::Expected(Title::Fixed(title)) => (*title).to_owned(),
            Effect::Expected(Title::BeforeResult(words)) => {
                let results = self.distinct(|difference| &difference.now);
                format!("{words} {}", results.join(", or "))
            }
            Effect::Other(observation) => self.say_of_scenarios(match observation {
                Observation::Confirms => "gives the publisher other answers",
                Observation::Deliveries => "gives the consumers other messages",
                Observation::DeadLetters => "gives other dead letters",
                Observation::Count => "gives another count",
            }),
        }
    }

    fn say_of_scenarios(&self, predicate: &str) -> String {
        let when = &self.first().when;
        match self.distinct(|difference| &difference.when).len() - 1 {
            0 => format!("{when} {predicate}"),
            1 => format!("{when} {predicate}, like 1 other scenario"),
            others => format!("{when} {predicate}, like {others} other scenarios"),
        }
    }

    fn distinct<'s>(&'s self, part: fn(&'s Difference<'a>) -> &'s String) -> Vec<&'s str> {
        let mut texts = Vec::new();
        for text in self.differences.iter().map(part) {
            if !texts.contains(&text.as_str()) {
                texts.push(text.as_str());
            }
        }
        texts
    }

    fn into_change(self) -> Change {
        let kind = self.first().kind.clone();
        let title = self.title();
        let remedy = self.first().remedy.clone();

        let cases = self.differences.into_iter().map(|difference| Case {
            when: vec![difference.when],
            before: difference.before,
            now: difference.now,
            queues: difference.concerned.queues.iter().cloned().collect(),
            bindings: difference.concerned.bindings.cloned(),
        });
        let cases = merge(cases, |one, other| one.when == other.when);
        let cases = merge(cases, |one, other| {
            one.queues == other.queues && one.bindings == other.bindings
        });
        Change {
            kind,
            title,
            remedy,
            evidence: Evidence::Tried,
            cases,
        }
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
