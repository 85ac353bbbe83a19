//! What a flush reports about channels and connections that have ended.

use std::sync::Arc;

use amqp_broker::Broker;
use amqp_client::codec::ReplyCode;
use amqp_client::error::ErrorKind;
use amqp_client::{Connection, QueueDeclare, Topology};
use amqp_test_support::account::Account;

use crate::support::*;

#[tokio::test]
async fn a_refused_publish_fails_the_flushes_under_way_and_no_later_one() {
    let (broker, client) = stage().await;
    let unconfirmed = client.fire_and_forget();
    unconfirmed
        .publish("missing", "", message("tea"))
        .await
        .unwrap();
    let (first, second) = tokio::join!(client.flush(), client.flush());
    for error in [first.unwrap_err(), second.unwrap_err()] {
        assert!(
            error.to_string().contains("no exchange 'missing'"),
            "{error}"
        );
    }
    unconfirmed
        .publish("", "work", message("tea"))
        .await
        .unwrap();
    client.flush().await.unwrap();
    assert_eq!(broker.queue("work").ready(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_channel_that_the_broker_closes_by_itself_fails_the_flush_under_way() {
    let broker = Arc::new(Broker::start().await.unwrap());
    let client = connect(over_pipes(options(broker.address()), broker.clone())).await;
    let unconfirmed = client.fire_and_forget();
    let publish = || unconfirmed.publish("", "work", message("tea"));
    publish().await.unwrap();
    client.flush().await.unwrap();

    let connection = broker.clients().remove(0);
    connection.stop_reading();
    publish().await.unwrap();
    let close = async {
        connection.close_channel(1, ReplyCode::PRECONDITION_FAILED, "timed out");
        connection.resume();
    };
    let (flushed, ()) = tokio::join!(client.flush(), close);

    let error = flushed.unwrap_err();
    assert!(error.to_string().contains("timed out"), "{error}");
}

#[tokio::test]
async fn a_lost_connection_fails_one_flush_if_it_may_have_cost_something() {
    for last in ["publish", "ack", "flush", "confirm", "refusal"] {
        let (broker, client) = stage().await;
        let (publisher, unconfirmed) = (client.publisher(), client.fire_and_forget());
        let mut subscription = consume(&client, "work").await;
        publisher.publish("", "work", message("tea")).await.unwrap();
        let delivery = next(&mut subscription).await;
        if let "publish" | "flush" = last {
            unconfirmed.publish("", "", message("tea")).await.unwrap();
        }
        if let "ack" | "flush" = last {
            delivery.ack();
        }
        if last == "flush" {
            client.flush().await.unwrap();
        }
        if last == "refusal" {
            let missing = Topology::new().queue(QueueDeclare::new("missing"));
            client.declare(missing.passive()).await.unwrap_err();
            publisher
                .publish("missing", "", message("tea"))
                .await
                .unwrap_err();
        }
        for _ in 0..2 {
            reconnected(&client, || cut(&broker)).await;
        }
        let expected = matches!(last, "publish" | "ack").then_some(ErrorKind::ConnectionClosed);
        let error = client.flush().await.err();
        assert_eq!(error.map(|error| error.kind()), expected, "{last}");
        client.flush().await.unwrap();
    }
}

#[tokio::test]
async fn a_refused_request_fails_a_flush_only_if_something_came_after_it() {
    for publish_comes in ["before", "after", "after no-wait"] {
        let (broker, _client) = stage().await;
        let connection = Connection::open(format!("amqp://{}", broker.address()))
            .await
            .unwrap();
        let channel = connection.open_channel().await.unwrap();
        let other = connection.open_channel().await.unwrap();
        let different = || QueueDeclare::new("work").durable().auto_delete();
        let publish = async { channel.try_publish("", "", message("tea")).unwrap() };
        let declare = async { channel.queue_declare(different()).await.unwrap_err() };
        if publish_comes == "after no-wait" {
            channel.no_wait().queue_declare(different()).unwrap();
        }
        match publish_comes {
            "after" => drop(tokio::join!(declare, publish)),
            _ => drop(tokio::join!(publish, declare)),
        }
        other.try_publish("", "work", message("tea")).unwrap();
        let error = connection.flush().await.err();
        let code = error.map(|error| error.closed().unwrap().code);
        let expected = (publish_comes != "before").then_some(ReplyCode::PRECONDITION_FAILED);
        assert_eq!(code, expected, "{publish_comes}");
        assert_eq!(broker.queue("work").ready(), 1);
        connection.flush().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_after_a_reconnect_covers_the_old_second_connection() {
    // The broker either crosses the client's close with its own, or never answers it.
    for crosses in [true, false] {
        let account = Account::with_channels(usize::MAX).await;
        let client = connect(account.options().separate_connections()).await;
        let plain = client.fire_and_forget();
        plain.publish("", "work", message("tea")).await.unwrap();
        client.flush().await.unwrap();

        let [main, second] = account.broker.clients().try_into().unwrap();
        second.stop_reading();
        plain.publish("", "work", message("milk")).await.unwrap();
        reconnected(&client, || main.cut()).await;
        if crosses {
            second.close(ReplyCode::CONNECTION_FORCED, "shutdown");
        }
        client.flush().await.unwrap_err();
        assert_eq!(account.broker.queue("work").ready(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_does_not_wait_for_an_old_second_connection_with_only_confirmed_publishes() {
    let account = Account::with_channels(usize::MAX).await;
    let client = connect(account.options()).await;
    let _subscription = consume(&client, "empty").await;
    let publisher = client.publisher();
    publisher.publish("", "work", message("tea")).await.unwrap();

    let [main, second] = account.broker.clients().try_into().unwrap();
    second.stop_reading();
    reconnected(&client, || main.cut()).await;
    let began = tokio::time::Instant::now();
    client.flush().await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 0);
}
