//! After a run with failures, looks for the limits of a policy on the queues that those checks use.
//!
//! Only a failure of a check with messages counts, and only if no profile knows it. After a failed
//! `large-backlog`, the queue is tried with a whole backlog. The report names a limit below the
//! name of the broker, and again at its end.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use super::advice;
use crate::broker::context::PREFIX;
use crate::broker::leftovers::Leftovers;
use crate::broker::live::Broker;
use crate::broker::policy::{self, Demand};
use crate::broker::preflight;
use crate::broker::size::Size;
use crate::judge::report::{CheckResult, Report};
use crate::suite::checks;
use crate::suite::runner::Options;
use crate::wire::basics::DELETE_QUEUE;
use crate::wire::target::Target;
use crate::wire::transport::Chop;

/// What the names of the heavy checks that fill a queue have in them.
const BACKLOG: &str = "/large-backlog";
/// How many messages those checks put into a queue.
const BACKLOG_MESSAGES: u64 = 1280;
/// The check that needs a queue without a key for its dead letters. No argument can ask for that.
const KEEPS_ITS_KEY: &str = "queue.arguments/dead-letter-keeps-its-key";

/// A sentence for each limit. Without a failure that a limit could explain, nothing is sent.
/// On RabbitMQ, a large backlog that does not fit its queue then counts as not checked in full.
pub(super) async fn find(report: &mut Report, target: &Target, options: &Options) -> Vec<String> {
    excuse_dead_letter_key(report, target, options).await;

    let context = preflight::context(target, options.timeout_factor, Chop::Nothing);
    let context = context.without_forwarding(&format!("{PREFIX}."));
    let leftovers = Leftovers::default();
    let mut limits: Vec<String> = Vec::new();
    for demand in demands(report) {
        if !options.interrupted.get() && !target.alarm.is_raised() {
            let prefix: String = context.name("queue").to_string();
            let found = policy::limits(&context, &prefix, demand, &leftovers).await;
            excuse_backlogs(report, demand, &found);
            limits.extend(found);
        }
    }
    if advice::surprises(report).is_empty() {
        limits.clear();
    }
    leftovers.sweep(&context, |_| true).await;
    if let Some(warning) = leftovers.warning(&format!("{PREFIX}.")) {
        let _ = write!(io::stderr(), "{warning}");
    }
    limits
}

async fn excuse_dead_letter_key(report: &mut Report, target: &Target, options: &Options) {
    let has_failed =
        |result: &CheckResult| result.check == KEEPS_ITS_KEY && result.expected.is_some();
    let may_ask = is_rabbitmq(report) && report.incidents.is_empty() && !options.interrupted.get();
    if !may_ask || !report.results.iter().any(has_failed) {
        return;
    }

    let mut broker = Broker::new(target, options.timeout_factor, None).await;
    broker.prefix = format!("{PREFIX}.");
    if let Some(policy) = broker.dead_letter_policy("classic").await {
        for result in report
            .results
            .iter_mut()
            .filter(|result| has_failed(result))
        {
            result.cut_short_by(&policy);
        }
    }
    let _ = write!(io::stderr(), "{}", broker.warning().unwrap_or_default());
}

/// Only on RabbitMQ is such a limit known to be a policy. Another broker may be losing messages.
fn excuse_backlogs(report: &mut Report, demand: Demand, limits: &[String]) {
    if !is_rabbitmq(report) {
        return;
    }
    let Some(queue_type) = demand.queue_type else {
        return;
    };
    let Some(length) = limits.iter().find(|limit| policy::is_about_length(limit)) else {
        return;
    };

    let backlog = format!("queue.{queue_type}{BACKLOG}");
    for result in &mut report.results {
        if result.check.starts_with(&backlog) && result.expected.is_some() {
            result.cut_short_by(length);
        }
    }
}

fn is_rabbitmq(report: &Report) -> bool {
    report.broker.starts_with("RabbitMQ ")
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
        let Some(result) = surprises.iter().find(|result| result.check == check.name) else {
            continue;
        };
        let queue_type: Option<&'static str> = match check.group() {
            "queue.classic" => Some("classic"),
            "queue.quorum" => Some("quorum"),
            // A stream drops whole segments, and at no certain time.
            "queue.stream" => continue,
            _ => None,
        };
        let demand: &mut Demand = demands.entry(queue_type).or_insert(Demand::USUAL);
        if check.name.contains(BACKLOG) {
            let size = match result.is_small() {
                true => Size::Small,
                false => Size::Full,
            };
            demand.messages = BACKLOG_MESSAGES;
            demand.body_size = demand.body_size.max(size.backlog_body());
        }
        demand.queue_type = queue_type;
        demand.needs_drop_head = is_rabbitmq(report);
    }
    demands.into_values().collect()
}
