//! Each metric changes when it should, and the outcomes add up.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::{FailureReason, Metrics, Outcomes};
use amqp_client::{
    ConnectOptions, Consume, DeadLetterStrategy, Message, QueueDeclare, QueueOverflow, QueueType,
    Topology,
};
use amqp_tests::Log;
use futures_util::{FutureExt, StreamExt, stream};
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};
use tracing::Level;

use crate::support::*;

/// `AMQP_PUBLISHES` is the number of publishes. `scripts/test full` raises it.
#[tokio::test]
async fn the_outcomes_of_many_publishes_add_up() {
    let count: u64 = std::env::var("AMQP_PUBLISHES").map_or(30_000, |count| count.parse().unwrap());
    let (broker, client) = stage().await;
    broker.on_publish("work").nack().fraction(0.2);
    broker.on_publish("work").return_message().fraction(0.05);
    broker.on_publish("work").lose().fraction(0.01);
    let publisher = client.publisher().deadline(Duration::from_secs(3));
    let long = "x".repeat(256);
    let publishes = stream::iter(0..count).map(|number| {
        let (publisher, long) = (&publisher, &long);
        async move {
            let chance = number % 100;
            let key = if chance == 0 { long } else { "work" };
            let publish = publisher.publish("", key, message("tea"));
            match chance {
                // Dropped after one poll.
                1 => publish.now_or_never(),
                _ => Some(publish.await),
            }
        }
    });
    let mut outcomes = publishes.buffer_unordered(1000);
    let mut expected = HashMap::new();
    while let Some(outcome) = outcomes.next().await {
        let name = match outcome {
            None => "abandoned",
            Some(Ok(_)) => "confirmed",
            Some(Err(failure)) => match failure.reason {
                FailureReason::Unroutable { .. } => "unroutable",
                FailureReason::Rejected => "rejected",
                FailureReason::Unknown(_) => "unknown",
                FailureReason::NotSent(_) => "not sent",
                FailureReason::Invalid(_) => "invalid",
                other => panic!("{other}"),
            },
        };
        *expected.entry(name).or_default() += 1;
    }
    let metrics = client.metrics();
    println!("{expected:?}, {} retries", metrics.retries);
    let Outcomes {
        confirmed,
        unroutable,
        rejected,
        unknown,
        not_sent,
        invalid,
        abandoned,
        ..
    } = metrics.published;
    for (name, counted) in [
        ("confirmed", confirmed),
        ("unroutable", unroutable),
        ("rejected", rejected),
        ("unknown", unknown),
        ("not sent", not_sent),
        ("invalid", invalid),
        ("abandoned", abandoned),
    ] {
        assert_eq!(counted, expected.get(name).copied().unwrap_or(0), "{name}");
    }
    assert_eq!(metrics.published.sum(), count);
    assert_eq!(metrics.confirm_latency.count(), confirmed);
    assert_eq!((metrics.in_flight, metrics.in_flight_bytes), (0, 0));
    assert_eq!(metrics.oldest_in_flight, Duration::ZERO);
    assert!(metrics.retries > 0);
    // Each kind of outcome.
    assert!(
        [confirmed, unroutable, unknown, invalid, abandoned]
            .iter()
            .all(|count| *count > 0)
    );
}

