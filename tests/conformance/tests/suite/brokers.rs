//! Every check passes or is a profiled deviation, with its messages whole and in pieces; each run finds the same, and
//! nothing of it stays behind.
//!
//! `AMQP_CONFORMANCE=long` has RabbitMQ 4.3 checked twice in a row, and twice side by side. It also adds
//! the slowest checks.

use std::collections::BTreeMap;

use amqp_conformance::control::Control;
use amqp_conformance::report::CheckResult;
use amqp_conformance::runner::Options;
use amqp_conformance::{Profile, Target, Verdict};
use amqp_tests::rabbitmq::Certificates;
use amqp_tests::{Broker, Version};
use futures_util::future::join_all;

use crate::support::{assert_all_pass, assert_nothing_is_left, profile, run};
use crate::targets::assert_tls_is_told;

/// What must be the same each time: verdict and what was found, by check.
type Outcomes = BTreeMap<String, (Verdict, Option<String>)>;

fn outcomes(results: &[CheckResult], chopped: bool) -> Outcomes {
    let outcome = |it: &CheckResult| (it.check.clone(), (it.verdict, it.found.clone()));
    let results = results.iter().filter(|it| it.chopped == chopped);
    results.map(outcome).collect()
}

/// For machines that are busy with other things: a node that is slow is not silent.
const PATIENT: f64 = 3.0;

/// One run, each check whole and in pieces. Returns what it found either way.
async fn checked(target: &Target, profile: &Profile, options: &Options) -> Outcomes {
    let mut results = run(target, profile, options).await;
    assert_all_pass(&results);
    // A fault in a race shows only in some runs.
    results.retain(|it| !it.instead.iter().flatten().any(|found| found == "passes"));
    let whole = outcomes(&results, false);
    assert_eq!(outcomes(&results, true), whole);
    whole
}

async fn conforms(version: Version, runs: usize) {
    // One of its own: some of the checks hurt.
    let certificates = Certificates::generate();
    let node = Broker::builder(version).tls(&certificates.node(false));
    // The specification has rules for transient queues.
    let broker = node.permit_transient_queues().start().await;
    let operated = broker.clone();
    assert_tls_is_told(broker.tls_address()).await;
    // Before 4.3, a channel looks for consumer timeouts at each tick, by default once a minute.
    broker
        .eval("application:set_env(rabbit, channel_tick_interval, 200)")
        .await;
    let vhost = broker.vhost("conformance").await;
    let target = Target::parse(&vhost.uri).expect("the harness makes URIs");
    let profile = profile(&broker);
    let alone = Options {
        timeout_factor: PATIENT,
        chop: true,
        hurt: true,
        control: Some(Control::new(move |what, vhost| {
            operated.clone().operate(what, vhost)
        })),
        ..Options::default()
    };
    let first = checked(&target, &profile, &alone).await;
    // Without a timeout this check is only informational. 3.10 has no x-consumer-timeout.
    let timed_out = first["queue.quorum/consumer-timeout"].0 != Verdict::Informational;
    assert_eq!(timed_out, version != Version::V3_10);
    for _ in 1..runs {
        assert_eq!(checked(&target, &profile, &alone).await, first);
    }
    if runs > 1 {
        let beside = Options {
            timeout_factor: PATIENT,
            chop: true,
            ..Options::default()
        };
        let all = join_all((0..runs).map(|_| checked(&target, &profile, &beside))).await;
        assert!(all.windows(2).all(|two| two[0] == two[1]));
    }
    assert_nothing_is_left(&broker, &vhost.name).await;
}

#[tokio::test]
async fn v3_10_keeps_to_its_profile() {
    conforms(Version::V3_10, 1).await;
}

#[tokio::test]
async fn v4_0_keeps_to_its_profile() {
    conforms(Version::V4_0, 1).await;
}

#[tokio::test]
async fn v4_3_keeps_to_its_profile() {
    let runs: usize = match std::env::var("AMQP_CONFORMANCE").ok().as_deref() {
        None => 1,
        Some("long") => 2,
        Some(other) => panic!("AMQP_CONFORMANCE is {other}, not long"),
    };
    conforms(Version::V4_3, runs).await;
}
