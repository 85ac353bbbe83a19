//! Direct reply-to, the prefetch limit for a whole channel, and names that are used again.

use std::time::Duration;

use amqp_client::codec::{MethodId, ReplyCode, short};
use amqp_client::{Consume, Message, Outcome, QueueDeclare, QueueDelete, QueueType, UnknownReason};
use amqp_tests::Version;

use crate::broker::Broker;
use crate::support::{
    channel, confirm_channel, connect, declare, name, next_delivery, poll_once, raw, soon, until,
};

on_each_broker!(
    direct_reply_to,
    prefetch_of_a_channel,
    tag_of_a_cancelled_consumer,
    ack_for_a_replaced_queue
);

async fn direct_reply_to(broker: &'static Broker) {
    let vhost = broker.vhost("facts").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "requests").await;
    let reply_to = short!("amq.rabbitmq.reply-to");
    let request = || {
        Message::new("question")
            .reply_to(amqp_client::DIRECT_REPLY_TO)
            .correlation_id("7")
            .mandatory()
    };

    // A request on a channel that does not consume replies is refused.
    let without = confirm_channel(&connection).await;
    let confirm = without.publish("", "requests", request()).await.unwrap();
    match soon("an outcome", confirm).await {
        Outcome::Unknown {
            reason: UnknownReason::Refused(closed),
            ..
        } => {
            assert_eq!(closed.code, ReplyCode::PRECONDITION_FAILED, "{closed}");
            assert_eq!(closed.method, Some(MethodId::BASIC_PUBLISH));
        }
        other => panic!("{other:?}"),
    }

    // Replies are consumed without acks, on the channel of the request.
    let asking = confirm_channel(&connection).await;
    let mut replies = asking.consume(Consume::direct_reply_to()).await.unwrap();
    let confirm = asking.publish("", "requests", request()).await.unwrap();
    assert_eq!(soon("an ack", confirm).await, Outcome::Acked);

    let server = connect(&vhost.uri).await;
    let answering = confirm_channel(&server).await;
    let question = answering.get("requests").await.unwrap().unwrap().delivery;
    let properties = question.properties();
    let back = properties.reply_to.clone().unwrap().into_owned();
    assert!(back.as_bytes().starts_with(reply_to.as_bytes()) && back.len() > reply_to.len());
    let answer = |body: &'static str| Message::new(body).correlation_id("7");
    let confirm = answering.publish("", back.clone(), answer("answer")).await;
    assert_eq!(soon("an ack", confirm.unwrap()).await, Outcome::Acked);
    question.ack().unwrap();
    let reply = next_delivery(&mut replies).await;
    assert_eq!(reply.body(), b"answer");
    assert_eq!(reply.properties().correlation_id, Some(short!("7")));

    // A mandatory reply is returned even though it arrives.
    let mandatory = answering.publish("", back, answer("again").mandatory());
    let outcome = soon("an outcome", mandatory.await.unwrap()).await;
    match broker.series() {
        "3.10" | "3.13" | "4.0" | "4.1" => {
            assert!(matches!(outcome, Outcome::Returned(_)), "{outcome:?}");
        }
        _ => assert_eq!(outcome, Outcome::Acked),
    }
    assert_eq!(next_delivery(&mut replies).await.body(), b"again");
    server.close().await.unwrap();
    connection.close().await.unwrap();
}

async fn prefetch_of_a_channel(broker: &'static Broker) {
    let vhost = broker.vhost("facts").await;
    let connection = connect(&vhost.uri).await;
    let mut raw = raw(broker.address(), &vhost).await;
    for queue in ["one", "two"] {
        declare(&connection, queue).await;
        for _ in 0..10 {
            raw.publish(1, "", queue, b"x").await;
        }
        until("all are in the queue", async || {
            raw.message_count(1, queue).await == 10
        })
        .await;
    }
    let consume = |queue: &str| Consume::new(name(queue));

    // Three messages for both together, and no more until one is acked.
    let whole = channel(&connection).await;
    whole.shared_prefetch(3).await.unwrap();
    if broker.version() == Version::V4_3 {
        // This version has no limit for the whole channel, and applies it to each consumer.
        let _unread = [
            whole.consume(consume("one")).await.unwrap(),
            whole.consume(consume("two")).await.unwrap(),
        ];
        for queue in ["one", "two"] {
            until("three are with each", async || {
                raw.message_count(1, queue).await == 7
            })
            .await;
        }
        return connection.close().await.unwrap();
    }
    let mut one = whole.consume(consume("one")).await.unwrap();
    let mut two = whole.consume(consume("two")).await.unwrap();
    let first = next_delivery(&mut one).await;
    for _ in 0..2 {
        let _unacked = next_delivery(&mut one).await;
    }
    // When the broker has answered, it knows both consumers, and neither has received more messages.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let left = (
        raw.message_count(1, "one").await,
        raw.message_count(1, "two").await,
    );
    assert_eq!(left, (7, 10));
    assert!(poll_once(two.next()).await.is_pending());
    first.acker().ack().unwrap();
    until("one more", async || {
        let one = raw.message_count(1, "one").await;
        one + raw.message_count(1, "two").await == 16
    })
    .await;
    connection.close().await.unwrap();
}

async fn tag_of_a_cancelled_consumer(broker: &'static Broker) {
    let vhost = broker.vhost("facts").await;
    let connection = connect(&vhost.uri).await;
    let channel = confirm_channel(&connection).await;
    let queue = QueueDeclare::new("jobs").durable();
    let queue = queue.queue_type(QueueType::Quorum);
    channel.queue_declare(queue).await.unwrap();
    for body in ["held", "next"] {
        let confirm = channel.publish("", "jobs", Message::new(body)).await;
        assert_eq!(soon("an ack", confirm.unwrap()).await, Outcome::Acked);
    }
    let consume = |prefetch| channel.consume(Consume::new("jobs").tag("same").prefetch(prefetch));
    let mut cancelled = consume(1).await.unwrap();
    let _held = next_delivery(&mut cancelled).await;
    cancelled.cancel().await.unwrap();

    let successor = consume(2).await;
    if broker.version() == Version::V3_10 {
        let closed = soon("the end", connection.closed()).await;
        assert_eq!(closed.code, ReplyCode::INTERNAL_ERROR, "{closed}");
    } else {
        assert_eq!(next_delivery(&mut successor.unwrap()).await.body(), b"next");
    }
}

async fn ack_for_a_replaced_queue(broker: &'static Broker) {
    let vhost = broker.vhost("facts").await;
    let connection = connect(&vhost.uri).await;
    let (operator, reader) = (
        confirm_channel(&connection).await,
        channel(&connection).await,
    );
    let get_from_a_new_queue = async || {
        operator
            .queue_delete(QueueDelete::new("jobs"))
            .await
            .unwrap();
        declare(&connection, "jobs").await;
        let confirm = operator.publish("", "jobs", Message::new("job")).await;
        assert_eq!(soon("an ack", confirm.unwrap()).await, Outcome::Acked);
        reader.get("jobs").await.unwrap().unwrap().delivery
    };
    let (old, new) = (get_from_a_new_queue().await, get_from_a_new_queue().await);
    old.ack().unwrap();
    new.requeue().unwrap();
    assert!(reader.get("jobs").await.unwrap().is_none());
}
