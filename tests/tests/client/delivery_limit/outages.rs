//! The message that a worker holds while an outage is interrupted again and again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use amqp_broker::{Broker, Permissions, Version};
use amqp_client::prelude::*;
use amqp_tests::Log;
use tokio::time::sleep;
use tracing::Level;

use super::backlog::Queue::*;
use super::backlog::*;
use crate::fixtures::queue::{Running, Seen, number};
use crate::support::*;

/// A worker whose handler is unavailable until [`end`](Self::end).
struct Outage {
    broker: Arc<Broker>,
    is_over: Arc<AtomicBool>,
    handled: Seen<u32>,
    running: Running,
}

impl Outage {
    async fn begin(backlog: &Backlog, worker: Worker) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let handled = Seen::default();
        let shared = (is_over.clone(), handled.clone());
        let handle = move |message: Arc<Delivery>| {
            let (is_over, handled) = shared.clone();
            async move {
                if !is_over.load(Ordering::SeqCst) {
                    return Err(HandlerError::unavailable("no database"));
                }
                handled.push(number(message.body()));
                Ok(())
            }
        };
        let running = Running::spawn(|stop| worker.concurrency(1).run(handle, stop)).await;
        sleep(SECOND).await;
        Outage {
            broker: backlog.broker.clone(),
            is_over,
            handled,
            running,
        }
    }

    async fn interrupt(&self, times: u32) {
        for _ in 0..times {
            cut(&self.broker);
            sleep(20 * SECOND).await;
        }
    }

    /// Returns the messages that the worker has handled afterwards.
    async fn end(self) -> Vec<u32> {
        self.is_over.store(true, Ordering::SeqCst);
        sleep(20 * SECOND).await;
        self.running.stop().await;
        self.handled.all()
    }
}

/// A policy gives `work` this delivery limit, and the user `reader` may only read.
fn with_policy(version: Version, limit: u32) -> amqp_broker::Builder {
    let policy = format!(
        r#"{{"policies": [{{"vhost": "/", "name": "limit", "pattern": "^work$",
            "apply-to": "queues", "priority": 0, "definition": {{"delivery-limit": {limit}}}}}]}}"#
    );
    let builder = Broker::builder().version(version).user("reader", "secret");
    let permissions = Permissions::new("^$", "^$", ".*").unwrap();
    let builder = builder.permissions("reader", "/", permissions);
    builder.definitions(policy).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_refused_save_is_repeated_with_one_warning_for_its_failures() {
    for version in VERSIONS {
        let log = Log::of_this_thread(Level::WARN);
        let backlog = Backlog::on(with_policy(version, 3), quorum("work")).await;
        backlog.fill(0..1);
        let client = backlog.client(Unstated).await;
        let outage = Outage::begin(&backlog, client.worker("work")).await;

        // One attempt for each delivery would not get past these.
        backlog.broker.on_publish("work").nack().times(3);
        outage.interrupt(2).await;
        assert_eq!(log.count("saved=0"), 1, "{}", log.text());
        assert_eq!(log.count("saved=1"), 1, "{}", log.text());

        outage.interrupt(2).await;
        assert_eq!(outage.end().await, [0], "{version}");
        assert_eq!(client.metrics().losses, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_save_without_an_answer_is_not_repeated() {
    let backlog = Backlog::new(Version::V4_3, quorum("work")).await;
    backlog.fill(0..1);
    let client = backlog.client(Unstated).await;
    let outage = Outage::begin(&backlog, client.worker("work")).await;

    let unanswered = backlog.broker.on_publish("work").hold().always();
    outage.interrupt(2).await;
    sleep(300 * SECOND).await;
    assert_eq!(unanswered.times_applied(), 1);
    assert_eq!(outage.end().await, [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn an_outage_reports_once_that_unsaved_messages_may_be_lost() {
    // The second interruption makes a save due, and the fourth drops a message.
    for (interruptions, losses, left) in [(2, 0, 3), (3, 1, 3), (4, 1, 2)] {
        for version in VERSIONS {
            let backlog = Backlog::on(with_policy(version, 3), quorum("work")).await;
            backlog.fill(0..3);
            let options = quick(ConnectOptions::new().credentials("reader", "secret"));
            let client = connect(over_pipes(options, backlog.broker.clone())).await;
            let worker = client.worker("work").dead_letter_failures();
            let outage = Outage::begin(&backlog, worker).await;

            outage.interrupt(interruptions).await;
            let row = format!("{interruptions} on {version}");
            assert_eq!(outage.end().await.len(), left, "{row}");
            assert_eq!(client.metrics().losses, losses, "{row}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_unsaved_message_with_a_stated_limit_is_a_loss_only_at_that_limit() {
    for (interruptions, losses, left) in [(3, 0, 1), (4, 1, 0)] {
        let work = quorum("work").delivery_limit(3);
        let backlog = Backlog::new(Version::V4_3, work).await;
        backlog.fill(0..1);
        backlog.broker.on_publish("work").nack().always();
        let client = backlog.client(Stated).await;
        let worker = client.worker("work").dead_letter_failures();
        let outage = Outage::begin(&backlog, worker).await;

        outage.interrupt(interruptions).await;
        assert_eq!(outage.end().await.len(), left, "{interruptions}");
        assert_eq!(client.metrics().losses, losses, "{interruptions}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_active_consumer_keeps_its_order_until_a_message_is_in_danger() {
    // Without a dead-letter exchange, the worker would park the message at its last delivery.
    let rows: [(Arguments, u32); 2] = [(dead_lettering, 7), (|queue| queue, 6)];
    for (arguments, harmless) in rows {
        for interruptions in [harmless, 20] {
            let work = arguments(quorum("work").delivery_limit(8).single_active_consumer());
            let backlog = Backlog::new(Version::V4_3, work).await;
            backlog.fill(0..30);
            let client = backlog.client(Stated).await;
            let outage = Outage::begin(&backlog, client.worker("work")).await;

            outage.interrupt(interruptions).await;
            let handled = outage.end().await;
            assert_eq!(handled.len(), 30, "{interruptions}: {handled:?}");
            assert_eq!(
                handled.is_sorted(),
                interruptions == harmless,
                "{interruptions}: {handled:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_active_consumer_does_not_stake_its_message_on_the_default_limit() {
    let work = quorum("work").single_active_consumer();
    let backlog = Backlog::on(with_policy(Version::V4_3, 12), work).await;
    backlog.fill(0..5);
    let client = backlog.client(Stated).await;
    let outage = Outage::begin(&backlog, client.worker("work")).await;

    outage.interrupt(14).await;
    assert_eq!(outage.end().await.len(), 5);
}
