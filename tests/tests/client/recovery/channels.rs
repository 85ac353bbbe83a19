//! The pool of channels.

use std::pin::pin;

use amqp_client::client::{FailureReason, NotReady, RequestFailure};
use amqp_client::codec::{MethodId, ReplyCode, channel};
use amqp_client::{ConnectOptions, Message};
use amqp_tests::Version;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};

use super::*;
use crate::fixtures::scripted_server::{accept_requester, connected};

on_each_version!(a_request_that_the_broker_refuses_fails_alone);

/// Publishes to the exchanges in turn, so many at once.
pub(super) async fn publish_in_turn(
    client: &Client,
    exchanges: usize,
    messages: usize,
    at_once: usize,
) {
    let publisher = &client.publisher();
    let publish = |number| async move {
        let exchange = format!("x{}", number % exchanges);
        publisher
            .publish(&exchange, "", message("tea"))
            .await
            .unwrap();
    };
    stream::iter(0..messages)
        .map(publish)
        .buffer_unordered(at_once)
        .count()
        .await;
}

async fn narrow(broker: &Broker, channel_max: u16) -> Client {
    let address = broker.address();
    let connect_options = ConnectOptions::new().address(address.ip().to_string(), address.port());
    connect(quick(connect_options.channel_max(channel_max))).await
}

#[tokio::test]
async fn many_exchanges_need_no_channel_twice() {
    let (broker, proxy, client) = proxied(Duration::from_millis(20)).await;
    client.declare(exchanges(640)).await.unwrap();
    publish_in_turn(&client, 640, 2000, 1000).await;
    assert_eq!(broker.queue("work").ready(), 2000);
    assert!(proxy.count(MethodId::CONFIRM_SELECT) <= 640);
}

#[tokio::test]
async fn few_channels_serve_many_exchanges_and_leave_room_for_a_consumer() {
    for at_once in [1, 400] {
        let (broker, _) = stage().await;
        let client = narrow(&broker, 32).await;
        client.declare(exchanges(40)).await.unwrap();
        publish_in_turn(&client, 40, 800, at_once).await;
        assert_eq!(broker.queue("work").ready(), 800);
        // More than the reserve, so that the publishers must give way.
        let consumers = join_all((0..20).map(|_| consume(&client, "work")));
        let (_subscriptions, ()) =
            tokio::join!(consumers, publish_in_turn(&client, 40, 400, at_once));
        assert_eq!(broker.queue("work").consumers(), 20);
        assert!(client.health().is_ready());
    }
}

#[tokio::test]
async fn an_exchange_without_confirms_keeps_only_its_own_channel() {
    let (broker, _) = stage().await;
    let client = narrow(&broker, 2).await;
    client.declare(exchanges(10)).await.unwrap();
    let held = broker.on_publish("amq.fanout").hold().always();
    let publisher = client.publisher();
    let others = async {
        assert!(held.wait_until_applied(1).await);
        publish_in_turn(&client, 10, 100, 10).await;
    };
    tokio::select! {
        ended = publisher.publish("amq.fanout", "", message("tea")) => panic!("{ended:?}"),
        () = others => assert_eq!(broker.queue("work").ready(), 100),
    }
}

#[tokio::test]
async fn a_transaction_gets_a_new_channel_only_if_nothing_is_pending() {
    let (broker, client) = stage().await;
    state_classic(&client, "work").await;
    let mut transaction = client.transaction();
    for round in 1..=20 {
        transaction
            .publish("", "work", message("tea"))
            .await
            .unwrap();
        drop(transaction.commit().await.unwrap());
        assert_eq!(broker.queue("work").ready(), round);
        reconnected(&client, || cut(&broker)).await;
    }
    drop(transaction.commit().await.unwrap());
    transaction
        .publish("", "work", message("debit"))
        .await
        .unwrap();
    reconnected(&client, || cut(&broker)).await;
    transaction
        .publish("", "work", message("credit"))
        .await
        .unwrap_err();
    transaction.commit().await.unwrap_err();
    assert_eq!(broker.queue("work").ready(), 20);
}

