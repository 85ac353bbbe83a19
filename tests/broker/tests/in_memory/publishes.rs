use std::time::{Duration, Instant};

use amqp_broker::{Broker, Version};
use amqp_client::codec::ReplyCode;
use amqp_client::{
    Binding, ConfirmOptions, Consume, Message, Outcome, QueueDeclare, UnknownReason,
};

use crate::client::{bodies, connect, next, order, publisher};

#[tokio::test]
async fn a_nack_comes_as_often_as_it_was_asked_for() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    let fault = broker.on_publish("orders").nack().once();
    assert!(matches!(
        order(&channel, "refused").await,
        Outcome::Nacked(_)
    ));
    assert!(matches!(order(&channel, "taken").await, Outcome::Acked));
    assert_eq!(fault.times_applied(), 1);
    assert_eq!(bodies(&broker, "orders"), ["taken"]);
}

#[tokio::test]
async fn faults_find_their_messages() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    broker.on_publish("other").nack().always();
    broker.on_publish("orders").key("other").nack().always();
    broker.on_publish(None).connection("other").nack().always();
    broker
        .on_publish("orders")
        .connection("publisher")
        .nack()
        .nth(2);
    let mut nacked = Vec::new();
    for number in 1..=3 {
        if matches!(order(&channel, "order").await, Outcome::Nacked(_)) {
            nacked.push(number);
        }
    }
    assert_eq!(nacked, [2]);
}

#[tokio::test]
async fn a_routable_message_comes_back() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    broker.on_publish("orders").return_message().once();
    match order(&channel, "unlucky").await {
        Outcome::Returned(returned) => assert_eq!(returned.code, ReplyCode::NO_ROUTE),
        other => panic!("{other:?}"),
    }
    assert!(bodies(&broker, "orders").is_empty());
}

#[tokio::test]
async fn a_lost_message_has_no_outcome() {
    let broker = Broker::start().await.unwrap();
    let connection = connect(&broker, "impatient").await;
    let options = ConfirmOptions::default().timeout(Duration::from_millis(50));
    let channel = connection.open_channel().await.unwrap();
    let channel = channel.confirm_select_with(options).await.unwrap();
    assert!(broker.queue("orders").declare());
    broker.on_publish("orders").lose().once();
    match order(&channel, "lost").await {
        Outcome::Unknown { reason, .. } => assert!(matches!(reason, UnknownReason::TimedOut)),
        other => panic!("{other:?}"),
    }
    assert!(bodies(&broker, "orders").is_empty());
}

#[tokio::test]
async fn confirms_are_held_until_they_are_released() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    let fault = broker.on_publish("orders").hold().always();
    let first = channel
        .publish("", "orders", Message::new("1"))
        .await
        .unwrap();
    let second = channel
        .publish("", "orders", Message::new("2"))
        .await
        .unwrap();
    assert!(fault.wait_until_applied(2).await);
    broker.queue("orders").wait_for(2).await.unwrap();
    // A confirm that was not held would arrive before this answer.
    let orders = QueueDeclare::new("orders").passive();
    channel.queue_declare(orders).await.unwrap();
    assert_eq!(channel.status().in_flight, 2);
    fault.release();
    assert!(matches!(first.await, Outcome::Acked));
    assert!(matches!(second.await, Outcome::Acked));
    assert!(matches!(order(&channel, "3").await, Outcome::Acked));
}

#[tokio::test]
async fn a_delayed_confirm_comes_late() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    let delay = Duration::from_millis(80);
    broker.on_publish("orders").delay(delay).once();
    let before = Instant::now();
    assert!(matches!(order(&channel, "slow").await, Outcome::Acked));
    assert!(before.elapsed() >= delay);
}

#[tokio::test]
async fn a_publish_costs_its_channel_or_connection() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    let code = ReplyCode::RESOURCE_LOCKED;
    broker.on_publish("orders").close(code, "not today").once();
    match order(&channel, "refused").await {
        Outcome::Unknown { reason, .. } => {
            let closed = reason.closed().expect("the channel was closed").to_string();
            assert!(
                closed.contains("405 RESOURCE_LOCKED - not today"),
                "{closed}"
            );
        }
        other => panic!("{other:?}"),
    }
    let channel = publisher(&broker).await;
    broker.on_publish("orders").cut().once();
    match order(&channel, "taken").await {
        Outcome::Unknown { reason, .. } => {
            assert!(matches!(reason, UnknownReason::ConnectionClosed { .. }));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(bodies(&broker, "orders"), ["taken"]);
}

#[tokio::test]
async fn a_return_can_come_after_the_ack() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    broker.on_publish("orders").ack_before_return().times(2);
    assert!(matches!(order(&channel, "trusting").await, Outcome::Acked));
    let options = ConfirmOptions::default().wait_for_returns(Duration::from_secs(20));
    let channel = connect(&broker, "patient").await.open_channel().await;
    let channel = channel.unwrap().confirm_select_with(options).await.unwrap();
    assert!(matches!(
        order(&channel, "patient").await,
        Outcome::Returned(_)
    ));
}

