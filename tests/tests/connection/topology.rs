//! How the client reports the counts of a queue, and a refused declaration. The conformance checks cover the broker's
//! rules for queues, exchanges and bindings.

use amqp_client::codec::{MethodId, ReplyCode, Value, short};
use amqp_client::error::{Error, ErrorKind, Initiator};
use amqp_client::{
    Channel, Connection, ExchangeDeclare, Message, Outcome, QueueDeclare, QueueDelete,
};

use crate::broker::Broker;
use crate::support::{channel, confirm_channel, connect, raw, soon, until};

on_each_broker!(queues_and_their_counts, a_refusal_closes_only_its_channel,);

async fn publish_acked(connection: &Connection, exchange: &'static str, key: &'static str) {
    let channel = confirm_channel(connection).await;
    let confirm = channel
        .publish(exchange, key, Message::new(key))
        .await
        .unwrap();
    assert_eq!(soon("an ack", confirm).await, Outcome::Acked);
    channel.close().await.unwrap();
}

async fn queues_and_their_counts(broker: &'static Broker) {
    let vhost = broker.vhost("topology").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;

    let orders = QueueDeclare::new(short!("orders")).durable();
    let info = channel.queue_declare(orders.clone()).await.unwrap();
    assert_eq!((info.message_count, info.consumer_count), (0, 0));
    assert_eq!(info.name, "orders");

    let mut other = raw(broker.address(), &vhost).await;
    for _ in 0..3 {
        publish_acked(&connection, "", "orders").await;
    }
    let passive = QueueDeclare::new(short!("orders")).passive();
    let info = channel.queue_declare(passive.clone()).await.unwrap();
    assert_eq!((info.message_count, info.consumer_count), (3, 0));
    assert_eq!(channel.queue_purge("orders").await.unwrap(), 3);
    assert_eq!(channel.queue_purge("orders").await.unwrap(), 0);
    assert_eq!(other.message_count(1, "orders").await, 0);

    for _ in 0..2 {
        publish_acked(&connection, "", "orders").await;
    }
    // Of the two messages one is unacked, and the other is ready. Only ready messages are counted.
    let mut consumer = channel
        .consume(amqp_client::Consume::new(short!("orders")).prefetch(1))
        .await
        .unwrap();
    let _unacked = futures_util::StreamExt::next(&mut consumer)
        .await
        .unwrap()
        .unwrap();
    let info = channel.queue_declare(passive.clone()).await.unwrap();
    assert_eq!((info.message_count, info.consumer_count), (1, 1));
    consumer.cancel().await.unwrap();
    let info = channel.queue_declare(passive).await.unwrap();
    assert_eq!((info.message_count, info.consumer_count), (1, 0));

    // Deleting a queue also counts only its ready messages.
    let deleted = channel
        .queue_delete(QueueDelete::new(short!("orders")))
        .await;
    assert_eq!(deleted.unwrap(), 1);
    connection.close().await.unwrap();
}

/// Calls on a new channel, which the broker must close. The error has the broker's text.
async fn refused<R: std::fmt::Debug>(
    connection: &Connection,
    call: impl AsyncFn(&Channel) -> Result<R, Error>,
    code: ReplyCode,
    text: &str,
    method: MethodId,
) {
    let channel = channel(connection).await;
    let error = soon("a refusal", call(&channel)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ChannelClosed, "{error}");
    let closed = error.closed().expect("how the channel was closed");
    assert_eq!(closed.initiator, Initiator::Server);
    assert_eq!(closed.code, code, "{error}");
    assert_eq!(closed.method, Some(method), "{error}");
    assert!(closed.text.to_string_lossy().contains(text), "{error}");
    assert!(format!("{error:#}").contains(text), "{error}");
    // The channel stays closed.
    assert_eq!(channel.close_reason().as_deref(), Some(closed));
    let again = channel.queue_purge("any").await.unwrap_err();
    assert_eq!(again.kind(), ErrorKind::ChannelClosed);
    assert_eq!(again.closed(), Some(closed));
}

async fn a_refusal_closes_only_its_channel(broker: &'static Broker) {
    let vhost = broker.vhost("topology").await;
    let connection = connect(&vhost.uri).await;
    let survivor = channel(&connection).await;
    let queue = QueueDeclare::new(short!("mine")).durable();
    survivor.queue_declare(queue).await.unwrap();
    let exclusive = QueueDeclare::new(short!("exclusive")).exclusive();
    let other = connect(&vhost.uri).await;
    let others = channel(&other).await;
    others.queue_declare(exclusive).await.unwrap();

    let durable = |name| QueueDeclare::new(name).durable();
    let of_type = |name, kind: Value<'static>| durable(name).argument("x-queue-type", kind);
    for (declare, code, text) in [
        (durable("none").passive(), 404, "no queue 'none'"),
        (durable("exclusive").passive(), 405, "locked queue"),
        (durable("mine").auto_delete(), 406, "arg 'auto_delete'"),
        (durable("mine").max_length(7), 406, "arg 'x-max-length'"),
        (of_type("mine", "unknown".into()), 406, "x-queue-type"),
        (of_type("mine", 5.into()), 406, "x-queue-type"),
        (of_type("new", 5.into()), 406, "x-queue-type"),
    ] {
        let call = async |channel: &Channel| channel.queue_declare(declare.clone()).await;
        refused(
            &connection,
            call,
            ReplyCode(code),
            text,
            MethodId::QUEUE_DECLARE,
        )
        .await;
    }
    let fanout = || ExchangeDeclare::new("amq.direct", "fanout").durable();
    refused(
        &connection,
        async |channel| channel.exchange_declare(fanout()).await,
        ReplyCode::PRECONDITION_FAILED,
        "inequivalent arg 'type'",
        MethodId::EXCHANGE_DECLARE,
    )
    .await;

    // No other channel was closed.
    let mine = survivor.queue_declare(durable("mine").passive());
    assert_eq!(mine.await.unwrap().name, "mine");
    until("closed channels give back their numbers", async || {
        connection.open_channels() == 1
    })
    .await;
    connection.close().await.unwrap();
    other.close().await.unwrap();
}