async fn a_request_that_the_broker_refuses_fails_alone(version: Version) {
    let node = amqp_tests::Broker::shared(version).await;
    let client = connect(options(node.address())).await;
    client.declare(durable("asked")).await.unwrap();
    let mut requests = consume(&client, "asked").await;
    let mut bad = vec![
        message("tea").user_id("nobody"),
        message("tea").header("CC", "text"),
    ];
    // RabbitMQ 3.10 takes up to 128 MiB.
    bad.extend((version != Version::V3_10).then(|| Message::new(vec![0; 17 << 20])));
    let requester = client.requester();
    for bad in bad {
        let good = join_all((0..9).map(|_| requester.request("asked", message("tea"))));
        let server = async {
            let mut waiting = Vec::new();
            for _ in 0..9 {
                waiting.push(next(&mut requests).await);
            }
            let failure = requester.request("asked", bad).await.unwrap_err();
            let RequestFailure::NotPublished(FailureReason::Invalid(_)) = failure else {
                panic!("{failure}");
            };
            for request in waiting {
                let reply_to = request.properties().reply_to.unwrap().into_owned();
                let reply =
                    message("ok").correlation_id(request.properties().correlation_id.unwrap());
                let publisher = client.publisher().not_mandatory();
                publisher.publish("", reply_to, reply).await.unwrap();
                request.ack();
            }
        };
        for reply in tokio::join!(good, server).0 {
            assert_eq!(reply.unwrap().body(), b"ok");
        }
    }
    client.close().await.unwrap();
    assert!(
        amqp_tests::drain(node.address(), "/", "asked")
            .await
            .is_empty()
    );
}

#[tokio::test]
async fn health_names_a_server_that_closes_each_publishing_channel() {
    let (broker, client) = stage().await;
    let publisher = client.publisher().attempts(3);
    let publish = || publisher.publish("", "work", message("tea"));
    // One refused message says nothing about the others.
    let fault = broker.on_publish("work");
    let _once = (fault.close(ReplyCode::PRECONDITION_FAILED, "bad")).once();
    publish().await.unwrap_err();
    client.declare(durable("other")).await.unwrap();
    assert!(client.health().is_ready());

    let text = "queue 'work' in vhost '/' process is stopped by supervisor";
    let fault = broker.on_publish("work");
    let fault = fault.close(ReplyCode::NOT_FOUND, text).always();
    publish().await.unwrap_err();
    // A channel that opens is no proof that publishing works.
    let mut transaction = client.transaction();
    let pending = transaction.publish("", "other", message("tea"));
    pending.await.unwrap();
    let health = client.health();
    let is_named = matches!(health.not_ready(), [NotReady::Channel(why)] if why.contains(text));
    assert!(is_named, "{health}");
    fault.release();
    publish().await.unwrap();
    assert!(client.health().is_ready());
}

#[tokio::test(start_paused = true)]
async fn a_request_whose_channel_ends_after_the_ack_has_no_reply() {
    let (client, mut peer, _servers) = connected().await;
    let requester = client.requester();
    let mut request = pin!(requester.request("square", message("2")));
    let server = async {
        let channel = accept_requester(&mut peer).await;
        peer.expect_publish().await;
        channel
    };
    let channel = tokio::select! {
        reply = &mut request => panic!("{reply:?}"),
        channel = server => channel,
    };
    // Now nothing polls the request until all has come.
    peer.send_ack(channel, 1, false).await;
    peer.close_channel(channel, ReplyCode::INTERNAL_ERROR, "sorry")
        .await;
    let _: channel::CloseOk = peer.expect(channel).await;
    // Virtual time passes when all tasks wait.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let failure = request.await.unwrap_err();
    let RequestFailure::NoReply(Some(closed)) = &failure else {
        panic!("{failure:?}");
    };
    assert_eq!(closed.code, ReplyCode::INTERNAL_ERROR);
}

#[tokio::test(start_paused = true)]
async fn a_requester_replaces_a_channel_that_is_full_of_unconfirmed_requests() {
    let (client, mut peer, _servers) = connected().await;
    let requester = client.requester().deadline(Duration::from_secs(40));
    // The default limit of a channel.
    let requests = (0..1024).map(|_| requester.request("square", message("2")));
    let server = async {
        accept_requester(&mut peer).await;
        for _ in 0..1024 {
            peer.expect_publish().await;
        }
    };
    let (replies, ()) = tokio::join!(join_all(requests), server);
    assert!(replies.iter().all(Result::is_err));
    tokio::select! {
        reply = requester.request("square", message("2")) => panic!("{reply:?}"),
        _ = accept_requester(&mut peer) => {}
    }
}