#[tokio::test]
async fn each_metric_moves_when_it_should() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (broker, client) = stage().await;
    let zero = client.metrics();
    assert_eq!(
        (zero.published.sum(), zero.delivered, zero.reconnects),
        (0, 0, 0)
    );

    let held = broker.on_publish("work").hold().once();
    let publisher = client.publisher();
    let publish = publisher.publish("", "work", message("tea"));
    let look = async {
        assert!(held.wait_until_applied(1).await);
        let metrics = client.metrics();
        assert_eq!((metrics.in_flight, metrics.in_flight_bytes), (1, 3));
        until("the age to grow", || {
            client.metrics().oldest_in_flight > metrics.oldest_in_flight
        })
        .await;
        held.release();
    };
    tokio::join!(publish, look).0.unwrap();
    let metrics = client.metrics();
    assert_eq!((metrics.in_flight, metrics.published.confirmed), (0, 1));
    assert_eq!(metrics.confirm_latency.count(), 1);
    assert!(metrics.confirm_latency.sum() > Duration::ZERO);

    broker.on_publish("work").nack().once();
    publisher
        .publish("", "work", message("milk"))
        .await
        .unwrap();
    assert_eq!(client.metrics().retries, 1);

    let mut subscription = consume(&client, "work").await;
    let tea = next(&mut subscription).await;
    let milk = next(&mut subscription).await;
    let metrics = client.metrics();
    assert_eq!(
        (metrics.delivered, metrics.redelivered, metrics.unacked),
        (2, 0, 2)
    );
    tea.ack();
    tea.ack();
    milk.requeue();
    let again = next(&mut subscription).await;
    again.ack_duplicate();
    drop((tea, milk, again));
    let metrics = client.metrics();
    assert_eq!(
        (metrics.delivered, metrics.redelivered, metrics.unacked),
        (3, 1, 0)
    );
    assert_eq!((metrics.processing.count(), metrics.duplicates), (3, 1));

    broker.block("low on memory");
    // The broker reports the block at the first publish.
    let publish = publisher.publish("", "work", message("tea"));
    let look = async {
        until("blocked time", || client.metrics().blocked > Duration::ZERO).await;
        broker.unblock();
    };
    tokio::join!(publish, look).0.unwrap();
    let blocked = client.metrics().blocked;
    reconnected(&client, || cut(&broker)).await;
    let metrics = client.metrics();
    assert_eq!((metrics.reconnects, metrics.blocked), (1, blocked));

    let value = reported(&recorder.snapshotter());
    for (counter, count) in [
        ("redelivered", metrics.redelivered),
        ("duplicates", metrics.duplicates),
        ("retries", metrics.retries),
        ("reconnects", metrics.reconnects),
        ("losses", metrics.losses),
        ("blocked", blocked.as_millis() as u64),
    ] {
        let name = format!("amqp_client.{counter}");
        assert_eq!(value(&name, None), count as f64, "{counter}");
    }
}

#[tokio::test]
async fn the_blocked_time_ends_with_the_client() {
    let broker = Broker::start().await.unwrap();
    let address = broker.address();
    let connect_options = ConnectOptions::new()
        .address(address.ip().to_string(), address.port())
        .close_deadline(Duration::from_millis(100));
    let client = connect(quick(connect_options)).await;
    broker.block("low on memory");
    let plain = client.fire_and_forget();
    plain.publish("", "work", message("tea")).await.unwrap();
    until("blocked time", || client.metrics().blocked > Duration::ZERO).await;
    // The broker answers nothing while it blocks the connection.
    let _ = soon("the end", client.close()).await;
    until("the time to stand still", || {
        let blocked = client.metrics().blocked;
        std::thread::sleep(Duration::from_millis(1));
        client.metrics().blocked == blocked
    })
    .await;
}

#[tokio::test]
async fn every_way_to_publish_is_counted() {
    let (broker, client) = stage().await;
    let plain = client.fire_and_forget();
    let mut transaction = client.transaction();
    for _ in 0..2 {
        plain.publish("", "work", message("tea")).await.unwrap();
        let publish = transaction.publish("", "work", message("tea"));
        publish.await.unwrap();
    }
    assert_eq!(transaction.commit().await.unwrap().returned, []);
    let long = "x".repeat(256);
    let publish = plain.publish("", &long, message("tea"));
    publish.await.unwrap_err();
    let publish = transaction.publish("", &long, message("tea"));
    publish.await.unwrap_err();

    let other = connect(options(broker.address())).await;
    let requester = other.requester();
    let square = |_| async { Ok::<_, String>(message("4")) };
    let stop = tokio::sync::Notify::new();
    let server = client.server("square").run(square, stop.notified());
    let ask = async {
        until("the server", || broker.queue("square").consumers() == 1).await;
        let request = requester.request("square", message("2"));
        assert_eq!(soon("a reply", request).await.unwrap().body(), b"4");
        stop.notify_one();
    };
    tokio::join!(server, ask).0.unwrap();
    requester.request("nobody", message("2")).await.unwrap_err();

    let published = client.metrics().published;
    assert_eq!((published.sent, published.invalid), (4, 2));
    // The reply.
    assert_eq!((published.confirmed, published.sum()), (1, 7));
    let published = other.metrics().published;
    assert_eq!((published.confirmed, published.unroutable), (1, 1));
    assert_eq!((published.sum(), other.metrics().in_flight), (2, 0));
}

