//! Decides which results have the mark "messages are at risk".

use std::collections::BTreeMap;

use super::{CheckResult, old_results};
use crate::catalog;
use crate::damage::{Damage, Damages};
use crate::extension::NOT_ANNOUNCED;
use crate::failure::is_refusal;
use crate::harm::Harm;
use crate::verdict::Verdict;

/// What tells whether a check of a broker has found damage to a message.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Evidence<'a> {
    /// What the steps of the checks have stated.
    Stated(&'a Damages),
    /// Only the texts of the failures, which is all that a result of 0.1.8 or older has. A program
    /// that calls [`causes`](super::causes) may have read such results.
    Texts,
}

impl Evidence<'_> {
    /// What is at stake in this result. Messages are at risk only if the check has found that.
    pub(crate) fn harm(self, result: &CheckResult) -> Harm {
        match catalog::labels(&result.check).harm() {
            // A basic check can have the mark of a check that was blamed on it.
            _ if has_broken_its_rule(result) && self.damage(result).is_some() => Harm::Messages,
            Harm::Messages if !(may_have_mark(result) && self.shows_damage(result)) => Harm::Valid,
            harm => harm,
        }
    }

    pub(super) fn damage(self, result: &CheckResult) -> Option<Damage> {
        match self {
            Self::Stated(damages) => damages.get(&result.label()).copied(),
            Self::Texts => None,
        }
    }

    fn shows_damage(self, result: &CheckResult) -> bool {
        let is_refused = result.found.as_deref().is_some_and(is_refusal);
        // The observer's rules and the checks of clients fail only at what they guard.
        if !catalog::is_check_of_brokers(&result.check) {
            return !is_refused;
        }
        match self {
            Self::Stated(_) => self.damage(result).is_some(),
            Self::Texts => !is_refused && old_results::shows_harm(result),
        }
    }
}

/// The `marks` by the labels of their results, instead of the orders.
pub(crate) fn damages(results: &[CheckResult], marks: &BTreeMap<usize, Damage>) -> Damages {
    results
        .iter()
        .filter_map(|result| Some((result.label(), *marks.get(&result.order)?)))
        .collect()
}

pub(crate) fn may_have_mark(result: &CheckResult) -> bool {
    catalog::labels(&result.check).harm() == Harm::Messages && has_broken_its_rule(result)
}

/// The check has tried its rule, and has not passed.
pub(crate) fn has_broken_its_rule(result: &CheckResult) -> bool {
    let is_untried = matches!(result.verdict, Verdict::Unimplemented | Verdict::NotRun)
        || result.found.as_deref() == Some(NOT_ANNOUNCED);
    !is_untried && result.expected.is_some()
}
