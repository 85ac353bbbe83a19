//! The ways to read a queue without a worker.

use std::time::Duration;

use amqp_client::prelude::*;
use amqp_codec::MethodId;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use tokio::time::Instant;

use crate::trial::{Trial, number, timed};

/// The default prefetch, so that one commit can take all that has arrived.
const MESSAGES_IN_COMMIT: usize = 100;

/// Gets and acks one message after the other.
pub(super) async fn get(trial: &Trial) -> Duration {
    trial.fill(&trial.queue).await;
    let time = timed(async {
        for _ in 0..trial.size {
            trial.client.get(&trial.queue).await.unwrap().unwrap().ack();
        }
    })
    .await;

    trial.expect_left(0).await;
    time
}

/// Asks an empty queue for a message, again and again.
pub(super) async fn poll_empty(trial: &Trial) -> Duration {
    let time = timed(async {
        for _ in 0..trial.size {
            assert!(trial.client.get(&trial.queue).await.unwrap().is_none());
        }
    })
    .await;

    // The queue does not change, so only the answers show that the broker was asked.
    assert!(trial.link.count(MethodId::BASIC_GET_EMPTY) >= trial.size);
    time
}

/// Asks for the length of the queue, again and again.
pub(super) async fn queue_length(trial: &Trial) -> Duration {
    trial.fill(&trial.queue).await;
    let time = timed(async {
        for _ in 0..trial.size {
            let length = trial.client.queue_length(&trial.queue).await.unwrap();
            assert_eq!(length, trial.size as u64);
        }
    })
    .await;

    assert!(trial.link.count(MethodId::QUEUE_DECLARE_OK) > trial.size);
    time
}

/// Subscribes, acks each message, and closes the client.
pub(super) async fn subscription(trial: &Trial) -> Duration {
    trial.fill(&trial.queue).await;
    let time = timed(read_and_close(trial, Consume::new(&trial.queue))).await;

    trial.expect_left(0).await;
    time
}

/// The same from the start of a stream. A stream keeps its messages, so the bodies are the result.
pub(super) async fn stream(trial: &Trial) -> Duration {
    trial.fill(&trial.queue).await;
    let consume = Consume::new(&trial.queue).stream_offset(StreamOffset::First);
    timed(read_and_close(trial, consume)).await
}

async fn read_and_close(trial: &Trial, consume: Consume) {
    let mut deliveries = trial.client.consume(consume).await.unwrap();
    for expected in 0..trial.size {
        let delivery = deliveries.next().await.unwrap();
        assert_eq!(number(delivery.body()), expected);
        delivery.ack();
    }
    trial.client.close().await.unwrap();
}

/// Starts many subscriptions at once.
pub(super) async fn subscriptions(trial: &Trial) -> Duration {
    let began = Instant::now();
    let starts = (0..trial.size).map(|_| trial.client.consume(Consume::new(&trial.queue)));
    let _subscriptions = try_join_all(starts).await.unwrap();
    let time = began.elapsed();

    trial.expect_consumers(&trial.queue, trial.size).await;
    time
}

/// Acks the messages in transactions.
pub(super) async fn consume_tx(trial: &Trial) -> Duration {
    commit_each(trial, |_| {}).await
}

/// Also publishes a message for each ack. For a quorum queue, the client uses confirms.
pub(super) async fn forward_tx(trial: &Trial) -> Duration {
    let target = trial.name("target");
    let topology = Topology::new().queue(trial.declaration(&target));
    trial.client.declare(topology).await.unwrap();
    let forward = |delivery: &mut TxDelivery| {
        let message = Message::new("forwarded");
        delivery.publish("", &target, message).unwrap();
    };
    let time = commit_each(trial, forward).await;

    trial.expect_length(&target, trial.size).await;
    time
}

async fn commit_each(trial: &Trial, handle: impl Fn(&mut TxDelivery)) -> Duration {
    trial.fill(&trial.queue).await;
    let began = Instant::now();
    let subscription = trial.client.consume_tx(Consume::new(&trial.queue));
    let deliveries = subscription.await.unwrap();
    let mut chunks = deliveries.ready_chunks(MESSAGES_IN_COMMIT);
    let mut left = trial.size;
    while left > 0 {
        let mut chunk = chunks.next().await.unwrap();
        left -= chunk.len();
        chunk.iter_mut().for_each(&handle);
        let acks = chunk.into_iter().map(|delivery| (delivery, Verdict::Ack));
        let committed = TxDelivery::commit_all(acks).await.unwrap();
        assert!(committed.returned.is_empty());
    }
    let time = began.elapsed();

    trial.expect_left(0).await;
    time
}
