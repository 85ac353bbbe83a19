//! Deliveries that commit together with their publishes, when something goes wrong.

use std::time::Duration;

use amqp_broker::{Broker, Version};
use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::client::Verdict::Ack;
use amqp_client::client::{FailureReason, NotSentReason, TxDelivery, TxSubscription};
use amqp_client::codec::MethodId;
use amqp_client::error::CommitError;
use amqp_client::{
    Binding, Client, ConnectOptions, Consume, ExchangeDeclare, Message, QueueDeclare,
    QueueOverflow, StreamOffset, Topology,
};
use amqp_tests::Log;
use futures_util::FutureExt;
use tokio::time::{sleep, timeout};

use crate::fixtures::queue::*;
use crate::support::*;

on_each_stage!(
    a_timed_out_delivery_commits_nothing,
    an_ended_subscription_commits_its_requeues,
    what_has_no_ack_to_commit_is_refused,
    a_full_queue_loses_no_result,
    a_quorum_queue_that_was_over_its_limit_loses_no_result,
    only_results_for_the_full_queue_are_held,
);

/// Takes the next delivery, and publishes a copy.
pub(super) async fn forward(
    subscription: &mut TxSubscription,
    exchange: &str,
    key: &str,
) -> TxDelivery {
    let mut delivery = soon("a delivery", subscription.next()).await.unwrap();
    let copy = Message::from(&delivery);
    delivery.publish(exchange, key, copy).unwrap();
    delivery
}

async fn a_timed_out_delivery_commits_nothing(stage: Stage) {
    let (queue, out) = (
        Queue::timing_out(stage).await,
        Queue::new(stage, Classic).await,
    );
    let client = queue.client().await;
    let results = Topology::new().queue(out.declare.clone());
    client.declare(results).await.unwrap();
    queue.fill(0..1).await;
    let mut subscription = client.consume_tx(queue.consume()).await.unwrap();
    let slow = forward(&mut subscription, "", &out.name).await;
    let again = forward(&mut subscription, "", &out.name).await;
    let late = slow.commit(Ack).await;
    assert!(
        matches!(late, Err(CommitError::NotCommitted(_))),
        "{late:?}"
    );
    assert!(client.health().is_ready(), "{}", client.health());
    drop(again.commit(Ack).await.unwrap());
    let result = client.get(&out.name).await.unwrap().unwrap();
    assert!(client.get(&out.name).await.unwrap().is_none());
    result.ack();
    client.close().await.unwrap();
    assert_eq!(queue.rest().await, [0; 0]);
}

async fn an_ended_subscription_commits_its_requeues(stage: Stage) {
    let (queue, out) = (
        Queue::new(stage, Quorum).await,
        Queue::new(stage, Quorum).await,
    );
    queue.fill(0..5).await;
    let client = queue.client().await;
    let mut subscription = client.consume_tx(queue.consume()).await.unwrap();
    let first = forward(&mut subscription, "", &out.name).await;
    let second = forward(&mut subscription, "", &out.name).await;
    queue.until_ready(0).await;
    drop(subscription);
    queue.until_ready(3).await;
    let (closed, committed) = tokio::join!(client.close(), async {
        let committed = first.commit(Ack).await;
        drop(second);
        committed
    });
    drop((closed.unwrap(), committed.unwrap()));
    assert_eq!(out.rest().await, [0]);
    let rest = queue.drain("").await;
    assert_eq!(
        sorted(rest.iter().map(|it| number(&it.body)).collect()),
        [1, 2, 3, 4]
    );
    // Unlike a close of the channel, a requeue is no failure there.
    if stage.version == amqp_tests::Version::V4_3 {
        for message in rest {
            let headers = message.properties.headers(&Default::default()).unwrap();
            let failures = headers.and_then(|it| it.get_i64("x-delivery-count"));
            assert_eq!(failures.unwrap_or(0), 0);
        }
    }
}

async fn what_has_no_ack_to_commit_is_refused(stage: Stage) {
    let stream = Queue::new(stage, Stream).await;
    let client = stream.client().await;
    let refusal = async |consume| client.consume_tx(consume).await.unwrap_err().to_string();
    assert!(refusal(stream.consume().no_ack()).await.contains("no_ack"));
    assert!(refusal(Consume::new("missing")).await.contains("404"));
    assert!(client.health().is_ready(), "{}", client.health());
    let at_offset = stream.consume().stream_offset(StreamOffset::First);
    assert!(refusal(at_offset).await.contains("a stream"));

    let mut unaware = client.consume_tx(stream.consume()).await.unwrap();
    stream.fill(0..1).await;
    assert!(soon("the end", unaware.next()).await.is_none());
    assert!(unaware.error().unwrap().to_string().contains("a stream"));

    let topology = Topology::new().queue(stream.declare.clone());
    client.declare(topology).await.unwrap();
    assert!(refusal(stream.consume()).await.contains("a stream"));
}

