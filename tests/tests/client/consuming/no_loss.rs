//! A slow handler, a large message or a bad result costs the other messages nothing.
//!
//! The backlogs and the limits are small. With `AMQP_FULL_BACKLOGS=1` the backlogs are large
//! enough to exceed the default limits of the client and of RabbitMQ.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use amqp_client::QueueType::{self, Classic, Quorum};
use amqp_client::client::Verdict::Ack;
use amqp_client::{Client, ConnectOptions, Connection, Limits, Message};
use amqp_test_support::wait;
use amqp_tests::Version;
use tokio::time::{Instant, interval, sleep, sleep_until};

use crate::fixtures::queue::*;
use crate::support::*;

/// These versions have a delivery limit by default, and differ in what counts against it.
macro_rules! on_version_4 {
    ($($name:ident,)*) => {
        on_each_version!(also_on_v4_0 V4_0: $($name)*);
        on_each_version!(v4_3 V4_3: $($name)*);
    };
}

on_version_4!(
    a_slow_consumer_without_prefetch_gets_all,
    a_slow_subscription_without_prefetch_gets_all,
    a_slow_subscription_without_acks_gets_all,
    a_worker_passes_a_large_message_of_a_classic_queue,
    a_worker_passes_a_large_message_of_a_quorum_queue,
    a_result_for_a_missing_exchange_fails_alone,
    a_changing_prefetch_limits_the_held_deliveries,
    held_gets_do_not_use_up_the_channels,
);

async fn a_slow_consumer_without_prefetch_gets_all(version: Version) {
    let backlog = Backlog::of_slow_jobs(version).await;
    let connection = Connection::open(backlog.options()).await.unwrap();
    let mut waiting = backlog.numbers();
    let handle = async {
        while !waiting.is_empty() {
            let channel = connection.open_channel().await.unwrap();
            let consume = backlog.queue.consume().prefetch(0);
            let mut consumer = channel.consume(consume).await.unwrap();
            while !waiting.is_empty()
                && let Some(Ok(delivery)) = soon("a delivery", consumer.next()).await
            {
                sleep(millis(20, 300)).await;
                if delivery.ack().is_ok() {
                    waiting.remove(&padded_number(delivery.body()));
                }
            }
        }
    };
    backlog.drops_nothing_during(handle).await;
    connection.close().await.unwrap();
    backlog.is_left_with(&[]).await;
}

async fn a_slow_subscription_without_prefetch_gets_all(version: Version) {
    let backlog = Backlog::of_slow_jobs(version).await;
    let client = backlog.client().await;
    let consume = backlog.queue.consume().prefetch(0);
    let mut subscription = client.consume(consume).await.unwrap();
    let mut waiting = backlog.numbers();
    let handle = async {
        while !waiting.is_empty() {
            let delivery = next(&mut subscription).await;
            sleep(millis(20, 300)).await;
            delivery.ack();
            waiting.remove(&padded_number(delivery.body()));
        }
    };
    backlog.drops_nothing_during(handle).await;
    client.close().await.unwrap();
    backlog.is_left_with(&[]).await;
}

async fn a_slow_subscription_without_acks_gets_all(version: Version) {
    let sizes = vec![scaled(16 << 10, 64 << 10); scaled(100, 2000)];
    let backlog = Backlog::new(version, Classic, &sizes).await;
    let client = backlog.client().await;
    let consume = backlog.queue.consume().no_ack();
    let mut subscription = client.consume(consume).await.unwrap();
    for expected in backlog.numbers() {
        assert_eq!(client.metrics().losses, 0);
        let delivery = next(&mut subscription).await;
        assert_eq!(padded_number(delivery.body()), expected);
        sleep(Duration::from_millis(5)).await;
    }
    client.close().await.unwrap();
    backlog.is_left_with(&[]).await;
}

async fn a_worker_passes_a_large_message_of_a_classic_queue(version: Version) {
    a_worker_passes_a_large_message(version, Classic).await;
}

async fn a_worker_passes_a_large_message_of_a_quorum_queue(version: Version) {
    a_worker_passes_a_large_message(version, Quorum).await;
}