#[tokio::test]
async fn direct_replies_wait_for_a_slow_requester() {
    let broker = Broker::start().await.unwrap();
    let server = publisher(&broker).await;
    let connection = connect(&broker, "client").await;
    let channel = connection.open_channel().await.unwrap();
    let consume = Consume::new("amq.rabbitmq.reply-to").no_ack();
    let mut replies = channel.consume(consume).await.unwrap();
    let request = Message::new("?").reply_to("amq.rabbitmq.reply-to");
    channel.publish("", "orders", request).await.unwrap();
    let requests = broker.queue("orders").wait_for(1).await.unwrap();
    let key = requests[0].properties().reply_to.unwrap().to_string();
    let requester = broker.client("client").unwrap();
    requester.silence();
    for number in 0..10 {
        let reply = Message::new(vec![number; 1_000_000]);
        let confirm = server.publish("", key.as_str(), reply).await.unwrap();
        assert!(confirm.await.is_acked());
    }
    requester.resume();
    for number in 0..10 {
        assert_eq!(next(&mut replies).await.body()[0], number);
    }
}

#[tokio::test]
async fn nothing_is_published_after_a_cut() {
    let broker = Broker::start().await.unwrap();
    let channel = publisher(&broker).await;
    broker.on_publish("orders").cut().nth(2);
    let client = broker.client("publisher").unwrap();
    client.stop_reading();
    let mut confirms = Vec::new();
    for body in ["before", "cut", "after"] {
        let confirm = channel.publish("", "orders", Message::new(body)).await;
        confirms.push(confirm.unwrap());
    }
    client.resume();
    assert!(!confirms.pop().unwrap().await.is_acked());
    assert_eq!(bodies(&broker, "orders"), ["before", "cut"]);
}

/// RabbitMQ 4.0.5 and 4.3.6 gave these answers.
#[tokio::test]
async fn a_reply_address_is_a_queue_only_on_4_3() {
    for (version, expected) in [
        (Version::V4_0, [404, 200, 404, 404, 404]),
        (Version::V4_3, [403, 403, 200, 406, 540]),
    ] {
        let broker = Broker::builder().version(version).start().await.unwrap();
        let server = publisher(&broker).await;
        let consume = Consume::new("amq.rabbitmq.reply-to").no_ack();
        let _replies = server.consume(consume).await.unwrap();
        let request = Message::new("?").reply_to("amq.rabbitmq.reply-to");
        drop(server.publish("", "orders", request).await.unwrap());
        let requests = broker.queue("orders").wait_for(1).await.unwrap();
        let address = requests[0].properties().reply_to.unwrap().to_string();
        let address = address.as_str();

        let connection = connect(&broker, "other").await;
        let channel = async || connection.open_channel().await.unwrap();
        let binding = || Binding::queue(address).to("amq.direct").key("key");
        let errors = [
            channel().await.bind(binding()).await.err(),
            channel().await.unbind(binding()).await.err(),
            channel().await.queue_purge(address).await.err(),
            channel().await.consume(Consume::new(address)).await.err(),
            channel().await.get(address).await.err(),
        ];
        let codes = errors.map(|error| error.map_or(200, |error| error.closed().unwrap().code.0));
        assert_eq!(codes, expected, "{version}");
    }
}

/// The text, and what counts, are those of RabbitMQ 4.3.6.
#[tokio::test]
async fn a_transaction_has_the_limit_of_its_version_or_of_the_builder() {
    // `p` publishes, `u` does so without a route, `c` commits and `r` rolls back.
    for (version, max, steps, is_refused, ready) in [
        (Version::V4_3, Some(2), "ppcpprpp".to_owned(), false, 4),
        (Version::V4_3, Some(2), "pcppp".to_owned(), true, 1),
        (Version::V4_3, Some(2), "uup".to_owned(), true, 0),
        (Version::V4_3, None, "p".repeat(10_001), true, 0),
        (Version::V4_0, None, "p".repeat(10_001), false, 10_001),
    ] {
        let mut builder = Broker::builder().version(version);
        if let Some(max) = max {
            builder = builder.transaction_messages_max(max);
        }
        let broker = builder.start().await.unwrap();
        broker.queue("orders").declare();
        let connection = connect(&broker, "publisher").await;
        let channel = connection.open_channel().await.unwrap();
        let mut channel = channel.tx_select().await.unwrap();

        for step in steps.chars() {
            match step {
                'c' => drop(channel.commit().await.unwrap()),
                'r' => drop(channel.rollback().await.unwrap()),
                'u' => channel
                    .publish("", "nowhere", Message::new("tea"))
                    .await
                    .unwrap(),
                _ => channel
                    .publish("", "orders", Message::new("tea"))
                    .await
                    .unwrap(),
            }
        }
        let error = channel
            .commit()
            .await
            .err()
            .map(|error| format!("{error:?}"));
        let max = max.unwrap_or(10_000);
        let text = format!("transaction has reached the maximum of {max} uncommitted publishes");
        let has_text = error.map(|error| error.contains(&text));
        assert_eq!(has_text, is_refused.then_some(true), "{steps}");
        assert_eq!(broker.queue("orders").ready(), ready, "{steps}");
    }
}