pub(super) fn with_room(queue: QueueDeclare, room: u64) -> QueueDeclare {
    queue
        .max_length(room)
        .overflow(QueueOverflow::RejectPublish)
}

/// Returns `false` if the commit has found no room.
pub(super) async fn fits(deliveries: impl IntoIterator<Item = TxDelivery>) -> bool {
    match TxDelivery::commit_all(deliveries.into_iter().map(|delivery| (delivery, Ack))).await {
        Ok(_) => true,
        Err(CommitError::NotSent(error)) if error.to_string().contains("has no room") => false,
        Err(error) => panic!("{error:#}"),
    }
}

async fn a_full_queue_loses_no_result(stage: Stage) {
    for (kind, length, bytes) in [
        (Quorum, 3, 1 << 30),
        (Classic, 3, 1 << 30),
        (Quorum, 99, 3500),
        (Classic, 99, 3000),
    ] {
        let queue = Queue::with(stage, Quorum, |queue| queue.delivery_limit(0)).await;
        let out = Queue::with(stage, kind, |queue| {
            with_room(queue, length).max_length_bytes(bytes)
        })
        .await;
        queue.fill(0..5).await;
        let client = queue.client().await;
        client
            .declare(Topology::new().queue(out.declare.clone()))
            .await
            .unwrap();
        let mut subscription = client.consume_tx(queue.consume()).await.unwrap();
        let mut commit = async |count| {
            let mut deliveries = Vec::new();
            for _ in 0..count {
                let mut delivery = soon("a delivery", subscription.next()).await.unwrap();
                let result = Message::new(format!("{:01000}", number(delivery.body())));
                delivery.publish("", &out.name, result).unwrap();
                deliveries.push(delivery);
            }
            fits(deliveries).await
        };
        for (count, expected) in [(4, false), (2, true), (2, false), (1, true), (1, false)] {
            assert_eq!(commit(count).await, expected, "{kind:?} {length}: {count}");
        }
        let first = out.rest().await;
        assert!(commit(2).await);
        assert_eq!(sorted([first, out.rest().await].concat()), [0, 1, 2, 3, 4]);
    }
}

async fn a_quorum_queue_that_was_over_its_limit_loses_no_result(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let out = Queue::with(stage, Quorum, |queue| with_room(queue, 10)).await;
    queue.fill(0..2).await;
    let client = queue.client().await;
    client
        .declare(Topology::new().queue(out.declare.clone()))
        .await
        .unwrap();
    let mut subscription = client.consume_tx(queue.consume()).await.unwrap();
    assert!(fits([forward(&mut subscription, "", &out.name).await]).await);
    out.fill(10..20).await;
    for length in [10, 9, 8] {
        client.get(&out.name).await.unwrap().unwrap().ack();
        out.until_ready(length).await;
        let delivery = forward(&mut subscription, "", &out.name).await;
        assert_eq!(fits([delivery]).await, length == 8);
    }
    assert!(out.rest().await.contains(&1));
}

/// The broker shows where each message goes: the full queue nacks it.
async fn only_results_for_the_full_queue_are_held(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let full = Queue::with(stage, Classic, |queue| with_room(queue, 0)).await;
    let bound = || Binding::queue(&full.name);
    let headers = |mode| {
        bound()
            .argument("x-match", mode)
            .argument("a", 1)
            .argument("b", "2")
    };
    let mut routes = vec![
        ("direct", bound().key("a")),
        ("fanout", bound()),
        ("headers", headers("all")),
        ("headers", headers("any")),
    ];
    routes.extend(
        ["", "*", "#", "a.*", "a.#", "#.b", "#.a.b", "*.#.b.#"]
            .map(|key| ("topic", bound().key(key))),
    );
    let mut messages = ["", "a", "b", "a.", "a.b", "a.a.b", "a.b.a"]
        .map(|key| (key, message("")))
        .to_vec();
    messages.extend([
        ("c", message("").bcc(["a"])),
        ("c", message("").header("a", 1_i64)),
        ("c", message("").header("a", 1).header("b", "2")),
    ]);
    queue.fill(0..(routes.len() * messages.len()) as u32).await;
    let client = queue.client().await;
    let mut subscription = client
        .consume_tx(queue.consume().prefetch(200))
        .await
        .unwrap();
    for (index, (kind, binding)) in routes.into_iter().enumerate() {
        let [first, second, last] = [1, 2, 3].map(|hop| format!("{}-{index}-{hop}", full.name));
        let topology = Topology::new()
            .queue(full.declare.clone())
            .exchange(ExchangeDeclare::new(&first, "direct").alternate_exchange(&second))
            .exchange(ExchangeDeclare::new(&second, "fanout"))
            .exchange(ExchangeDeclare::new(&last, kind))
            .binding(Binding::exchange(&last).to(&second))
            .binding(binding.clone().to(&last));
        client.declare(topology).await.unwrap();
        for (key, message) in &messages {
            let confirm = full
                .operator
                .publish(&first, *key, message.clone())
                .await
                .unwrap();
            let mut delivery = soon("a delivery", subscription.next()).await.unwrap();
            delivery.publish(&first, *key, message.clone()).unwrap();
            assert_eq!(
                fits([delivery]).await,
                confirm.await.is_acked(),
                "{binding:?}: {key} {message:?}"
            );
        }
    }
}

