//! Each cause makes a client unhealthy, and the client is healthy again when the cause has ended.

use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::{Client, Health, NotReady};
use amqp_client::{ConnectOptions, Connection, QueueDeclare, QueueDelete, Topology};

use crate::support::*;

const LONG: Duration = Duration::from_secs(3600);

/// Waits until exactly one part is not ready, and returns it.
#[track_caller]
fn red(client: &Client) -> impl Future<Output = NotReady> {
    let client = client.clone();
    let red = until("red", {
        let client = client.clone();
        move || client.health().not_ready().len() == 1
    });
    async move {
        red.await;
        client.health().not_ready()[0].clone()
    }
}

#[track_caller]
fn green(client: &Client) -> impl Future<Output = ()> {
    let client = client.clone();
    until("green", move || client.health().is_ready())
}

#[tokio::test]
async fn the_connection() {
    let (broker, client) = stage().await;
    assert_eq!(client.health().to_string(), "ready");
    let address = stop(broker, &client).await;
    let cause = red(&client).await;
    assert!(matches!(cause, NotReady::Connection(_)), "{cause}");
    let _broker = start(address).await;
    green(&client).await;
    client.close().await.unwrap();
    assert_eq!(
        client.health().to_string(),
        "not ready: no connection (the client is closed)"
    );
}

#[tokio::test]
async fn a_broker_that_blocks() {
    let (broker, client) = stage().await;
    broker.block("low on memory");
    let publisher = client.publisher();
    let publish = publisher.publish("", "work", message("tea"));
    let look = async {
        assert_eq!(
            red(&client).await,
            NotReady::Blocked("low on memory".try_into().unwrap())
        );
        broker.unblock();
        green(&client).await;
    };
    tokio::join!(publish, look).0.unwrap();
}

#[tokio::test]
async fn the_channel_of_a_publisher() {
    let broker = Broker::start().await.unwrap();
    broker.queue("work").declare();
    let address = broker.address();
    let connect_options = ConnectOptions::new()
        .address(address.ip().to_string(), address.port())
        .channel_max(1);
    let client = connect(quick(connect_options).publish_beside_consumers()).await;
    let subscription = consume(&client, "work").await;
    let publisher = client.publisher();
    let publish = publisher.publish("", "work", message("tea"));
    let look = async {
        let cause = red(&client).await;
        assert!(matches!(cause, NotReady::Channel(_)), "{cause}");
        drop(subscription);
        green(&client).await;
    };
    tokio::join!(publish, look).0.unwrap();
}

/// Nobody sends work to a service that is not ready, so that no publish would show that a channel is free again.
#[tokio::test]
async fn a_channel_that_was_refused_long_ago() {
    let broker = Broker::start().await.unwrap();
    broker.queue("work").declare();
    let address = broker.address();
    let connect_options = ConnectOptions::new()
        .address(address.ip().to_string(), address.port())
        .channel_max(1);
    let client = connect(quick(connect_options).publish_beside_consumers()).await;
    let _subscription = consume(&client, "work").await;
    let publisher = client.publisher().deadline(Duration::from_millis(50));
    let publish = publisher.publish("", "work", message("tea"));
    publish.await.unwrap_err();
    assert_eq!(
        client.health().to_string(),
        "not ready: no channel for a publisher (the call cannot be made (too many channels): all 1 channels of the connection are open: \
         raise `channel_max` on the broker, and in the options if you set it, or spread the work over several clients or connections)"
    );
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(11)).await;
    tokio::time::resume();
    // The attempt to open the channel may end after the publish, and after the jump of the clock.
    green(&client).await;
}

#[tokio::test]
async fn the_consumer_of_a_subscription() {
    let (broker, client) = stage().await;
    let mut subscription = consume(&client, "work").await;
    tokio::spawn(async move { while subscription.next().await.is_some() {} });
    let other = Connection::open(broker.url()).await.unwrap();
    let channel = other.open_channel().await.unwrap();
    channel
        .queue_delete(QueueDelete::new("work"))
        .await
        .unwrap();
    assert_eq!(
        red(&client).await,
        NotReady::Consumer("work".try_into().unwrap())
    );
    broker.queue("work").declare();
    green(&client).await;
}

