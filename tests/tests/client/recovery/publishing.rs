//! Publishes during and after a recovery, how a message is prepared, and the limit on attempts.

use std::sync::{Arc, Mutex};

use amqp_client::client::{FailureReason, NotSentReason};
use amqp_client::codec::{ReplyCode, basic, connection, exchange, short};
use amqp_client::{Consume, QueueOverflow, QueueType};
use amqp_tests::{Log, Version};
use tracing::Level;

use super::*;
use crate::fixtures::scripted_server::{connected, consume_ok};

on_each_version!(
    a_direct_reply_is_not_unroutable,
    one_attempt_leaves_one_copy
);

async fn a_direct_reply_is_not_unroutable(version: Version) {
    let node = amqp_tests::Broker::shared(version).await;
    let client = connect(options(node.address())).await;
    client.declare(durable("questions")).await.unwrap();
    let mut requests = consume(&client, "questions").await;
    let server = async {
        let request = next(&mut requests).await;
        let properties = request.properties();
        let reply = message("42").correlation_id(properties.correlation_id.unwrap());
        let reply_to = properties.reply_to.unwrap().into_owned();
        client
            .publisher()
            .publish("", reply_to, reply)
            .await
            .unwrap();
    };
    let requester = client.requester();
    let (reply, ()) = tokio::join!(requester.request("questions", message("?")), server);
    assert_eq!(reply.unwrap().body(), b"42");
}

async fn one_attempt_leaves_one_copy(version: Version) {
    let node = amqp_tests::Broker::shared(version).await;
    let client = connect(options(node.address())).await;
    let full = QueueDeclare::new("full").durable().max_length(0);
    let topology = durable("roomy")
        .queue(full.overflow(QueueOverflow::RejectPublish))
        .exchange(fanout("both"))
        .binding(Binding::queue("roomy").to("both"))
        .binding(Binding::queue("full").to("both"));
    client.declare(topology).await.unwrap();
    for (attempts, copies) in [(0, 1), (1, 1), (3, 3)] {
        let publisher = client.publisher().attempts(attempts);
        let failure = publisher
            .publish("both", "", message("tea"))
            .await
            .unwrap_err();
        assert!(
            matches!(failure.reason, FailureReason::Rejected),
            "{failure}"
        );
        assert_eq!(
            amqp_tests::drain(node.address(), "/", "roomy").await.len(),
            copies
        );
    }
}

#[tokio::test]
async fn one_attempt_waits_for_a_connection_but_does_not_repeat_an_unknown_outcome() {
    let (broker, client) = stage().await;
    let publisher = client.publisher().attempts(1);
    let address = stop(broker, &client).await;
    let publish = publisher.publish("", "work", message("tea"));
    let restart = async {
        let broker = start(address).await;
        broker.queue("work").declare();
        let cut = broker.on_publish("work").cut().always();
        (broker, cut)
    };
    let (result, (_broker, cut)) = tokio::join!(publish, restart);
    assert!(matches!(
        result.unwrap_err().reason,
        FailureReason::Unknown(_)
    ));
    assert_eq!(cut.times_applied(), 1);
}

#[tokio::test]
async fn every_way_to_publish_survives_a_restart_of_v4_3() {
    let node = amqp_tests::Broker::start(Version::V4_3).await;
    let client = connect(options(node.address())).await;
    client.declare(durable("ledger")).await.unwrap();
    let (mut transaction, plain) = (client.transaction(), client.fire_and_forget());
    for message in [message("kept"), message("lost").transient()] {
        plain.publish("", "ledger", message.clone()).await.unwrap();
        transaction.publish("", "ledger", message).await.unwrap();
    }
    drop(transaction.commit().await.unwrap());
    client.close().await.unwrap();
    node.restart().await;
    let left = amqp_tests::drain(node.address(), "/", "ledger").await;
    assert_eq!(
        left.iter().map(|it| &it.body[..]).collect::<Vec<_>>(),
        [b"kept"; 2]
    );
}

