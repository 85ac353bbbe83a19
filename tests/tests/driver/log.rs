//! The log of the client.

use amqp_client::Message;
use amqp_client::codec::{MethodId, ReplyCode, channel};
use amqp_tests::Log;
use tracing::Level;

use super::support::{connected, plain_channel, settle};

/// The body of a large message is not copied into the frames, and has left the buffer when it is sent.
#[tokio::test(start_paused = true)]
async fn a_large_message_is_logged_once() {
    let (mut peer, connection) = connected().await;
    let (channel, _) = plain_channel(&mut peer, &connection).await;
    let log = Log::of_this_thread(Level::TRACE);
    let publish = channel.publish("", "q", Message::new(vec![7; 1_000_000]));
    let (sent, _) = tokio::join!(publish, peer.expect_publish());
    sent.unwrap();
    settle().await;
    assert_eq!(log.count("sent header"), 1);
}

/// The events of the client that were logged on this thread at `INFO` or above, without the time, the spans and the
/// number of the connection.
fn shown_to_operators(log: &str) -> Vec<String> {
    let lines = log.lines().filter(|line| {
        let level = line.split_whitespace().nth(1);
        level.is_some_and(|level| ["INFO", "WARN", "ERROR"].contains(&level))
    });
    let events = lines.filter_map(|line| {
        let (_, event) = line.split_once(" amqp_client::")?;
        let (_target, event) = event.split_once(": ")?;
        Some(event.split(" connection=").next()?.to_owned())
    });
    let of_spans = ["new", "enter", "exit", "close time"];
    events
        .filter(|event| !of_spans.iter().any(|it| event.starts_with(it)))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn operators_see_connections_and_what_the_broker_closes() {
    for is_lost in [false, true] {
        let log = Log::of_this_thread(Level::TRACE);
        let (mut peer, connection) = connected().await;
        let (channel, on) = plain_channel(&mut peer, &connection).await;
        let (closed, _) = tokio::join!(channel.close(), peer.accept_channel_close(on));
        closed.unwrap();
        let (_channel, on) = plain_channel(&mut peer, &connection).await;
        peer.close_channel(on, ReplyCode::NOT_FOUND, "no queue 'q'")
            .await;
        peer.expect::<channel::CloseOk>(on).await;
        let end = if is_lost {
            drop(peer);
            connection.closed().await;
            "connection closed closed=closed by the transport: the peer ended the stream"
        } else {
            let (closed, _) = tokio::join!(connection.close(), peer.accept_close());
            closed.unwrap();
            "connection closed closed=closed by the client"
        };
        let channel = format!(
            "channel closed channel={on} closed=closed by the server: 404 NOT_FOUND no queue 'q'"
        );
        let expected = ["connection open", &channel, end];
        assert_eq!(shown_to_operators(&log.text()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_publish_is_a_warning() {
    for (method, warnings) in [(MethodId::QUEUE_DECLARE, 0), (MethodId::BASIC_PUBLISH, 1)] {
        let log = Log::of_this_thread(Level::WARN);
        let (mut peer, connection) = connected().await;
        let (_channel, on) = plain_channel(&mut peer, &connection).await;
        let close = channel::Close {
            reply_code: ReplyCode::NOT_FOUND,
            class_id: method.class,
            method_id: method.method,
            ..Default::default()
        };
        peer.send(on, close).await;
        peer.expect::<channel::CloseOk>(on).await;
        assert_eq!(log.count("channel closed"), warnings);
    }
}
