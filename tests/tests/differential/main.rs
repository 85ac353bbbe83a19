//! Seeded random sequences of methods give the same results on the broker in memory and on live RabbitMQ.
//!
//! A sequence is played in memory first. On RabbitMQ, each step then waits until the same has been seen. A sequence
//! that differs is repeated slowly, twice, before it counts. In the report, `quorum0=2/1` is a queue with two ready
//! messages and one consumer. At the end, both brokers are restarted, and must keep the same.
//!
//! | variable | meaning |
//! |---|---|
//! | `AMQP_DIFFERENTIAL_SEEDS=0..2000` | the seeds; `17` is one seed |
//! | `AMQP_DIFFERENTIAL_SHRINK=8` | for how many kinds of difference the example is shrunk |
//! | `AMQP_DIFFERENTIAL_KEEP_SECONDS=3600` | afterwards, prints the address of the node and keeps it running |
//! | `AMQP_DIFFERENTIAL_NODE=127.0.0.1:5672` | uses this running node; run only the test of its version |
#![allow(clippy::unwrap_used, reason = "tests")]

mod client;
mod compare;
mod dice;
mod play;
mod queues;
mod restart;
mod seen;
mod sequence;
mod working;

use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use amqp_tests::{Broker, Version};

use compare::Pair;

fn variable<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(format!("AMQP_DIFFERENTIAL_{name}")).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("AMQP_DIFFERENTIAL_{name} cannot be {text:?}")),
    )
}

fn seeds() -> Range<u64> {
    let text = variable("SEEDS").unwrap_or("0..12".to_owned());
    let number = |text: &str| {
        text.parse::<u64>()
            .expect("AMQP_DIFFERENTIAL_SEEDS is FROM..TO, or one seed")
    };
    match text.split_once("..") {
        Some((from, to)) => number(from)..number(to),
        None => number(&text)..number(&text) + 1,
    }
}

async fn agrees_with(version: Version) {
    let seeds = seeds();
    assert!(!seeds.is_empty(), "AMQP_DIFFERENTIAL_SEEDS has no seed");
    let (other, node) = match variable("NODE") {
        Some(address) => (address, None),
        None => {
            let quiet = "log.connection.level = critical\nlog.channel.level = critical\nlog.queue.level = critical";
            let node = Broker::builder(version).config(quiet).start().await;
            (node.address(), Some(node))
        }
    };
    let report = Pair { version, other }
        .compare(seeds, variable("SHRINK").unwrap_or(8))
        .await;
    eprintln!("{report}");
    if let Some(seconds) = variable("KEEP_SECONDS") {
        eprintln!("AMQP_DIFFERENTIAL_NODE={other}");
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }
    assert!(
        report.differences.is_empty(),
        "the broker in memory differs from RabbitMQ {version}"
    );
    if let Some(node) = node {
        let memory = compare::in_memory(version).await;
        let both = async {
            let in_memory =
                restart::survivors(memory.address(), version, async { memory.restart() }).await;
            (
                in_memory,
                restart::survivors(other, version, node.restart()).await,
            )
        };
        let (in_memory, live) = tokio::time::timeout(Duration::from_secs(300), both)
            .await
            .unwrap();
        assert_eq!(in_memory, live, "after a restart");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_broker_in_memory_agrees_with_v4_0() {
    agrees_with(Version::V4_0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_broker_in_memory_agrees_with_v4_3() {
    agrees_with(Version::V4_3).await;
}

#[tokio::test]
async fn a_nack_is_noticed_and_its_sequence_is_shrunk() {
    let version = Version::V4_0;
    let other = compare::in_memory(version).await;
    let pair = Pair {
        version,
        other: other.address(),
    };
    let report = pair.compare(0..2, 0).await;
    assert!(
        report.differences.is_empty() && report.deliveries > 0,
        "{report}"
    );

    other.on_publish(None).nack().always();
    let report = pair.compare(0..1, 1).await;
    let difference = &report
        .differences
        .get("basic.publish, ch: ack / nack")
        .unwrap_or_else(|| panic!("{report}"))[0];
    assert!(difference.record.len() <= 2, "{report}");
}
