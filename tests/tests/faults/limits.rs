//! Limits of the node's own, set low: for the handshake, for consumers, for the size of a message, for routing keys.

use amqp_client::client::{ClientEvent, ClientOptions};
use amqp_client::codec::{MethodId, ReplyCode, short};
use amqp_client::error::{CloseCause, HandshakeError, Initiator, UsageError};
use amqp_client::{
    Client, ConnectOptions, Connection, Consume, ExchangeDeclare, ExchangeKind, Message, Outcome,
    QueueDeclare, QueueType, UnknownReason,
};
use amqp_tests::proxy::{Faults, Plan};
use amqp_tests::rabbitmq::Vhost;
use amqp_tests::{Broker, Proxy, Version};

use crate::node::set;
use crate::support::{channel, confirm_channel, connect, declare, raw, soon, until};

on_each_broker!(
    handshake_that_takes_too_long,
    consumer_that_does_not_ack_in_time,
    message_that_is_too_large,
    routing_key_that_is_not_permitted,
    too_many_connections,
);

async fn handshake_that_takes_too_long(node: &Broker) {
    set(node, "handshake_timeout", "700").await;
    let proxy = Proxy::start(node.address()).await;
    // Only the protocol header of the client reaches the node.
    proxy.plan(Plan {
        to_server: Faults::default().hold_at(8),
        ..Plan::default()
    });
    let options = ConnectOptions::try_from(proxy.uri("%2f").as_str()).unwrap();
    let error = soon("an end", Connection::open(options)).await.unwrap_err();
    let Some(HandshakeError::CredentialsProbablyRefused(closed)) = error.handshake() else {
        panic!("{error:?}");
    };
    assert_eq!(closed.initiator, Initiator::Transport);
    // The node's deadline passes before the client's.
    assert!(matches!(
        closed.cause,
        Some(CloseCause::EndOfStream | CloseCause::Io(_))
    ));
}

async fn consumer_that_does_not_ack_in_time(node: &Broker) {
    let vhost = node.vhost("limits").await;
    if node.version() == Version::V4_3 {
        return cancelled_for_its_timeout(&vhost).await;
    }
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    // A channel keeps the timeout that was set when it was opened.
    let other = confirm_channel(&connection).await;
    set(node, "consumer_timeout", "500").await;
    set(node, "channel_tick_interval", "300").await;
    let slow = channel(&connection).await;
    let confirm = other.publish("", "q", Message::new("x")).await.unwrap();
    assert_eq!(soon("an ack", confirm).await, Outcome::Acked);
    let mut consumer = slow.consume(Consume::new(short!("q"))).await.unwrap();
    let delivery = soon("a delivery", consumer.next()).await.unwrap().unwrap();
    let end = soon("the end", consumer.next()).await.expect("an error");
    let closed = slow.close_reason().expect("how it ended");
    assert_eq!(end.unwrap_err().closed(), Some(&*closed));
    assert_eq!(closed.initiator, Initiator::Server);
    assert_eq!(closed.code, ReplyCode::PRECONDITION_FAILED, "{closed}");
    assert_eq!(closed.method, None);
    assert!(
        closed.text.to_string_lossy().contains("timed out"),
        "{closed}"
    );
    assert!(consumer.next().await.is_none());
    // The ack comes too late. The connection stays open, and the node delivers the message again.
    assert_eq!(
        delivery.ack(),
        Err(UsageError::ChannelClosed(closed.clone()))
    );
    let mut again = None;
    until("the message is back", async || {
        again = other.get("q").await.unwrap();
        again.is_some()
    })
    .await;
    let again = again.unwrap().delivery;
    assert!(again.redelivered());
    again.ack().unwrap();
    other.close().await.unwrap();
    connection.close().await.unwrap();
}

/// RabbitMQ 4.3 cancels only the consumers of quorum queues, and keeps them until the client cancels them too.
async fn cancelled_for_its_timeout(vhost: &Vhost) {
    let connection = connect(&vhost.uri).await;
    let slow = channel(&connection).await;
    let quorum = QueueDeclare::new("q")
        .durable()
        .queue_type(QueueType::Quorum);
    slow.queue_declare(quorum).await.unwrap();
    let other = confirm_channel(&connection).await;
    for body in ["1", "2"] {
        let confirm = other.publish("", "q", Message::new(body)).await.unwrap();
        assert_eq!(soon("an ack", confirm).await, Outcome::Acked);
    }
    let consume = Consume::new("q")
        .prefetch(1)
        .argument("x-consumer-timeout", 500);
    let mut consumer = slow.consume(consume).await.unwrap();
    let delivery = soon("a delivery", consumer.next()).await.unwrap().unwrap();
    assert!(soon("the end", consumer.next()).await.is_none());
    assert!(consumer.is_cancelled_by_server());
    until("the node has no consumer", async || {
        let passive = QueueDeclare::new("q").passive();
        other.queue_declare(passive).await.unwrap().consumer_count == 0
    })
    .await;
    // The late ack is valid: the channel stays open, and the node delivers nothing to it.
    assert_eq!(delivery.ack(), Ok(()));
    // The node would refuse the ack before it answers this.
    slow.queue_declare(QueueDeclare::new("q").passive())
        .await
        .unwrap();
    until("the other message is back", async || {
        let got = other.get("q").await.unwrap();
        got.is_some_and(|got| got.delivery.ack().is_ok())
    })
    .await;
    assert!(slow.close_reason().is_none());
    connection.close().await.unwrap();
}

