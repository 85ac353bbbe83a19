//! Putting messages back into the queue.

use std::time::Duration;

use amqp_client::prelude::*;

use crate::trial::{Trial, number, timed};

pub(super) async fn parked(trial: &Trial) -> Duration {
    let parked = fill_source(trial, "parked").await;
    let time = timed(async {
        let moved = trial.client.replay_parked(&trial.queue).await.unwrap();
        assert_eq!(moved, trial.size as u64);
    })
    .await;

    trial.expect_left(trial.size).await;
    trial.expect_length(&parked, 0).await;
    time
}

/// Moves every second message, and leaves the others.
pub(super) async fn filtered(trial: &Trial) -> Duration {
    let dead = fill_source(trial, "dead").await;
    let half = trial.size / 2;
    let time = timed(async {
        let replay = trial.client.replay(&dead, &trial.queue, |message| {
            number(message.body()) % 2 == 1
        });
        assert_eq!(replay.await.unwrap(), half as u64);
    })
    .await;

    trial.expect_left(half).await;
    trial.expect_length(&dead, trial.size - half).await;
    time
}

/// The queue is not in the topology of the client under test, as in an operator's tool.
async fn fill_source(trial: &Trial, suffix: &str) -> String {
    // A replay declares this exchange.
    trial.name("retry.100");
    let source = trial.name(suffix);
    let topology = Topology::new().queue(trial.declaration(&source));
    trial.near.declare(topology).await.unwrap();
    trial.fill(&source).await;
    source
}
