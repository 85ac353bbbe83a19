//! What the sequences of a run have shown, with the differences sorted by kind.

use std::collections::{BTreeMap, BTreeSet};

use super::case::Case;
use super::difference::{Difference, Group};
use super::features::Features;
use crate::difference::kind::Kind;

#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) example: Difference,
    /// False if the time ran out during its reduction. The kind may then have needless words.
    pub(crate) is_reduced: bool,
    pub(crate) sequences: Tally,
}

/// Counts the sequences that have shown a kind, each of them once.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    in_earlier_rounds: u64,
    seeds_of_this_round: BTreeSet<u64>,
}

impl Tally {
    pub(crate) fn count(&self) -> u64 {
        self.in_earlier_rounds + self.seeds_of_this_round.len() as u64
    }

    /// The earlier rounds of both may have counted the same sequences, so their sum could be too high.
    fn merge(&mut self, other: &Self) {
        self.in_earlier_rounds = self.in_earlier_rounds.max(other.in_earlier_rounds);
        self.seeds_of_this_round.extend(&other.seeds_of_this_round);
    }
}

#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) sequences: u64,
    pub(crate) moves: u64,
    pub(crate) deliveries: u64,
    /// A known bug has its own entry, so that it hides no other difference of its kind.
    pub(crate) kinds: BTreeMap<(Kind, Option<&'static str>), Finding>,
    pub(crate) accepted: BTreeMap<Kind, Tally>,
    /// Whether the known bugs of RabbitMQ are only counted, in `accepted_bugs`.
    pub(super) accepts_bugs: bool,
    pub(crate) accepted_bugs: BTreeMap<&'static str, Tally>,
    /// Differences that went away at a slower pace.
    pub(crate) by_timing: u64,
    /// Differences that wait to be examined, or whose examination could not finish.
    pub(crate) unexamined: u64,
    /// One of the steps of `--steps` that has played nothing.
    pub(crate) idle_step: Option<usize>,
    /// Why the run could not go on.
    pub(crate) obstacle: Option<String>,
    /// The cases that were under way when a broker was lost, with their moves in words.
    pub(crate) under_way: Vec<(Case, Vec<String>)>,
}

impl Findings {
    /// The features of the short sequences, the fewest first.
    pub(super) fn familiar(&self) -> Vec<Features> {
        let reduced = self.kinds.values().filter(|finding| finding.is_reduced);
        let features = reduced.map(|finding| finding.example.case.features.clone());
        let mut familiar = Vec::from_iter(BTreeSet::from_iter(features));
        familiar.sort_by_key(Features::len);
        familiar
    }

    fn of_group(&self, group: Group) -> impl Iterator<Item = &Finding> {
        let findings = self.kinds.values();
        findings.filter(move |finding| finding.example.group() == group)
    }

    /// Whether an unreduced kind may have the same cause. A reduced one would have absorbed it.
    pub(super) fn may_have_kind_of(&self, difference: &Difference) -> bool {
        let mut alike = self.of_group(difference.group());
        alike.any(|finding| !finding.is_reduced)
    }

    /// Takes the difference of a group that is least like its known kinds, since that may have
    /// another cause. Of several it takes the shortest, which is the cheapest to reduce.
    pub(super) fn take_next(&self, alike: &mut Vec<Difference>) -> Option<Difference> {
        let known: Features = self
            .of_group(alike.first()?.group())
            .flat_map(|finding| finding.example.case.features.clone())
            .collect();
        let index = (0..alike.len()).min_by_key(|&index| {
            let Difference { case, moves, .. } = &alike[index];
            (case.features.intersection(&known).count(), moves.len())
        })?;
        Some(alike.swap_remove(index))
    }

    /// Counts the difference if its kind is accepted or known.
    pub(super) fn absorb(&mut self, difference: &Difference) -> bool {
        let narrowest = difference.narrowest_kind();
        let accepted = self.accepted.iter_mut();
        let accepted =
            accepted.filter_map(|(kind, tally)| kind.covers(&narrowest).then_some(tally));
        let known = self.kinds.values_mut();
        let known = known.filter(|finding| finding.example.stands_for(difference));
        let bug = difference.known.filter(|_| self.accepts_bugs);

        let tally = accepted
            .chain(known.map(|finding| &mut finding.sequences))
            .next()
            .or_else(|| Some(self.accepted_bugs.entry(bug?).or_default()));
        tally
            .map(|tally| tally.seeds_of_this_round.insert(difference.case.seed))
            .is_some()
    }

    /// The new kind takes the place of the narrower ones.
    pub(super) fn add(&mut self, example: Difference, is_reduced: bool) {
        if self.absorb(&example) {
            return;
        }

        let key = (example.kind(), example.known);
        let mut sequences = Tally::default();
        sequences.seeds_of_this_round.insert(example.case.seed);
        self.kinds.retain(|_, known| {
            let is_narrower = example.stands_for(&known.example);
            if is_narrower {
                sequences.merge(&known.sequences);
            }
            !is_narrower
        });

        let finding = Finding {
            example,
            is_reduced,
            sequences,
        };
        self.kinds.insert(key, finding);
    }

    /// Forgets the seeds of the round, which will not come again.
    pub(super) fn end_round(&mut self) {
        let known = self.kinds.values_mut().map(|known| &mut known.sequences);
        let bugs = self.accepted_bugs.values_mut();
        for tally in self.accepted.values_mut().chain(bugs).chain(known) {
            tally.in_earlier_rounds = tally.count();
            tally.seeds_of_this_round.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::features::QueueTypes;
    use super::*;
    use crate::difference::kind::Class;

    fn of_order(feature: &'static str) -> Difference {
        let features = Features::from([feature]);
        Difference {
            symptom: Kind::new(Class::Order),
            place: None,
            edge: None,
            features: features.clone(),
            moment: String::new(),
            other_words: Features::new(),
            case: Case {
                seed: 0,
                steps: None,
                features,
                queue_types: QueueTypes::Named,
            },
            doubtful: Vec::new(),
            moves: Vec::new(),
            answers: Default::default(),
            known: None,
        }
    }

    #[test]
    fn a_reduced_kind_does_not_hide_another_cause_of_its_symptom() {
        let mut findings = Findings::default();
        findings.add(of_order("priority"), true);
        assert!(!findings.may_have_kind_of(&of_order("dead-letters")));

        findings.add(of_order("prefetch"), false);
        assert!(findings.may_have_kind_of(&of_order("dead-letters")));
    }
}