async fn a_worker_passes_a_large_message(version: Version, kind: QueueType) {
    let mut sizes = [16; 21];
    sizes[0] = 2 << 20;
    let backlog = Backlog::new(version, kind, &sizes).await;
    let limits = Limits::default().message_bytes(1 << 20);
    let client = connect(quick(backlog.options().limits(limits))).await;
    let seen = Seen::default();
    let record = seen.clone();
    let worker = Running::start(client.worker(&backlog.queue.name), move |delivery| {
        record.push(padded_number(delivery.body()));
        async { Ok(()) }
    })
    .await;
    let handled = backlog.drops_nothing_during(seen.at_least(20)).await;
    assert_eq!(sorted(handled), Vec::from_iter(1..=20));
    worker.stop().await;
    client.close().await.unwrap();
    backlog.is_left_with(&[0]).await;
}

async fn a_result_for_a_missing_exchange_fails_alone(version: Version) {
    let backlog = Backlog::new(version, Quorum, &vec![16; scaled(30, 300)]).await;
    let results = Queue::new(version, Classic).await;
    let client = backlog.client().await;
    let mut subscription = client.consume_tx(backlog.queue.consume()).await.unwrap();
    let relay = async {
        loop {
            let mut delivery = soon("a delivery", subscription.next()).await.unwrap();
            let number = padded_number(delivery.body());
            let exchange = if number == 0 { "missing" } else { "" };
            let result = Message::new(number.to_string());
            delivery.publish(exchange, &results.name, result).unwrap();
            let committed = delivery.commit(Ack).await;
            assert!(number != 0 || committed.is_err());
        }
    };
    // The program fails message 0 each time, so that one may reach the delivery limit.
    let all_have_left = async {
        while length(&results).await < backlog.count - 1 && length(&backlog.dropped).await <= 1 {
            sleep(POLL).await;
        }
    };
    tokio::select! {
        () = relay => {}
        () = soon("the end of the backlog", all_have_left) => {}
    }
    client.close().await.unwrap();
    wait::until("the return of message 0", async || {
        length(&backlog.queue).await + length(&backlog.dropped).await > 0
    })
    .await;
    let (queued, dropped) = (
        take_all(&backlog.queue).await,
        take_all(&backlog.dropped).await,
    );
    assert_eq!(
        [&queued[..], &dropped].concat(),
        [0],
        "{} are dropped",
        dropped.len()
    );
    assert_eq!(
        sorted(results.rest().await),
        Vec::from_iter(1..backlog.count)
    );
}

async fn a_changing_prefetch_limits_the_held_deliveries(version: Version) {
    let backlog = Backlog::new(version, Quorum, &vec![16; scaled(25, 150)]).await;
    let client = backlog.client().await;
    let consume = backlog.queue.consume().prefetch(10);
    let mut subscription = client.consume(consume).await.unwrap();
    let (mut changes, mut limits) = (interval(millis(110, 500)), [10, 9].into_iter().cycle());
    let (mut jobs, mut most_held) = (VecDeque::new(), 0);
    let mut waiting = backlog.numbers();
    let handle = async {
        while !waiting.is_empty() {
            let next_end = jobs.front().map(|(end, _)| *end);
            tokio::select! {
                _ = changes.tick() => subscription.set_prefetch(limits.next().unwrap()).unwrap(),
                delivery = subscription.next() => {
                    jobs.push_back((Instant::now() + millis(400, 6000), delivery.unwrap()));
                    most_held = most_held.max(jobs.len());
                }
                () = sleep_until(next_end.unwrap_or_else(Instant::now)), if next_end.is_some() => {
                    let (_, delivery) = jobs.pop_front().unwrap();
                    delivery.ack();
                    waiting.remove(&padded_number(delivery.body()));
                }
            }
        }
    };
    backlog.drops_nothing_during(handle).await;
    assert!(most_held <= 10, "{most_held} were held at once");
    client.close().await.unwrap();
    backlog.is_left_with(&[]).await;
}

