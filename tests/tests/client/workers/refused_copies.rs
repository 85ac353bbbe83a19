//! A message whose copy is refused stays whole, and stops no other, wherever the client copies.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::codec::server::Config;
use amqp_client::prelude::*;
use amqp_client::{Limits, proto};
use amqp_tests::{Broker, Version};

use crate::dead_letters::replays::until_length;
use crate::fixtures::queue::{Queue, Running, Seen, Stage, number, sorted};
use crate::support::*;

on_each_stage!(
    a_message_above_a_lowered_limit_stops_no_other,
    full_headers_are_dead_lettered_whole_or_lose_the_largest,
    a_replay_leaves_a_message_whose_headers_would_not_fit,
    a_replay_goes_past_a_message_above_the_clients_own_limit,
);

const MESSAGE_MAX: usize = 600 << 10;
const DELAY: Duration = Duration::from_millis(10);

/// A broker that has messages above its present limit.
struct Lowered {
    stage: Stage,
    node: Option<Broker>,
}

impl Lowered {
    async fn new(stage: Stage) -> Self {
        if stage.in_memory.is_none() {
            let node = Some(Broker::start(stage.version).await);
            return Lowered { stage, node };
        }
        let builder = amqp_broker::Broker::builder()
            .version(stage.version.to_string().parse().unwrap())
            .config(Config::default().message_max(MESSAGE_MAX as u64));
        let in_memory = Some(&*Box::leak(Box::new(builder.start().await.unwrap())));
        let stage = Stage { in_memory, ..stage };
        Lowered { stage, node: None }
    }

    /// Makes a queue with the numbers up to `count`, of which those in `large` are above the limit.
    async fn queue(
        &self,
        kind: QueueType,
        arguments: impl FnOnce(QueueDeclare) -> QueueDeclare,
        count: u32,
        large: &[u32],
    ) -> Queue {
        let queue = match &self.node {
            Some(node) => {
                set_limit(node, 2 * MESSAGE_MAX).await;
                Queue::on(node.clone(), kind, arguments).await
            }
            None => Queue::with(self.stage, kind, arguments).await,
        };
        for number in 0..count {
            let zeros = if large.contains(&number) {
                MESSAGE_MAX
            } else {
                0
            };
            let body = format!("{}{number}", "0".repeat(zeros));
            match self.stage.in_memory {
                Some(broker) => assert!(broker.queue(&queue.name).put(body)),
                None => queue.publish("", &queue.name, Message::new(body)).await,
            }
        }
        if let Some(node) = &self.node {
            set_limit(node, MESSAGE_MAX).await;
        }
        queue
    }
}

async fn set_limit(node: &Broker, bytes: usize) {
    node.eval(&format!(
        "application:set_env(rabbit, max_message_size, {bytes}), \
         persistent_term:put(max_message_size, {bytes})"
    ))
    .await;
}

async fn a_message_above_a_lowered_limit_stops_no_other(stage: Stage) {
    let broker = Lowered::new(stage).await;
    for in_batches in [false, true] {
        a_worker_rejects_it_or_goes_past(&broker, in_batches).await;
    }
    a_replay_and_a_listing_count_it(&broker).await;
    // A get is not saved on RabbitMQ 3.10, whose delivery limit the topology would have to state.
    if stage.version != Version::V3_10 {
        the_others_are_saved(&broker).await;
    }
}

async fn a_worker_rejects_it_or_goes_past(broker: &Lowered, in_batches: bool) {
    // More than the worker holds at a time.
    let large = Vec::from_iter(0..5);
    for (dead_key, shows_dead_letters) in [("dead", true), ("unbound", false)] {
        let dead = broker.queue(Classic, |queue| queue, 0, &[]).await;
        let key = |key| format!("{}-{key}", dead.name);
        let dead_lettering = |queue: QueueDeclare| {
            let queue = queue.dead_letter_exchange("amq.direct");
            queue.dead_letter_routing_key(&key(dead_key))
        };
        let queue = broker.queue(Quorum, dead_lettering, 15, &large).await;
        let client = queue.client_that_knows().await;
        let binding = Binding::queue(&dead.name).to("amq.direct").key(key("dead"));
        let topology = Topology::new().queue(dead.declare.clone()).binding(binding);
        client.declare(topology).await.unwrap();

        let handled = Seen::default();
        let noted = handled.clone();
        let handle = move |batch: Vec<Arc<Delivery>>| {
            if batch.iter().any(|message| message.body().len() > 9) {
                return ready(Err("too long to read"));
            }
            for message in batch {
                noted.push(number(message.body()));
            }
            ready(Ok(()))
        };
        let worker = client.worker(&queue.name).retries(1, DELAY).prefetch(2);
        let running = match in_batches {
            true => Running::spawn(|stop| worker.run_batches(2, DELAY, handle, stop)).await,
            false => Running::start(worker, move |one| handle(vec![one])).await,
        };
        assert_eq!(sorted(handled.at_least(10).await), Vec::from_iter(5..15));
        if shows_dead_letters {
            until_length(&client, &dead.name, 5).await;
            assert!(client.health().is_ready(), "{}", client.health());
        } else {
            let says_so = || client.health().to_string().contains("refuses its copy");
            until("health", says_so).await;
        }

        running.stop().await;
        until("health", || client.health().is_ready()).await;
        let keeper = if shows_dead_letters { &dead } else { &queue };
        keeper.until_ready(5).await;
        assert_eq!(sorted(keeper.rest().await), large);
        assert_eq!(client.metrics().losses, 0);
    }
}