/// A subscription to the queue `in`, which has one message. The exchange `x` leads to the queue `out`.
async fn relay() -> (&'static Broker, Client, TxSubscription) {
    relay_on(Version::default()).await
}

async fn relay_on(version: Version) -> (&'static Broker, Client, TxSubscription) {
    let broker = Broker::builder().version(version).start().await.unwrap();
    let broker = &*Box::leak(Box::new(broker));
    let options = over_pipes(quick(ConnectOptions::new()), broker);
    let client = connect(options).await;
    let topology = Topology::new()
        .queue(QueueDeclare::new("in").durable())
        .queue(QueueDeclare::new("out").durable().queue_type(Classic))
        .exchange(ExchangeDeclare::new("x", "fanout"))
        .binding(Binding::queue("out").to("x"));
    client.declare(topology).await.unwrap();
    broker.queue("in").put("tea");
    let subscription = client.consume_tx(Consume::new("in")).await.unwrap();
    (broker, client, subscription)
}

/// Makes the client restore the exchange `x`, whose binding has to wait for its queue.
async fn begin_repair(broker: &Broker, client: &Client) {
    broker.queue("out").make_unavailable();
    broker.delete_exchange("x").unwrap();
    let publisher = client.publisher().deadline(Duration::from_secs(1));
    drop(publisher.publish("x", "", message("")).await.unwrap_err());
}

