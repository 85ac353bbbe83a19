//! The results of a run, for `--json` and `--junit`.

use std::time::Duration;

use serde::Serialize;

use super::{FuzzArguments, report};
use crate::broker::policy;
use crate::fuzz::{Cause, Finding, Findings};
use crate::output::files::Cases;
use crate::output::under_way::UnderWay;
use crate::wire::target::Target;

/// What `--json` writes.
#[derive(Debug, Default, Serialize)]
pub(super) struct Results {
    broker: String,
    /// Without the password.
    url: String,
    seed: u64,
    seconds: f64,
    passed: u64,
    failed: u64,
    violations_answered: u64,
    deliveries: u64,
    deliveries_after_restart: u64,
    restarts: u64,
    pub(super) left_out: Vec<LeftOut>,
    /// The most harmful first.
    pub(super) failures: Vec<Group>,
    /// The conversations that ended with the broker.
    pub(super) under_way: Vec<UnderWay>,
    /// The limits of queues that may explain a lost message.
    pub(super) queue_limits: Vec<String>,
    /// Why the run is not complete, or proves nothing.
    pub(super) error: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct LeftOut {
    pub(super) feature: String,
    pub(super) reason: String,
}

/// Failures that are alike, with one example.
#[derive(Debug, Serialize)]
pub(super) struct Group {
    kind: String,
    conversations: u64,
    /// Those of the first few conversations.
    seeds: Vec<u64>,
    reason: String,
    is_reduced: bool,
    repeat: String,
    transcript: String,
    /// As in the text.
    #[serde(skip)]
    pub(super) page: String,
}

impl Group {
    pub(super) fn new(
        arguments: &FuzzArguments,
        target: &Target,
        cause: &Cause,
        reduced: Option<&Finding>,
    ) -> Self {
        let finding: &Finding = reduced.unwrap_or(&cause.examples[0]);
        Self {
            kind: report::kind(cause),
            conversations: cause.count,
            seeds: cause.examples.iter().map(|example| example.seed).collect(),
            reason: finding.failure.reason().to_owned(),
            is_reduced: reduced.is_some(),
            repeat: report::repeat(arguments, target, finding),
            transcript: report::transcript(finding),
            page: report::page(arguments, target, finding),
        }
    }
}

impl Results {
    pub(super) fn new(broker: String, target: &Target, seed: u64) -> Self {
        Self {
            broker,
            url: target.url(),
            seed,
            ..Self::default()
        }
    }

    pub(super) fn count(&mut self, findings: &Findings, restarts: u64, took: Duration) {
        self.seconds = took.as_secs_f64();
        self.passed = findings.passed;
        self.failed = findings.failed();
        self.violations_answered = findings.answered;
        self.deliveries = findings.deliveries;
        self.deliveries_after_restart = findings.after_restart;
        self.restarts = restarts;
    }

    /// A case for the run itself, and one for each group and for each feature that is left out.
    pub(super) fn junit(&self) -> Result<String, quick_junit::SerializeError> {
        let mut cases = Cases::new("fuzz", self.error.as_deref());
        let notice: String = policy::notice(&self.queue_limits);
        for group in &self.failures {
            // Two groups can be of one kind, and some readers keep only one case of each name.
            let name: String = format!("{} (seed {})", group.kind, group.seeds[0]);
            cases.failed(&name, &group.reason, format!("{notice}{}", group.page));
        }
        for LeftOut { feature, reason } in &self.left_out {
            cases.skipped(feature, reason);
        }
        cases.into_xml(&self.broker, self.seconds)
    }
}
