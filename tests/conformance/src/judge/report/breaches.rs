//! Makes results of what the observer has seen. A fault that shows in many checks has one result.

use std::collections::BTreeMap;

use amqp_codec::observer::Breach;

use super::{CaseName, CheckResult, Circumstance};
use crate::judge::check::Check;
use crate::judge::invariants::Invariant;
use crate::judge::profile::Profile;
use crate::judge::verdict::Verdict;
use crate::wire::failure::Failure;

/// The first result of each invariant.
#[derive(Debug, Default)]
pub(crate) struct Breaches(BTreeMap<Invariant, CheckResult>);

impl Breaches {
    /// `is_promised` tells whether a rule of RabbitMQ counts without a profile.
    pub(crate) fn add(
        &mut self,
        breaches: &[Breach],
        during: &CheckResult,
        profile: Option<&Profile>,
        is_promised: impl Fn(&Check) -> bool,
    ) {
        for breach in breaches {
            let (invariant, failure): (Invariant, Failure) = Invariant::broken_by(breach);
            let rule: Check = invariant.rule();
            let case = CaseName {
                check: during.check.clone(),
                chopped: during.chopped,
            };
            let mut result = CheckResult::judge(0, &rule, Some(failure), None, profile)
                .seen(Circumstance::During(case));
            if is_promised(&rule) {
                result.count_extension();
            }
            // A check that does not pass has probably found the same fault.
            let is_news: bool = match during.verdict {
                Verdict::Passed | Verdict::Informational => true,
                Verdict::Unimplemented | Verdict::NonStrict | Verdict::Extension => {
                    result.fails(false)
                }
                Verdict::Deviation
                | Verdict::NotRun
                | Verdict::Failed
                | Verdict::StaleDeviation => false,
            };
            if is_news {
                result.transcript.clone_from(&during.transcript);
                self.0.entry(invariant).or_insert(result);
            }
        }
    }

    /// The results, in the places from `first` on.
    pub(crate) fn into_results(self, first: usize) -> impl Iterator<Item = CheckResult> {
        (first..)
            .zip(self.0.into_values())
            .map(|(order, result)| CheckResult { order, ..result })
    }
}
