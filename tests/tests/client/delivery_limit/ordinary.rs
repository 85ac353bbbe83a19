//! Programs that never crash, but whose messages have delivery counts. The guard must not slow them
//! down for long, park or drop a good message, or change the order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::prelude::*;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::backlog::Queue::*;
use super::backlog::*;
use crate::fixtures::queue::{Running, Seen, ack, number, sorted};
use crate::support::*;

const RUN: Program = Program::Run {
    concurrency: 50,
    prefetch: 0,
};

const BATCHES: Program = Program::Batches {
    size: 250,
    concurrency: 1,
};

const PREFETCHING: Program = Program::Run {
    concurrency: 5,
    prefetch: 100,
};

#[derive(Debug, Clone, Copy)]
struct Case {
    program: Program,
    queue: Queue,
    limit: u32,
    total: u16,
    /// How often each message has failed.
    count: u32,
    /// How long a call of the handler takes, and the call for the first message.
    millis: u64,
    first_millis: u64,
}

const USUAL: Case = Case {
    program: RUN,
    queue: Stated,
    limit: 20,
    total: 100,
    count: 3,
    millis: 500,
    first_millis: 0,
};

/// Starts a program whose handler takes a while, and then records the numbers.
async fn start(case: Case, client: &Client, seen: &Seen<u32>) -> Running {
    let seen = seen.clone();
    let handle = move |numbers: Vec<u32>| {
        let seen = seen.clone();
        async move {
            let extra = if numbers[0] == 0 {
                case.first_millis
            } else {
                0
            };
            sleep(ms(case.millis + extra)).await;
            numbers.into_iter().for_each(|number| seen.push(number));
        }
    };
    case.program.start(client, handle).await
}

/// One message at a time, the first rows would take 50 seconds.
#[tokio::test(start_paused = true)]
async fn a_worker_handles_a_counted_backlog_within_seconds() {
    #[rustfmt::skip]
    let rows = [
        USUAL,
        Case { count: 9, queue: Unstated, ..USUAL },
        Case { count: 1, limit: 3, ..USUAL },
        Case { count: 2, limit: 5, ..USUAL },
        Case { first_millis: 12_000, ..USUAL },
        Case { count: 16, millis: 5, ..USUAL },
        Case { count: 19, millis: 5, ..USUAL },
        Case { program: PREFETCHING, limit: 3, millis: 5, queue: Unstated, ..USUAL },
        Case { program: BATCHES, total: 500, millis: 100, queue: Unstated, ..USUAL },
    ];
    for version in VERSIONS {
        for case in rows {
            handles_within_seconds(version, case).await;
        }
    }
}

async fn handles_within_seconds(version: Version, case: Case) {
    let backlog = Backlog::new(version, quorum("work").delivery_limit(case.limit)).await;
    let total = u32::from(case.total);
    backlog.fill(0..total);
    backlog.fail(case.total, case.count).await;

    let seen = Seen::default();
    let running = start(case, &backlog.client(case.queue).await, &seen).await;
    let quick_ones = total as usize - usize::from(case.first_millis > 0);
    let is_in_time = within(10 * SECOND, || seen.all().len() >= quick_ones).await;
    running.stop().await;
    assert!(is_in_time, "{} on {version}: {case:?}", seen.all().len());
    assert_eq!(sorted(seen.all()), Vec::from_iter(0..total), "{case:?}");
}

/// Before 4.3, each stop counts against the messages that were prefetched.
#[tokio::test(start_paused = true)]
async fn replicas_that_are_replaced_every_second_handle_everything() {
    for (version, queue) in VERSIONS
        .into_iter()
        .flat_map(|it| [(it, Stated), (it, Unstated)])
    {
        let backlog = Backlog::new(version, quorum("work")).await;
        backlog.fill(0..600);
        #[rustfmt::skip]
        let case = Case { program: PREFETCHING, millis: 100, ..USUAL };
        let seen = Seen::default();
        let deadline = Instant::now() + 10 * SECOND;
        join_all((0..4).map(async |replica| {
            sleep(ms(250) * replica).await;
            while seen.all().len() < 600 && Instant::now() < deadline {
                let client = backlog.client(queue).await;
                let running = start(case, &client, &seen).await;
                sleep(SECOND).await;
                running.stop().await;
                client.close().await.unwrap();
            }
        }))
        .await;
        let expected = Vec::from_iter(0..600);
        assert_eq!(sorted(seen.all()), expected, "{version}, {queue:?}");
    }
}

