//! What becomes of a message whose handler fails.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::client::{Delivery, Settled};
use amqp_client::codec::{Table, table};
use amqp_client::{Binding, Message, QueueDeclare};
use amqp_tests::{Got, Version};

use crate::fixtures::queue::*;
use crate::support::*;

on_each_stage!(
    retries_keep_the_true_route,
    a_settled_delivery_is_not_copied,
    failed_requeues_reach_the_delivery_limit,
    messages_of_format_1_are_handled_in_its_queues,
);

const DELAY: Duration = Duration::from_millis(20);

/// Starts a worker that always fails, and notes the route of each attempt.
async fn failing(queue: &Queue, retries: u32) -> (Running, Seen<String>) {
    let routes = Seen::default();
    let seen = routes.clone();
    let worker = queue
        .client()
        .await
        .worker(&queue.name)
        .retries(retries, DELAY);
    let running = Running::start(worker, move |it| {
        seen.push(format!("{}/{}", it.exchange(), it.routing_key()));
        ready(Err("no"))
    });
    (running.await, routes)
}

fn headers(message: &Got) -> Table<'_> {
    message
        .properties
        .headers(&Default::default())
        .unwrap()
        .unwrap()
}

async fn retries_keep_the_true_route(stage: Stage) {
    for kind in [Classic, Quorum] {
        let queue = Queue::new(stage, kind).await;
        let detour = Queue::with(stage, Classic, |it| {
            it.message_ttl(Duration::ZERO)
                .dead_letter_exchange("")
                .dead_letter_routing_key(&queue.name)
        })
        .await;
        let key = |queue: &Queue| format!("order.{}", queue.name);
        for (entry, exchange, routing_key) in [
            (&queue, "amq.topic", key(&queue)),
            (&detour, "", queue.name.clone()),
        ] {
            let binding = Binding::queue(&entry.name).to("amq.topic").key(key(entry));
            queue.operator.bind(binding).await.unwrap();
            let faked = message("tea")
                .header("x-first-exchange", "admin")
                .header("x-first-routing-key", "refund");
            queue.publish("amq.topic", &key(entry), faked).await;
            let (running, routes) = failing(&queue, 2).await;
            let route = format!("{exchange}/{routing_key}");
            assert_eq!(routes.at_least(3).await, [&*route; 3]);
            running.stop().await;
            let parked = queue.drain(".parked").await.pop().unwrap();
            assert_eq!(parked.body, &b"tea"[..]);
            assert_eq!(headers(&parked).get_str("x-first-exchange"), Some(exchange));
            assert_eq!(
                headers(&parked).get_str("x-first-routing-key"),
                Some(&*routing_key)
            );

            // An operator moves the message back.
            queue
                .publish(
                    "",
                    &queue.name,
                    Message::with_properties("tea", &parked.properties),
                )
                .await;
            let (running, routes) = failing(&queue, 2).await;
            assert_eq!(routes.at_least(3).await, [&*route; 3]);
            running.stop().await;
        }
    }
}

async fn a_settled_delivery_is_not_copied(stage: Stage) {
    let queue = Queue::new(stage, Quorum).await;
    queue.fill(0..4).await;
    let calls = Seen::default();
    let seen = calls.clone();
    let running = Running::start(queue.client().await.worker(&queue.name), move |it| {
        seen.push(number(it.body()));
        match (number(it.body()), it.redelivered()) {
            (0, false) => it.requeue(),
            (1, false) => it.requeue_as_failed(),
            (2, _) => it.reject(),
            _ => it.ack(),
        };
        ready(Err("no"))
    })
    .await;
    assert_eq!(sorted(calls.at_least(6).await), [0, 0, 1, 1, 2, 3]);
    running.stop().await;
    for suffix in ["", ".retry.101", ".parked"] {
        assert_eq!(queue.drain(suffix).await.len(), 0, "{suffix}");
    }
}

#[tokio::test]
async fn a_requeued_request_is_answered_by_its_next_delivery() {
    let (broker, client) = stage().await;
    let answer = |request: Arc<Delivery>| match request.redelivered() {
        true => ready(Ok(message("tea"))),
        false => ready(Err(format!("{:?}", request.requeue()))),
    };
    tokio::spawn(
        client
            .server("menu")
            .concurrency(1)
            .run(answer, std::future::pending()),
    );
    until("the server", || broker.queue("menu").consumers() == 1).await;
    let reply = client.requester().request("menu", message("")).await;
    assert_eq!(reply.unwrap().body(), b"tea");
}

async fn failed_requeues_reach_the_delivery_limit(stage: Stage) {
    let dead = Queue::new(stage, Classic).await;
    let queue = Queue::with(stage, Quorum, |it| {
        it.delivery_limit(4)
            .dead_letter_exchange("")
            .dead_letter_routing_key(&dead.name)
    })
    .await;
    queue.fill(0..1).await;
    let mut subscription = queue.client().await.consume(queue.consume()).await.unwrap();
    if stage.version == Version::V4_3 {
        for _ in 0..10 {
            next(&mut subscription).await.requeue();
        }
    }
    for _ in 0..5 {
        assert_eq!(
            next(&mut subscription).await.requeue_as_failed(),
            Settled::Sent
        );
    }
    dead.until_ready(1).await;
}

/// The arguments and headers are those that the worker of the first release writes.
async fn messages_of_format_1_are_handled_in_its_queues(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let retry = table! {
        "x-queue-type" => "quorum",
        "x-dead-letter-strategy" => "at-least-once",
        "x-overflow" => "reject-publish",
        "x-message-ttl" => 20_i64,
        "x-dead-letter-exchange" => "",
        "x-dead-letter-routing-key" => queue.name.as_str(),
    };
    for (suffix, arguments, retries) in [("retry", retry, 2_i64), ("parked", Table::default(), 4)] {
        let name = format!("{}.{suffix}", queue.name);
        let declare = QueueDeclare::new(&name).durable().arguments(arguments);
        queue.operator.queue_declare(declare).await.unwrap();
        let old = message(suffix)
            .persistent()
            .header("x-retries", retries)
            .header("x-error", "old");
        queue.publish("", &name, old).await;
    }
    let (running, routes) = failing(&queue, 3).await;
    assert_eq!(
        routes.at_least(2).await,
        vec![format!("/{}", queue.name); 2]
    );
    running.stop().await;
    let parked = queue.drain(".parked").await;
    assert_eq!(parked.len(), 2);
    for (parked, (body, error)) in parked.iter().zip([("parked", "old"), ("retry", "no")]) {
        assert_eq!(parked.body, body.as_bytes());
        assert_eq!(headers(parked).get_i64("x-retries"), Some(4));
        assert_eq!(headers(parked).get_str("x-error"), Some(error));
    }
}