#[tokio::test]
async fn the_recorder_of_the_crate_metrics_gets_the_same_numbers_from_all_clients() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (broker, client) = stage().await;
    let other = connect(options(broker.address())).await;
    for client in [&client, &other] {
        let publisher = client.publisher();
        publisher.publish("", "work", message("tea")).await.unwrap();
        publisher
            .publish("", "nowhere", message("tea"))
            .await
            .unwrap_err();
    }
    let mut subscription = consume(&client, "work").await;
    next(&mut subscription).await.ack();
    let _unacked = next(&mut subscription).await;
    let all: Vec<Metrics> = vec![client.metrics(), other.metrics(), client.metrics()];
    assert_eq!(all.len(), 3);
    let value = reported(&snapshotter);
    assert_eq!(value("messaging.client.sent.messages", None), 2.0);
    assert_eq!(
        value("messaging.client.sent.messages", Some("unroutable")),
        2.0
    );
    assert_eq!(
        value("messaging.client.sent.messages", Some("rejected")),
        0.0
    );
    assert_eq!(value("messaging.client.operation.duration", None), 2.0);
    assert_eq!(
        value("messaging.client.operation.duration", Some("unroutable")),
        2.0
    );
    assert_eq!(value("messaging.client.consumed.messages", None), 2.0);
    assert_eq!(value("messaging.process.duration", None), 1.0);
    assert_eq!(value("amqp_client.unacked", None), 1.0);
}

#[tokio::test]
async fn the_metrics_follow_the_conventions() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (broker, client) = stage().await;
    let publisher = client.publisher();
    for (exchange, key) in [("missing", "work"), ("", &"x".repeat(256))] {
        let publish = publisher.publish(exchange, key, message("tea"));
        publish.await.unwrap_err();
    }
    for _ in 0..3 {
        broker.queue("work").put("tea");
    }
    let mut subscription = consume(&client, "work").await;
    next(&mut subscription).await.reject();
    drop(next(&mut subscription).await);
    next(&mut subscription).await.requeue();
    next(&mut subscription).await.ack();
    soon("the end", client.close()).await.unwrap();
    let unsent = publisher.publish("", "work", message("tea"));
    unsent.await.unwrap_err();
    client.metrics();

    let seen = snapshotter.snapshot().into_vec().into_iter();
    let mut seen: Vec<String> = seen
        .filter_map(|(key, _, _, value)| {
            let count = match value {
                DebugValue::Counter(count) => count as usize,
                DebugValue::Histogram(times) => times.len(),
                DebugValue::Gauge(_) => 0,
            };
            let name = key.key().name().strip_prefix("messaging.")?;
            let labels = key.key().labels();
            let labels: String = labels
                .map(|it| format!(" {}={}", it.key(), it.value()))
                .collect();
            let labels = labels.strip_prefix(" messaging.system=rabbitmq").unwrap();
            let labels = labels.replace("messaging.destination.name=", "");
            let labels = labels.replace("messaging.operation.", "");
            (count > 0).then(|| format!("{name}{labels}: {count}"))
        })
        .collect();
    seen.sort();
    assert_eq!(
        seen,
        [
            "client.consumed.messages work name=consume: 4",
            "client.operation.duration amq.default name=publish type=send error.type=invalid: 1",
            "client.operation.duration amq.default name=publish type=send error.type=not_sent: 1",
            "client.operation.duration missing name=publish type=send error.type=invalid: 1",
            // Only the message to the missing exchange has left the client.
            "client.sent.messages missing name=publish error.type=invalid: 1",
            "process.duration work name=process error.type=abandoned: 1",
            "process.duration work name=process error.type=rejected: 1",
            "process.duration work name=process error.type=requeued: 1",
            "process.duration work name=process: 1",
        ]
    );
}

