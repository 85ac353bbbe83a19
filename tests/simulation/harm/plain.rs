//! The same logic on `Connection`, written with care but without any protection.
//!
//! The program has one channel and at most one consumer, and ends when either does.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::codec::ReplyCode;
use amqp_client::{Channel, Consume, Consumer, Delivery};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::Result;
use crate::operator::id_of;
use crate::process::{Failure, POLL_INTERVAL, Process};
use crate::scene::Scene;
use crate::words::{Interface, Stated};
use crate::world::{BATCH_WAIT, PREFETCH, World};

/// How long a consumer waits before it tries its database again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The first of the worlds that this program cannot tell from `world`. It has no passive topology.
pub(crate) fn representative(world: World) -> World {
    match world.stated {
        Stated::Partly => World {
            stated: Stated::Nothing,
            ..world
        },
        Stated::All | Stated::Nothing | Stated::AllButPolicy => world,
    }
}

pub(crate) async fn run(process: &Arc<Process>) -> Result {
    let world = process.scene.world;
    let queue = &process.scene.queue;
    let connection = process.clone().connect().await?;
    let channel = connection.open_channel().await?;
    if matches!(world.stated, Stated::All | Stated::AllButPolicy) {
        channel.queue_declare(queue.declaration()).await?;
    }
    for _ in 0..world.listings() {
        list(&channel, &process.scene).await?;
    }

    match world.interface {
        Interface::Listing => {}
        Interface::Subscription
        | Interface::Worker
        | Interface::Ordered
        | Interface::Reserve
        | Interface::Batches
        | Interface::DrainJob
        | Interface::ListAndRead => consume(process, &channel).await?,
        Interface::Tx => commit_each(process, channel).await?,
        Interface::Get => poll(process, &channel).await?,
    }
    Ok(connection.close().await?)
}

async fn list(channel: &Channel, scene: &Scene) -> Result {
    let mut held = Vec::new();
    while let Some(got) = channel.get(&scene.queue.name).await? {
        scene.event_has_come.cancel();
        held.push(got.delivery);
    }
    if let Some(last) = held.last() {
        last.requeue_multiple()?;
    }
    Ok(())
}

/// At its end, finishes the calls and closes the channel.
async fn consume(process: &Process, channel: &Channel) -> Result {
    let concurrency = process.scene.world.concurrency().into();
    let consume = Consume::new(&process.scene.queue.name).prefetch(PREFETCH);
    let mut consumer = channel.consume(consume).await?;
    let mut calls = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = calls.next() => {}
            batch = next_batch(process, channel, &mut consumer), if calls.len() < concurrency => {
                let Some(batch) = batch else { break };
                calls.push(handle_until_done(process, channel, batch));
            }
        }
    }

    calls.count().await;
    Ok(channel.close_with(ReplyCode::REPLY_SUCCESS, "").await?)
}

async fn next_batch<M>(
    process: &Process,
    channel: &Channel<M>,
    consumer: &mut Consumer,
) -> Option<Vec<Delivery>> {
    let first = process.next(consumer.next()).await?.ok()?;
    if channel.close_reason().is_some() {
        return None;
    }

    let room = process.scene.world.batch_size() - 1;
    let rest = consumer.take(room.into()).take_until(sleep(BATCH_WAIT));
    let mut batch = vec![first];
    batch.extend(rest.collect::<Vec<_>>().await.into_iter().flatten());
    Some(batch)
}

/// Holds the messages through an outage, for as long as the channel is open.
async fn handle_until_done<M>(process: &Process, channel: &Channel<M>, batch: Vec<Delivery>) {
    while handle(process, &batch).await.is_err() && channel.close_reason().is_none() {
        sleep(RETRY_INTERVAL).await;
    }
}

async fn commit_each(process: &Process, channel: Channel) -> Result {
    let mut channel = channel.tx_select().await?;
    let consume = Consume::new(&process.scene.queue.name).prefetch(PREFETCH);
    let mut consumer = channel.consume(consume).await?;
    while let Some(batch) = next_batch(process, &channel, &mut consumer).await {
        handle_until_done(process, &channel, batch).await;
        _ = channel.commit().await?;
    }
    Ok(channel.close_with(ReplyCode::REPLY_SUCCESS, "").await?)
}

async fn poll(process: &Process, channel: &Channel) -> Result {
    while !process.stop.is_cancelled() {
        let Some(got) = channel.get(&process.scene.queue.name).await? else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        match handle(process, std::slice::from_ref(&got.delivery)).await {
            Ok(()) => {}
            Err(Failure::DatabaseIsDown) => got.delivery.requeue()?,
            Err(Failure::BadMessage) => got.delivery.requeue_as_failed()?,
        }
    }
    Ok(())
}

async fn handle(process: &Process, batch: &[Delivery]) -> Result<(), Failure> {
    let ids: Vec<_> = batch.iter().map(|message| id_of(message.body())).collect();
    process.handle(&ids).await?;

    for (message, id) in batch.iter().zip(ids) {
        // If the channel has closed, the message comes again.
        _ = if process.scene.world.rejects(id) {
            message.reject()
        } else {
            message.ack()
        };
    }
    Ok(())
}
