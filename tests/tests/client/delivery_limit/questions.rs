//! What the client asks the broker about a queue that its topology does not describe.

use std::future::pending;

use amqp_broker::Version;
use amqp_client::Overflow;
use amqp_client::prelude::*;
use futures_util::FutureExt;
use tokio::time::{sleep, timeout};

use super::backlog::Queue::*;
use super::backlog::*;
use crate::fixtures::queue::number;
use crate::support::*;

/// A question needs a channel, and one above the user's limit would cost the running calls their acks.
#[tokio::test(start_paused = true)]
async fn a_stopping_worker_asks_nothing_and_keeps_the_consumer_of_an_unknown_queue() {
    let passive = Topology::new().queue(quorum("work")).passive();
    for (topology, given_back) in [(passive, 19), (Topology::new(), 0)] {
        let backlog = Backlog::new(Version::V4_3, quorum("work")).await;
        backlog.fill(0..20);
        let client = backlog.client(Unstated).await;
        client.declare(topology).await.unwrap();
        let worker = client.worker("work").concurrency(1).prefetch(20);
        let handler = |_| pending::<Result<(), HandlerError>>();

        let run = worker.run(handler, sleep(ms(1000)));
        timeout(ms(3000), run).await.unwrap_err();
        assert_eq!(backlog.ready("work").len(), given_back);
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_with_a_single_channel_asks_nothing() {
    let backlog = Backlog::new(Version::V4_3, quorum("work")).await;
    backlog.fill(0..20);
    backlog.fail(20, 6).await;
    let options = ClientOptions::new(ConnectOptions::new().channel_max(1));
    let client = connect(over_pipes(options, backlog.broker.clone())).await;

    let mut messages = client.consume_tx(Consume::new("work")).await.unwrap();
    assert!(timeout(ms(1000), messages.next()).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn an_isolation_counts_once_against_a_good_message() {
    let backlog = Backlog::new(Version::V4_0, quorum("work")).await;
    backlog.fill(0..2);
    backlog.fail(2, 6).await;
    let client = backlog.client(Unstated).await;
    let limit = QueueDeclare::new("work").durable().delivery_limit(20);
    let topology = Topology::new().queue(limit).passive();
    client.declare(topology).await.unwrap();

    let mut messages = consume(&client, "work").await;
    let mut counts = Vec::new();
    for _ in 0..2 {
        let message = messages.next().await.unwrap();
        counts.push(
            message
                .header("x-delivery-count")
                .unwrap()
                .as_u64()
                .unwrap(),
        );
        message.ack();
    }
    assert_eq!(counts, [6, 7]);
}

/// The isolation commits its requeues, and a commit that is dropped closes its channel.
#[tokio::test(start_paused = true)]
async fn a_transactional_subscription_that_ends_during_an_isolation_costs_no_attempt() {
    for steps in 0..40 {
        let backlog = Backlog::new(Version::V4_3, quorum("work")).await;
        backlog.fill(0..3);
        backlog.fail(3, 6).await;
        let client = backlog.client(Stated).await;
        let mut messages = client.consume_tx(Consume::new("work")).await.unwrap();
        sleep(ms(10)).await;
        assert!(messages.next().now_or_never().is_none());
        // Each task that is spawned lets the others take one step.
        let end = tokio::spawn(async move {
            for _ in 0..steps {
                tokio::spawn(async {}).await.unwrap();
            }
            drop(messages);
        });
        end.await.unwrap();
        client.close().await.unwrap();

        let operator = backlog.channel().await;
        for _ in 0..3 {
            let got = operator.get_no_ack("work").await.unwrap().unwrap();
            let count = got.delivery.header("x-delivery-count").unwrap().as_u64();
            assert_eq!(count, Some(6), "after {steps} steps");
        }
    }
}

/// A shovel leaves the offsets of a stream on its messages, and a stream's messages are not requeued.
#[tokio::test(start_paused = true)]
async fn an_isolation_requeues_a_message_with_an_offset() {
    // The broker's answer about the long name is cut off before the type.
    for name in ["work".to_owned(), "w".repeat(230)] {
        let backlog = Backlog::new(Version::V4_3, quorum(&name)).await;
        let operator = backlog.channel().await;
        let shovel = async |body| {
            let shovelled = message(body).header("x-stream-offset", 7);
            operator.publish("", &*name, shovelled).await.unwrap();
            sleep(ms(10)).await;
        };
        assert!(backlog.broker.queue(&name).put("0"));
        backlog.fail_in(&name, 1, 6).await;
        let suspect = operator.get(&*name).await.unwrap().unwrap();
        let client = backlog.client(Unstated).await;
        let mut messages = client.consume(Consume::new(&name)).await.unwrap();
        shovel("1").await;
        next(&mut messages).await.ack();

        suspect.delivery.requeue().unwrap();
        shovel("2").await;
        shovel("3").await;
        let suspect = next(&mut messages).await;
        assert_eq!(number(suspect.body()), 0);
        sleep(ms(10)).await;
        // A consumer that keeps the queue alive can take one of them.
        assert!(backlog.ready(&name).contains(&3), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stall_heeds_a_single_active_consumer_that_is_declared_late() {
    let declare = QueueDeclare::new("work").durable().single_active_consumer();
    let backlog = Backlog::new(Version::V4_3, declare.clone()).await;
    let client = backlog.client(Unstated).await;
    let consume = Consume::new("work").prefetch(0);
    let consume = consume.budget(10_000, Overflow::StallConnection);
    let mut messages = client.consume(consume).await.unwrap();
    backlog.fill(0..1);
    messages.next().await.unwrap().ack();
    let topology = Topology::new().queue(declare);
    client.declare(topology).await.unwrap();

    backlog.fill(1..2000);
    sleep(ms(1000)).await;
    // This call waits behind the unread messages.
    _ = timeout(ms(1000), client.queue_length("work")).await;
    for expected in 1..2000 {
        let message = messages.next().await.unwrap();
        assert_eq!(number(message.body()), expected);
        message.ack();
    }
}
