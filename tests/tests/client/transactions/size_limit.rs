//! `consume_tx` on a broker that limits the publishes of a transaction.

use std::time::Duration;

use amqp_broker::{Broker, Version};
use amqp_client::QueueType;
use amqp_client::client::TxSubscription;
use amqp_client::codec::ReplyCode;
use amqp_client::prelude::*;

const PUBLISHES_MAX: usize = 4;
const DELIVERY_LIMIT: u32 = 1;
const ORDERS: usize = 4;

/// Subscribes to a quorum queue that has `ORDERS` messages.
async fn subscribe() -> (Broker, Client, TxSubscription) {
    let broker = Broker::builder()
        .version(Version::V4_3)
        .transaction_messages_max(PUBLISHES_MAX)
        .start()
        .await
        .unwrap();
    let client = Client::connect(broker.url()).await.unwrap();
    let orders = QueueDeclare::new("orders")
        .durable()
        .queue_type(QueueType::Quorum)
        .delivery_limit(DELIVERY_LIMIT);
    let topology = Topology::new()
        .queue(orders)
        .queue(QueueDeclare::new("invoices").durable());
    client.declare(topology).await.unwrap();
    for order in 0..ORDERS {
        assert!(broker.queue("orders").put(order.to_string()));
    }

    let subscription = client.consume_tx(Consume::new("orders")).await.unwrap();
    (broker, client, subscription)
}

/// Takes the next order, and adds this many publishes to its transaction.
async fn next_order(orders: &mut TxSubscription, invoices: usize) -> (TxDelivery, Verdict) {
    let next = tokio::time::timeout(
        Duration::from_secs(60),
        futures_util::StreamExt::next(orders),
    );
    let mut order = next.await.unwrap().unwrap();
    for _ in 0..invoices {
        order
            .publish("", "invoices", Message::new("invoice"))
            .unwrap();
    }
    (order, Verdict::Ack)
}

#[tokio::test]
async fn a_commit_above_the_limit_fails_once_and_then_gets_confirms() {
    let (broker, _client, mut orders) = subscribe().await;
    let order = next_order(&mut orders, PUBLISHES_MAX + 1).await;
    let error = TxDelivery::commit_all([order]).await.unwrap_err();
    assert!(matches!(error, CommitError::NotCommitted(_)), "{error:#}");
    let error = amqp_client::Error::from(error);
    assert_eq!(error.closed().unwrap().code, ReplyCode::PRECONDITION_FAILED);

    for _ in 0..ORDERS {
        let order = next_order(&mut orders, PUBLISHES_MAX + 1).await;
        drop(TxDelivery::commit_all([order]).await.unwrap());
    }
    broker.queue("orders").wait_until_empty().await.unwrap();
    assert_eq!(
        broker.queue("invoices").ready(),
        ORDERS * (PUBLISHES_MAX + 1)
    );
}

/// The publishes of deliveries that wait for a later commit do not count.
#[tokio::test]
async fn smaller_commits_lose_nothing() {
    let (broker, _client, mut orders) = subscribe().await;
    let invoices_per_order = PUBLISHES_MAX / 2;
    let mut batch = Vec::new();
    for _ in 0..ORDERS {
        batch.push(next_order(&mut orders, invoices_per_order).await);
    }

    while !batch.is_empty() {
        drop(TxDelivery::commit_all(batch.drain(..2)).await.unwrap());
    }

    broker.queue("orders").wait_until_empty().await.unwrap();
    assert_eq!(
        broker.queue("invoices").ready(),
        ORDERS * invoices_per_order
    );
}
