//! `amqp-conformance compare` finds no difference between the broker in memory and live RabbitMQ,
//! apart from the bugs of RabbitMQ in the files beside this one. Nor does `upgrade-check`. At the
//! end, both brokers are restarted, and must keep the same.
//!
//! | variable | meaning |
//! |---|---|
//! | `AMQP_RABBITMQ=4.4` | the test of 4.3 compares an installed 4.4 with the imitation of 4.4 |
//! | `AMQP_DIFFERENTIAL_SEEDS=0..2000` | the seeds; `17` is one seed |
//! | `AMQP_DIFFERENTIAL_KEEP_SECONDS=3600` | afterwards, prints the address of the node and keeps it running |
//! | `AMQP_DIFFERENTIAL_NODE=127.0.0.1:5672` | uses this running node; run only the test of its version |
#![allow(clippy::unwrap_used, reason = "tests")]

mod restart;

use std::net::SocketAddr;
use std::ops::Range;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use amqp_broker::Version as Like;
use amqp_client::Connection;
use amqp_conformance::cli::{self, Arguments};
use amqp_tests::{Broker, Version};
use clap::Parser as _;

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

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/differential");

async fn run(command: &str, address: SocketAddr, like: Like, options: &[String]) -> ExitCode {
    let url = format!("amqp://guest:guest@{address}");
    let like = format!("--like={like}");
    let words = [
        "amqp-conformance",
        command,
        &url,
        &like,
        "--timeout-factor=2",
    ];
    let arguments =
        Arguments::parse_from(words.into_iter().chain(options.iter().map(String::as_str)));

    let mut report = Vec::new();
    let status = cli::main(arguments, None, &mut report).await;
    eprintln!("{}", String::from_utf8_lossy(&report));
    status
}

async fn compare(address: SocketAddr, like: Like) -> ExitCode {
    let seeds = seeds();
    assert!(!seeds.is_empty(), "AMQP_DIFFERENTIAL_SEEDS has no seed");
    let options = [
        format!("--seed={}", seeds.start),
        format!("--sequences={}", seeds.end - seeds.start),
        format!("--accept={FOLDER}/rabbitmq-{like}.txt"),
    ];
    run("compare", address, like, &options).await
}

/// The imitation of the node's own series if there is one, and else that of the version which the
/// node stands in for.
async fn imitation_of(node: SocketAddr, version: Version) -> Like {
    let connection = Connection::open(format!("amqp://{node}")).await.unwrap();
    let release = connection
        .server()
        .properties
        .get_str("version")
        .unwrap()
        .to_owned();
    connection.close().await.unwrap();

    let series = Vec::from_iter(release.split('.').take(2)).join(".");
    series
        .parse()
        .or_else(|_| version.to_string().parse())
        .unwrap()
}

async fn agrees_with(version: Version) {
    let (other, node) = match variable("NODE") {
        Some(address) => (address, None),
        None => {
            let quiet = "log.connection.level = critical\nlog.channel.level = critical\nlog.queue.level = critical";
            let node = Broker::builder(version).config(quiet).start().await;
            (node.address(), Some(node))
        }
    };
    let like = imitation_of(other, version).await;
    let status = compare(other, like).await;
    if let Some(seconds) = variable("KEEP_SECONDS") {
        eprintln!("AMQP_DIFFERENTIAL_NODE={other}");
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }
    assert!(
        status == ExitCode::SUCCESS,
        "the broker in memory differs from RabbitMQ {like}"
    );
    let queues = [
        format!("--definitions={FOLDER}/queues.json"),
        format!("--accept={FOLDER}/upgrade.txt"),
    ];
    assert!(run("upgrade-check", other, like, &queues).await == ExitCode::SUCCESS);

    if let Some(node) = node {
        let memory = amqp_broker::Broker::builder().version(like);
        let memory = memory.start().await.unwrap();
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