async fn a_replay_and_a_listing_count_it(broker: &Lowered) {
    let parked = broker.queue(Quorum, |queue| queue, 12, &[0, 6]).await;
    let target = broker.queue(Classic, |queue| queue, 0, &[]).await;
    let client = parked.client().await;
    // With a delivery count of 2, each message needs a copy to stay.
    for _ in 0..2 {
        parked.until_ready(12).await;
        let mut failed = Vec::new();
        for _ in 0..12 {
            failed.push(parked.operator.get(&parked.name).await.unwrap().unwrap());
        }
        for got in failed {
            got.delivery.requeue_as_failed().unwrap();
        }
    }

    for (is_chosen, moved) in [(false, 0), (true, 10)] {
        parked.until_ready(12).await;
        let mut seen = Vec::new();
        let choose = |message: &proto::Delivery| {
            seen.push(number(message.body()));
            is_chosen
        };
        let replayed = client.replay(&parked.name, &target.name, choose).await;
        let error = format!("{:#}", replayed.unwrap_err());
        let counts = format!("has moved {moved} messages, and has left 2 in");
        assert!(error.contains(&counts) && error.contains("406"), "{error}");
        assert_eq!(sorted(seen), Vec::from_iter(0..12));
    }
    parked.until_ready(2).await;
    assert_eq!(sorted(parked.rest().await), [0, 6]);
    assert_eq!(
        sorted(target.rest().await),
        [1, 2, 3, 4, 5, 7, 8, 9, 10, 11]
    );
}

/// The queue drops each of the dead letters at a requeue, so the end of their reader saves them.
async fn the_others_are_saved(broker: &Lowered) {
    let limited = |queue: QueueDeclare| queue.delivery_limit(0);
    let dead = broker.queue(Quorum, limited, 0, &[]).await;
    let feeding = |queue: QueueDeclare| {
        let queue = queue.dead_letter_exchange("");
        queue.dead_letter_routing_key(&dead.name)
    };
    let first = broker.queue(Quorum, feeding, 4, &[0]).await;
    for _ in 0..4 {
        let got = first.operator.get(&first.name).await.unwrap().unwrap();
        got.delivery.reject().unwrap();
    }
    dead.until_ready(4).await;

    let client = dead.client_that_knows().await;
    let unread = client.consume(dead.consume().prefetch(4)).await.unwrap();
    dead.until_ready(0).await;
    drop(unread);
    client.close().await.unwrap();
    assert_eq!(dead.rest().await, [1, 2, 3]);
    assert_eq!(client.metrics().losses, 1);
}

/// A message whose headers leave too little of a frame for those of a worker.
fn with_full_headers() -> Message {
    Message::new("0")
        .header("tenant", "acme")
        .header("medium", "x".repeat(30_000))
        .header("large", "x".repeat(100_980))
}

async fn full_headers_are_dead_lettered_whole_or_lose_the_largest(stage: Stage) {
    let broker = Queue::new(stage, Classic).await;
    for (suffix, losses) in [("dead", 0), ("parked", 1)] {
        let name = format!("{}-{suffix}", broker.name);
        let topology = match suffix {
            "dead" => Topology::new().work_queue(&name),
            _ => Topology::new().queue(QueueDeclare::new(&name).durable()),
        };
        let client = broker.client().await;
        client.declare(topology).await.unwrap();
        broker.publish("", &name, with_full_headers()).await;

        let worker = client.worker(&name).retries(1, DELAY);
        let running = Running::start(worker, |_| ready(Err("no stock"))).await;
        let keeper = format!("{name}.{suffix}");
        until_length(&client, &keeper, 1).await;
        running.stop().await;

        let failed = client.get(&keeper).await.unwrap().unwrap();
        let has = |header| failed.header(header).is_some();
        assert!(has("tenant") && has("medium"), "{suffix}");
        assert_eq!(has("large"), losses == 0);
        assert_eq!(has("x-headers-dropped"), losses == 1);
        assert_eq!(client.metrics().losses, losses);
    }
}

async fn a_replay_leaves_a_message_whose_headers_would_not_fit(stage: Stage) {
    let dead = Queue::new(stage, Classic).await;
    let target = Queue::new(stage, Classic).await;
    let client = dead.client().await;
    let binding = Binding::queue(&dead.name).to("amq.direct").key(&dead.name);
    dead.operator.bind(binding).await.unwrap();
    dead.publish("amq.direct", &dead.name, with_full_headers())
        .await;
    dead.fill(1..4).await;

    let replayed = client.replay(&dead.name, &target.name, |_| true).await;
    let error = replayed.unwrap_err().to_string();
    assert!(
        error.contains("moved 3 messages, and has left 1"),
        "{error}"
    );
    assert_eq!(target.rest().await, [1, 2, 3]);
    let left = client.get(&dead.name).await.unwrap().unwrap();
    assert!(left.header("large").is_some());
}

/// The second large message comes when consumers have taken over from the gets.
async fn a_replay_goes_past_a_message_above_the_clients_own_limit(stage: Stage) {
    let dead = Queue::new(stage, Quorum).await;
    for first in [0, 300] {
        let large = Message::new(format!("{first:02000}"));
        dead.publish("", &dead.name, large).await;
        dead.fill(first + 1..first + 300).await;
    }
    let options = ConnectOptions::try_from(dead.uri()).unwrap();
    let options = options.limits(Limits::default().message_bytes(1000));
    let client = connect(quick(options)).await;

    let mut seen = 0;
    let count = |_: &proto::Delivery| {
        seen += 1;
        false
    };
    let error = client
        .replay(&dead.name, &dead.name, count)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("has left 2 in"), "{error}");
    assert_eq!(seen, 598);
    dead.until_ready(600).await;
}
