//! A sequence by its seed, or a part of it.

use super::features::{self, Features, QueueTypes};
use super::generator::generate;
use super::names::Names;
use super::sequence::{Action, Sequence, method};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Case {
    pub(crate) seed: u64,
    /// The numbers of its steps. `None` stands for all.
    pub(crate) steps: Option<Vec<usize>>,
    pub(crate) features: Features,
    pub(crate) queue_types: QueueTypes,
}

impl Case {
    /// The steps and features that both have.
    pub(super) fn common(mut self, other: &Self) -> Self {
        self.features
            .retain(|feature| other.features.contains(feature));
        if let (Some(ours), Some(theirs)) = (&mut self.steps, &other.steps) {
            ours.retain(|step| theirs.contains(step));
        }
        self
    }

    /// The first of its numbers that no step of its seed has.
    pub(crate) fn missing_step(&self) -> Option<usize> {
        let all = generate(self.seed, &Names::default()).steps;
        let mut numbers = self.steps.iter().flatten().copied();
        numbers.find(|&number| all.iter().all(|step| step.number != number))
    }

    /// The sequence, and the features that it uses.
    pub(super) fn sequence(&self, names: &Names) -> (Sequence, Features) {
        let mut sequence = generate(self.seed, names);
        if let Some(numbers) = &self.steps {
            sequence.steps.retain(|step| numbers.contains(&step.number));
        }
        let used = features::keep(&self.features, self.queue_types, &mut sequence);
        (sequence, used)
    }

    /// The features that its sequence uses, if these steps get no further than their preparation.
    pub(super) fn features_without(
        &self,
        mut sequence: Sequence,
        unfinished: &[usize],
    ) -> Features {
        for step in &mut sequence.steps {
            if unfinished.contains(&step.number) {
                step.action = Action::Send(method!(basic::Get {}));
            }
        }
        features::keep(&self.features, self.queue_types, &mut sequence)
    }
}