async fn held_gets_do_not_use_up_the_channels(version: Version) {
    let backlog = Backlog::new(version, Quorum, &vec![16; scaled(100, 3000)]).await;
    let client = connect(quick(backlog.options().channel_max(scaled(32, 2047)))).await;
    let name = &backlog.queue.name;
    let mut held = Vec::new();
    for number in backlog.numbers() {
        let got = soon("a get", client.get(name)).await;
        held.push(got.unwrap_or_else(|error| panic!("get {number}: {error:#}")));
    }
    let last = Message::new(backlog.count.to_string());
    client.publisher().publish("", name, last).await.unwrap();
    for delivery in held {
        delivery.unwrap().ack();
    }
    client.close().await.unwrap();
    backlog.is_left_with(&[backlog.count]).await;
}

/// The pause between two looks at the length of a queue.
const POLL: Duration = Duration::from_millis(50);

/// A queue with numbered messages.
struct Backlog {
    queue: Queue,
    /// The broker moves the messages here that it drops from `queue`.
    dropped: Queue,
    count: u32,
}

impl Backlog {
    async fn new(version: Version, kind: QueueType, sizes: &[usize]) -> Self {
        let dropped = Queue::new(version, Classic).await;
        let queue = Queue::with(version, kind, |declare| {
            let declare = declare
                .dead_letter_exchange("")
                .dead_letter_routing_key(&dropped.name);
            match kind {
                Quorum => declare.delivery_limit(scaled(3, 20)),
                _ => declare,
            }
        })
        .await;
        let operator = &queue.operator;
        for (number, size) in sizes.iter().enumerate() {
            let mut body = vec![b' '; *size];
            body[..8].copy_from_slice(format!("{number:<8}").as_bytes());
            let publish = operator.publish("", &queue.name, Message::new(body));
            drop(publish.await.unwrap());
        }
        let confirms = operator.wait_for_confirms(Duration::from_secs(60));
        confirms.await.unwrap();
        let count = sizes.len().try_into().unwrap();
        Backlog {
            queue,
            dropped,
            count,
        }
    }

    /// More than a consumer may buffer.
    async fn of_slow_jobs(version: Version) -> Self {
        let sizes = vec![scaled(32 << 10, 1 << 20); scaled(30, 150)];
        Backlog::new(version, Quorum, &sizes).await
    }

    fn numbers(&self) -> BTreeSet<u32> {
        (0..self.count).collect()
    }

    fn options(&self) -> ConnectOptions {
        let limits = Limits::default();
        ConnectOptions::try_from(self.queue.uri())
            .unwrap()
            .handshake_deadline(Duration::from_secs(60))
            .limits(scaled(limits.undelivered_bytes(128 << 10), limits))
    }

    async fn client(&self) -> Client {
        connect(quick(self.options())).await
    }

    async fn drops_nothing_during<T>(&self, work: impl Future<Output = T>) -> T {
        let first_drop = async {
            while length(&self.dropped).await == 0 {
                sleep(POLL).await;
            }
        };
        tokio::select! {
            output = work => output,
            () = first_drop => panic!("the broker has dropped {:?}", take_all(&self.dropped).await),
            () = sleep(Duration::from_secs(scaled(60, 600))) => panic!("the consumer has stalled"),
        }
    }

    async fn is_left_with(&self, numbers: &[u32]) {
        self.queue
            .until_ready(numbers.len().try_into().unwrap())
            .await;
        assert_eq!(take_all(&self.queue).await, numbers);
        assert_eq!(take_all(&self.dropped).await, [0; 0], "dropped");
    }
}

async fn length(queue: &Queue) -> u32 {
    let declare = queue.declare.clone().passive();
    let info = queue.operator.queue_declare(declare).await;
    info.unwrap().message_count
}

async fn take_all(queue: &Queue) -> Vec<u32> {
    let messages = queue.drain("").await;
    messages
        .iter()
        .map(|got| padded_number(&got.body))
        .collect()
}

fn padded_number(body: &[u8]) -> u32 {
    number(body.split(|byte| *byte == b' ').next().unwrap())
}

fn millis(small: u64, full: u64) -> Duration {
    Duration::from_millis(scaled(small, full))
}
