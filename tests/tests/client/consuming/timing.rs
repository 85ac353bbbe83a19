//! When a subscription wakes its reader, requeues, cancels or times out. In virtual time.

use std::pin::pin;
use std::time::Duration;

use amqp_client::Consume;
use amqp_client::client::{Client, Subscription};
use amqp_client::codec::basic;
use amqp_test_support::scripted::{poll_once, settle};
use amqp_tests::Peer;
use tokio::io::DuplexStream;
use tokio::time::sleep;

use crate::fixtures::scripted_server::{accept_consumer, connected};
use crate::support::*;

/// No delivery would wake this reader, because its next message has already arrived.
#[tokio::test(start_paused = true)]
async fn an_ack_wakes_a_reader_that_holds_its_whole_prefetch() {
    let (client, mut peer, _servers) = connected().await;
    let consume = client.consume(Consume::new("work").tag("c").prefetch(1));
    let (subscription, channel) = tokio::join!(consume, accept_consumer(&mut peer));
    let mut subscription = subscription.unwrap();
    for tag in 1..=2 {
        peer.send_deliver(channel, "c", tag, &basic::Properties::EMPTY, b"tea")
            .await;
    }
    let held = next(&mut subscription).await;
    settle().await;
    let (polled, reader) = poll_once(pin!(subscription.next()));
    assert!(polled.is_pending());
    assert_eq!(reader.count(), 0);

    held.ack();
    assert_eq!(reader.count(), 1);
}

/// A subscription for which the peer has sent one message, and its channel.
async fn with_one_message(client: &Client, peer: &mut Peer<DuplexStream>) -> (Subscription, u16) {
    let server = async {
        let channel = peer.open_channel().await;
        peer.reply::<basic::Qos>(channel, basic::QosOk {}).await;
        let consumer_tag = peer.expect::<basic::Consume>(channel).await.consumer_tag;
        let tag = consumer_tag.to_string_lossy().into_owned();
        peer.send(channel, basic::ConsumeOk { consumer_tag }).await;
        peer.send_deliver(channel, &tag, 1, &basic::Properties::EMPTY, b"tea")
            .await;
        channel
    };
    tokio::join!(consume(client, "work"), server)
}

/// After a cancel, the next single active consumer would get later messages first.
#[tokio::test(start_paused = true)]
async fn a_message_that_has_not_failed_before_is_requeued_before_the_cancel() {
    let (client, mut peer, _servers) = connected().await;
    let (mut subscription, channel) = with_one_message(&client, &mut peer).await;
    let held = next(&mut subscription).await;
    tokio::spawn(async move { client.close().await });
    sleep(Duration::from_millis(100)).await;
    held.requeue();
    peer.expect::<basic::Nack>(channel).await;
    peer.expect::<basic::Cancel>(channel).await;
}

/// A quorum queue counts a close as a failed delivery.
#[tokio::test(start_paused = true)]
async fn an_unread_message_is_requeued_between_the_cancel_and_the_close() {
    let (client, mut peer, _servers) = connected().await;
    let (subscription, channel) = with_one_message(&client, &mut peer).await;
    sleep(Duration::from_millis(100)).await;
    drop(subscription);
    let consumer_tag = peer.expect::<basic::Cancel>(channel).await.consumer_tag;
    peer.send(channel, basic::CancelOk { consumer_tag }).await;
    assert!(peer.expect::<basic::Nack>(channel).await.requeue);
    peer.accept_channel_close(channel).await;
}

/// The broker may have begun to deliver.
#[tokio::test(start_paused = true)]
async fn a_no_ack_consume_that_times_out_reports_a_loss() {
    let (client, mut peer, _servers) = connected().await;
    let consume = client.consume(Consume::new("work").no_ack());
    let (consumed, _) = tokio::join!(consume, peer.open_channel());
    assert!(consumed.is_err());
    assert_eq!(client.metrics().losses, 1);
}
