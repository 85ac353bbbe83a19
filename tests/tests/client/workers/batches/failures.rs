//! How the worker finds the bad messages of a batch.

use std::future::pending;
use std::panic::resume_unwind;
use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::prelude::*;
use amqp_tests::Log;
use tokio::time::{Instant, sleep};
use tracing::Level;

use super::database::*;
use super::simulated::*;
use crate::fixtures::queue::{Seen, number, sorted};
use crate::support::until;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Failure {
    Error,
    Permanent,
    Panic,
    PanicBeforeTheFuture,
    Hang,
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_failure_halves_the_batch_and_counts_only_alone() {
    use Failure::*;
    for kind in KINDS {
        for failure in [Error, Permanent, Panic, PanicBeforeTheFuture, Hang] {
            let log = Log::of_this_thread(Level::WARN);
            let stage = Simulated::new(kind).await;
            stage.fill(0..8);
            let step = move |batch: Deliveries| {
                let result = refuse(&batch, 5);
                if result.is_err() && failure == PanicBeforeTheFuture {
                    resume_unwind(Box::new("a bad row"));
                }
                async move {
                    match (result, failure) {
                        (Err(_), Permanent) => Err(HandlerError::permanent("a bad row")),
                        (Err(_), Panic) => resume_unwind(Box::new("a bad row")),
                        (Err(_), Hang) => pending().await,
                        (result, _) => result,
                    }
                }
            };
            let worker = stage.worker().retries(2, 10 * SECOND).time_limit(SECOND);
            let (database, running) = Database::serve(worker, 8, SECOND, step).await;
            sleep(60 * SECOND).await;
            running.stop().await;

            let retries = if failure == Permanent { 0 } else { 2 };
            let halves = [0..8, 0..4, 4..8, 4..6, 4..5, 5..6, 6..8].map(Vec::from_iter);
            let expected = [halves.to_vec(), vec![vec![5]; retries]].concat();
            assert_eq!(database.calls.all(), expected, "{failure:?} on {kind:?}");
            assert_eq!(database.rows.all(), all_but(&[5], 8));
            assert_eq!(stage.ready("work.parked"), [5]);
            assert_eq!(log.count("a batch was not handled"), 1);
            assert_eq!(log.count("a message has failed"), 1 + retries);

            let deliveries = if kind == Stream { 8 } else { 8 + retries };
            let metrics = stage.client.metrics();
            assert_eq!((metrics.delivered, metrics.unacked), (deliveries as u64, 0));
        }
    }
}

/// These figures are in the guide. The handler stores one row after the other, without a rollback.
#[tokio::test(start_paused = true)]
async fn a_handler_without_a_transaction_repeats_only_what_it_has_not_acked() {
    for kind in KINDS {
        for (acks, duplicates) in [(true, 0), (false, 1055)] {
            let stage = Simulated::new(kind).await;
            stage.fill(0..1000);
            let rows = Seen::default();
            let record = rows.clone();
            let step = move |batch: Deliveries| {
                let rows = record.clone();
                async move {
                    for message in batch {
                        refuse(&vec![message.clone()], 617)?;
                        rows.push(number(message.body()));
                        if acks {
                            assert_eq!(message.ack(), Settled::Sent);
                        }
                    }
                    Ok(())
                }
            };
            let worker = stage.worker().retries(0, SECOND);
            let (_, running) = Database::serve(worker, 1000, Duration::MAX, step).await;
            sleep(10 * SECOND).await;
            running.stop().await;

            assert_eq!(rows.all().len(), 999 + duplicates, "{kind:?}");
            assert_eq!(stage.ready("work.parked"), [617]);
            assert_eq!(stage.client.metrics().losses, 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn while_each_call_fails_each_message_gets_all_its_attempts() {
    for kind in KINDS {
        let stage = Simulated::new(kind).await;
        stage.fill(0..200);
        let worker = stage.worker().retries(1, SECOND);
        let (database, running) = Database::serve(worker, 100, SECOND, fail).await;
        sleep(60 * SECOND).await;
        running.stop().await;

        assert_eq!(sorted(stage.ready("work.parked")), Vec::from_iter(0..200));
        assert_eq!(database.sizes().len(), 2 * 2 * 199);
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_after_more_than_a_minute_arrives() {
    let stage = Simulated::new(Quorum).await;
    stage.fill(0..20);
    let began = Instant::now();
    let step = move |batch| async move {
        match began.elapsed() < 30 * SECOND {
            true => fail(batch).await,
            false => Ok(()),
        }
    };
    let worker = stage.worker().retry_delays(&[SECOND, 95 * SECOND]);
    let (database, running) = Database::serve(worker, 10, SECOND, step).await;
    sleep(120 * SECOND).await;
    running.stop().await;
    assert_eq!(sorted(database.rows.all()), Vec::from_iter(0..20));
}

#[tokio::test(start_paused = true)]
async fn later_messages_overtake_a_retry_that_waits_in_the_worker() {
    let stage = Simulated::new(Classic).await;
    stage.fill(0..6);
    let step = async |mut batch: Deliveries| {
        batch.retain(|message| message.attempt() == 1);
        refuse(&batch, 1)
    };
    let worker = stage.worker().dead_letter_failures().retries(1, SECOND);
    let (database, running) = Database::serve(worker, 3, SECOND, step).await;
    sleep(10 * SECOND).await;
    running.stop().await;
    assert_eq!(database.rows.all(), [0, 2, 3, 4, 5, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_one_call_that_hangs_and_not_for_its_halves() {
    let stage = Simulated::new(Classic).await;
    stage.fill(0..100);
    let worker = stage.worker().time_limit(10 * SECOND);
    let (database, running) = Database::serve(worker, 20, SECOND, |_| pending()).await;
    sleep(15 * SECOND).await;

    let began = Instant::now();
    running.stop().await;
    assert_eq!(began.elapsed().as_secs(), 5);
    assert_eq!(database.sizes(), [20, 10]);
    assert_eq!(stage.ready("work"), Vec::from_iter(0..100));
}

#[tokio::test(start_paused = true)]
async fn a_failure_before_the_stop_does_not_keep_the_last_batch_from_being_handled() {
    for kind in KINDS {
        let stage = Simulated::new(kind).await;
        stage.fill(0..15);
        let worker = stage.worker().retries(0, SECOND);
        let step = async |batch| {
            refuse(&batch, 0)?;
            sleep(10 * SECOND).await;
            Ok(())
        };
        let (database, running) = Database::serve(worker, 10, Duration::MAX, step).await;
        // The bad message is found, and the other parts of its batch are yet to be handled.
        sleep(5 * SECOND).await;
        running.stop().await;
        assert_eq!(database.rows.all(), all_but(&[0], 15));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_reports_the_messages_of_a_stream_that_it_cannot_park() {
    let stage = Simulated::new(Stream).await;
    stage.fill(0..15);
    let worker = stage.worker().dead_letter_failures();
    let (database, running) = Database::serve(worker, 20, Duration::MAX, fail).await;
    sleep(SECOND).await;
    running.stop().await;
    assert_eq!(database.sizes(), [15, 7, 3, 1, 2]);
    assert_eq!(stage.client.metrics().losses, 15);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_worker_begins_no_call_and_reports_no_loss() {
    for kind in [Classic, Stream].repeat(20) {
        let stage = Simulated::new(kind).await;
        stage.fill(0..30);
        let (database, running) = Database::serve(stage.worker(), 50, Duration::MAX, succeed).await;
        until("the deliveries", || stage.client.metrics().unacked == 30).await;
        running.abort().await;
        until("the end", || stage.client.metrics().unacked == 0).await;
        assert!(database.sizes().is_empty(), "{kind:?}");
        assert_eq!(stage.client.metrics().losses, 0, "{kind:?}");
    }
}
