//! One message that ends the process or its connection takes no other to the delivery limit.
//!
//! A crash is a lost connection, after which a new client begins without any knowledge.

use std::collections::BTreeSet;

use amqp_broker::Version;
use amqp_client::prelude::*;
use amqp_tests::Log;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::Level;

use super::backlog::Queue::*;
use super::backlog::*;
use crate::fixtures::queue::{Seen, ack, sorted};
use crate::support::*;

const BACKLOG: u32 = 210;
const LATER: u32 = 20;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Crash,
    Cut,
}

#[derive(Clone, Copy)]
struct Case {
    program: Program,
    bad: &'static [u32],
    queue: Queue,
    arguments: Arguments,
}

const RUN: Case = Case {
    program: Program::Run {
        concurrency: 10,
        prefetch: 0,
    },
    bad: &[5],
    queue: Stated,
    arguments: |queue| queue,
};

const BATCHES: Case = Case {
    program: Program::Batches {
        size: 10,
        concurrency: 1,
    },
    arguments: dead_lettering,
    ..RUN
};

/// The calls of the handler, and where the messages are that it has not handled.
struct Outcome {
    calls: Vec<Vec<u32>>,
    handled: BTreeSet<u32>,
    parked: Vec<u32>,
    dead: Vec<u32>,
}

