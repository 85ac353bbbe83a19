//! What becomes of a publish whose confirm waits behind the deliveries of a stalled consumer.

use std::future::pending;
use std::time::Duration;

use amqp_client::client::{FailureReason, PublishFailure, Published};
use amqp_client::codec::basic;
use amqp_client::{Consume, Overflow};
use amqp_tests::peer::Greeting;
use tokio::time::{Instant, sleep};

use crate::fixtures::scripted_server::{accept_consumer, greeting_of_rabbitmq, scripted};
use crate::support::*;

#[tokio::test(start_paused = true)]
async fn the_publish_goes_to_the_second_connection() {
    for (greeting, nacks) in [
        (Greeting::default(), false),
        (greeting_of_rabbitmq("3.12.0"), false),
        (greeting_of_rabbitmq("3.13.0"), false),
        (greeting_of_rabbitmq("3.13.0"), true),
    ] {
        let case = format!("{:?}, {nacks}", greeting.server_properties);
        let (result, seconds) = publish_into_a_stall(greeting, nacks).await;
        assert!(result.is_ok(), "{case}: {result:?}");
        assert_eq!(seconds, 2, "{case}");
    }
}

/// A known fault. The nack makes the client replace the channel, and the stall does not close
/// the old one.
#[tokio::test(start_paused = true)]
async fn before_3_13_a_nack_for_another_message_leaves_the_publish_to_its_deadline() {
    let (result, seconds) = publish_into_a_stall(greeting_of_rabbitmq("3.12.0"), true).await;
    let reason = result.unwrap_err().reason;
    assert!(matches!(reason, FailureReason::Unknown(_)), "{reason:?}");
    assert_eq!(seconds, 30);
}

/// Publishes two messages on one channel. After a second the broker answers the first, and a
/// delivery stalls the connection. Returns the result of the other, and the seconds that it took.
async fn publish_into_a_stall(
    greeting: Greeting,
    nacks: bool,
) -> (Result<Published, PublishFailure>, u64) {
    let (options, mut servers) = scripted();
    let options = options.publish_beside_consumers();
    let (client, mut main) = tokio::join!(connect(options), servers.accept_as(greeting.clone()));
    let consume = Consume::new("work")
        .tag("c")
        .no_ack()
        .budget(10, Overflow::StallConnection);
    let (_unread, on) = tokio::join!(client.consume(consume), accept_consumer(&mut main));
    let server = async {
        let channel = main.open_confirm_channel().await;
        main.expect_publish().await;
        main.expect_publish().await;
        sleep(Duration::from_secs(1)).await;
        match nacks {
            true => main.send_nack(channel, 1, false).await,
            false => main.send_ack(channel, 1, false).await,
        }
        main.send_deliver(on, "c", 1, &basic::Properties::EMPTY, b"tea")
            .await;
        let mut second = servers.accept_as(greeting).await;
        let channel = second.open_confirm_channel().await;
        second.expect_publish().await;
        second.send_ack(channel, 1, false).await;
        pending().await
    };
    let (publisher, began) = (client.publisher(), Instant::now());
    let once = publisher.clone().attempts(1);
    let both = async {
        tokio::join!(
            once.publish("", "full", message("")),
            publisher.publish("", "out", message(""))
        )
    };
    let (first, other) = tokio::select! {
        results = both => results,
        () = server => unreachable!(),
    };
    assert_eq!(first.is_err(), nacks);
    (other, began.elapsed().as_secs())
}
