//! What the conversations of a run have shown, with the failures grouped by cause.

use std::collections::VecDeque;

use amqp_codec::conversation::Failure;

use super::conversation::{Played, Script};

/// Of each cause, this many conversations are kept.
const EXAMPLES_MAX: usize = 5;

/// A conversation that has failed.
#[derive(Clone)]
pub(crate) struct Finding {
    pub(crate) seed: u64,
    pub(crate) script: Script,
    pub(crate) failure: Failure,
    /// The client has given up waiting.
    pub(crate) timed_out: bool,
}

/// Failures that are alike.
pub(crate) struct Cause {
    pub(crate) count: u64,
    /// Never empty.
    pub(crate) examples: Vec<Finding>,
}

impl Cause {
    pub(crate) fn failure(&self) -> &Failure {
        &self.examples[0].failure
    }
}

#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) passed: u64,
    /// How many of those had a violation, which the broker answered correctly.
    pub(crate) answered: u64,
    /// How many deliveries were checked, and how many of them had to survive a restart.
    pub(crate) deliveries: u64,
    pub(crate) after_restart: u64,
    /// The most harmful comes first.
    pub(crate) causes: Vec<Cause>,
    /// The last conversation of each job, or `None` where that has passed.
    pub(crate) last: VecDeque<Option<Finding>>,
}

impl Findings {
    pub(crate) fn failed(&self) -> u64 {
        self.causes.iter().map(|cause| cause.count).sum()
    }

    pub(super) fn add(&mut self, seed: u64, script: Script, played: Played, jobs: usize) {
        self.deliveries += played.checked.deliveries;
        self.after_restart += played.checked.after_restart;
        self.last.truncate(jobs - 1);

        match played.verdict {
            Ok(violation) => {
                self.passed += 1;
                self.answered += u64::from(violation.is_some());
                self.last.push_front(None);
            }
            Err(failure) => {
                let finding = Finding {
                    seed,
                    script,
                    failure,
                    timed_out: played.timed_out,
                };
                self.last.push_front(Some(finding.clone()));
                self.group(finding);
            }
        }
    }

    fn group(&mut self, finding: Finding) {
        let mut causes = self.causes.iter_mut();
        match causes.find(|cause| cause.failure().is_like(&finding.failure)) {
            Some(cause) => {
                cause.count += 1;
                cause.examples.push(finding);
                cause.examples.truncate(EXAMPLES_MAX);
            }
            None => self.causes.push(Cause {
                count: 1,
                examples: vec![finding],
            }),
        }
        self.causes.sort_by_key(|cause| cause.failure().harm());
    }
}
