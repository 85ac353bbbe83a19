//! Calls that begin before the broker has answered earlier ones.

use amqp_client::codec::ReplyCode;
use amqp_client::{Binding, Client, Message, QueueDeclare};

use crate::broker::Broker;
use crate::support::{channel, confirm_channel, connect, declare, drain, poll_once, raw, word};

on_each_broker!(
    close_reports_the_error_of_the_last_publish,
    joined_calls_keep_their_order,
    close_waits_for_a_commit
);

async fn close_reports_the_error_of_the_last_publish(broker: &'static Broker) {
    let vhost = broker.vhost("overlapping").await;
    let connection = connect(&format!("{}?channel_max=1", vhost.uri)).await;
    for _ in 0..50 {
        let channel = channel(&connection).await;
        channel
            .try_publish("missing", "", Message::new(""))
            .unwrap();
        let error = channel.close().await.unwrap_err();
        assert_eq!(error.closed().unwrap().code, ReplyCode::NOT_FOUND);
        assert_eq!(channel.close_reason().unwrap().code, ReplyCode::NOT_FOUND);
    }
    connection.close().await.unwrap();
}

async fn joined_calls_keep_their_order(broker: &'static Broker) {
    let vhost = broker.vhost("overlapping").await;
    let connection = connect(&vhost.uri).await;
    let channel = confirm_channel(&connection).await;
    let binding = || Binding::queue("q").to("amq.fanout");
    let (declared, bound, first, unbound, second) = tokio::join!(
        channel.queue_declare(QueueDeclare::new("q").durable()),
        channel.bind(binding()),
        channel.publish("amq.fanout", "", Message::new("bound")),
        channel.unbind(binding()),
        channel.publish("amq.fanout", "", Message::new("unbound")),
    );
    declared.and(bound).and(unbound).unwrap();
    for confirm in [first, second] {
        assert_eq!(word(&confirm.unwrap().await), "acked");
    }
    let mut raw = raw(broker.address(), &vhost).await;
    assert_eq!(drain(&mut raw, "q").await, ["bound"]);
}

async fn close_waits_for_a_commit(broker: &'static Broker) {
    let vhost = broker.vhost("overlapping").await;
    declare(&connect(&vhost.uri).await, "q").await;
    let client = Client::connect(vhost.uri.as_str()).await.unwrap();
    let mut transaction = client.transaction();
    transaction
        .publish("", "q", Message::new("kept"))
        .await
        .unwrap();
    let mut commit = std::pin::pin!(transaction.commit());
    assert!(poll_once(commit.as_mut()).await.is_pending());
    client.close().await.unwrap();
    assert!(commit.await.unwrap().returned.is_empty());
    let mut raw = raw(broker.address(), &vhost).await;
    assert_eq!(drain(&mut raw, "q").await, ["kept"]);
}
