//! The second connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use amqp_client::Message;
use amqp_client::client::{Delivery, NotReady};
use amqp_client::codec::{MethodId, ReplyCode};
use amqp_tests::Version;

use super::*;

/// Starts a worker on `work` that fails the message `bad`. Returns the number of the others that it has handled.
fn start_worker(client: &Client) -> Arc<AtomicUsize> {
    let handled = Arc::<AtomicUsize>::default();
    let counter = handled.clone();
    let handle = move |delivery: Arc<Delivery>| {
        let is_good = delivery.body() != b"bad";
        counter.fetch_add(is_good.into(), Ordering::SeqCst);
        std::future::ready(is_good.then_some(()).ok_or("bad"))
    };
    tokio::spawn(client.worker("work").run(handle, std::future::pending()));
    handled
}

fn refuse_connections_after(proxy: &Proxy, mut accepted: usize) {
    proxy.close_if(move |method| {
        let is_open = method.id() == MethodId::CONNECTION_OPEN;
        let refuses = is_open && accepted == 0;
        accepted = accepted.saturating_sub(is_open.into());
        let text = "NOT_ALLOWED - user connection limit (1) is reached";
        refuses.then(|| (ReplyCode::NOT_ALLOWED, text.into()))
    });
}

#[tokio::test]
async fn a_worker_drains_its_queue_during_an_alarm_on_v4_3() {
    let node = amqp_tests::Broker::start(Version::V4_3).await;
    let filler = connect(options(node.address())).await;
    filler.declare(durable("work")).await.unwrap();
    let mut batch = filler.publisher().batch();
    for number in 0..300 {
        batch.add(
            "",
            "work",
            Message::new(if number == 0 { "bad" } else { "good" }),
        );
    }
    assert!(batch.finish().await.iter().all(Result::is_ok));
    node.raise_alarm().await;
    let client = connect(options(node.address())).await;
    let handled = start_worker(&client);
    until("the alarm", || !client.health().is_ready()).await;
    until("the others", || handled.load(Ordering::SeqCst) == 299).await;
    node.clear_alarm().await;
    until("the retry", || client.metrics().unacked == 0).await;
    client.close().await.unwrap();
    for (queue, count) in [("work", 0), ("work.retry", 1)] {
        assert_eq!(
            amqp_tests::drain(node.address(), "/", queue).await.len(),
            count
        );
    }
}

#[tokio::test]
async fn a_worker_uses_its_only_connection_if_the_broker_refuses_another() {
    let (broker, proxy, client) = proxied(Duration::ZERO).await;
    refuse_connections_after(&proxy, 0);
    broker.queue("work").put("bad");
    start_worker(&client);
    let retry = broker.queue("work.retry");
    until("the retry", || retry.exists() && retry.ready() == 1).await;
    assert_eq!(proxy.count(MethodId::CONNECTION_OPEN), 2);
    assert!(client.health().is_ready());
}

#[tokio::test]
async fn with_separate_connections_a_blocked_publisher_stops_no_consumer() {
    let (broker, _) = stage().await;
    let client = connect(options(broker.address()).separate_connections()).await;
    assert!(client.health().is_ready());
    broker.block("low on memory");
    let publisher = client.publisher();
    let drain = async {
        until("the block", || !client.health().is_ready()).await;
        (0..300).for_each(|_| assert!(broker.queue("work").put("tea")));
        let mut subscription = consume(&client, "work").await;
        for _ in 0..300 {
            next(&mut subscription).await.ack();
        }
        broker.unblock();
    };
    tokio::join!(publisher.publish("", "work", message("milk")), drain)
        .0
        .unwrap();
    client.close().await.unwrap();
    until("all connections to close", || broker.clients().is_empty()).await;
}

#[tokio::test]
async fn either_of_two_connections_can_be_lost_alone() {
    let broker = restartable().await;
    let client = connect(options(broker.address()).separate_connections()).await;
    let topology = Topology::new().queue(QueueDeclare::new("mine").exclusive());
    client.declare(topology).await.unwrap();
    let mut subscription = consume(&client, "mine").await;
    broker.clients()[1].cut();
    client
        .publisher()
        .publish("", "mine", message("tea"))
        .await
        .unwrap();
    next(&mut subscription).await.ack();
    assert_eq!(client.metrics().reconnects, 0);
    reconnected(&client, || broker.clients()[0].cut()).await;
    client
        .publisher()
        .publish("", "mine", message("milk"))
        .await
        .unwrap();
    assert_eq!(next(&mut subscription).await.body(), b"milk");
    until("two connections", || broker.clients().len() == 2).await;
    drop((client, subscription));
    until("all connections to close", || broker.clients().is_empty()).await;
}

#[tokio::test]
async fn separate_connections_are_not_given_up_silently() {
    let (_broker, proxy, _) = proxied(Duration::ZERO).await;
    refuse_connections_after(&proxy, 1);
    let client = connect(options(proxy.address()).separate_connections()).await;
    until("the reason", || {
        matches!(client.health().not_ready(), [NotReady::Connection(why)] if why.contains("connection limit"))
    })
    .await;
    let hasty = client.publisher().deadline(Duration::from_millis(100));
    hasty.publish("", "work", message("tea")).await.unwrap_err();
    proxy.close_if(|_| None);
    client
        .publisher()
        .publish("", "work", message("tea"))
        .await
        .unwrap();
}
