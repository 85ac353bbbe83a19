//! Random lawful calls on a real RabbitMQ, to meet the orders of frames that our imitations of it
//! lack. README.md in this folder lists the checks.
//!
//! The actors in [`channels`] use `Connection` and `Channel`, and those in [`client`] use `Client`.
//! [`cluster`] runs the latter on three nodes. The other modules serve all of them.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

mod actors;
mod audit;
mod channels;
mod client;
mod cluster;
mod frames;
mod ledger;
mod node;
mod operator;
mod outage;
mod queues;
mod seed;
mod set_aside;
mod summary;
mod verdict;

use std::ops::Range;
use std::time::{Duration, Instant};

use amqp_tests::Version;

use actors::Actors;
use summary::Summary;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_calls_on_v3_10() {
    run(Version::V3_10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_calls_on_v4_0() {
    run(Version::V4_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_calls_on_v4_3() {
    run(Version::V4_3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outages_in_a_cluster_of_v4_0() {
    run_on_cluster(Version::V4_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outages_in_a_cluster_of_v4_3() {
    run_on_cluster(Version::V4_3).await;
}

async fn run_on_cluster(version: Version) {
    let duration = Duration::from_secs(variable("AMQP_CLUSTER_SECONDS").unwrap_or(0));
    cluster::run(version, duration, seeds()).await;
}

async fn run(version: Version) {
    let duration = Duration::from_secs(variable("AMQP_WORKLOAD_SECONDS").unwrap_or(15));
    let broker = node::start(version).await;
    let kinds = Actors::chosen();
    let mut summaries = Vec::new();
    let mut end = Instant::now();
    for &actors in &kinds {
        // The kinds share the time, so what one overruns is taken from the next.
        end += duration.div_f64(kinds.len() as f64);
        let mut summary = Summary::new(actors.shares());
        for number in seeds() {
            if Instant::now() >= end && !summary.needs_more_seeds() {
                break;
            }
            let seed = seed::run(&broker, number, |seed, rng| actors.run(seed, rng)).await;
            summary.add(&format!("AMQP_WORKLOAD_ACTORS={} ", actors.name()), &seed);
        }
        println!("{version:?}, {}: {summary}", actors.name());
        summaries.push(summary);
    }
    summaries.iter().for_each(Summary::check);
    // A 541 does not tell its cause, and the client can avoid this one.
    assert!(
        !broker.log().contains("not supported by stream queues"),
        "the client has requeued a delivery of a stream"
    );
}

/// The seeds in their order. A run ends when they are used up, or its time is.
fn seeds() -> Box<dyn Iterator<Item = u64>> {
    if let Some(chosen) = variable("AMQP_WORKLOAD_SEED") {
        return Box::new(std::iter::repeat(chosen));
    }
    let Ok(range) = std::env::var("AMQP_WORKLOAD_SEEDS") else {
        return Box::new(0..);
    };
    let range = range
        .split_once("..")
        .and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?))
        .filter(|range: &Range<u64>| !range.is_empty());
    Box::new(range.expect("AMQP_WORKLOAD_SEEDS is FROM..TO, with at least one seed"))
}

fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?.parse();
    Some(value.unwrap_or_else(|_| panic!("{name} is not a number")))
}
