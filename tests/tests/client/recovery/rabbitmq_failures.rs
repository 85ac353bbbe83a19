//! Events that only a real RabbitMQ causes: the ack timeout in its two forms, messages that are too large, and messages
//! that survive a restart.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::{
    Client, ClientEvent, Delivery, FailureReason, Interruption, Item, Settled, TopologyError,
};
use amqp_client::codec::{Array, Table};
use amqp_client::{
    Consume, ExchangeDeclare, ExchangeKind, Message, QueueDeclare, QueueOverflow, QueueType,
    StreamOffset, Topology,
};
use amqp_test_support::wait;
use amqp_tests::proxy::Ending;
use amqp_tests::{Broker, Proxy, RawClient, Version};
use tokio::sync::Semaphore;

use crate::support::*;

#[tokio::test]
async fn an_ack_that_takes_too_long_on_v3_10() {
    let (node, client) = node(Version::V3_10).await;
    let item = overdue(&node, &client, QueueDeclare::new("slow").durable()).await;
    assert!(matches!(item, Interruption::Channel(_)), "{item:?}");
}

#[tokio::test]
async fn an_ack_that_takes_too_long_on_v4_3() {
    let (node, client) = node(Version::V4_3).await;
    let quorum = QueueDeclare::new("slow")
        .durable()
        .queue_type(QueueType::Quorum);
    let item = overdue(&node, &client, quorum).await;
    assert!(matches!(item, Interruption::Cancelled), "{item:?}");
}

#[tokio::test]
async fn a_delivery_comes_again_after_a_restart_on_v4_3() {
    let (node, client) = node(Version::V4_3).await;
    let queue = QueueDeclare::new("kept").durable();
    client.declare(Topology::new().queue(queue)).await.unwrap();
    let publisher = client.publisher();
    publisher.publish("", "kept", message("tea")).await.unwrap();
    let mut subscription = consume(&client, "kept").await;
    let delivery = next(&mut subscription).await;
    node.restart().await;
    assert_eq!(delivery.ack(), Settled::ComesAgain);
    let again = next(&mut subscription).await;
    assert_eq!(again.body(), b"tea");
    assert_eq!(again.ack(), Settled::Sent);
}

#[tokio::test]
async fn a_message_that_is_too_large_fails_alone_on_v4_3() {
    let (node, client) = node(Version::V4_3).await;
    node.eval("persistent_term:put(max_message_size, 100000)")
        .await;
    client
        .declare(Topology::new().queue(QueueDeclare::new("q").durable()))
        .await
        .unwrap();
    let publisher = client.publisher();
    let good = (0..100).map(|_| publisher.publish("", "q", message("tea")));
    let bad = publisher.publish("", "q", Message::new(vec![0; 100_001]));
    let all = async { tokio::join!(bad, futures_util::future::join_all(good)) };
    let (bad, good) = soon("the outcomes", all).await;
    assert!(good.iter().all(Result::is_ok), "{good:?}");
    let failure = bad.unwrap_err();
    assert!(
        matches!(failure.reason, FailureReason::Invalid(_)),
        "{failure}"
    );
}

/// RabbitMQ 3.10 closes the connection then. A type is unknown if its plugin is not enabled any more.
#[tokio::test]
async fn an_exchange_of_an_unknown_type_on_v3_10() {
    let node = Broker::start(Version::V3_10).await;
    let options = options(node.address());
    let mut events = options.events();
    let client = connect(options).await;
    let exchange = |name| ExchangeDeclare::new(name, ExchangeKind::Headers).durable();
    let topology = Topology::new()
        .exchange(exchange("old"))
        .queue(QueueDeclare::new("mine").exclusive());
    client.declare(topology).await.unwrap();
    node.eval("rabbit_registry:unregister(exchange, <<\"headers\">>)")
        .await;
    let declare = client.declare(Topology::new().exchange(exchange("new")));
    let error = soon("the error", declare).await.unwrap_err();
    assert!(matches!(error, TopologyError::Connection(_)), "{error}");
    let refused = soon("the event", async {
        loop {
            if let ClientEvent::NotRestored(error) = events.recv().await.unwrap() {
                return error;
            }
        }
    });
    assert_eq!(refused.await.what, "the exchange 'old'");
    let publisher = client.publisher();
    publisher.publish("", "mine", message("tea")).await.unwrap();
    assert!(!client.health().is_ready());
}

#[tokio::test]
async fn a_subscription_to_a_stream_continues_where_it_was_interrupted_on_v3_10() {
    let node = Broker::shared(Version::V3_10).await;
    let proxy = Proxy::start(node.address()).await;
    let client = connect(options(proxy.address())).await;
    let stream = QueueDeclare::new("log")
        .durable()
        .queue_type(QueueType::Stream);
    client.declare(Topology::new().queue(stream)).await.unwrap();
    let consume = Consume::new("log").stream_offset(StreamOffset::Next);
    let mut subscription = client.consume(consume).await.unwrap();
    let publisher = connect(options(node.address())).await.publisher();
    for body in ["tea", "milk"] {
        publisher.publish("", "log", message(body)).await.unwrap();
    }
    assert_eq!(next(&mut subscription).await.ack(), Settled::Sent);
    let _unsettled = next(&mut subscription).await;
    proxy.refuse(true).await;
    proxy.cut_all(Ending::Reset);
    let coffee = message("coffee");
    publisher.publish("", "log", coffee).await.unwrap();
    proxy.refuse(false).await;
    for body in ["milk", "coffee"] {
        let delivery = next(&mut subscription).await;
        assert_eq!(delivery.body(), body.as_bytes());
        assert_eq!(delivery.ack(), Settled::Sent);
    }
}

