//! Rates through the gateway and on a direct connection, and the gateway's CPU time and memory.
//!
//! `cargo bench -p amqp-gateway --bench rates` starts RabbitMQ 4.3, and prints a table. Linux only.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

#[path = "../../tests/gateway/process.rs"]
mod process;
mod wire;

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use amqp_codec::{MethodId, basic, confirm, content, queue, short};
use amqp_tests::{Broker, Version};
use process::Gateway;
use wire::Wire;

const ROUNDS: usize = 7;
/// How many messages a publisher writes at once.
const BATCH: usize = 20;
/// Each with the size of a body, and the number of messages in a round.
const WORKLOADS: [(Workload, usize, usize); 3] = [
    (Workload::Stream, 256, 40_000),
    (Workload::Stream, 64 << 10, 4_000),
    (Workload::ShortLived, 256, 500),
];

#[derive(Debug, Clone, Copy)]
enum Workload {
    /// One client publishes to another, without confirms or acks.
    Stream,
    /// Each message has a client of its own, which waits for the confirm.
    ShortLived,
}

fn message(size: usize) -> Vec<u8> {
    let publish = basic::Publish {
        routing_key: short!("rates"),
        ..Default::default()
    };
    let (properties, body, mut bytes) = (basic::Properties::EMPTY, vec![7; size], Vec::new());
    content::encode(1, &publish, &properties, &body, 131_072, &mut bytes).unwrap();
    bytes
}

fn publish(address: SocketAddr, size: usize, count: usize) {
    let (mut publisher, batch) = (Wire::open(address), message(size).repeat(BATCH));
    for _ in 0..count / BATCH {
        publisher.write(&batch);
    }
    publisher.close();
}

fn consumer(address: SocketAddr) -> Wire {
    let mut consumer = Wire::open(address);
    let consume = basic::Consume {
        queue: short!("rates"),
        no_ack: true,
        ..Default::default()
    };
    consumer.call(1, consume);
    consumer
}

/// Runs `work` while a new queue exists.
fn with_queue<T>(broker: SocketAddr, work: impl FnOnce() -> T) -> T {
    let mut owner = Wire::open(broker);
    let declare = queue::Declare {
        queue: short!("rates"),
        durable: true,
        ..Default::default()
    };
    owner.call(1, declare);
    let result = work();
    // An empty name stands for the queue that was declared last.
    owner.call(1, queue::Delete::default());
    owner.close();
    result
}

/// Returns the seconds that the workload has taken.
fn run(address: SocketAddr, workload: Workload, size: usize, count: usize) -> f64 {
    let began = Instant::now();
    match workload {
        Workload::Stream => {
            let mut consumer = consumer(address);
            let publisher = thread::spawn(move || publish(address, size, count));
            for _ in 0..count {
                consumer.skip_to(MethodId::BASIC_DELIVER);
            }
            publisher.join().unwrap();
            consumer.close();
        }
        Workload::ShortLived => {
            for _ in 0..count {
                let mut client = Wire::open(address);
                client.call(1, confirm::Select::default());
                client.write(&message(size));
                client.skip_to(MethodId::BASIC_ACK);
                client.close();
            }
        }
    }
    began.elapsed().as_secs_f64()
}

fn cpu_seconds(gateway: &Gateway) -> f64 {
    let statistics = gateway.read("schedstat");
    let nanoseconds = statistics.split(' ').next().unwrap();
    nanoseconds.parse::<f64>().unwrap() / 1e9
}

fn median(mut values: [f64; ROUNDS]) -> f64 {
    values.sort_by(f64::total_cmp);
    values[ROUNDS / 2]
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let node = Broker::start(Version::V4_3).await;
    let broker = node.address();
    let gateway = Gateway::start(broker, &[]).await;

    println!(
        "| workload | bytes | direct, per second | ratio | of each pair | CPU µs per message |"
    );
    println!("|---|--:|--:|--:|---|--:|");
    for (workload, size, count) in WORKLOADS {
        let time = |address| with_queue(broker, || run(address, workload, size, count));
        let cpu_before = cpu_seconds(&gateway);
        let pairs = [(); ROUNDS].map(|()| (time(broker), time(gateway.address)));
        let cpu = (cpu_seconds(&gateway) - cpu_before) * 1e6 / (ROUNDS * count) as f64;
        let rate = count as f64 / median(pairs.map(|(direct, _)| direct));
        let ratios = pairs.map(|(direct, through)| direct / through);
        let ratio = median(ratios);
        println!("| {workload:?} | {size} | {rate:.0} | {ratio:.2} | {ratios:.2?} | {cpu:.1} |");
    }

    for count in [3_000, 30_000] {
        let gateway = Gateway::start(broker, &[]).await;
        let peak = with_queue(broker, || {
            publish(broker, 16 << 10, count);
            let _stalled = consumer(gateway.address);
            thread::sleep(Duration::from_secs(3));
            gateway.peak_mib()
        });
        println!("a stalled consumer of {count} messages of 16 KiB: {peak} MiB");
    }
}
