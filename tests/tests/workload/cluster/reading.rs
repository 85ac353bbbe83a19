//! The subscription or the worker of a lane.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_client::prelude::*;
use tokio::time::{sleep, timeout};

use super::lane::{FANOUT, Lane, POISON, REST, Task};
use crate::outage::SILENCE;
use crate::queues::Kind;

/// How often a publisher may send a message that can reach several queues.
const BROADCAST_ATTEMPTS: usize = 8;

/// Runs until a subscription ends.
pub(super) async fn run(lane: &Arc<Lane>) -> Result<(), Error> {
    while lane
        .note(lane.client().declare(topology(lane)).await)
        .is_none()
    {
        sleep(REST).await;
    }
    lane.state().is_declared = true;
    loop {
        match lane.task {
            Task::Work | Task::Park => work(lane).await,
            _ => subscribe(lane).await?,
        }
        sleep(REST).await;
    }
}

fn topology(lane: &Lane) -> Topology {
    let (topology, name) = (Topology::new(), &lane.queue.name);
    let unnamed = QueueDeclare::new("");
    match lane.task {
        Task::Subscribe | Task::Work => topology.queue(lane.queue.declaration()),
        // The worker's own parked queue would be a quorum queue, and outlast the loss of its node.
        Task::Park => topology
            .queue(lane.queue.declaration())
            .queue(QueueDeclare::new(format!("{name}.parked")).durable()),
        Task::Exclusive => topology.server_named_queue(name, unnamed.exclusive()),
        Task::AutoDelete => topology.server_named_queue(name, unnamed.durable().auto_delete()),
        Task::Broadcast => topology
            .queue(lane.queue.declaration())
            .binding(Binding::queue(name).to(FANOUT)),
    }
}

async fn work(lane: &Arc<Lane>) {
    let worker = lane
        .client()
        .worker(&lane.queue.name)
        .retries(0, Duration::ZERO);
    let receiver = lane.clone();
    let handler = move |delivery: Arc<Delivery>| {
        receive(&receiver, &delivery);
        ready(delivery.properties().app_id.map_or(Ok(()), |_| Err(POISON)))
    };
    lane.note(worker.run(handler, pending()).await);
}

async fn subscribe(lane: &Lane) -> Result<(), Error> {
    let mut consume = Consume::new(&lane.queue.name);
    if lane.queue.kind == Kind::Stream {
        consume = consume.stream_offset(StreamOffset::First);
    }
    let Some(mut subscription) = lane.note(lane.client().consume(consume).await) else {
        return Ok(());
    };
    let mut heard = Instant::now();
    while heard.elapsed() < SILENCE || !is_silenced(lane) {
        let Ok(next) = timeout(REST, subscription.next()).await else {
            continue;
        };
        let ended = || Error::other(format!("it ended: {:?}", subscription.error()));
        let delivery = next.ok_or_else(ended)?;
        heard = Instant::now();
        receive(lane, &delivery);
        delivery.ack();
    }
    Ok(())
}

/// After a partition, a stream may never send a confirmed message to a consumer that it has.
fn is_silenced(lane: &Lane) -> bool {
    lane.queue.kind == Kind::Stream
        && lane.seed.outage().has_partitioned()
        && lane.state().confirmed.is_some()
        && lane.debts.has_idle_consumer(&lane.queue.name)
}

fn receive(lane: &Lane, delivery: &Delivery) {
    // That is a message of the control.
    if delivery.body().is_empty() {
        return;
    }
    let id = match lane.seed.ledger.deliver(&lane.queue, delivery) {
        Ok(id) => id,
        Err(error) => return lane.fault(error.to_string()),
    };
    lane.seed.ledger.remove(id);
    *lane.state().copies.entry(id).or_default() += usize::from(!delivery.redelivered());
    if lane.task == Task::Broadcast && lane.state().copies[&id] > BROADCAST_ATTEMPTS {
        lane.fault(format!(
            "message {id} came more than {BROADCAST_ATTEMPTS} times"
        ));
    }
}
