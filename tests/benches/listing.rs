//! How long it takes to list a quorum queue whose messages need no copy, on private RabbitMQ nodes.
//!
//! `cargo bench -p amqp-tests --bench listing` prints the figures, and fails if one misses its target.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use amqp_client::{Client, Connection, Consume, Message, Topology};
use amqp_tests::{Broker, Version};

const SHORT: u16 = 1500;
const LONG: u16 = 15_000;
const ROUNDS: usize = 5;

/// The long listing may take so many times as long as the short one, and as the consumer.
const MOST_GROWTH: f64 = 15.0;
const MOST_OVER_CONSUMER: f64 = 3.0;

#[derive(Clone, Copy)]
enum Way {
    Listing,
    /// One consumer holds all messages, and the close of its connection requeues them.
    Consumer,
}

async fn time(uri: &str, way: Way, count: u16) -> Duration {
    let client = Client::connect(uri).await.unwrap();
    let queue = format!("listing-{}", rand::random::<u64>());
    let dead = format!("{queue}.dead");
    let topology = Topology::new().work_queue(&queue);
    client.declare(topology.clone()).await.unwrap();
    let mut batch = client.publisher().batch();
    for _ in 0..count {
        batch.add("", &dead, Message::new(vec![b'x'; 256]));
    }
    assert!(batch.finish().await.iter().all(Result::is_ok));

    let began = Instant::now();
    let seen = match way {
        Way::Listing => list(&client, &dead, &queue).await,
        Way::Consumer => hold_all(uri, &dead, count).await,
    };
    let time = began.elapsed();
    assert_eq!(seen, usize::from(count));

    client.delete(topology).await.unwrap();
    client.close().await.unwrap();
    time
}

async fn list(client: &Client, from: &str, to: &str) -> usize {
    let mut seen = 0;
    let listing = client.replay(from, to, |_| {
        seen += 1;
        false
    });
    listing.await.unwrap();
    seen
}

async fn hold_all(uri: &str, queue: &str, count: u16) -> usize {
    let connection = Connection::open(uri).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let consume = Consume::new(queue).prefetch(count);
    let mut consumer = channel.consume(consume).await.unwrap();
    let mut held = Vec::new();
    for _ in 0..count {
        held.push(consumer.next().await.unwrap().unwrap());
    }
    connection.close().await.unwrap();
    held.len()
}

#[tokio::main]
async fn main() -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for version in [Version::V4_3, Version::V4_0] {
        let node = Broker::start(version).await;
        let cases = [
            (Way::Listing, SHORT),
            (Way::Listing, LONG),
            (Way::Consumer, LONG),
        ];
        let mut times = cases.map(|_| Vec::new());
        for _ in 0..ROUNDS {
            for ((way, count), times) in cases.into_iter().zip(&mut times) {
                times.push(time(&node.uri(), way, count).await);
            }
        }

        let [short, long, consumer] = times.map(|mut times| {
            times.sort();
            times[ROUNDS / 2]
        });
        let growth = long.div_duration_f64(short);
        let over_consumer = long.div_duration_f64(consumer);
        println!(
            "RabbitMQ {version}: listing {SHORT} takes {short:.2?}, and {LONG} take {long:.2?} \
             ({growth:.1} times as long). A consumer takes {consumer:.2?} ({over_consumer:.1} times)"
        );
        if growth > MOST_GROWTH || over_consumer > MOST_OVER_CONSUMER {
            println!("The targets are {MOST_GROWTH} and {MOST_OVER_CONSUMER} times.");
            code = ExitCode::FAILURE;
        }
    }
    code
}
