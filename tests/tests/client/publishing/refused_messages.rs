//! The search for a message that the broker has refused without naming it, in virtual time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::{FailureReason, NotSentReason};
use amqp_client::{Client, ConnectOptions, Connection, Message, Publisher};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};
use tokio::time::{Instant, sleep};

use crate::support::*;

/// So long that the client's own delays hardly count.
const ROUND_TRIP: Duration = Duration::from_secs(1);
const MESSAGES: usize = 1000;
const POSITIONS: [usize; 3] = [0, 617, MESSAGES - 1];

#[tokio::test(start_paused = true)]
async fn a_publisher_finds_one_refused_message_among_a_thousand_in_few_round_trips() {
    for refused in POSITIONS {
        let (failures, stored) = search(Client::publisher, refused).await;
        assert!(failures.is_empty(), "{failures:?}");
        let others = (0..MESSAGES).filter(|number| *number != refused);
        assert_eq!(BTreeSet::from_iter(stored), others.collect());
    }
}

#[tokio::test(start_paused = true)]
async fn an_ordered_publisher_finds_one_refused_message_among_a_thousand_in_few_round_trips() {
    for refused in POSITIONS {
        let (failures, mut stored) = search(|client| client.publisher().ordered(), refused).await;
        let mut seen = BTreeSet::new();
        stored.retain(|number| seen.insert(*number));
        assert_eq!(stored, Vec::from_iter(0..refused));
        assert_eq!(failures.len(), MESSAGES - refused - 1);
        for (number, reason) in failures {
            let is_stopped = matches!(
                reason,
                FailureReason::Unknown(_) | FailureReason::NotSent(NotSentReason::EarlierFailed)
            );
            assert!(number > refused && is_stopped, "{number}: {reason}");
        }
    }
}

/// Publishes all messages at once. Returns the failures of the good ones, and all copies that
/// the queue has.
async fn search(
    publisher_of: fn(&Client) -> Publisher,
    refused: usize,
) -> (Vec<(usize, FailureReason)>, Vec<usize>) {
    let broker = Arc::new(Broker::start().await.unwrap());
    broker.queue("work").declare();
    // As on RabbitMQ, the close overtakes the confirms that wait for the disk.
    broker.on_publish("work").delay(ROUND_TRIP / 100).always();
    let client = far_from(broker.clone()).await;
    let publisher = publisher_of(&client).deadline(10_000 * ROUND_TRIP);
    let publish = |number: usize| {
        let message = Message::new(number.to_string());
        let message = match number == refused {
            true => message.header("CC", "not an array"),
            false => message,
        };
        publisher.publish("", "work", message)
    };
    let began = Instant::now();
    let mut results = Vec::from_iter((0..).zip(join_all((0..MESSAGES).map(publish)).await));
    let round_trips = began.elapsed().div_duration_f64(ROUND_TRIP);
    let messages = broker.queue("work").messages();
    println!(
        "{refused}: {round_trips:.0} round trips, {} copies",
        messages.len()
    );
    assert!(round_trips < 50.0, "{round_trips} for message {refused}");
    let reason = results.remove(refused).1.unwrap_err().reason;
    assert!(matches!(reason, FailureReason::Invalid(_)), "{reason}");

    let failures = results
        .into_iter()
        .filter_map(|(number, result)| Some((number, result.err()?.reason)));
    let copies = messages
        .iter()
        .map(|message| String::from_utf8_lossy(message.body()).parse().unwrap());
    (failures.collect(), copies.collect())
}

/// A client that gets the broker's answers once in each round trip.
async fn far_from(broker: Arc<Broker>) -> Client {
    const BUFFER: usize = 1 << 20;
    let options = quick(ConnectOptions::new()).open_with(move |options| {
        let ((client_end, near), (far, broker_end)) = (duplex(BUFFER), duplex(BUFFER));
        broker.serve(broker_end);
        let (mut from_client, mut to_client) = split(near);
        let (mut from_broker, mut to_broker) = split(far);
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_broker).await });
        tokio::spawn(async move {
            let mut answers = vec![0; BUFFER];
            while let Ok(length @ 1..) = from_broker.read(&mut answers).await
                && to_client.write_all(&answers[..length]).await.is_ok()
            {
                sleep(ROUND_TRIP).await;
            }
        });
        Connection::open_over(client_end, options)
    });
    connect(options).await
}
