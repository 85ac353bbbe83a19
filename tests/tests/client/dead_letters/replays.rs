//! `Client::replay` from a queue of dead letters.

use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::prelude::*;
use amqp_test_support::wait;
use amqp_tests::proxy::{Faults, Plan};

use crate::fixtures::queue::{Queue, Running, Seen, Stage, number, sorted};

on_each_stage!(
    a_dead_letter_comes_back_with_its_route_and_without_its_counts,
    looks_drop_no_message,
    a_look_shows_each_message_once_whatever_its_priority,
    looks_at_a_full_queue_drop_no_message,
    a_look_pushes_no_dead_letter_over_a_limit_in_bytes,
    a_look_drops_no_dead_letter_under_a_limit_of_zero,
    a_look_shows_each_rejected_message_once,
    a_look_beside_another_reader_copies_nothing,
    the_filter_sees_each_of_equal_messages,
    a_look_at_a_queue_of_unknown_type_costs_one_delivery_at_most,
);

pub(crate) async fn until_length(client: &Client, queue: &str, length: u64) {
    let has_length = async || client.queue_length(queue).await.unwrap() == length;
    wait::until(&format!("{length} in {queue}"), has_length).await;
}

async fn a_dead_letter_comes_back_with_its_route_and_without_its_counts(stage: Stage) {
    let bystander = Queue::new(stage, Classic).await;
    let shop = format!("{}-shop", bystander.name);
    let dead = format!("{shop}.dead");
    let client = bystander.client().await;
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new(&shop, ExchangeKind::Topic))
        .work_queue(&shop)
        .binding(Binding::queue(&shop).to(&shop).key("order.*"))
        .binding(Binding::queue(&bystander.name).to(&shop).key("#"));
    client.declare(topology).await.unwrap();
    let began = SystemTime::now() - Duration::from_secs(1);
    let order = Message::new("0").cc([&bystander.name]);
    bystander.publish(&shop, "order.new", order).await;

    client.get(&shop).await.unwrap().unwrap().reject();
    until_length(&client, &dead, 1).await;
    let mut deaths = Vec::new();
    let look = |message: &amqp_client::proto::Delivery| {
        assert_eq!(message.routing_key(), "order.new");
        deaths = message.deaths();
        true
    };
    assert_eq!(client.replay(&dead, &shop, look).await.unwrap(), 1);
    assert_eq!(deaths[0].exchange, shop.as_str());
    assert_eq!(deaths[0].routing_keys, ["order.new", &bystander.name]);
    assert!((began..SystemTime::now()).contains(&deaths[0].time.unwrap()));

    // The message fails once, and dies as a retry.
    let calls = Seen::default();
    let noted = calls.clone();
    let worker = client.worker(&shop).retries(1, Duration::from_millis(10));
    let running = Running::start(worker, move |order: Arc<Delivery>| {
        let route = format!("{}/{}", order.exchange(), order.routing_key());
        let count = order
            .header("x-delivery-count")
            .and_then(|count| count.as_i64());
        noted.push((route, order.attempt(), count.unwrap_or(0)));
        if order.attempt() == 2 {
            order.reject();
        }
        ready(Err("no stock"))
    });
    let running = running.await;
    until_length(&client, &dead, 1).await;
    assert_eq!(client.replay(&dead, &shop, |_| true).await.unwrap(), 1);

    let expected = [1, 2, 1, 2].map(|attempt| (format!("{shop}/order.new"), attempt, 0));
    assert_eq!(calls.at_least(4).await, expected);
    running.stop().await;
    assert_eq!(bystander.rest().await, [0]);
}

/// The client does not know the limit, and each look may count.
async fn looks_drop_no_message(stage: Stage) {
    for kind in [Classic, Quorum] {
        let target = Queue::new(stage, kind).await;
        let limited = |queue: QueueDeclare| match kind {
            Quorum => queue.delivery_limit(2),
            _ => queue,
        };
        let dead = Queue::with(stage, kind, limited).await;
        dead.fill(0..10).await;
        let client = dead.client().await;

        let mut left = Vec::from_iter(0..10);
        for chosen in [99, 99, 99, 4, 99, 99, 0, 99] {
            let mut seen = Vec::new();
            let choose = |message: &amqp_client::proto::Delivery| {
                seen.push(number(message.body()));
                number(message.body()) == chosen
            };
            let replayed = client.replay(&dead.name, &target.name, choose).await;
            assert_eq!(replayed.unwrap(), u64::from(chosen < 10), "{kind:?}");
            assert_eq!(sorted(seen), left, "{kind:?}");
            left.retain(|&number| number != chosen);
            until_length(&client, &dead.name, left.len() as u64).await;
        }
        assert_eq!(target.rest().await, [4, 0], "{kind:?}");
        assert_eq!(sorted(dead.rest().await), left, "{kind:?}");
    }
}