impl Outcome {
    fn assert_that_only_bad_ones_are_missing(&self, case: &Case, context: &str) {
        let unhandled = (0..BACKLOG + LATER).filter(|number| !self.handled.contains(number));
        assert_eq!(Vec::from_iter(unhandled), case.bad, "{context}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_parks_the_message_that_crashes_it_and_handles_all_others() {
    let prefetching = Program::Run {
        concurrency: 10,
        prefetch: 200,
    };
    #[rustfmt::skip]
    let rows = [
        RUN,
        Case { queue: Unstated, ..RUN },
        Case { program: prefetching, ..RUN },
        Case { program: prefetching, queue: Unstated, ..RUN },
        Case { program: BATCHES.program, queue: Unstated, ..RUN },
        Case { bad: &[3, 7, 11], ..RUN },
        Case { arguments: |queue| queue.delivery_limit(10), ..RUN },
        Case { arguments: QueueDeclare::single_active_consumer, ..RUN },
    ];
    for version in VERSIONS {
        for (row, case) in rows.into_iter().enumerate() {
            let outcome = play(version, Fault::Crash, case).await;
            let context = format!("{version}, row {row}");
            outcome.assert_that_only_bad_ones_are_missing(&case, &context);
            assert_eq!(outcome.parked, case.bad, "{context}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_bad_messages_become_dead_letters_and_full_batches_come_back() {
    let concurrent = Program::Batches {
        size: 10,
        concurrency: 3,
    };
    #[rustfmt::skip]
    let rows = [
        BATCHES,
        Case { bad: &[0], ..BATCHES },
        Case { bad: &[9], ..BATCHES },
        Case { bad: &[15], ..BATCHES },
        Case { bad: &[2, 3, 15, 19], arguments: |queue| dead_lettering(queue).delivery_limit(8), ..BATCHES },
        Case { program: concurrent, ..BATCHES },
        Case { arguments: |queue| dead_lettering(queue).delivery_limit(2), ..BATCHES },
        Case { arguments: |queue| dead_lettering(queue).delivery_limit(4), ..BATCHES },
        Case { arguments: |queue| dead_lettering(queue).single_active_consumer(), ..BATCHES },
    ];
    for version in VERSIONS {
        for (row, case) in rows.into_iter().enumerate() {
            for fault in [Fault::Crash, Fault::Cut] {
                let outcome = play(version, fault, case).await;
                let context = format!("{fault:?} on {version}, row {row}");
                outcome.assert_that_only_bad_ones_are_missing(&case, &context);
                assert_eq!(outcome.dead, case.bad, "{context}");
                let mut last_calls = outcome.calls.iter().rev().take(2);
                assert!(last_calls.any(|call| call.len() == 10), "{context}");
            }
        }
    }
}

/// Before 4.3, the guard allows for the failure that its own requeue adds.
#[tokio::test(start_paused = true)]
async fn from_half_of_the_limit_a_message_goes_alone() {
    for (version, count) in [(Version::V4_0, 11), (Version::V4_3, 10)] {
        let outcome = play(version, Fault::Crash, BATCHES).await;
        let calls = Vec::from_iter(outcome.calls.iter().filter(|call| call.contains(&5)));
        assert_eq!(calls.len(), 21, "{version}");
        assert!(
            calls[count..].iter().all(|call| call.len() == 1),
            "{calls:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_names_the_first_messages_that_go_alone_before_their_calls() {
    let backlog = Backlog::new(Version::V4_3, quorum("work")).await;
    let client = backlog.client(Stated).await;
    let publisher = client.publisher();
    for number in 0..30 {
        let image = Message::new(number.to_string()).message_id(format!("image-{number}."));
        publisher.publish("", "work", image).await.unwrap();
    }
    backlog.fail(30, 15).await;

    let log = Log::of_this_thread(Level::WARN);
    let is_named = Seen::default();
    let shared = (log.clone(), is_named.clone());
    let handle = move |numbers: Vec<u32>| {
        let (log, is_named) = &shared;
        is_named.push(log.count(&format!("image-{}.", numbers[0])) == 1);
        async {}
    };
    let running = RUN.program.start(&client, handle).await;
    is_named.at_least(30).await;
    running.stop().await;

    let expected = Vec::from_iter((0..30).map(|call| call < 10));
    assert_eq!(is_named.all(), expected, "{}", log.text());
    assert_eq!(log.count("at the level DEBUG"), 1);
}

/// With the delayed retries of RabbitMQ 4.3, fresh messages come ahead of the failed ones. Here
/// another consumer holds those back.
#[tokio::test(start_paused = true)]
async fn a_suspect_is_isolated_even_behind_a_fresh_message() {
    let backlog = Backlog::new(Version::V4_3, quorum("work")).await;
    backlog.fill(0..21);
    backlog.fail(20, 5).await;
    let channel = backlog.channel().await;
    let other = channel.consume(Consume::new("work").prefetch(20)).await;

    let client = backlog.client(Stated).await;
    let mut messages = consume(&client, "work").await;
    assert_eq!(ack(&mut messages, 1).await, [20]);
    drop(other);
    sleep(SECOND).await;
    let _suspect = next(&mut messages).await;
    assert_eq!(backlog.broker.queue("work").unacked(), 1);
}

/// Plays the fault whenever the program gets a bad message of the backlog, and then adds more.
async fn play(version: Version, fault: Fault, case: Case) -> Outcome {
    let backlog = Backlog::new(version, (case.arguments)(quorum("work"))).await;
    backlog
        .declare(QueueDeclare::new("work.dead").durable())
        .await;
    backlog.fill(0..BACKLOG);

    let calls = Seen::default();
    let handled = Seen::default();
    'processes: loop {
        let client = backlog.client(case.queue).await;
        let (report, mut reached) = mpsc::unbounded_channel();
        let records = (calls.clone(), handled.clone());
        let handle = move |numbers: Vec<u32>| {
            let (calls, handled) = records.clone();
            let report = report.clone();
            calls.push(numbers.clone());
            async move {
                if numbers.iter().any(|number| case.bad.contains(number)) {
                    report.send(()).unwrap();
                    // The connection is lost meanwhile.
                    return sleep(2 * SECOND).await;
                }
                // A crash also interrupts the good messages that are being handled.
                sleep(ms(5)).await;
                numbers.into_iter().for_each(|number| handled.push(number));
            }
        };
        let running = case.program.start(&client, handle).await;

        while timeout(20 * SECOND, reached.recv()).await.is_ok() {
            // The broker fills the prefetch meanwhile.
            sleep(ms(1)).await;
            cut(&backlog.broker);
            if fault == Fault::Crash {
                running.abort().await;
                continue 'processes;
            }
        }
        backlog.fill(BACKLOG..BACKLOG + LATER);
        sleep(SECOND).await;
        running.stop().await;
        return Outcome {
            calls: calls.all(),
            handled: BTreeSet::from_iter(handled.all()),
            parked: sorted(backlog.ready("work.parked")),
            dead: sorted(backlog.ready("work.dead")),
        };
    }
}
