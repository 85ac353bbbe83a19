//! Many actors on one `Connection`, beside a bystander that makes no mistakes.

mod actor;
mod bystander;
mod consuming;
mod declaring;
mod ending;
mod publishing;
mod removals;
mod session;
mod settling;
mod steps;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::{Connection, Error};
use fastrand::Rng;
use futures_util::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::queues::{Kind, Queue};
use crate::seed::Seed;
use actor::Actor;
use bystander::Bystander;
use removals::Removals;
use steps::Mix;

pub(crate) async fn run(seed: Arc<Seed>, mut rng: Rng) -> Option<()> {
    let Seed {
        operator, verdict, ..
    } = &*seed;
    let echo = verdict
        .require(0, "the operator", operator.prepare())
        .await?;
    let (is_over, removals) = (Cell::new(false), Arc::default());
    let operator = operator.run(rng.fork(), verdict, || is_over.get());
    let actors = async {
        act(seed.clone(), &removals, rng).await;
        is_over.set(true);
    };
    tokio::select! {
        _ = async { tokio::join!(operator, actors) } => {}
        Err(error) = echo => verdict.call_failed(0, "the operator", &error),
    }
    removals.check(&seed).await;
    Some(())
}

async fn act(seed: Arc<Seed>, removals: &Arc<Removals>, mut rng: Rng) -> Option<()> {
    let verdict = &seed.verdict;
    let channel_max = rng.choice([2, 4, 8, 2047, 2047]).unwrap();
    let options = seed.options.clone().channel_max(channel_max);
    let options = options.frame_max(rng.choice([8192, 131_072]).unwrap());
    let connection = verdict
        .require(0, "connecting", Connection::open(options))
        .await?;
    let bystander = Bystander::start(&seed, &connection);
    let mut bystander = verdict.require(0, "the bystander", bystander).await?;

    let mix = Mix::random(&mut rng);
    let mut actors = JoinSet::new();
    for _ in 0..rng.u16(4..=12).min(channel_max) {
        actors.spawn(Actor::new(&seed, &connection, removals, &mix, rng.fork()).run());
    }
    while !actors.is_empty() {
        sleep(Duration::from_millis(10)).await;
        while let Some(ended) = actors.try_join_next() {
            ended.unwrap();
        }
        verdict
            .require(bystander.number(), "the bystander", bystander.round_trip())
            .await?;
    }
    drop(bystander);

    let reopen = reopen_channels(&connection, channel_max);
    verdict
        .require(0, "the return of all channel numbers", reopen)
        .await?;
    let close = close_while_publishing(&seed, &connection, rng);
    verdict.require(0, "closing the connection", close).await
}

async fn reopen_channels(connection: &Connection, channel_max: u16) -> Result<(), Error> {
    while connection.open_channels() > 0 {
        sleep(Duration::from_millis(2)).await;
    }
    let channels = (0..channel_max.min(8)).map(|_| actor::open_channel(connection));
    try_join_all(channels).await.map(drop)
}

/// The close must wait for a commit or a confirm that is under way.
async fn close_while_publishing(
    seed: &Seed,
    connection: &Connection,
    mut rng: Rng,
) -> Result<(), Error> {
    let queue = Queue::private(Kind::Classic);
    seed.operator.declare(&queue).await?;
    let (id, message) = seed.ledger.message(&queue, 16);
    let channel = actor::open_channel(connection).await?;
    if rng.bool() {
        let channel = channel.confirm_select().await?;
        let confirm = channel
            .publish("", &queue.name, message.persistent())
            .await?;
        connection.close().await?;
        return seed.ledger.outcome(id, confirm.await);
    }
    let mut channel = channel.tx_select().await?;
    channel
        .publish("", &queue.name, message.persistent())
        .await?;
    let (committed, closed) = tokio::join!(channel.commit(), connection.close());
    drop(committed?);
    seed.ledger.confirm(id);
    closed
}
