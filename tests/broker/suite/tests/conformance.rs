//! In each version, the broker in memory keeps to the profile of that RabbitMQ, but for the differences listed here.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::rc::Rc;
use std::sync::Arc;

use amqp_broker::{Broker, Version};
use amqp_conformance::control::Control;
use amqp_conformance::profile::Deviation;
use amqp_conformance::runner::{self, Options};
use amqp_conformance::{Profile, Target, Verdict, checks, report};

/// Most of these send what no working client sends, and RabbitMQ answers with a crash or another code than the
/// specification's. The broker in memory passes them.
const PASSES: &[&str] = &[
    "channel.close/open-before-close-ok-ignored",
    "field-table/arguments-of-unknown-type-refused",
    "field-table/array-beyond-the-table-refused",
    "field-table/key-without-value-refused",
    "field-table/string-beyond-the-table-refused",
    "field-table/unknown-type-refused",
    "field-table/value-cut-off-refused",
    "framing/body-on-channel-0",
    "framing/frame-above-frame-max",
    "framing/header-on-channel-0",
    "framing/heartbeat-on-channel-1",
    "framing/unknown-class",
    "framing/unknown-method",
    "handshake/channel-before-open",
    "handshake/server-properties-named",
    "handshake/tune-ok-twice",
    "limits/reply-text-about-255-octets-of-utf-8",
    "properties/flag-without-value-refused",
    "properties/octets-after-the-last-refused",
    "properties/string-beyond-the-frame-refused",
    "properties/table-beyond-the-frame-refused",
];

/// A check, and what is found instead.
type Differences = &'static [(&'static str, &'static str)];

/// The field type `U` is unknown, as in RabbitMQ, but that is a syntax error and no crash.
const DIFFERS: Differences = &[(
    "field-table/signed-16-by-the-grammar",
    "connection.close 502",
)];

/// The profile of 4.3 is that of a node which permits transient queues. The broker in memory refuses them, as a node
/// with the default settings does.
#[rustfmt::skip]
const NO_TRANSIENT_QUEUES: Differences = &[
    ("queue.arguments/expires-deletes-an-unused-queue", "connection.close 541"),
    ("queue.arguments/quorum-exclusive-refused", "connection.close 541"),
    ("queue.declare/auto-delete-goes-with-last-consumer", "connection.close 541"),
    ("queue.declare/auto-delete-goes-with-the-channel-of-its-consumer", "connection.close 541"),
    ("queue.quorum/flags-refused", "1. declare transient -> connection.close 541"),
    ("queue.stream/flags-refused", "1. declare transient -> connection.close 541"),
];

#[tokio::test]
async fn behaves_like_4_0() {
    // 4.0 does not know a timeout for one consumer.
    let untimed = ["queue.quorum/timeout-of-one-consumer"];
    keeps_to(
        &profile("rabbitmq-4.0", &[DIFFERS]),
        Version::V4_0,
        &untimed,
    )
    .await;
}

#[tokio::test]
async fn behaves_like_4_3() {
    let profile = profile("rabbitmq-4.3", &[DIFFERS, NO_TRANSIENT_QUEUES]);
    keeps_to(&profile, Version::V4_3, &[]).await;
}

/// A check of a consumer timeout is informational if no timeout comes. That may happen only to the `untimed`.
async fn keeps_to(profile: &Profile, version: Version, untimed: &[&str]) {
    let broker = Arc::new(Broker::builder().version(version).start().await.unwrap());
    let target = Target::parse(&broker.url()).unwrap();
    let options = Options {
        hurt: true,
        control: Some(operator(Arc::clone(&broker))),
        ..Options::default()
    };
    let all = checks::all().into_iter().map(Rc::new).collect();
    let found = runner::run(all, &target, Some(profile), &options, |_| {}).await;
    let results = found.results.iter();
    let failures = results.clone().filter(|it| it.verdict.fails(true));
    let failures: Vec<String> = failures.map(report::failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let informational = results.filter(|it| it.verdict == Verdict::Informational);
    let names = informational.map(|it| it.check.as_str());
    let of_timeouts = |name: &&str| name.starts_with("queue.") && name.contains("timeout");
    assert_eq!(names.filter(of_timeouts).collect::<Vec<_>>(), untimed);
}

/// RabbitMQ's own profile with the listed differences.
fn profile(rabbitmq: &str, differences: &[Differences]) -> Profile {
    let differences = differences.concat();
    let theirs = Profile::load(rabbitmq, &checks::all()).unwrap();
    let shared = theirs.deviations().iter().filter(|it| {
        let check = it.check.as_str();
        !PASSES.contains(&check) && differences.iter().all(|(listed, _)| *listed != check)
    });
    let own = differences.iter().map(|&(check, instead)| Deviation {
        check: check.to_owned(),
        instead: vec![instead.to_owned()],
        reason: "differs by design".to_owned(),
    });
    Profile::new(
        "amqp-broker".to_owned(),
        shared.cloned().chain(own).collect(),
    )
}

/// Does to the broker what checks ask an operator for.
fn operator(broker: Arc<Broker>) -> Control {
    Control::new(move |what, _| {
        let broker = Arc::clone(&broker);
        async move {
            match what.as_str() {
                "raise-alarm" => broker.block("low on memory"),
                "clear-alarm" => broker.unblock(),
                "close-connections" => {
                    for client in broker.clients() {
                        client.close(
                            amqp_codec::ReplyCode::CONNECTION_FORCED,
                            "closed by the operator",
                        );
                    }
                }
                _ => return Err(format!("{what} is unknown")),
            }
            Ok(())
        }
    })
}