/// What a recorder got since the last call, by the name and the `error.type`.
fn reported(snapshotter: &Snapshotter) -> impl Fn(&str, Option<&str>) -> f64 + use<> {
    let seen = snapshotter.snapshot().into_vec().into_iter();
    let seen: HashMap<_, _> = seen
        .map(|(key, _, _, value)| {
            let key = key.key();
            let failure = key.labels().find(|label| label.key() == "error.type");
            let failure = failure.map(|label| label.value().to_owned());
            ((key.name().to_owned(), failure), value)
        })
        .collect();
    move |name, failure| {
        let key = (name.to_owned(), failure.map(str::to_owned));
        match seen.get(&key) {
            Some(DebugValue::Counter(count)) => *count as f64,
            Some(DebugValue::Gauge(state)) => state.0,
            Some(DebugValue::Histogram(times)) => times.len() as f64,
            None => panic!("no {key:?} in {:?}", seen.keys()),
        }
    }
}

#[tokio::test]
async fn the_gauges_of_the_crate_metrics_return_to_exactly_zero() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (broker, client) = stage().await;
    let other = connect(options(broker.address())).await;
    let held = broker.on_publish("work").hold().times(2);
    let (one, two) = (client.publisher(), other.publisher());
    let look = async {
        assert!(held.wait_until_applied(2).await);
        for _ in 0..1000 {
            client.metrics();
            other.metrics();
        }
        let during = reported(&snapshotter);
        held.release();
        during
    };
    let (one, two, during) = tokio::join!(
        one.publish("", "work", message("tea")),
        two.publish("", "work", message("tea")),
        look
    );
    one.unwrap();
    two.unwrap();
    client.metrics();
    other.metrics();
    assert_eq!(during("amqp_client.in_flight", None), 2.0);
    assert_eq!(during("amqp_client.in_flight.bytes", None), 6.0);
    let change = reported(&snapshotter);
    for gauge in ["in_flight", "in_flight.bytes", "in_flight.oldest"] {
        let name = format!("amqp_client.{gauge}");
        assert_eq!(during(&name, None) + change(&name, None), 0.0, "{gauge}");
    }
}

#[tokio::test]
async fn the_recorder_of_the_crate_metrics_gets_the_last_numbers_of_a_client() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (broker, closed) = stage().await;
    let dropped = connect(options(broker.address())).await;
    for client in [&closed, &dropped] {
        let publisher = client.publisher();
        publisher.publish("", "work", message("tea")).await.unwrap();
    }
    soon("the end", closed.close()).await.unwrap();
    let sent = || reported(&snapshotter)("messaging.client.sent.messages", None);
    assert_eq!(sent(), 1.0);
    drop(dropped);
    until("the other client's numbers", || sent() == 1.0).await;
}

#[tokio::test]
async fn the_recorder_of_the_crate_metrics_gets_each_change_once_from_calls_at_the_same_time() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (_broker, client) = stage().await;
    let is_over = Arc::new(AtomicBool::new(false));
    let readers = [(); 3].map(|()| {
        let (client, is_over) = (client.clone(), is_over.clone());
        std::thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                client.metrics();
            }
        })
    });
    let publisher = client.publisher();
    for _ in 0..2000 {
        publisher.publish("", "work", message("tea")).await.unwrap();
    }
    is_over.store(true, Ordering::Relaxed);
    for reader in readers {
        reader.join().unwrap();
    }
    client.metrics();
    let value = reported(&snapshotter);
    assert_eq!(value("messaging.client.sent.messages", None), 2000.0);
}

