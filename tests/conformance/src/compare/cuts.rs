//! The smaller cases that a reduction tries.

use super::case::Case;
use super::difference::Difference;
use super::features::{self, Features};

/// What to leave out of a case.
#[derive(Clone, Copy)]
pub(super) enum Cut {
    /// All features but those of a known short sequence. Causes have much in common.
    Unfamiliar,
    /// Groups of steps that are probably not needed.
    Doubtful,
    /// So many features or steps at once.
    Features(usize),
    Steps(usize),
}

impl Cut {
    /// A reduction begins with these.
    pub(super) const COARSE: [Self; 6] = [
        Self::Unfamiliar,
        Self::Doubtful,
        Self::Features(9),
        Self::Steps(8),
        Self::Features(3),
        Self::Steps(3),
    ];
    /// It then repeats these, until neither helps.
    pub(super) const FINE: [Self; 2] = [Self::Features(1), Self::Steps(1)];

    /// `familiar` has the features of each known short sequence.
    pub(super) fn cases(self, difference: &Difference, familiar: &[Features]) -> Vec<Case> {
        let case = &difference.case;
        let without_steps = |group: &[usize]| {
            let mut fewer = case.clone();
            let steps = fewer.steps.get_or_insert_default();
            steps.retain(|step| !group.contains(step));
            fewer
        };
        let with_features = |features| Case {
            features,
            ..case.clone()
        };

        match self {
            Self::Unfamiliar => familiar.iter().cloned().map(with_features).collect(),
            Self::Doubtful => {
                Vec::from_iter(difference.doubtful.iter().map(|group| without_steps(group)))
            }
            Self::Features(size) => {
                let used =
                    Vec::from_iter(features::all().filter(|name| case.features.contains(name)));
                let rest = |group: &[_]| &case.features - &Features::from_iter(group.to_vec());
                used.rchunks(size).map(rest).map(with_features).collect()
            }
            Self::Steps(size) => {
                // The last step is the one that differs.
                let steps = case.steps.as_deref().unwrap_or_default();
                let earlier = &steps[..steps.len().saturating_sub(1)];
                earlier.rchunks(size).map(without_steps).collect()
            }
        }
    }
}