#[tokio::test(start_paused = true)]
async fn a_failed_commit_has_no_effect_and_the_message_comes_again() {
    for (fault, expected) in [
        ("alarm", "NotSent"),
        ("deleted exchange", "NotCommitted"),
        ("no repair", "NotSent"),
        ("dropped while it waits", "dropped"),
        ("foreign delivery", "NotCommitted"),
    ] {
        let (broker, client, mut subscription) = relay().await;
        broker.queue("log").declare();
        let mut delivery = forward(&mut subscription, "", "log").await;
        delivery.publish("x", "", message("")).unwrap();
        let mut batch = vec![(delivery, Ack)];
        match fault {
            "alarm" => {
                broker.block("low on memory");
                client
                    .fire_and_forget()
                    .publish("", "none", message(""))
                    .await
                    .unwrap();
                until("the alarm", || !client.health().is_ready()).await;
            }
            "deleted exchange" => broker.delete_exchange("x").unwrap(),
            "foreign delivery" => {
                broker.queue("other").declare();
                broker.queue("other").put("milk");
                let mut other = client.consume_tx(Consume::new("other")).await.unwrap();
                batch.push((forward(&mut other, "", "log").await, Ack));
            }
            _ => begin_repair(broker, &client).await,
        }
        let patience = Duration::from_secs(if expected == "dropped" { 1 } else { 600 });
        let outcome = match timeout(patience, TxDelivery::commit_all(batch)).await {
            Ok(result) => format!("{:?}", result.unwrap_err()),
            Err(_) => "dropped".to_owned(),
        };
        assert!(outcome.starts_with(expected), "{fault}: {outcome}");
        broker.unblock();
        broker.queue("out").make_available();
        let again = forward(&mut subscription, "x", "").await;
        drop(again.commit(Ack).await.unwrap());
        client.close().await.unwrap();
        let counts = ["in", "log", "out"].map(|it| broker.queue(it).ready());
        assert_eq!(counts, [0, 0, 1], "{fault}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_without_an_answer_is_unknown_and_the_subscription_goes_on() {
    for fault in ["cut", "dropped"] {
        let (broker, client, mut subscription) = relay().await;
        let commit = forward(&mut subscription, "x", "").await.commit(Ack);
        if fault == "cut" {
            broker.clients()[0].cut_at(MethodId::TX_COMMIT_OK);
            assert!(matches!(commit.await, Err(CommitError::Unknown(_))));
        } else {
            assert!(commit.now_or_never().is_none());
        }
        broker.queue("in").put("milk");
        let next = forward(&mut subscription, "x", "").await;
        assert_eq!(next.body(), b"milk", "{fault}");
        let is_on_same_channel = next.tag().number() == 2;
        assert_eq!(is_on_same_channel, fault == "dropped");
        drop(next.commit(Ack).await.unwrap());
        client.close().await.unwrap();
        assert_eq!(["in", "out"].map(|it| broker.queue(it).ready()), [0, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_publish_that_is_always_refused_is_tried_ever_less_often() {
    for (exchange, key) in [("missing", ""), ("", "full")] {
        let (_broker, client, mut subscription) = relay().await;
        let full = with_room(QueueDeclare::new("full").durable(), 0);
        client.declare(Topology::new().queue(full)).await.unwrap();
        let log = Log::of_this_thread(tracing::Level::WARN);
        let began = tokio::time::Instant::now();
        for _ in 0..30 {
            let delivery = forward(&mut subscription, exchange, key).await;
            delivery.commit(Ack).await.unwrap_err();
        }
        assert!(began.elapsed() > Duration::from_secs(30));
        assert_eq!(
            log.count("if this queue fills up"),
            usize::from(key == "full")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_fails_during_a_change_of_the_prefetch_holds_nothing_up() {
    // A long pause requeues the failed batch, except what that would take over its limit on 4.0.
    for (version, pause, requeued) in [
        (Version::V4_0, 0, 0),
        (Version::V4_0, 600, 2),
        (Version::V4_3, 0, 0),
        (Version::V4_3, 600, 5),
    ] {
        let (broker, client, _) = relay_on(version).await;
        let work = QueueDeclare::new("work").queue_type(Quorum).durable();
        let topology = Topology::new().queue(work.delivery_limit(2));
        client.declare(topology).await.unwrap();
        let queue = broker.queue("work");
        let fill = |numbers: std::ops::Range<u32>| {
            for number in numbers {
                queue.put(number.to_string());
            }
        };

        // Three messages near their limit make the next subscription begin with a prefetch of 1.
        fill(0..3);
        let mut earlier = client.consume(Consume::new("work")).await.unwrap();
        for _ in 0..3 {
            next(&mut earlier).await.requeue_as_failed();
        }
        sleep(Duration::from_secs(1)).await;
        drop(earlier);
        sleep(Duration::from_secs(5)).await;
        fill(3..20);

        // The prefetch goes through 1, 2 and 4 to 5. The consumer with 4 has two deliveries left.
        let consume = Consume::new("work").prefetch(5);
        let mut subscription = client.consume_tx(consume).await.unwrap();
        let mut batch_to = async |exchange| {
            let mut batch = Vec::new();
            for _ in 0..5 {
                batch.push((forward(&mut subscription, exchange, "").await, Ack));
            }
            batch
        };
        let refused = batch_to("missing").await;
        sleep(Duration::from_secs(1)).await;
        let undelivered = 20 - (1 + 2 + 4 + 5);
        assert_eq!(queue.ready(), undelivered);
        TxDelivery::commit_all(refused).await.unwrap_err();
        sleep(Duration::from_secs(pause)).await;
        assert_eq!(queue.ready(), undelivered + requeued, "{version:?}");

        let began = tokio::time::Instant::now();
        for _ in 0..4 {
            drop(TxDelivery::commit_all(batch_to("x").await).await.unwrap());
        }
        assert!(began.elapsed() < Duration::from_secs(1), "{version:?}");
        assert_eq!(broker.queue("out").ready(), 20);
    }
}

#[tokio::test(start_paused = true)]
async fn a_returned_message_is_reported() {
    let (_, client, mut subscription) = relay().await;
    let log = Log::of_this_thread(tracing::Level::WARN);
    let delivery = forward(&mut subscription, "", "mistyped").await;
    let returned = delivery.commit(Ack).await.unwrap().returned;
    assert_eq!(returned[0].publication.message.body(), "tea");
    assert_eq!(log.count("no queue takes the message"), 1);
    let metrics = client.metrics();
    assert_eq!((metrics.published.sent, metrics.unacked), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_delivery_keeps_only_valid_messages_and_not_too_many() {
    let (_broker, _client, mut subscription) = relay().await;
    let mut delivery = subscription.next().await.unwrap();
    let mut publish = |message| delivery.publish("x", "", message).map_err(|it| it.reason);
    let invalid = publish(message("").kind("n".repeat(256)));
    assert!(matches!(invalid, Err(FailureReason::Invalid(_))));
    publish(Message::new(vec![0; 64 << 20])).unwrap();
    let full = publish(message(""));
    assert!(matches!(
        full,
        Err(FailureReason::NotSent(NotSentReason::Full))
    ));
}
