//! The ways to publish.

use std::time::Duration;

use amqp_client::prelude::*;
use futures_util::{StreamExt, stream};

use crate::trial::{Trial, timed};

const IN_FLIGHT: usize = 500;

/// Connects, declares a queue that exists, publishes all messages at once, and closes.
pub(super) async fn short_lived(trial: &Trial) -> Duration {
    let topology = Topology::new().queue(trial.declaration(&trial.queue));
    let time = timed(async {
        let client = Client::connect(trial.link.uri("%2f")).await.unwrap();
        client.declare(topology).await.unwrap();
        publish_all(trial, &client.publisher()).await;
        client.close().await.unwrap();
    })
    .await;

    trial.expect_left(trial.size).await;
    time
}

/// Keeps [`IN_FLIGHT`] publishes going.
pub(super) async fn publish(trial: &Trial, publisher: Publisher) -> Duration {
    let time = timed(publish_all(trial, &publisher)).await;

    trial.expect_left(trial.size).await;
    time
}

async fn publish_all(trial: &Trial, publisher: &Publisher) {
    stream::iter(trial.messages())
        .map(|message| publisher.publish("", &trial.queue, message))
        .buffer_unordered(IN_FLIGHT)
        .for_each(async |outcome| drop(outcome.unwrap()))
        .await;
}

/// Publishes all messages in one `Batch`.
pub(super) async fn batch(trial: &Trial) -> Duration {
    let mut batch = trial.client.publisher().batch();
    for message in trial.messages() {
        batch.add("", &trial.queue, message);
    }
    let time = timed(async { assert!(batch.finish().await.iter().all(Result::is_ok)) }).await;

    trial.expect_left(trial.size).await;
    time
}

/// Publishes without confirms, and closes the client.
pub(super) async fn fire_and_forget(trial: &Trial) -> Duration {
    let publisher = trial.client.fire_and_forget();
    let time = timed(async {
        for message in trial.messages() {
            publisher.publish("", &trial.queue, message).await.unwrap();
        }
        trial.client.close().await.unwrap();
    })
    .await;

    trial.expect_left(trial.size).await;
    time
}

/// Commits each message in a new `Transaction`.
pub(super) async fn transactions(trial: &Trial) -> Duration {
    let time = timed(async {
        for message in trial.messages() {
            commit_all(trial, [message]).await;
        }
    })
    .await;

    trial.expect_left(trial.size).await;
    time
}

/// Commits all messages in one `Transaction`. For a quorum queue, the client uses confirms.
pub(super) async fn commit(trial: &Trial) -> Duration {
    let time = timed(commit_all(trial, trial.messages())).await;

    trial.expect_left(trial.size).await;
    time
}

async fn commit_all(trial: &Trial, messages: impl IntoIterator<Item = Message>) {
    let mut transaction = trial.client.transaction();
    for message in messages {
        let published = transaction.publish("", &trial.queue, message);
        published.await.unwrap();
    }
    assert!(transaction.commit().await.unwrap().returned.is_empty());
}