async fn look(queue: &Queue, client: &Client) -> Vec<u32> {
    let mut seen = Vec::new();
    let note = |message: &amqp_client::proto::Delivery| {
        seen.push(number(message.body()));
        false
    };
    client.replay(&queue.name, &queue.name, note).await.unwrap();
    until_length(client, &queue.name, seen.len() as u64).await;
    sorted(seen)
}

/// On RabbitMQ 4.3, a dead letter brings the count of its `failures` with it.
async fn dead_letter(stage: Stage, dead: &Queue, messages: Vec<Message>, failures: usize) {
    let feeding = |queue: QueueDeclare| {
        let queue = queue.dead_letter_exchange("");
        queue.dead_letter_routing_key(&dead.name)
    };
    let queue = Queue::with(stage, Quorum, feeding).await;
    let client = queue.client().await;
    for (earlier, message) in messages.into_iter().enumerate() {
        queue.publish("", &queue.name, message).await;
        for failure in 1..=failures {
            until_length(&client, &queue.name, 1).await;
            let got = client.get(&queue.name).await.unwrap().unwrap();
            match failure < failures {
                true => got.requeue_as_failed(),
                false => got.reject(),
            };
        }
        until_length(&client, &dead.name, earlier as u64 + 1).await;
    }
}

async fn a_look_shows_each_message_once_whatever_its_priority(stage: Stage) {
    let dead = Queue::new(stage, Quorum).await;
    let priority = |number| if number < 2 { 9 } else { 1 };
    let message = |number: u32| Message::new(number.to_string()).priority(priority(number));
    dead_letter(stage, &dead, (0..10).map(message).collect(), 2).await;
    let client = dead.client().await;
    for _ in 0..3 {
        assert_eq!(look(&dead, &client).await, Vec::from_iter(0..10));
    }
}

/// No message shows that limit, so the client has to know it.
async fn a_look_drops_no_dead_letter_under_a_limit_of_zero(stage: Stage) {
    let dead = Queue::with(stage, Quorum, |queue| queue.delivery_limit(0)).await;
    // The second cannot be told from the first.
    let numbers = [0, 0, 1, 2, 3];
    let messages = numbers.map(|number| Message::new(number.to_string()).message_id("same"));
    dead_letter(stage, &dead, messages.into(), 1).await;
    let client = dead.client_that_knows().await;
    for _ in 0..3 {
        assert_eq!(look(&dead, &client).await, numbers);
    }
    assert_eq!(client.metrics().losses, 0);
}

/// On RabbitMQ 4.3, a count of 1 needs no copy.
async fn a_look_shows_each_rejected_message_once(stage: Stage) {
    for has_gone_back in [false, true] {
        let dead = Queue::new(stage, Quorum).await;
        let message = |number: u32| Message::new(number.to_string());
        dead_letter(stage, &dead, (0..5).map(message).collect(), 1).await;
        let mut held = Vec::new();
        for _ in 0..if has_gone_back { 5 } else { 0 } {
            held.push(dead.operator.get(&dead.name).await.unwrap().unwrap());
        }
        for got in held {
            got.delivery.requeue().unwrap();
        }
        dead.until_ready(5).await;

        let client = dead.client().await;
        for _ in 0..3 {
            assert_eq!(look(&dead, &client).await, Vec::from_iter(0..5));
        }
        if stage.version == amqp_tests::Version::V4_3 {
            assert_eq!(client.metrics().published.confirmed, 0);
        }
    }
}

async fn a_look_beside_another_reader_copies_nothing(stage: Stage) {
    let dead = Queue::new(stage, Quorum).await;
    let message = |number: u32| Message::new(number.to_string());
    dead_letter(stage, &dead, (0..10).map(message).collect(), 1).await;
    dead.proxy.plan_every(|_| Plan {
        to_server: Faults::default().delay(Duration::from_millis(50)),
        ..Plan::default()
    });
    let client = dead.client().await;

    let begun = tokio::sync::Notify::new();
    let look = |_: &amqp_client::proto::Delivery| {
        begun.notify_one();
        false
    };
    let read = async {
        begun.notified().await;
        let got = dead.operator.get(&dead.name).await.unwrap();
        got.map(|got| got.delivery.ack().unwrap()).is_some()
    };
    let (listed, has_read) = tokio::join!(client.replay(&dead.name, &dead.name, look), read);
    assert_eq!(listed.unwrap(), 0);
    if stage.version == amqp_tests::Version::V4_3 {
        assert_eq!(client.metrics().published.confirmed, 0);
    }
    dead.until_ready(10 - u32::from(has_read)).await;
}