/// Each outcome is one event. It has the data to find the message, and not the body.
#[test]
fn each_outcome_is_one_log_event_without_the_payload() {
    let log = Log::of_this_thread(Level::DEBUG);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let (_broker, client) = stage().await;
        let publisher = client.publisher();
        let order = |id: &str| {
            Message::new("secret")
                .message_id(id)
                .correlation_id("cart-3")
                .kind("order")
        };
        publisher
            .publish("", "work", order("order-1"))
            .await
            .unwrap();
        publisher
            .publish("", "nowhere", order("order-2"))
            .await
            .unwrap_err();
        // Dropped after it was polled once.
        let abandoned = publisher.publish("", "work", order("order-3"));
        assert!(abandoned.now_or_never().is_none());
    });
    let log = log.text();
    let outcomes: Vec<_> = log
        .lines()
        .filter(|line| line.contains("amqp_client::outcomes"))
        .collect();
    assert_eq!(outcomes.len(), 3, "{log}");
    for (line, parts) in outcomes.iter().zip([
        [
            "DEBUG",
            "confirmed",
            "message_id=order-1",
            "routing_key=work",
        ],
        [
            "WARN",
            "not confirmed",
            "message_id=order-2",
            "routing_key=nowhere",
        ],
        [
            "DEBUG",
            "abandoned",
            "message_id=order-3",
            "routing_key=work",
        ],
    ]) {
        for part in parts.into_iter().chain([
            "correlation_id=cart-3",
            "kind=order",
            "size=6",
            "latency=",
            "exchange=",
        ]) {
            assert!(line.contains(part), "no {part} in {line}");
        }
    }
    // `Debug` shows a slice of bytes as numbers.
    for body in ["secret".to_owned(), format!("{:?}", b"secret")] {
        assert!(!log.contains(&body), "{log}");
    }
}

/// A service may take routing keys and ids from its callers.
#[tokio::test]
async fn names_cannot_add_lines_to_the_log() {
    let log = Log::of_this_thread(Level::TRACE);
    let (_broker, client) = stage().await;
    let name = "key\nforged";
    let order = message("tea").message_id(name).correlation_id(name);
    let publisher = client.publisher();
    let publish = publisher.publish("", name, order.kind(name));
    publish.await.unwrap_err();
    let log = log.text();
    assert!(log.contains("forged"), "{log}");
    assert!(!log.contains("\nforged"), "{log}");
}

#[tokio::test]
async fn options_that_rabbitmq_ignores_are_logged_on_v4_3() {
    let node = amqp_tests::Broker::shared(amqp_tests::Version::V4_3).await;
    let log = Log::of_this_thread(Level::WARN);
    let client = connect(options(node.address())).await;
    let queue = |name: &str, kind: QueueType| QueueDeclare::new(name).durable().queue_type(kind);
    let lossy = queue("ignores-strategy", QueueType::Quorum)
        .dead_letter_exchange("")
        .dead_letter_strategy(DeadLetterStrategy::AtLeastOnce);
    let topology = Topology::new()
        .queue(queue("heeds", QueueType::Classic).overflow(QueueOverflow::RejectPublishDlx))
        .queue(queue("ignores-quorum", QueueType::Quorum).overflow(QueueOverflow::RejectPublishDlx))
        .queue(lossy.overflow(QueueOverflow::DropHead))
        .queue(queue("ignores-stream", QueueType::Stream));
    client.declare(topology).await.unwrap();
    let mut subscriptions = Vec::new();
    for name in [
        "heeds",
        "ignores-quorum",
        "ignores-quorum",
        "ignores-stream",
    ] {
        let consume = Consume::new(name).exclusive();
        subscriptions.push(client.consume(consume).await.unwrap());
    }
    for (queue, text) in [
        ("ignores-quorum", "drops its oldest messages"),
        ("ignores-strategy", "at most once"),
        ("ignores-quorum", "not exclusive"),
        ("ignores-stream", "not exclusive"),
    ] {
        let is_it = |line: &str| line.contains(queue) && line.contains(text);
        until(text, || log.text().lines().any(is_it)).await;
    }
    assert!(!log.text().contains("heeds"), "{}", log.text());
}

#[tokio::test]
async fn an_exclusive_consumer_beside_another_is_logged_for_lavinmq() {
    let broker = amqp_broker::Broker::start().await.unwrap();
    let log = Log::of_this_thread(Level::WARN);
    let lavinmq = amqp_client::ConnectOptions::try_from(broker.url())
        .unwrap()
        .broker(amqp_client::config::BrokerKind::LavinMq);
    let client = connect(quick(lavinmq)).await;
    // Like each queue of LavinMQ, this one accepts the second consumer.
    let queue = QueueDeclare::new("work")
        .durable()
        .queue_type(QueueType::Quorum);
    client.declare(Topology::new().queue(queue)).await.unwrap();
    let _first = client.consume(Consume::new("work")).await.unwrap();
    let _second = client
        .consume(Consume::new("work").exclusive())
        .await
        .unwrap();
    until("a warning", || log.text().contains("not exclusive")).await;
}
