use std::collections::BTreeSet;
use std::time::Duration;

use amqp_broker::{Broker, Permissions};
use amqp_client::codec::{MethodId, ReplyCode};
use amqp_client::{Connection, Consume, Message, Outcome, QueueDeclare, QueueType};
use tokio::time::timeout;

use crate::client::{connect, next, order, publisher, publisher_as};

#[tokio::test]
async fn logins_are_refused_by_name() {
    let broker = Broker::start().await.unwrap();
    broker
        .on_connect()
        .connection("late")
        .refuse("closed for today")
        .once();
    connect(&broker, "early").await;
    let options = amqp_client::ConnectOptions::try_from(broker.url()).unwrap();
    let options = options.connection_name("late");
    let error = Connection::open(&options).await.unwrap_err();
    let text = format!("{error:#}");
    assert!(text.contains("closed for today"), "{text}");
    Connection::open(&options).await.unwrap();
}

#[tokio::test]
async fn connections_are_cut_where_a_test_says() {
    let broker = Broker::start().await.unwrap();
    // connection.tune has 20 bytes.
    broker.on_connect().cut_after(10).once();
    Connection::open(broker.url()).await.unwrap_err();
    broker.on_connect().cut_at(MethodId::CHANNEL_OPEN_OK).once();
    let connection = Connection::open(broker.url()).await.unwrap();
    connection.open_channel().await.unwrap_err();
    let channel = publisher(&broker).await;
    broker
        .client("publisher")
        .unwrap()
        .cut_at(MethodId::BASIC_PUBLISH);
    assert!(matches!(
        order(&channel, "cut").await,
        Outcome::Unknown { .. }
    ));
    assert_eq!(broker.queue("orders").ready(), 0);
}

#[tokio::test]
async fn a_silent_broker_goes_on_later() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    let mut consumer = channel.consume(Consume::new("orders")).await.unwrap();
    let client = broker.client("publisher").unwrap();
    client.silence();
    let queue = broker.queue("orders");
    assert!(queue.put("unsent"));
    let confirm = channel
        .publish("", "orders", Message::new("late"))
        .await
        .unwrap();
    let delivery = timeout(Duration::from_millis(100), consumer.next()).await;
    assert!(delivery.is_err(), "the broker writes");
    assert_eq!((queue.ready(), queue.unacked()), (0, 1), "the broker reads");
    client.resume();
    assert!(matches!(confirm.await, Outcome::Acked));
    assert_eq!(next(&mut consumer).await.body(), b"unsent");
}

#[tokio::test]
async fn clients_are_closed_and_blocked_by_command() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    broker.block("low on disk");
    let confirm = channel
        .publish("", "orders", Message::new("waits"))
        .await
        .unwrap();
    let mut outcome = std::pin::pin!(confirm);
    assert!(
        timeout(Duration::from_millis(100), &mut outcome)
            .await
            .is_err()
    );
    broker.unblock();
    assert!(matches!(outcome.await, Outcome::Acked));
}

#[tokio::test]
async fn channels_and_connections_are_closed_by_command() {
    let broker = Broker::start().await.unwrap();
    let held = broker.on_publish("orders").hold().always();
    let channel = publisher(&broker).await;
    let confirm = channel
        .publish("", "orders", Message::new("1"))
        .await
        .unwrap();
    assert!(held.wait_until_applied(1).await);
    let client = broker.client("publisher").unwrap();
    client.close_channel(1, ReplyCode::PRECONDITION_FAILED, "enough");
    assert_closed(&confirm.await, "406 PRECONDITION_FAILED - enough");
    let channel = publisher(&broker).await;
    let confirm = channel
        .publish("", "orders", Message::new("2"))
        .await
        .unwrap();
    assert!(held.wait_until_applied(2).await);
    drop(broker);
    assert_closed(&confirm.await, "320 CONNECTION_FORCED");
}