/// The last column is the number of messages that the program collects before it acks them.
#[tokio::test(start_paused = true)]
async fn a_subscription_gets_a_counted_backlog_in_order() {
    let rows = [
        (Stated, 0, 1),
        (Stated, 3, 1),
        (Unstated, 3, 1),
        (Stated, 3, 50),
    ];
    for version in VERSIONS {
        for (queue, count, collected) in rows {
            let backlog = Backlog::new(version, quorum("work")).await;
            backlog.fill(0..200);
            backlog.fail(100, count).await;

            let client = backlog.client(queue).await;
            let mut messages = consume(&client, "work").await;
            let began = Instant::now();
            let mut held = Vec::new();
            for expected in 0..200 {
                let message = next(&mut messages).await;
                assert_eq!(number(message.body()), expected, "{version}, {queue:?}");
                held.push(message);
                if held.len() == collected {
                    held.drain(..).for_each(|message| _ = message.ack());
                }
            }
            assert!(began.elapsed() < 5 * SECOND, "{version}, {queue:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn subscriptions_share_a_counted_backlog() {
    let single: Arguments = QueueDeclare::single_active_consumer;
    let rows: [(Arguments, _, _); 4] = [
        (|queue| queue, 8, 3),
        (single, 2, 1),
        (single, 2, 9),
        (single, 2, 10),
    ];
    for version in VERSIONS {
        for (arguments, subscriptions, count) in rows {
            let backlog = Backlog::new(version, arguments(quorum("work"))).await;
            backlog.fill(0..400);
            backlog.fail(100, count).await;

            #[rustfmt::skip]
            let case = Case { program: Program::Subscription, millis: 2, ..USUAL };
            let client = backlog.client(Stated).await;
            let seen = Seen::default();
            let _running = join_all((0..subscriptions).map(|_| start(case, &client, &seen))).await;
            within(10 * SECOND, || seen.all().len() >= 400).await;
            let numbers = match subscriptions {
                2 => seen.all(),
                _ => sorted(seen.all()),
            };
            assert_eq!(numbers, Vec::from_iter(0..400), "{version}, count {count}");
        }
    }
}

/// The program sends one message in fifty to the dead-letter queue, by way of the delivery limit.
#[tokio::test(start_paused = true)]
async fn the_requeues_of_a_program_still_count() {
    for version in VERSIONS {
        let backlog = Backlog::new(version, dead_lettering(quorum("work"))).await;
        backlog.declare(quorum("work.dead")).await;
        backlog.fill(0..500);

        let client = backlog.client(Unstated).await;
        let running = Running::start(client.worker("work"), async |message| {
            if number(message.body()) % 50 == 7 {
                message.requeue_as_failed();
            }
            Ok(())
        })
        .await;
        within(SECOND, || backlog.ready("work.dead").len() == 10).await;
        running.stop().await;
        let dead = sorted(backlog.ready("work.dead"));
        assert_eq!(dead, Vec::from_iter((7..500).step_by(50)), "{version}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspect_that_waits_for_its_retry_holds_up_no_other_message() {
    for version in VERSIONS {
        let backlog = Backlog::new(version, dead_lettering(quorum("work"))).await;
        backlog.fill(0..10);
        backlog.fail(1, 15).await;

        let client = backlog.client(Stated).await;
        let seen = Seen::default();
        let handled = seen.clone();
        let handle = move |message: Arc<Delivery>| {
            let number = number(message.body());
            handled.push(number);
            async move { (number > 0).then_some(()).ok_or("not yet") }
        };
        let worker = client.worker("work").dead_letter_failures();
        let worker = worker.retries(1, 3600 * SECOND);
        let _running = Running::spawn(|stop| worker.run(handle, stop)).await;
        assert!(
            within(5 * SECOND, || seen.all().len() == 10).await,
            "{version}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_never_returns_holds_up_the_others_only_until_its_timeouts_are_over() {
    let queue = dead_lettering(quorum("work")).delivery_limit(5);
    let backlog = Backlog::new(Version::V4_0, queue.consumer_timeout(60 * SECOND)).await;
    backlog.fill(0..1);

    let client = backlog.client(Stated).await;
    let seen = Seen::default();
    let handled = seen.clone();
    let handle = move |numbers: Vec<u32>| {
        handled.push(numbers[0]);
        sleep(if numbers == [0] { Duration::MAX } else { ms(1) })
    };
    let _running = RUN.start(&client, handle).await;
    sleep(3600 * SECOND).await;
    backlog.fill(1..2);
    assert!(within(5 * SECOND, || seen.all().contains(&1)).await);
}

#[tokio::test(start_paused = true)]
async fn a_worker_takes_no_message_for_which_it_has_no_room() {
    let backlog = Backlog::new(Version::V4_0, quorum("work")).await;
    backlog.fill(0..60);
    let client = backlog.client(Stated).await;
    let _running = RUN.start(&client, |_| sleep(60 * SECOND)).await;
    sleep(SECOND).await;
    assert_eq!(backlog.ready("work"), Vec::from_iter(50..60));
}

#[tokio::test(start_paused = true)]
async fn a_loop_collects_a_batch_of_suspects_with_few_channels() {
    for version in VERSIONS {
        let backlog = Backlog::new(version, quorum("work")).await;
        backlog.fill(0..100);
        backlog.fail(100, 6).await;

        let options = quick(ConnectOptions::new().channel_max(4));
        let client = connect(over_pipes(options, backlog.broker.clone())).await;
        let mut messages = consume(&client, "work").await;
        let mut batch = Vec::new();
        while batch.len() < 50 {
            batch.push(timeout(5 * SECOND, messages.next()).await.unwrap());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_subscription_starts_low_after_a_worker_has_found_suspects() {
    for program in [RUN, BATCHES] {
        let backlog = Backlog::new(Version::V4_3, quorum("work")).await;
        backlog.fill(0..50);
        backlog.fail(50, 12).await;

        let client = backlog.client(Stated).await;
        let running = program.start(&client, |_| sleep(SECOND)).await;
        sleep(ms(500)).await;
        running.stop().await;
        let ready = backlog.ready("work").len();
        let _unread = consume(&client, "work").await;
        sleep(SECOND).await;
        assert_eq!(backlog.ready("work").len(), ready - 1, "{program:?}");
    }
}

/// Since 4.3, a message keeps the count of its rejections on the way through a queue with a TTL.
#[tokio::test(start_paused = true)]
async fn retries_by_rejection_do_not_replace_the_consumer() {
    let to =
        |queue: QueueDeclare, next| queue.dead_letter_exchange("").dead_letter_routing_key(next);
    let backlog = Backlog::new(Version::V4_3, to(quorum("work"), "wait")).await;
    let wait = QueueDeclare::new("wait").durable().message_ttl(ms(20));
    backlog.declare(to(wait, "work")).await;
    backlog.fill(0..100);

    let client = backlog.client(Stated).await;
    let mut messages = consume(&client, "work").await;
    let mut channels = BTreeSet::new();
    for _ in 0..100 + 5 * 6 {
        let message = next(&mut messages).await;
        channels.insert(format!("{:?}", message.tag().channel()));
        let has_retries = message.deaths().first().is_none_or(|death| death.count < 6);
        match number(message.body()) % 20 == 7 && has_retries {
            true => message.reject(),
            false => message.ack(),
        };
    }
    assert!(timeout(SECOND, messages.next()).await.is_err());
    assert_eq!(channels.len(), 1);
}

/// Another client has forwarded messages with their counts to a classic queue.
#[tokio::test(start_paused = true)]
async fn a_forwarded_count_costs_neither_the_order_nor_an_auto_delete_queue() {
    for version in VERSIONS {
        for count in [5, 20] {
            let queue = QueueDeclare::new("work").durable().auto_delete();
            let backlog = Backlog::new(version, queue).await;
            forward_with_count(&backlog, 20, count).await;
            let channel = backlog.channel().await;
            let held = join_all((0..20).map(|_| channel.get("work"))).await;
            channel.close().await.unwrap();
            drop(held);

            let client = backlog.client(Unstated).await;
            let mut messages = consume(&client, "work").await;
            assert_eq!(ack(&mut messages, 20).await, Vec::from_iter(0..20));
        }
    }
}

pub(super) async fn forward_with_count(backlog: &Backlog, messages: u32, count: i64) {
    let publisher = backlog.client(Unstated).await.publisher();
    for number in 0..messages {
        let message = Message::new(number.to_string()).header("x-delivery-count", count);
        publisher.publish("", "work", message).await.unwrap();
    }
}

/// Runs a worker for batches of 50 for so long, and returns their sizes.
async fn batch_sizes(client: &Client, queue: &str, time: Duration) -> Vec<usize> {
    let sizes = Seen::default();
    let record = sizes.clone();
    let handle = move |batch: Vec<Arc<Delivery>>| {
        record.push(batch.len());
        async { Ok::<(), HandlerError>(()) }
    };
    let worker = client.worker(queue);
    let run = worker.run_batches(50, ms(200), handle, sleep(time));
    run.await.unwrap();
    sizes.all()
}

/// Since 4.3, a dead letter has the count of its earlier queue.
#[tokio::test(start_paused = true)]
async fn dead_letters_come_in_full_batches() {
    for (limit, queue) in [(2, Stated), (15, Unstated), (19, Unstated), (20, Unstated)] {
        let declare = dead_lettering(quorum("work")).delivery_limit(limit);
        let backlog = Backlog::new(Version::V4_3, declare).await;
        let dead = quorum("work.dead").delivery_limit(1_000_000);
        backlog.declare(dead.clone()).await;
        backlog.fill(0..100);
        backlog.fail(100, limit + 1).await;

        let client = backlog.client(Unstated).await;
        if queue == Stated {
            client.declare(Topology::new().queue(dead)).await.unwrap();
        }
        let sizes = batch_sizes(&client, "work.dead", SECOND).await;
        assert_eq!(sizes, [50, 50], "limit {limit}");
    }
}

/// After a basic.nack, 4.3 leaves the count as the publisher has set it.
#[tokio::test(start_paused = true)]
async fn messages_with_the_count_of_their_publisher_come_in_full_batches() {
    let backlog = Backlog::new(Version::V4_3, quorum("work")).await;
    forward_with_count(&backlog, 50, 20).await;
    let client = backlog.client(Stated).await;
    let subscription = consume(&client, "work").await;
    sleep(SECOND).await;
    drop(subscription);
    sleep(SECOND).await;

    let client = backlog.client(Stated).await;
    assert_eq!(batch_sizes(&client, "work", SECOND).await, [50]);
}
