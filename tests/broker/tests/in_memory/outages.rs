//! Restarts, queues that are unavailable, and passwords that expire.

use std::time::Duration;

use amqp_broker::codec::{ReplyCode, queue, table};
use amqp_broker::{Broker, Version};
use amqp_client::{
    Connection, Consume, ExchangeDeclare, ExchangeKind, Message, Outcome, QueueDeclare,
};

use crate::client::*;

#[tokio::test]
async fn a_forgotten_durable_loses_the_orders_in_a_restart() {
    for (declare, message, left) in [
        (
            QueueDeclare::new("orders").durable(),
            Message::new("tea").persistent(),
            Some(1),
        ),
        (
            QueueDeclare::new("orders").durable(),
            Message::new("tea"),
            Some(0),
        ),
        (
            QueueDeclare::new("orders"),
            Message::new("tea").persistent(),
            None,
        ),
    ] {
        let broker = Broker::start().await.unwrap();
        let connection = connect(&broker, "shop").await;
        let channel = connection.open_channel().await.unwrap();
        channel.queue_declare(declare).await.unwrap();
        let channel = channel.confirm_select().await.unwrap();
        channel
            .publish("", "orders", message)
            .await
            .unwrap()
            .await
            .into_result()
            .unwrap();
        let mut consumer = consumer(&broker, "orders").await;
        let held = next(&mut consumer).await;

        broker.restart();
        let queue = broker.queue("orders");
        assert_eq!(queue.exists().then(|| queue.ready()), left);
        assert!(broker.clients().is_empty());
        assert!(connection.closed().await.to_string().contains("320"));
        drop((held, connect(&broker, "shop").await));
        assert_eq!(
            (queue.ready(), queue.unacked(), queue.consumers()),
            (left.unwrap_or(0), 0, 0)
        );
    }
}

#[tokio::test]
async fn a_queue_that_is_unavailable_refuses_and_keeps_its_messages() {
    for (kind, refusal, is_cancelled) in [
        ("classic", ReplyCode::NOT_FOUND, true),
        ("quorum", ReplyCode::INTERNAL_ERROR, false),
        ("stream", ReplyCode::PRECONDITION_FAILED, false),
    ] {
        let broker = Broker::start().await.unwrap();
        let queue = broker.queue("orders");
        let arguments = table! { "x-queue-type" => kind };
        queue
            .declare_with(queue::Declare {
                durable: true,
                arguments,
                ..Default::default()
            })
            .unwrap();
        let channel = async || connect(&broker, "shop").await.open_channel().await.unwrap();
        let consume = async || {
            channel()
                .await
                .consume(Consume::new("orders").prefetch(1))
                .await
        };
        let publisher = channel().await.confirm_select().await.unwrap();
        let mut old = consume().await.unwrap();
        assert!(queue.put("held") && queue.put("waiting"));
        let held = next(&mut old).await;

        assert!(queue.make_unavailable());
        assert!(
            matches!(order(&publisher, "refused").await, Outcome::Nacked(_)),
            "{kind}"
        );
        let refused = consume().await.unwrap_err().to_string();
        assert!(refused.contains(&refusal.0.to_string()), "{refused}");
        assert_eq!(queue.consumers() == 0, is_cancelled, "{kind}");
        held.ack().unwrap();
        let silence = tokio::time::timeout(Duration::from_millis(50), old.next()).await;
        assert!(!matches!(silence, Ok(Some(Ok(_)))), "{kind}");

        assert!(queue.make_available());
        match is_cancelled {
            true => assert_eq!(bodies(&broker, "orders"), ["held", "waiting"]),
            false => assert_eq!(next(&mut old).await.body(), b"waiting"),
        }
        assert!(
            matches!(order(&publisher, "taken").await, Outcome::Acked),
            "{kind}"
        );
    }
}

#[tokio::test]
async fn an_expired_password_ends_the_rights_or_the_connection() {
    for version in [Version::V4_0, Version::V4_3] {
        let broker = Broker::builder().version(version).start().await.unwrap();
        let declare = async |connection: &Connection| {
            let declare = QueueDeclare::new("orders").durable();
            let declared = connection
                .open_channel()
                .await?
                .queue_declare(declare)
                .await;
            declared.map(drop)
        };
        let (late, renewed) = (
            connect(&broker, "late").await,
            connect(&broker, "renewed").await,
        );
        broker.add_password("guest", "second");
        renewed.update_secret("second", "renewal").await.unwrap();
        broker.expire_password("guest", "guest");

        declare(&renewed).await.unwrap();
        assert!(Connection::open(broker.url()).await.is_err());
        Connection::open(broker.url().replace(":guest@", ":second@"))
            .await
            .unwrap();
        if version == Version::V4_0 {
            let error = declare(&late).await.unwrap_err();
            assert!(
                format!("{error:?}").contains("token has expired"),
                "{error}"
            );
            late.update_secret("second", "renewal").await.unwrap();
            declare(&late).await.unwrap();
        } else {
            assert!(
                late.closed()
                    .await
                    .to_string()
                    .contains("credential expired")
            );
        }
        assert!(renewed.update_secret("guest", "the old one").await.is_err());
    }
}

#[tokio::test]
async fn an_operator_deletes_an_exchange() {
    let broker = Broker::start().await.unwrap();
    let connection = connect(&broker, "shop").await;
    let channel = connection.open_channel().await.unwrap();
    let events = || ExchangeDeclare::new("events", ExchangeKind::Fanout);
    channel.exchange_declare(events()).await.unwrap();

    broker.delete_exchange("events").unwrap();
    let missing = channel.exchange_declare(events().passive()).await;
    assert_eq!(
        missing.unwrap_err().closed().unwrap().code,
        ReplyCode::NOT_FOUND
    );
    let refusal = broker.delete_exchange("amq.direct").unwrap_err();
    assert_eq!(refusal.code, ReplyCode::ACCESS_REFUSED);
}
