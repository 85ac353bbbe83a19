//! How long the questions for the types of queues can hold up a `Transaction`.

use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Version};
use amqp_client::Overflow;
use amqp_client::prelude::*;
use amqp_test_support::account::Account;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::support::*;

const DEADLINE: Duration = Duration::from_secs(10);

fn impatient() -> ClientOptions {
    ClientOptions::new(ConnectOptions::new().heartbeat(0).rpc_deadline(DEADLINE))
}

/// The topology has the queue `out` without its type.
async fn with_untyped_queue(options: ClientOptions) -> (Arc<Broker>, Client) {
    let broker = Broker::builder().version(Version::V4_3).start().await;
    let broker = Arc::new(broker.unwrap());
    let client = connect(over_pipes(options, broker.clone())).await;
    let topology = Topology::new().queue(QueueDeclare::new("out").durable());
    client.declare(topology).await.unwrap();
    (broker, client)
}

#[tokio::test(start_paused = true)]
async fn a_slow_consumer_on_the_other_connection_holds_up_no_question() {
    let (broker, client) = with_untyped_queue(impatient().separate_connections()).await;
    let readings = broker.queue("readings");
    readings.declare();
    assert!((0..40).all(|_| readings.put(vec![0; 100_000])));
    let slow = Consume::new("readings").no_ack();
    let slow = client.consume(slow.budget(500_000, Overflow::StallConnection));
    let _slow = slow.await.unwrap();
    sleep(Duration::from_secs(1)).await;

    let began = Instant::now();
    let mut transaction = client.transaction();
    for _ in 0..5 {
        transaction.publish("", "out", message("")).await.unwrap();
    }
    assert!(transaction.commit().await.unwrap().returned.is_empty());
    assert!(began.elapsed() < DEADLINE, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_questions_of_a_commit_share_one_deadline() {
    let (broker, client) = with_untyped_queue(impatient()).await;
    // The first commit leaves its channel to the second, which then needs no answer to publish.
    let mut transaction = client.transaction();
    for _ in 0..2 {
        let publish = transaction.publish("amq.fanout", "", message(""));
        publish.await.unwrap();
    }
    drop(transaction.commit().await.unwrap());

    broker.clients()[0].stop_reading();
    let began = Instant::now();
    for queue in ["out", "out", "second", "third"] {
        transaction.publish("", queue, message("")).await.unwrap();
    }
    assert!(began.elapsed() < 2 * DEADLINE, "{:?}", began.elapsed());
}

/// A question for each commit would need more channels than the user has.
#[tokio::test(start_paused = true)]
async fn concurrent_commits_share_the_question_about_a_named_queue() {
    let account = Account::with_channels(10).await;
    let client = connect(account.options()).await;
    let commit = async |_| {
        let mut transaction = client.transaction();
        for queue in ["work", "empty"] {
            transaction.publish("", queue, message("")).await.unwrap();
        }
        assert!(transaction.commit().await.unwrap().returned.is_empty());
    };
    join_all((0..8).map(commit)).await;
    assert_eq!(account.counts().refusals, 0);
}
