//! Rates through the gateway and on a direct connection, and the gateway's CPU time and memory.
//!
//! `cargo bench -p amqp-gateway --bench rates` starts RabbitMQ 4.3, and prints a table. Linux only.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

#[path = "../tests/gateway/process.rs"]
mod process;

use std::time::{Duration, Instant};

use amqp_client::{Connection, Consume, Message, Outcome, QueueDeclare, QueueDelete};
use amqp_codec::{basic, short};
use amqp_tests::{Broker, RawClient, Version};
use bytes::Bytes;
use process::Gateway;

const ROUNDS: usize = 7;
/// The size of a body, and the number of messages in a round.
const SIZES: [(usize, usize); 3] = [(256, 60_000), (64 << 10, 4_000), (1 << 20, 250)];
const WORKLOADS: [Workload; 3] = [Workload::Publish, Workload::Consume, Workload::ConsumeNoAck];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Workload {
    Publish,
    Consume,
    ConsumeNoAck,
}

async fn fill(connection: &Connection, size: usize, count: usize) {
    let channel = connection.open_channel().await.unwrap();
    let channel = channel.confirm_select().await.unwrap();
    let body = Bytes::from(vec![7; size]);
    let mut confirms = Vec::new();
    for _ in 0..count {
        let message = Message::new(body.clone());
        confirms.push(channel.publish("", "rates", message).await.unwrap());
    }
    for confirm in confirms {
        assert_eq!(confirm.await, Outcome::Acked);
    }
}

/// Returns the seconds that the workload has taken, and those that the gateway has used meanwhile.
async fn run(
    uri: &str,
    gateway: &Gateway,
    workload: Workload,
    size: usize,
    count: usize,
) -> (f64, f64) {
    let connection = Connection::open(uri).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let queue = || QueueDeclare::new("rates").durable();
    channel.queue_declare(queue()).await.unwrap();
    if workload != Workload::Publish {
        fill(&connection, size, count).await;
    }

    let began = (Instant::now(), cpu_seconds(gateway));
    if workload == Workload::Publish {
        fill(&connection, size, count).await;
    } else {
        let mut consume = Consume::new("rates");
        if workload == Workload::ConsumeNoAck {
            consume = consume
                .no_ack()
                .budget(1 << 30, amqp_client::Overflow::CloseChannel);
        }
        let mut consumer = channel.consume(consume).await.unwrap();
        for _ in 0..count {
            let delivery = consumer.next().await.unwrap().unwrap();
            assert_eq!(delivery.body().len(), size);
            if workload == Workload::Consume {
                delivery.ack().unwrap();
            }
        }
    }
    let seconds = (
        began.0.elapsed().as_secs_f64(),
        cpu_seconds(gateway) - began.1,
    );

    channel.close().await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let left = channel
        .queue_delete(QueueDelete::new("rates"))
        .await
        .unwrap() as usize;
    assert_eq!(left, usize::from(workload == Workload::Publish) * count);
    connection.close().await.unwrap();
    seconds
}

fn cpu_seconds(gateway: &Gateway) -> f64 {
    let statistics = gateway.read("schedstat");
    let nanoseconds = statistics.split(' ').next().unwrap();
    nanoseconds.parse::<f64>().unwrap() / 1e9
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The peak memory of a new gateway whose only client consumes a backlog, and reads nothing.
async fn stalled_mib(broker: &str, consume: basic::Consume<'static>, count: usize) -> usize {
    let connection = Connection::open(broker).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let queue = QueueDeclare::new("rates").durable();
    channel.queue_declare(queue).await.unwrap();
    fill(&connection, 16 << 10, count).await;

    let gateway = Gateway::start(broker, &["--shared-names"]).await;
    let mut client = RawClient::open(gateway.address, "/").await;
    client.open_channel(1).await;
    client.send(1, consume).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let peak = gateway.peak_mib();
    channel
        .queue_delete(QueueDelete::new("rates"))
        .await
        .unwrap();
    peak
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let broker = Broker::start(Version::V4_3).await;
    let gateway = Gateway::start(&broker.uri(), &[]).await;

    println!(
        "| workload | bytes | direct, per second | through the gateway | ratio | CPU µs per message |"
    );
    println!("|---|--:|--:|--:|--:|--:|");
    for workload in WORKLOADS {
        for (size, count) in SIZES {
            let mut rounds = Vec::new();
            for _ in 0..ROUNDS {
                let (direct, _) = run(&broker.uri(), &gateway, workload, size, count).await;
                let (through, cpu) = run(&gateway.uri(), &gateway, workload, size, count).await;
                rounds.push((direct, through, cpu));
            }
            let direct = count as f64 / median(rounds.iter().map(|round| round.0));
            let through = count as f64 / median(rounds.iter().map(|round| round.1));
            let ratio = median(rounds.iter().map(|round| round.0 / round.1));
            let cpu = median(rounds.iter().map(|round| round.2)) * 1e6 / count as f64;
            println!(
                "| {workload:?} | {size} | {direct:.0} | {through:.0} | {ratio:.2} | {cpu:.1} |"
            );
        }
    }

    for (no_ack, count) in [
        (false, 3_000),
        (false, 30_000),
        (true, 3_000),
        (true, 30_000),
    ] {
        let consume = basic::Consume {
            queue: short!("rates"),
            no_ack,
            ..Default::default()
        };
        let peak = stalled_mib(&broker.uri(), consume, count).await;
        println!("a stalled consumer (no_ack: {no_ack}) of {count} messages of 16 KiB: {peak} MiB");
    }
}
