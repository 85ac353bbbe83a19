//! A reply text quotes names. No name changes what the client makes of the error.

use amqp_client::client::{Client, FailureReason};
use amqp_client::codec::ReplyCode;
use amqp_client::error::HandshakeError;
use amqp_client::{Binding, Connection, ExchangeDeclare, ExchangeDelete, ExchangeKind, Topology};
use amqp_tests::{Broker, Version};

use crate::support::*;

/// Each phrase that the client looks for, alone and in the broker's own setting, and short and long.
fn keys() -> Vec<String> {
    let refused = "k' in exchange 'amq.topic' in vhost '/' refused for user 'guest'";
    let expired = "Provided JWT token has expired";
    let phrases = [
        expired.to_owned(),
        "backend rabbit_auth_backend_oauth2 returned".to_owned(),
        " returned an error: ".to_owned(),
        " in exclusive use".to_owned(),
        "it's - queue 'заказ'...".to_owned(),
        format!("{refused}, backend rabbit_auth_backend_oauth2 returned an error: "),
        format!("{refused}, backend ldap returned an error: "),
        format!("{refused} by backend b: {expired}"),
    ];
    let padded = |it: &String| format!("{it}{}", "x".repeat(255 - it.len()));
    let long: Vec<String> = phrases.iter().map(padded).collect();
    phrases.into_iter().chain(long).collect()
}

/// Publishes with a forbidden key, while a permitted message is in flight too.
async fn assert_invalid(client: &Client, key: &str) {
    let publisher = client.publisher().not_mandatory();
    let publish = |key| publisher.publish("amq.topic", key, message("tea"));
    soon("a channel", publish("new")).await.unwrap();
    let both = async { tokio::join!(publish(key), publish("new")) };
    let (forbidden, permitted) = soon("the outcomes", both).await;
    let reason = forbidden.unwrap_err().reason;
    assert!(matches!(reason, FailureReason::Invalid(_)), "{reason}");
    permitted.unwrap();
}

#[tokio::test]
async fn a_forbidden_key_is_invalid_whatever_it_says() {
    let (broker, client) = stage().await;
    for key in keys() {
        let mut text = format!(
            "write access to topic '{key}' in exchange 'amq.topic' in vhost '/' refused for user 'guest'"
        );
        if text.len() > 238 {
            text.replace_range(235.., "...");
        }
        let refusal = broker.on_publish("amq.topic").key(&key);
        let refusal = refusal.close(ReplyCode::ACCESS_REFUSED, &text).always();
        // Without confirms, the client keeps no message that it could compare with the text.
        let mut transaction = client.transaction();
        let sent = transaction.publish("amq.topic", &*key, message("tea"));
        sent.await.unwrap();
        transaction.commit().await.unwrap_err();
        assert_invalid(&client, &key).await;
        assert_eq!(refusal.times_applied(), 2, "{key}");
        assert_eq!(client.metrics().reconnects, 0, "{key}");
    }
}

/// Both texts are cut before the words that differ.
#[tokio::test]
async fn a_long_name_neither_hides_an_expired_token_nor_feigns_one() {
    let (broker, _) = stage().await;
    let token = std::sync::Arc::new(std::sync::Mutex::new("guest"));
    let current = token.clone();
    let options = amqp_client::ClientOptions::try_from(broker.url())
        .unwrap()
        .open_with(move |options| {
            Connection::open(options.credentials("guest", *current.lock().unwrap()))
        });
    let client = Client::connect(options).await.unwrap();
    let name = "x".repeat(240);
    let exchange = Topology::new().exchange(ExchangeDeclare::new(&*name, ExchangeKind::Fanout));
    client.declare(exchange).await.unwrap();

    let text = format!("write access to topic '{}...", &name[..212]);
    let refusal = broker.on_publish("amq.topic").key(&name);
    let _refusal = refusal.close(ReplyCode::ACCESS_REFUSED, &text).always();
    assert_invalid(&client, &name).await;
    assert_eq!(client.metrics().reconnects, 0);

    *token.lock().unwrap() = "new";
    broker.add_password("guest", "new");
    broker.expire_password("guest", "guest");
    let publisher = client.publisher().not_mandatory();
    let published = publisher.publish(&*name, "", message("tea"));
    soon("the outcome", published).await.unwrap();
    assert_eq!(client.metrics().reconnects, 1);
}

#[tokio::test]
async fn an_exchange_that_spells_an_expired_token_costs_no_connection() {
    let (broker, client) = stage().await;
    let name = "e' in vhost '/' refused for user 'guest', backend rabbit_auth_backend_oauth2 ";
    let name = format!("{name:x<255}");
    let exchange = Topology::new().exchange(ExchangeDeclare::new(&*name, ExchangeKind::Fanout));
    client.declare(exchange).await.unwrap();
    let text = format!("write access to exchange '{}...", &name[..209]);
    let refusal = broker
        .on_publish(&*name)
        .close(ReplyCode::ACCESS_REFUSED, &text);
    let _refusal = refusal.times(2);
    let publisher = client.publisher().not_mandatory();
    let published = publisher.publish(&*name, "", message("tea"));
    soon("the outcome", published).await.unwrap();
    assert_eq!(client.metrics().reconnects, 0);
}

on_each_version!(a_key_that_rabbitmq_forbids_is_invalid_whatever_it_says);

async fn a_key_that_rabbitmq_forbids_is_invalid_whatever_it_says(version: Version) {
    let node = Broker::shared(version).await;
    let vhost = node.vhost("names").await;
    node.eval(&format!(
        "ok = rabbit_auth_backend_internal:set_topic_permissions(<<\"guest\">>, <<\"{}\">>, <<\"amq.topic\">>, \
             <<\"^new$\">>, <<\".*\">>, <<\"tests\">>)",
        vhost.name
    ))
    .await;
    let client = Client::connect(&*vhost.uri).await.unwrap();
    // RabbitMQ 4 cuts a text after 255 characters, and closes the connection if these are more than 255 bytes.
    for key in keys().iter().filter(|it| it.is_ascii() || it.len() < 255) {
        assert_invalid(&client, key).await;
    }
    assert_eq!(client.metrics().reconnects, 0);
    client.close().await.unwrap();
}

#[tokio::test]
async fn an_exchange_is_repaired_although_the_text_ends_within_its_name() {
    let (broker, client) = stage().await;
    let name = "x".repeat(255);
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new(&name, ExchangeKind::Fanout))
        .binding(Binding::queue("work").to(&name));
    client.declare(topology).await.unwrap();
    let operator = Connection::open(broker.url()).await.unwrap();
    let channel = operator.open_channel().await.unwrap();
    let deleted = channel.exchange_delete(ExchangeDelete::new(&name));
    deleted.await.unwrap();
    let publisher = client.fire_and_forget();
    amqp_test_support::wait::until("a message", async || {
        let _ = publisher.publish(&*name, "", message("tea")).await;
        broker.queue("work").ready() > 0
    })
    .await;
}

#[tokio::test]
async fn the_name_of_a_missing_virtual_host_is_no_connection_limit() {
    let broker = restartable().await;
    let options = amqp_client::ConnectOptions::try_from(&*broker.url()).unwrap();
    let options = options.virtual_host("connection limit (1) is reached");
    let error = Connection::open(options).await.unwrap_err();
    let is_refused = matches!(
        error.handshake(),
        Some(HandshakeError::VirtualHostRefused(_))
    );
    assert!(is_refused, "{error:#}");
}