/// RabbitMQ before 4.0 drops a message that expires in a queue on its way to another one in which it has expired before.
#[tokio::test]
async fn a_worker_retries_a_message_that_has_expired_in_its_queue_on_v3_10() {
    let node = Broker::shared(Version::V3_10).await;
    let client = connect(options(node.address())).await;
    let queue = QueueDeclare::new("late").durable();
    client.declare(Topology::new().queue(queue)).await.unwrap();
    // Somebody has moved the dead message back, with its headers.
    let mut death = Table::default();
    death.insert("queue", "late").unwrap();
    death.insert("reason", "expired").unwrap();
    let dead = message("tea").header("x-death", Array::from([death]));
    client.publisher().publish("", "late", dead).await.unwrap();
    let (parked, is_parked) = tokio::sync::oneshot::channel();
    let parked = std::sync::Mutex::new(Some(parked));
    let handle = move |delivery: Arc<Delivery>| {
        if delivery.header("x-retries").is_some() {
            parked.lock().unwrap().take().map(|parked| parked.send(()));
        }
        std::future::ready(Err::<(), _>("no"))
    };
    let worker = client.worker("late").retries(1, Duration::from_millis(50));
    let mut is_retried = false;
    let stop = async { is_retried = is_parked.await.is_ok() };
    soon("the retry", worker.run(handle, stop)).await.unwrap();
    assert!(is_retried);
}

/// A queue that rejects publishes drops dead letters too, unless the other queue waits for its confirm.
#[tokio::test]
async fn a_worker_retries_a_message_although_its_queue_is_full_on_v3_10() {
    let (node, client) = node(Version::V3_10).await;
    node.repeat_dead_letters_after(Duration::from_millis(500))
        .await;
    let queue = QueueDeclare::new("small")
        .durable()
        .max_length(1)
        .overflow(QueueOverflow::RejectPublish);
    client.declare(Topology::new().queue(queue)).await.unwrap();
    // Requeued messages can exceed the limit. So the queue stays full while the worker takes the first two.
    let publisher = client.publisher();
    let mut held = Vec::new();
    for body in ["bad", "good", "good"] {
        publisher.publish("", "small", message(body)).await.unwrap();
        held.push(client.get("small").await.unwrap().unwrap());
    }
    drop(held);
    let mut raw = RawClient::open(node.address(), "/").await;
    raw.open_channel(1).await;
    let requeued = async || raw.message_count(1, "small").await >= 3;
    wait::until("the requeued messages", requeued).await;
    let retried = Arc::new(Semaphore::new(0));
    let go_on = Arc::new(Semaphore::new(0));
    let (retried_, go_on_) = (retried.clone(), go_on.clone());
    let handle = move |delivery: Arc<Delivery>| {
        let (retried, go_on) = (retried_.clone(), go_on_.clone());
        async move {
            if delivery.body() != b"bad" {
                go_on.acquire().await.unwrap().forget();
                return Ok(());
            }
            retried.add_permits(1);
            Err("no")
        }
    };
    let worker = client.worker("small").concurrency(1);
    let worker = worker.retries(1, Duration::from_millis(100));
    let running = tokio::spawn(worker.run(handle, std::future::pending()));
    // The queue rejects this one until the worker takes a message. That is after the retry queue has tried.
    let full = publisher.deadline(Duration::from_secs(2));
    let rejected = full.publish("", "small", message("good")).await;
    assert!(rejected.is_err());
    go_on.add_permits(10);
    let both = soon("the retry", retried.acquire_many(2)).await;
    both.unwrap().forget();
    running.abort();
}

async fn node(version: Version) -> (Broker, Client) {
    let node = Broker::start(version).await;
    node.eval("application:set_env(rabbit, consumer_timeout, 1000)")
        .await;
    node.eval("application:set_env(rabbit, channel_tick_interval, 300)")
        .await;
    let client = connect(options(node.address())).await;
    (node, client)
}

/// Does not ack a message until the broker's ack timeout. Then the subscription must continue, and the message be
/// delivered again.
async fn overdue(node: &Broker, client: &Client, queue: QueueDeclare) -> Interruption {
    client.declare(Topology::new().queue(queue)).await.unwrap();
    client
        .publisher()
        .publish("", "slow", message("tea"))
        .await
        .unwrap();
    let consume = Consume::new("slow")
        .prefetch(1)
        .argument("x-consumer-timeout", 1000);
    let mut subscription = soon("a subscription", client.consume(consume))
        .await
        .unwrap();
    let delivery = next(&mut subscription).await;
    let item = soon("the interruption", subscription.next_item()).await;
    let Some(Item::Interrupted(interruption)) = item else {
        panic!("{item:?}");
    };
    assert_eq!(delivery.ack(), Settled::ComesAgain);
    drop(delivery);

    let again = next(&mut subscription).await;
    assert!(again.body() == b"tea" && again.redelivered(), "{again:?}");
    assert_eq!(again.ack(), Settled::Sent);
    drop(again);
    client.close().await.unwrap();
    assert!(
        amqp_tests::drain(node.address(), "/", "slow")
            .await
            .is_empty()
    );
    interruption
}
