//! The log, the metrics, the events and health tell of each failed message, and of hanging calls.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::SystemTime;

use amqp_client::QueueType::Quorum;
use amqp_client::client::{ClientEvent, NotReady};
use amqp_client::codec::Value;
use amqp_client::prelude::*;
use amqp_tests::Log;
use tokio::time::sleep;
use tracing::Level;

use super::batches::simulated::{SECOND, Simulated};
use crate::fixtures::queue::Running;
use crate::support::*;

async fn with_order() -> Simulated {
    let stage = Simulated::new(Quorum).await;
    let order = Message::new("secret").message_id("order\n17");
    let publisher = stage.client.publisher();
    publisher.publish("", "work", order).await.unwrap();
    stage
}

/// Each line about the order, from its text on.
fn lines(log: &Log) -> Vec<String> {
    let text = log.text();
    assert!(!text.contains("secret"), "{text}");
    let starts = text
        .lines()
        .filter_map(|line| line.split_once("a message "));
    starts.map(|(_, rest)| rest.to_owned()).collect()
}

fn counts(client: &Client) -> [u64; 3] {
    let metrics = client.metrics();
    [metrics.retried, metrics.parked, metrics.rejected]
}

fn seconds_now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

const NAMES: &str = r#"queue="work" message_id="order\n17""#;

#[tokio::test(start_paused = true)]
async fn retries_and_parking_are_told_apart() {
    let log = Log::of_this_thread(Level::WARN);
    let stage = with_order().await;
    let options = over_pipes(quick(ConnectOptions::new()), stage.broker.clone());
    let mut events = options.events();
    let client = connect(options).await;
    let began = seconds_now();
    let worker = client.worker("work").retries(2, SECOND);
    let run = worker.run(|_| ready(Err("no stock")), sleep(10 * SECOND));
    run.await.unwrap();

    let error = r#"error="no stock""#;
    let expected = [
        format!("has failed, and will be retried {NAMES} attempt=1 delay=1s {error}"),
        format!("has failed, and will be retried {NAMES} attempt=2 delay=1s {error}"),
        format!("has failed, and is parked {NAMES} attempt=3 {error}"),
    ];
    assert_eq!(lines(&log), expected);
    assert_eq!(counts(&client), [2, 1, 0]);

    let last = std::iter::from_fn(|| events.try_recv().ok()).last();
    let Some(ClientEvent::MessageParked {
        queue,
        message_id,
        attempt,
        error,
        ..
    }) = last
    else {
        panic!("{last:?}");
    };
    assert!(queue == "work" && message_id.unwrap() == "order\n17");
    assert_eq!((attempt, error.as_str()), (3, "no stock"));

    let parked = stage.client.get("work.parked").await.unwrap().unwrap();
    let Some(Value::Timestamp(time)) = parked.header("x-failed-at") else {
        panic!("no time");
    };
    assert!((began..=seconds_now()).contains(&time));
}

#[tokio::test(start_paused = true)]
async fn a_reject_names_its_message() {
    let log = Log::of_this_thread(Level::INFO);
    let stage = with_order().await;
    let worker = stage.worker().dead_letter_failures();
    let run = worker.run(|_| ready(Err("no stock")), sleep(SECOND));
    run.await.unwrap();
    let replayed = stage.client.replay("work.dead", "work", |_| true).await;
    assert_eq!(replayed.unwrap(), 1);

    let reject = |order: Arc<Delivery>| {
        order.reject();
        ready(Ok::<(), HandlerError>(()))
    };
    stage.worker().run(reject, sleep(SECOND)).await.unwrap();

    let expected = [
        format!(r#"has failed, and is rejected {NAMES} attempt=1 error="no stock""#),
        format!("is rejected by its handler {NAMES} attempt=1"),
    ];
    assert_eq!(lines(&log), expected);
    assert_eq!(counts(&stage.client), [0, 0, 2]);
}

#[tokio::test(start_paused = true)]
async fn calls_that_hang_show_in_the_metrics_in_health_and_once_in_the_log() {
    let log = Log::of_this_thread(Level::WARN);
    let stage = Simulated::new(Quorum).await;
    let running = Running::start(stage.worker(), |_| pending()).await;
    // An idle worker does not hang.
    sleep(3600 * SECOND).await;
    stage.fill(0..3);
    sleep(70 * SECOND).await;

    let age = stage.client.metrics().oldest_call;
    assert!((69 * SECOND..=70 * SECOND).contains(&age), "{age:?}");
    assert!(stage.client.health().oldest_call(71 * SECOND).is_ready());
    let health = stage.client.health().oldest_call(60 * SECOND);
    assert!(matches!(health.not_ready(), [NotReady::OldestCall(_)]));
    assert_eq!(log.text(), "");

    sleep(900 * SECOND).await;
    assert_eq!(log.count("no call of the handler has ended"), 1);
    running.abort().await;
    sleep(SECOND).await;
    assert!(stage.client.metrics().oldest_call.is_zero());
}

#[tokio::test(start_paused = true)]
async fn many_parked_messages_displace_no_other_event() {
    let stage = Simulated::new(Quorum).await;
    stage.fill(0..300);
    let options = over_pipes(quick(ConnectOptions::new()), stage.broker.clone());
    let mut events = options.events();
    let client = connect(options).await;
    let fail = |_| ready(Err(HandlerError::permanent("no stock")));
    let run = client.worker("work").run(fail, sleep(10 * SECOND));
    run.await.unwrap();

    assert_eq!(counts(&client), [0, 300, 0]);
    let first = events.try_recv();
    assert!(matches!(first, Ok(ClientEvent::Connected)), "{first:?}");
}