async fn message_that_is_too_large(node: &Broker) {
    set(node, "max_message_size", "300000").await;
    let vhost = node.vhost("limits").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    let other = confirm_channel(&connection).await;
    let channel = confirm_channel(&connection).await;
    let of_size = |size: usize| Message::new(vec![b'x'; size]);
    let just = channel.publish("", "q", of_size(300_000)).await.unwrap();
    assert_eq!(soon("an ack", just).await, Outcome::Acked);
    let above = channel.publish("", "q", of_size(300_001)).await.unwrap();
    match soon("an outcome", above).await {
        Outcome::Unknown {
            publication,
            reason: UnknownReason::Refused(closed),
        } => {
            assert_eq!(closed.code, ReplyCode::PRECONDITION_FAILED, "{closed}");
            assert_eq!(closed.method, Some(MethodId::BASIC_PUBLISH));
            assert_eq!(publication.message.body().len(), 300_001);
        }
        other => panic!("{other:?}"),
    }
    let confirm = other.publish("", "q", of_size(1)).await.unwrap();
    assert_eq!(soon("an ack", confirm).await, Outcome::Acked);
    let mut raw = raw(node.address(), &vhost).await;
    assert_eq!(raw.message_count(1, "q").await, 2);
    connection.close().await.unwrap();
}

/// The node names the exchange and the routing key. Publishes to the same exchange with other keys are not refused.
async fn routing_key_that_is_not_permitted(node: &Broker) {
    let vhost = node.vhost("limits").await;
    let connection = connect(&vhost.uri).await;
    let channel = confirm_channel(&connection).await;
    let exchange = ExchangeDeclare::new("orders", ExchangeKind::Topic);
    channel.exchange_declare(exchange).await.unwrap();
    node.eval(&format!(
        "ok = rabbit_auth_backend_internal:set_topic_permissions(<<\"guest\">>, <<\"{}\">>, <<\"orders\">>, \
             <<\"^new$\">>, <<\".*\">>, <<\"tests\">>)",
        vhost.name
    ))
    .await;
    let mut confirms = Vec::new();
    for number in 0..10 {
        let key = if number == 5 { "secret" } else { "new" };
        let confirm = channel.try_publish("orders", key, Message::new("x"));
        confirms.push(confirm.unwrap());
    }
    for (number, confirm) in confirms.into_iter().enumerate() {
        let refused = match soon("an outcome", confirm).await {
            Outcome::Unknown { reason, .. } => {
                let closed = reason.closed().unwrap();
                assert_eq!(closed.code, ReplyCode::ACCESS_REFUSED, "{closed}");
                reason.is_refusal()
            }
            outcome => {
                assert_eq!(outcome, Outcome::Acked);
                false
            }
        };
        assert_eq!(refused, number == 5, "{number}");
    }
    connection.close().await.unwrap();
}

/// The limit is often reached for a short time only, for example while a service is replaced by its next version.
async fn too_many_connections(node: &Broker) {
    let vhost = node.vhost("limits").await;
    let allow = async |connections: &str| {
        let limits = format!("{{\"max-connections\": {connections}}}");
        node.ctl(&["set_vhost_limits", "-p", &vhost.name, &limits])
            .await;
    };
    allow("0").await;
    let options = ClientOptions::try_from(vhost.uri.as_str()).unwrap();
    let mut events = options.events();
    let free = async {
        let event = soon("an attempt", events.recv()).await.unwrap();
        let ClientEvent::AttemptFailed { error, .. } = event else {
            panic!("{event:?}");
        };
        let reason = error.handshake();
        assert!(
            matches!(reason, Some(HandshakeError::TooManyConnections(_))),
            "{error:#}"
        );
        allow("-1").await;
    };
    let (client, ()) = tokio::join!(Client::connect(options), free);
    client.unwrap().close().await.unwrap();
}