/// The plugin returns each mandatory message that it holds back. It routes the others at once.
#[tokio::test(start_paused = true)]
async fn a_message_that_the_delayed_message_plugin_holds_back_is_not_mandatory() {
    let (client, mut peer, _servers) = connected().await;
    let kind = ExchangeKind::Other("x-delayed-message".try_into().unwrap());
    let topology = Topology::new().exchange(ExchangeDeclare::new("later", kind));
    let server = async {
        let channel = peer.open_channel().await;
        peer.reply::<exchange::Declare>(channel, exchange::DeclareOk {})
            .await;
        peer.accept_channel_close(channel).await;
    };
    tokio::join!(client.declare(topology), server).0.unwrap();
    let messages = [
        (message("").header("x-delay", 5000), false),
        (message("").header("x-delay", "5000"), false),
        (message("").header("x-delay", 5000.5), false),
        (message("").header("x-delay", 0), true),
        (message(""), true),
    ];
    let (publisher, mut channel) = (client.publisher(), None);
    for (tag, (message, is_mandatory)) in (1..).zip(messages) {
        let server = async {
            if channel.is_none() {
                channel = Some(peer.open_confirm_channel().await);
            }
            let basic::Publish { mandatory, .. } = peer.expect_publish().await.method;
            assert_eq!(mandatory, is_mandatory, "message {tag}");
            peer.send_ack(channel.unwrap(), tag, false).await;
        };
        tokio::join!(publisher.publish("later", "", message), server)
            .0
            .unwrap();
    }
}

#[tokio::test]
async fn a_transaction_warns_once_of_a_queue_that_can_drop_its_messages() {
    let limited = |queue_type| {
        let queue = QueueDeclare::new("short").durable();
        let queue = Option::into_iter(queue_type).fold(queue, QueueDeclare::queue_type);
        queue.max_length(3).overflow(QueueOverflow::RejectPublish)
    };
    for (queue_type, exchange, key, warnings) in [
        (None, "", "short", 1),
        (None, "outer", "", 1),
        (None, "", "work", 0),
        (None, "x0", "", 0),
        (Some(QueueType::Quorum), "", "short", 0),
        (Some(QueueType::Classic), "", "short", 0),
    ] {
        let (_broker, client) = stage().await;
        let topology = (exchanges(1).queue(limited(queue_type)))
            .exchange(fanout("outer"))
            .exchange(fanout("inner"))
            .binding(Binding::exchange("inner").to("outer"))
            .binding(Binding::queue("short").to("inner"));
        client.declare(topology).await.unwrap();
        let log = Log::of_this_thread(Level::WARN);
        for _ in 0..3 {
            let mut transaction = client.transaction();
            let publish = transaction.publish(exchange, key, message("tea"));
            publish.await.unwrap();
            drop(transaction.commit().await.unwrap());
        }
        assert_eq!(log.count("queue=short"), warnings, "{exchange}/{key}");
    }
}

#[tokio::test]
async fn publishes_are_confirmed_after_a_reconnect_too() {
    let (broker, client) = stage().await;
    let publisher = client.publisher().deadline(Duration::from_secs(3));
    publisher.publish("", "work", message("tea")).await.unwrap();
    reconnected(&client, || cut(&broker)).await;
    // In confirm mode a nack is reported. Outside of it the publish would seem to succeed.
    broker.on_publish("work").nack().always();
    let failure = publisher
        .publish("", "work", message("tea"))
        .await
        .unwrap_err();
    assert!(
        matches!(failure.reason, FailureReason::Rejected),
        "{failure}"
    );
}

#[tokio::test]
async fn publishes_that_were_open_settle_when_the_connection_goes() {
    let (broker, client) = stage().await;
    let hour = Duration::from_secs(3600);
    let publisher = client.publisher().report_unknown().deadline(hour);
    publisher.publish("", "work", message("tea")).await.unwrap();
    let held = broker.on_publish("work").hold().always();
    let publishes = (0..100).map(|_| publisher.publish("", "work", message("tea")));
    let cut = async {
        assert!(held.wait_until_applied(100).await);
        cut(&broker);
    };
    let all = async { tokio::join!(futures_util::future::join_all(publishes), cut).0 };
    for result in soon("the outcomes", all).await {
        let failure = result.unwrap_err();
        assert!(
            matches!(failure.reason, FailureReason::Unknown(_)),
            "{failure}"
        );
    }
}