async fn the_filter_sees_each_of_equal_messages(stage: Stage) {
    let dead = Queue::new(stage, Quorum).await;
    let target = Queue::new(stage, Classic).await;
    let message = |tenant: i32| Message::new("0").header("tenant", tenant);
    dead_letter(stage, &dead, (0..20).map(message).collect(), 1).await;
    let client = dead.client().await;

    let mut seen = Vec::new();
    let choose = |message: &amqp_client::proto::Delivery| {
        let tenant = message.header("tenant").and_then(|tenant| tenant.as_i64());
        seen.extend(tenant);
        tenant != Some(5)
    };
    let moved = client.replay(&dead.name, &target.name, choose).await;
    assert_eq!(seen, Vec::from_iter(0..20));
    assert_eq!(moved.unwrap(), 19);
}

/// A channel that closes discards the requeues beyond the first 32, and that counts as a failure.
async fn a_look_at_a_queue_of_unknown_type_costs_one_delivery_at_most(stage: Stage) {
    let limit = (stage.version != amqp_tests::Version::V4_3).into();
    let dead = Queue::with(stage, Quorum, |queue| queue.delivery_limit(limit)).await;
    dead.fill(0..100).await;
    for _ in 0..2 {
        let client = dead.client().await;
        assert_eq!(look(&dead, &client).await, Vec::from_iter(0..100));
    }
}

async fn looks_at_a_full_queue_drop_no_message(stage: Stage) {
    let full = |queue: QueueDeclare| {
        let queue = queue.max_length(9).overflow(QueueOverflow::RejectPublish);
        queue.delivery_limit(3)
    };
    let dead = Queue::with(stage, Quorum, full).await;
    // A quorum queue takes one more than its limit.
    dead.fill(0..10).await;
    let client = dead.client().await;
    for _ in 0..8 {
        assert_eq!(look(&dead, &client).await, Vec::from_iter(0..10));
    }
}

async fn a_look_pushes_no_dead_letter_over_a_limit_in_bytes(stage: Stage) {
    for failures in [1, 2] {
        let dead = Queue::with(stage, Quorum, |queue| queue.max_length_bytes(4000)).await;
        let message = |number: u32| Message::new(format!("{number:0300}"));
        dead_letter(stage, &dead, (0..9).map(message).collect(), failures).await;
        let client = match failures {
            1 => dead.client().await,
            _ => dead.client_that_knows().await,
        };
        for _ in 0..3 {
            assert_eq!(look(&dead, &client).await, Vec::from_iter(0..9));
        }
    }
}

#[tokio::test]
async fn a_replay_that_fails_leaves_its_messages() {
    let stage = Stage::in_memory(amqp_tests::Version::V4_3).await;
    let dead = Queue::new(stage, Quorum).await;
    let target = Queue::new(stage, Quorum).await;
    let stream = Queue::new(stage, QueueType::Stream).await;
    dead.fill(0..5).await;
    let client = dead.client().await;

    for (from, to) in [
        (&*dead.name, "missing"),
        ("missing", &target.name),
        (&dead.name, &stream.name),
        (&stream.name, &target.name),
    ] {
        let replayed = client.replay(from, to, |_| true).await;
        assert!(replayed.is_err(), "from {from} to {to}");
    }
    let panicking = client.replay(&dead.name, &target.name, |message| {
        match number(message.body()) {
            1 => std::panic::resume_unwind(Box::new("a bug")),
            _ => true,
        }
    });
    let error = panicking.await.unwrap_err().to_string();
    assert_eq!(error, "the filter of the replay has panicked");

    assert!(client.queue_length("missing").await.is_err());
    assert_eq!(client.metrics().reconnects, 0);
    assert_eq!(target.rest().await, [0]);
    assert_eq!(dead.rest().await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_replay_reads_a_round_and_its_gets_ahead_and_no_further() {
    // A round has 64 messages or 8 MiB, and 32 gets or 512 KiB follow it.
    for (size, count, most) in [
        (10, 300, 64 + 32),
        (200 << 10, 130, 41 + 2),
        (3 << 20, 15, 3 + 1),
    ] {
        let (broker, client) = crate::support::stage().await;
        let parked = broker.queue("work.parked");
        parked.declare();
        assert!((0..count).all(|_| parked.put(vec![0; size])));

        let mut seen = 0;
        let mut ahead = Vec::new();
        let choose = |_: &amqp_client::proto::Delivery| {
            ahead.push(count - parked.ready() - seen);
            seen += 1;
            true
        };
        client.replay("work.parked", "work", choose).await.unwrap();
        assert!(ahead.iter().all(|ahead| *ahead <= most), "{ahead:?}");
        assert_eq!(broker.queue("work").ready(), count);
    }
}