fn assert_closed(outcome: &Outcome, reason: &str) {
    match outcome {
        Outcome::Unknown { reason: why, .. } => {
            let closed = why.closed().expect("a close is the reason").to_string();
            assert!(closed.contains(reason), "{closed}");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn users_and_virtual_hosts_are_settings() {
    let only_billing = Permissions::new("^billing$", "", "").unwrap();
    let broker = Broker::builder()
        .virtual_host("shop")
        .user("billing", "secret")
        .permissions("billing", "shop", only_billing)
        .start()
        .await
        .unwrap();
    let url = |user, host| format!("amqp://{user}@{}/{host}", broker.address());
    Connection::open(url("billing:wrong", "shop"))
        .await
        .unwrap_err();
    Connection::open(url("billing:secret", "%2f"))
        .await
        .unwrap_err();
    let connection = Connection::open(url("billing:secret", "shop"))
        .await
        .unwrap();
    let channel = connection.open_channel().await.unwrap();
    let declare = amqp_client::QueueDeclare::new;
    channel.queue_declare(declare("billing")).await.unwrap();
    channel.queue_declare(declare("orders")).await.unwrap_err();
    assert!(broker.queue_in("shop", "billing").exists());
    assert!(!broker.queue("billing").exists());
}

#[tokio::test]
async fn a_broker_that_stops_reading_still_delivers() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    let mut consumer = channel.consume(Consume::new("orders")).await.unwrap();
    let client = broker.client("publisher").unwrap();
    client.stop_reading();
    let confirm = channel.publish("", "orders", Message::new("2")).await;
    assert!(broker.queue("orders").put("1"));
    assert_eq!(next(&mut consumer).await.body(), b"1");
    let delivery = timeout(Duration::from_millis(100), consumer.next()).await;
    assert!(delivery.is_err(), "the broker reads");
    client.resume();
    assert!(matches!(confirm.unwrap().await, Outcome::Acked));
    assert_eq!(next(&mut consumer).await.body(), b"2");
}

#[tokio::test]
async fn one_client_can_be_blocked() {
    let broker = Broker::start().await.unwrap();
    let (blocked, free) = (
        publisher(&broker).await,
        publisher_as(&broker, "free").await,
    );
    let client = broker.client("publisher").unwrap();
    client.block("your quota is used up");
    let confirm = blocked.publish("", "orders", Message::new("2")).await;
    assert!(matches!(order(&free, "1").await, Outcome::Acked));
    client.unblock();
    assert!(matches!(confirm.unwrap().await, Outcome::Acked));
    assert_eq!(crate::client::bodies(&broker, "orders"), ["1", "2"]);
}

#[tokio::test]
async fn another_broker_can_have_the_address_of_one_that_has_stopped() {
    let mut broker = Broker::start().await.unwrap();
    for _ in 0..10 {
        let _connection = connect(&broker, "old").await;
        let address = broker.address();
        broker.stop().await;
        broker = Broker::builder().address(address).start().await.unwrap();
    }
}

#[tokio::test]
async fn anonymous_clients_are_guests() {
    let broker = Broker::start().await.unwrap();
    let options = amqp_client::ConnectOptions::try_from(broker.url()).unwrap();
    let anonymous = options.mechanism(amqp_client::Sasl::Anonymous);
    Connection::open(anonymous).await.unwrap();
}

#[tokio::test]
async fn a_long_error_text_ends_with_dots() {
    let broker = Broker::start().await.unwrap();
    let connection = connect(&broker, "shop").await;
    let channel = connection.open_channel().await.unwrap();
    let missing = amqp_client::QueueDeclare::new(&"队".repeat(80)).passive();
    let error = channel.queue_declare(missing).await.unwrap_err();
    let expected = format!("NOT_FOUND - no queue '{}...", "队".repeat(76));
    assert_eq!(error.closed().unwrap().text.to_string(), expected);
}

#[tokio::test]
async fn the_channels_of_a_connection_end_in_varying_order() {
    let broker = Broker::start().await.unwrap();
    let mut orders = BTreeSet::new();
    for name in ["a", "b", "c", "d"] {
        let connection = connect(&broker, name).await;
        let mut held = Vec::new();
        let channel = connection.open_channel().await.unwrap();
        let declaration = QueueDeclare::new(name).durable();
        let declaration = declaration.queue_type(QueueType::Quorum);
        channel.queue_declare(declaration).await.unwrap();
        for body in ["1", "2", "3", "4"] {
            assert!(broker.queue(name).put(body));
            let channel = connection.open_channel().await.unwrap();
            held.push((channel.get(name).await.unwrap(), channel));
        }
        connection.close().await.unwrap();

        let reader = connect(&broker, "reader").await;
        let channel = reader.open_channel().await.unwrap();
        let mut order = Vec::new();
        while let Some(got) = channel.get(name).await.unwrap() {
            order.push(got.delivery.body().to_vec());
            got.delivery.ack().unwrap();
        }
        assert_eq!(order.len(), 4);
        orders.insert(order);
    }
    assert!(orders.len() > 1, "{orders:?}");
}