/// The application may be busy, and not look at its subscription.
#[tokio::test]
async fn the_consumer_of_a_subscription_that_nobody_reads() {
    let (broker, client) = stage().await;
    let subscription = consume(&client, "work").await;
    assert!(client.health().is_ready());
    let other = Connection::open(broker.url()).await.unwrap();
    let channel = other.open_channel().await.unwrap();
    let deleted = channel.queue_delete(QueueDelete::new("work")).await;
    deleted.unwrap();
    assert_eq!(
        red(&client).await,
        NotReady::Consumer("work".try_into().unwrap())
    );
    drop(subscription);
    green(&client).await;
}

#[tokio::test]
async fn the_topology() {
    let (broker, client) = stage().await;
    let wanted = QueueDeclare::new("orders").durable().max_length(10);
    client.declare(Topology::new().queue(wanted)).await.unwrap();
    let other = Connection::open(broker.url()).await.unwrap();
    let channel = other.open_channel().await.unwrap();
    channel
        .queue_delete(QueueDelete::new("orders"))
        .await
        .unwrap();
    // Another queue with the same name has replaced it.
    broker.queue("orders").declare();
    broker.clients()[0].cut();
    // The connection is the first cause.
    until("the topology", || {
        matches!(client.health().not_ready(), [NotReady::Topology(_)])
    })
    .await;
    let cause = red(&client).await;
    assert!(
        matches!(&cause, NotReady::Topology(what) if what.contains("orders")),
        "{cause}"
    );
    channel
        .queue_delete(QueueDelete::new("orders"))
        .await
        .unwrap();
    green(&client).await;
}

#[tokio::test]
async fn publishes_in_flight_and_slow_confirms() {
    let (broker, client) = stage().await;
    let held = broker.on_publish("work").hold().times(3);
    let publisher = client.publisher();
    let publishes = (0..3).map(|_| publisher.publish("", "work", message("tea")));
    let few = |limit| client.health().in_flight(limit, LONG);
    let young = |limit| client.health().in_flight(100, limit);
    let quick = |limit| client.health().confirm_latency(limit);
    let slow = Duration::from_millis(150);
    let look = async {
        assert!(held.wait_until_applied(3).await);
        assert_eq!(few(2).not_ready(), [NotReady::InFlight(3)]);
        assert!(few(3).is_ready());
        until("an old publish", || !young(slow).is_ready()).await;
        assert!(matches!(
            young(slow).not_ready(),
            [NotReady::OldestInFlight(_)]
        ));
        assert!(young(LONG).is_ready() && quick(slow).is_ready());
        held.release();
    };
    let publishes = futures_util::future::join_all(publishes);
    let (published, ()) = tokio::join!(publishes, look);
    assert!(published.iter().all(Result::is_ok));
    assert!(few(0).is_ready() && young(Duration::ZERO).is_ready());
    // The mean of the three: the first took longer than `slow`, the others maybe less.
    assert!(matches!(
        quick(slow / 4).not_ready(),
        [NotReady::ConfirmLatency(_)]
    ));
    assert!(quick(LONG).is_ready());
    // The event was long ago.
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(21)).await;
    tokio::time::resume();
    assert!(quick(slow).is_ready());
}

#[tokio::test]
async fn a_slow_confirm_counts_for_twenty_seconds_at_most() {
    let (_broker, client) = stage().await;
    let publisher = client.publisher();
    publisher.publish("", "work", message("tea")).await.unwrap();
    let is_ready = || client.health().confirm_latency(Duration::ZERO).is_ready();
    tokio::time::pause();
    assert!(!is_ready());
    tokio::time::advance(Duration::from_secs(15)).await;
    // A check in the middle of a period must not extend the period.
    is_ready();
    tokio::time::advance(Duration::from_secs(6)).await;
    assert!(is_ready());
}

#[tokio::test]
async fn a_backlog_of_the_application() {
    let (_broker, client) = stage().await;
    let health = |waiting| -> Health { client.health().backlog("outbox", waiting, 1000) };
    assert_eq!(
        health(1001).to_string(),
        "not ready: 1001 in the backlog 'outbox'"
    );
    assert!(health(1000).is_ready());
}
