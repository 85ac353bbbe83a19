//! Deliveries that are dropped without being settled.

use std::time::Duration;

use amqp_client::codec::basic::{self, Properties};
use amqp_client::codec::{short, table};
use amqp_client::{Connection, Consume, Consumer, Delivery, Message};
use amqp_tests::Log;
use tracing::Level;

use super::support::{MemoryPeer, connected, plain_channel};

/// A consumer on its own channel, and the number of the channel.
async fn consuming(
    peer: &mut MemoryPeer,
    connection: &Connection,
    consume: Consume,
) -> (Consumer, u16) {
    let (channel, on) = plain_channel(peer, connection).await;
    let ok = basic::ConsumeOk {
        consumer_tag: short!("c"),
    };
    let answer = async {
        peer.accept_consumer(on, ok).await;
    };
    let (consumer, ()) = tokio::join!(channel.consume(consume), answer);
    (consumer.unwrap(), on)
}

async fn delivered(peer: &mut MemoryPeer, on: u16, tag: u64, consumer: &mut Consumer) -> Delivery {
    peer.send_deliver(on, "c", tag, &Properties::EMPTY, b"m")
        .await;
    consumer.next().await.unwrap().unwrap()
}

/// The number of warnings about dropped deliveries since the last call.
fn warnings(log: &Log) -> usize {
    log.take().matches("a delivery was dropped").count()
}

#[tokio::test(start_paused = true)]
async fn the_first_on_a_channel_is_logged() {
    let log = Log::of_this_thread(Level::TRACE);
    let (mut peer, connection) = connected().await;
    let (mut consumer, on) = consuming(&mut peer, &connection, Consume::new("q")).await;
    delivered(&mut peer, on, 1, &mut consumer)
        .await
        .ack()
        .unwrap();
    let acker = delivered(&mut peer, on, 2, &mut consumer).await.acker();
    let (_, other) = delivered(&mut peer, on, 3, &mut consumer)
        .await
        .into_parts();
    assert_eq!(warnings(&log), 0, "these are settled, or can be");
    drop(delivered(&mut peer, on, 4, &mut consumer).await);
    assert_eq!(warnings(&log), 1);
    drop(delivered(&mut peer, on, 5, &mut consumer).await);
    assert_eq!(
        warnings(&log),
        0,
        "one line for a channel, not for a message"
    );
    acker.ack().unwrap();
    other.ack().unwrap();
    while peer.expect::<basic::Ack>(on).await.delivery_tag < 3 {}

    let no_ack = Consume::new("q").no_ack();
    let (mut consumer, on) = consuming(&mut peer, &connection, no_ack).await;
    drop(delivered(&mut peer, on, 1, &mut consumer).await);
    assert_eq!(warnings(&log), 0, "it needs no ack");
}

/// The offset belongs to a message only in its stream. A consumer of the copy would take it for a message of a stream, and
/// would not requeue it.
#[tokio::test(start_paused = true)]
async fn a_forwarded_message_has_no_stream_offset() {
    let (mut peer, connection) = connected().await;
    let (mut consumer, on) = consuming(&mut peer, &connection, Consume::new("s")).await;
    let of_stream = Properties {
        headers: Some(table! { "x-stream-offset" => 7, "other" => 1 }.into()),
        ..Properties::EMPTY
    };
    peer.send_deliver(on, "c", 1, &of_stream, b"m").await;
    let delivery = consumer.next().await.unwrap().unwrap();
    let forwarded = Message::from(&delivery);
    let headers = forwarded.properties().headers;
    assert_eq!(headers, Some(table! { "other" => 1 }.into()));
}

#[tokio::test(start_paused = true)]
async fn they_go_back_if_the_consumer_says_so() {
    let log = Log::of_this_thread(Level::TRACE);
    let (mut peer, connection) = connected().await;
    let consume = Consume::new("q").requeue_dropped();
    let (mut consumer, on) = consuming(&mut peer, &connection, consume).await;
    drop(delivered(&mut peer, on, 1, &mut consumer).await);
    let nack: basic::Nack = peer.expect(on).await;
    assert_eq!((nack.delivery_tag, nack.requeue), (1, true));
    // Settled deliveries do not cause a warning.
    delivered(&mut peer, on, 2, &mut consumer)
        .await
        .ack()
        .unwrap();
    peer.expect::<basic::Ack>(on).await;
    peer.expect_silence(Duration::from_secs(1)).await;
    assert_eq!(warnings(&log), 0);
}

#[tokio::test(start_paused = true)]
async fn those_settled_with_a_later_delivery_are_not_logged() {
    let log = Log::of_this_thread(Level::TRACE);
    let ways: [fn(&Delivery) -> _; 4] = [
        Delivery::ack_multiple,
        Delivery::requeue_multiple,
        Delivery::reject_multiple,
        |delivery| delivery.acker().ack_multiple(),
    ];
    for settle in ways {
        let (mut peer, connection) = connected().await;
        let (mut consumer, on) = consuming(&mut peer, &connection, Consume::new("q")).await;
        let mut batch = Vec::new();
        for tag in 1..=10 {
            batch.push(delivered(&mut peer, on, tag, &mut consumer).await);
        }
        settle(&batch[9]).unwrap();
        drop(batch);
        assert_eq!(warnings(&log), 0);
        drop(delivered(&mut peer, on, 11, &mut consumer).await);
        assert_eq!(warnings(&log), 1);
    }
}
