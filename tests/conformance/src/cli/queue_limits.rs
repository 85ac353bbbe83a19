//! After a run with failures, looks for the limits of a policy on the queues that those checks use.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use super::advice;
use crate::basics::DELETE_QUEUE;
use crate::checks;
use crate::context::{Context, PREFIX};
use crate::leftovers::Leftovers;
use crate::policy::{self, Demand};
use crate::preflight;
use crate::report::{CheckResult, Report};
use crate::runner::Options;
use crate::target::Target;
use crate::wire::Chop;

/// What the checks `large-backlog` put into a queue.
const LARGE: Demand = Demand {
    messages: 1280,
    body_size: 32 << 10,
    ..Demand::USUAL
};

/// A sentence for each limit. Without a failure that a limit could explain, nothing is sent.
pub(super) async fn find(report: &Report, target: &Target, options: &Options) -> Vec<String> {
    let context: Context = preflight::context(target, options.timeout_factor, Chop::Nothing);
    let leftovers = Leftovers::default();
    let mut limits: Vec<String> = Vec::new();
    for demand in demands(report) {
        if !options.interrupted.get() {
            let prefix: String = context.name("queue").to_string();
            limits.extend(policy::limits(&context, &prefix, demand, &leftovers).await);
        }
    }
    leftovers.sweep(&context, |_| true).await;
    if let Some(warning) = leftovers.warning(&format!("{PREFIX}.")) {
        let _ = write!(io::stderr(), "{warning}");
    }
    limits
}

/// One for each type of queue with such a failure.
fn demands(report: &Report) -> Vec<Demand> {
    // A broker that was lost, or cannot clean up, has other troubles and may not survive this.
    let cannot_clean_up = |result: &CheckResult| {
        result.expected.is_some()
            && (result.check == DELETE_QUEUE || result.check.ends_with("/in-teardown"))
    };
    if !report.incidents.is_empty() || report.results.iter().any(cannot_clean_up) {
        return Vec::new();
    }
    let mut surprises: Vec<&CheckResult> = advice::surprises(report);
    surprises.retain(|result| result.transcript.contains("basic.publish"));
    let mut demands: BTreeMap<Option<&str>, Demand> = BTreeMap::new();
    for check in checks::all() {
        let queue_type: Option<&'static str> = match check.group() {
            _ if !surprises.iter().any(|result| result.check == check.name) => continue,
            "queue.classic" => Some("classic"),
            "queue.quorum" => Some("quorum"),
            // A stream drops whole segments, and at no certain time.
            "queue.stream" => continue,
            _ => None,
        };
        let demand: &mut Demand = demands.entry(queue_type).or_insert(Demand::USUAL);
        if check.name.contains("/large-backlog") {
            *demand = LARGE;
        }
        demand.queue_type = queue_type;
        demand.needs_drop_head = report.broker.starts_with("RabbitMQ ");
    }
    demands.into_values().collect()
}
