//! The program with `Client`, as its guide would have it.

use std::sync::Arc;

use amqp_client::prelude::*;
use tokio::time::sleep;

use crate::Result;
use crate::operator::id_of;
use crate::process::{Failure, POLL_INTERVAL, Process};
use crate::words::{Access, Interface, Stated};
use crate::world::{BATCH, BATCH_WAIT, PREFETCH};

pub(crate) async fn run(process: &Arc<Process>) -> Result {
    let world = process.scene.world;
    let queue = &process.scene.queue;
    let client = connect(process).await?;
    for _ in 0..world.listings() {
        let look = |_: &_| {
            process.scene.event_has_come.cancel();
            false
        };
        client.replay(&queue.name, &queue.dead(), look).await?;
    }

    match world.interface {
        Interface::Listing => {}
        Interface::Subscription | Interface::DrainJob | Interface::ListAndRead => {
            subscribe(process, &client).await?;
        }
        Interface::Worker | Interface::Ordered | Interface::Reserve | Interface::Batches => {
            work(process, &client).await?
        }
        Interface::Tx => commit_each(process, &client).await?,
        Interface::Get => poll(process, &client).await?,
    }
    Ok(client.close().await?)
}

async fn connect(process: &Arc<Process>) -> Result<Client> {
    let opener = process.clone();
    let options = ClientOptions::new(ConnectOptions::new());
    let client = Client::connect(options.open_with(move |_| opener.clone().connect())).await?;

    let queue = &process.scene.queue;
    let topology = match process.scene.world.stated {
        Stated::All | Stated::AllButPolicy => Topology::new().queue(queue.declaration()),
        Stated::Partly => Topology::new().queue(queue.partial_declaration()).passive(),
        Stated::Nothing => return Ok(client),
    };
    client.declare(topology).await?;
    Ok(client)
}

async fn subscribe(process: &Arc<Process>, client: &Client) -> Result {
    let consume = Consume::new(&process.scene.queue.name).prefetch(PREFETCH);
    let mut subscription = client.consume(consume).await?;
    while let Some(message) = process.next(subscription.next()).await {
        // A failure drops the delivery.
        _ = handle(process.clone(), vec![Arc::new(message)]).await;
    }
    Ok(())
}

async fn work(process: &Arc<Process>, client: &Client) -> Result {
    let world = process.scene.world;
    let worker = client.worker(&process.scene.queue.name);
    let mut worker = worker.concurrency(world.concurrency());
    if world.interface == Interface::Ordered {
        worker = worker.ordered_by(|_| ());
    }
    let mut worker = match world.access {
        Access::Full => worker,
        // This user may not declare retry queues.
        Access::ReadOnly => worker.dead_letter_failures(),
    };
    let stop = process.stop.cancelled();
    let process = process.clone();

    if world.interface == Interface::Batches {
        let handler = move |batch| handle(process.clone(), batch);
        Ok(worker.run_batches(BATCH, BATCH_WAIT, handler, stop).await?)
    } else {
        let handler = move |message| handle(process.clone(), vec![message]);
        if world.interface != Interface::Reserve {
            worker = worker.prefetch(PREFETCH);
        }
        Ok(worker.run(handler, stop).await?)
    }
}

async fn commit_each(process: &Process, client: &Client) -> Result {
    let consume = Consume::new(&process.scene.queue.name).prefetch(PREFETCH);
    let mut subscription = client.consume_tx(consume).await?;
    while let Some(message) = process.next(subscription.next()).await {
        let id = id_of(message.body());
        let verdict = match process.handle(&[id]).await {
            Ok(()) if process.scene.world.rejects(id) => Verdict::Reject,
            Ok(()) => Verdict::Ack,
            Err(_) => continue,
        };
        // After a failed commit the message comes again.
        _ = message.commit(verdict).await;
    }
    Ok(())
}

async fn poll(process: &Arc<Process>, client: &Client) -> Result {
    while !process.stop.is_cancelled() {
        match client.get(&process.scene.queue.name).await? {
            // A failure drops the delivery, as `?` would.
            Some(message) => _ = handle(process.clone(), vec![Arc::new(message)]).await,
            None => sleep(POLL_INTERVAL).await,
        }
    }
    Ok(())
}

async fn handle(process: Arc<Process>, batch: Vec<Arc<Delivery>>) -> Result<(), HandlerError> {
    let ids: Vec<_> = batch.iter().map(|message| id_of(message.body())).collect();
    if !process.scene.event_has_come.is_cancelled() {
        let channels = batch.iter().map(|message| message.tag().channel());
        process.scene.channels.lock().unwrap().extend(channels);
    }
    let result = process.handle(&ids).await;
    result.map_err(|failure| match failure {
        Failure::DatabaseIsDown => HandlerError::unavailable("the database is down"),
        Failure::BadMessage => HandlerError::permanent("the message is bad"),
    })?;

    for (message, id) in batch.iter().zip(ids) {
        if process.scene.world.rejects(id) {
            message.reject();
        } else {
            message.ack();
        }
    }
    Ok(())
}