#[tokio::test]
async fn publishing_during_recovery_waits_or_fails_as_chosen() {
    let (broker, client) = stage().await;
    let hour = Duration::from_secs(3600);
    let failing = client.publisher().fail_while_disconnected().deadline(hour);
    let short = client.publisher().deadline(Duration::from_millis(100));
    let waiting = client.publisher();
    let address = stop(broker, &client).await;
    for publisher in [failing, short] {
        let publish = publisher.publish("", "work", message("tea"));
        let failure = soon("the failure", publish).await.unwrap_err();
        let FailureReason::NotSent(NotSentReason::Disconnected) = failure.reason else {
            panic!("{failure}");
        };
    }
    let publish = waiting.publish("", "work", message("tea"));
    let broker = async {
        let broker = start(address).await;
        broker.queue("work").declare();
        broker
    };
    let (published, broker) = tokio::join!(publish, broker);
    published.unwrap();
    assert_eq!(broker.queue("work").ready(), 1);
}

#[tokio::test(start_paused = true)]
async fn no_request_is_published_before_the_reply_consumer_is_back() {
    let (client, mut peer, mut servers) = connected().await;
    let consume = client.consume(Consume::new("replies").no_ack().tag("replies"));
    let accept = async {
        let channel = peer.open_channel().await;
        peer.accept_consumer(channel, consume_ok("replies")).await;
    };
    let (subscription, ()) = tokio::join!(consume, accept);
    let _subscription = subscription.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    let publisher = client.publisher();
    let answered = Arc::new(Mutex::new(false));
    let request = async {
        let request = message("tea").reply_to("replies");
        publisher.publish("", "requests", request).await.unwrap();
    };
    let server = async {
        let channel = peer.open_channel().await;
        let _: basic::Consume = peer.expect(channel).await;
        // A request would come now.
        peer.expect_silence(Duration::from_secs(3)).await;
        *answered.lock().unwrap() = true;
        peer.send(channel, consume_ok("replies")).await;
        let channel = peer.open_confirm_channel().await;
        let request = peer.expect_publish().await;
        assert_eq!(request.method.routing_key, short!("requests"));
        peer.send_ack(channel, 1, false).await;
    };
    soon("the request", async { tokio::join!(request, server) }).await;
}

/// The client keeps a limited number of events that it has not looked at.
#[tokio::test(start_paused = true)]
async fn the_blocked_time_ends_even_if_its_event_is_lost() {
    let (client, mut peer, _servers) = connected().await;
    let plain = client.fire_and_forget();
    let publish = plain.publish("", "nowhere", message("tea").mandatory());
    let server = async {
        peer.open_channel().await;
        peer.expect_publish().await
    };
    let (sent, publish) = tokio::join!(publish, server);
    sent.unwrap();
    let reason = short!("low on memory");
    peer.send(0, connection::Blocked { reason }).await;
    until("blocked time", || client.metrics().blocked > Duration::ZERO).await;
    peer.send(0, connection::Unblocked {}).await;
    let returns = async {
        for _ in 0..300 {
            let code = ReplyCode::NO_ROUTE;
            peer.send_return(&publish, code, "NO_ROUTE").await;
        }
    };
    // The client reads them together.
    tokio::task::unconstrained(returns).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let blocked = client.metrics().blocked;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(client.metrics().blocked, blocked);
}

/// Some queues may have a nacked message, and `NotSent` says that no queue has it.
#[tokio::test(start_paused = true)]
async fn a_nacked_publish_that_cannot_be_repeated_is_rejected() {
    let (client, mut peer, _servers) = connected().await;
    let server = async move {
        let channel = peer.open_confirm_channel().await;
        peer.expect_publish().await;
        let reason = short!("low on memory");
        peer.send(0, connection::Blocked { reason }).await;
        let nack = basic::Nack {
            delivery_tag: 1,
            ..Default::default()
        };
        peer.send(channel, nack).await;
    };
    let publisher = client.publisher();
    let (result, ()) = tokio::join!(publisher.publish("", "work", message("tea")), server);
    let reason = result.unwrap_err().reason;
    assert!(matches!(reason, FailureReason::Rejected), "{reason}");
}
