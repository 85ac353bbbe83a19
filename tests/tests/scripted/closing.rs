//! Closes that cross, closes without an answer, and closes by the server at any time.

use std::time::Duration;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{MethodId, ReplyCode, basic, channel, connection, frame, queue, short};
use amqp_client::error::{CloseCause, ErrorKind, Initiator};
use amqp_client::{
    ConfirmOptions, ConnectOptions, Connection, Consume, Limits, Message, Outcome, Overflow,
    QueueDeclare, UnknownReason,
};
use amqp_tests::peer::{Greeting, Peer};
use futures_util::StreamExt;
use futures_util::future::{join_all, poll_immediate};
use tokio::time::Instant;

use super::broker::{AutoBroker, Rules};
use super::pipe::{HEARTBEAT, switchable};
use super::support::{
    MemoryPeer, confirm_channel, confirming, confirming_with, connected, connected_with,
    connected_with_channels, no_task_left, plain_channel, poll_once, settle, timed,
};

const HALF_A_MINUTE: Duration = Duration::from_secs(30);

// ----- channels -----

/// The server closes a channel while the client's close is on its way. The client answers once, and only then uses the
/// number again.
#[tokio::test(start_paused = true)]
async fn channel_closes_that_cross() {
    for server_repeats in [false, true] {
        let (mut peer, connection) = connected_with_channels(1).await;
        let (channel, on) = plain_channel(&mut peer, &connection).await;
        let server = async {
            peer.expect::<channel::Close>(on).await;
            peer.close_channel(on, ReplyCode::NOT_FOUND, "no exchange")
                .await;
            if server_repeats {
                peer.close_channel(on, ReplyCode::NOT_FOUND, "no exchange")
                    .await;
            }
            peer.expect::<channel::CloseOk>(on).await;
            peer.send(on, channel::CloseOk {}).await;
            peer.expect_silence(Duration::from_secs(1)).await;
        };
        let (closed, ()) = tokio::join!(channel.close(), server);
        closed.unwrap();
        assert_eq!(connection.open_channels(), 0);
        let (_next, again) = plain_channel(&mut peer, &connection).await;
        assert_eq!(again, on);
    }
}

/// RabbitMQ 3.10 repeats a close until it is answered, and expects a single answer.
#[tokio::test(start_paused = true)]
async fn repeated_close_of_the_server_is_answered_once() {
    let (mut peer, connection) = connected_with_channels(1).await;
    let (channel, on) = plain_channel(&mut peer, &connection).await;
    for _ in 0..3 {
        peer.close_channel(on, ReplyCode::PRECONDITION_FAILED, "timeout")
            .await;
    }
    peer.expect::<channel::CloseOk>(on).await;
    peer.expect_silence(Duration::from_secs(1)).await;
    assert!(channel.close_reason().is_some() && connection.is_open());
    let (_next, again) = plain_channel(&mut peer, &connection).await;
    assert_eq!(again, on);
}

#[tokio::test(start_paused = true)]
async fn channel_close_that_is_never_answered() {
    let (mut peer, connection) = connected().await;
    let (channel, on) = plain_channel(&mut peer, &connection).await;
    let (result, took) = timed(channel.close()).await;
    let error = result.unwrap_err();
    assert_eq!((error.kind(), took), (ErrorKind::Timeout, HALF_A_MINUTE));
    assert!(format!("{error:#}").contains("channel.close"), "{error}");
    peer.expect::<channel::Close>(on).await;
    // The number is not used again while the channel may still be open on the server's side.
    let (next, other) = plain_channel(&mut peer, &connection).await;
    assert_ne!(other, on);
    // Now the answer arrives.
    peer.send(on, channel::CloseOk {}).await;
    settle().await;
    assert_eq!(connection.open_channels(), 1);
    drop((next, channel));
}

/// Until close-ok arrives, the client ignores all other frames: half a content, acks, replies.
#[tokio::test(start_paused = true)]
async fn frames_for_a_channel_that_is_closing_are_discarded() {
    let (mut peer, connection, channel, on) = confirming().await;
    let declare = channel.queue_declare(QueueDeclare::new(short!("q")));
    let server = async {
        peer.expect::<queue::Declare>(on).await;
        peer.expect::<channel::Close>(on).await;
        peer.send(on, queue::DeclareOk::default()).await;
        peer.send_ack(on, 77, true).await;
        peer.send_deliver(on, "nobody", 1, &Properties::EMPTY, b"x")
            .await;
        let deliver = basic::Deliver {
            delivery_tag: 1,
            ..Default::default()
        };
        peer.send(on, deliver).await;
        peer.send(on, basic::CancelOk::default()).await;
        peer.send(on, channel::CloseOk {}).await;
        peer.expect_silence(Duration::from_secs(1)).await;
    };
    let close = channel.close_with(ReplyCode::INTERNAL_ERROR, "enough");
    let (declared, closed, ()) = tokio::join!(declare, close, server);
    closed.unwrap();
    // The reply came, but the channel had already been closed.
    assert_eq!(declared.unwrap_err().kind(), ErrorKind::ChannelClosed);
    assert!(connection.is_open());
    assert_eq!(connection.open_channels(), 0);
}

#[tokio::test(start_paused = true)]
async fn code_and_text_of_a_close_are_sent() {
    let (mut peer, connection) = connected().await;
    let (channel, on) = plain_channel(&mut peer, &connection).await;
    let close = channel.close_with(ReplyCode::INTERNAL_ERROR, "had enough");
    let (closed, seen) = tokio::join!(close, peer.accept_channel_close(on));
    closed.unwrap();
    assert_eq!(
        (seen.reply_code, seen.reply_text.as_bytes()),
        (ReplyCode::INTERNAL_ERROR, &b"had enough"[..])
    );
    let close = connection.close_with(ReplyCode::CONNECTION_FORCED, "going home");
    let (closed, seen) = tokio::join!(close, peer.accept_close());
    closed.unwrap();
    assert_eq!(
        (seen.reply_code, seen.reply_text.as_bytes()),
        (ReplyCode::CONNECTION_FORCED, &b"going home"[..])
    );
    let error = channel
        .close_with(ReplyCode::INTERNAL_ERROR, "x".repeat(256))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Usage);
}

/// A close waits for the confirms of earlier publishes, and accepts no new publish.
#[tokio::test(start_paused = true)]
async fn channel_close_waits_for_confirms() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let confirm = channel.publish("", "q", Message::new("x")).await.unwrap();
    let mut close = Box::pin(channel.close());
    assert!(poll_once(close.as_mut()).0.is_pending());
    assert!(channel.publish("", "q", Message::new("y")).await.is_err());
    peer.expect_publish().await;
    peer.expect_silence(Duration::from_secs(5)).await;
    peer.send_ack(on, 1, false).await;
    let (closed, _) = tokio::join!(close, peer.accept_channel_close(on));
    closed.unwrap();
    assert_eq!(confirm.await, Outcome::Acked);
}

/// `close_with` does not wait for them.
#[tokio::test(start_paused = true)]
async fn channel_close_with_a_code_does_not_wait_for_confirms() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let confirm = channel.publish("", "q", Message::new("x")).await.unwrap();
    let close = channel.close_with(ReplyCode::REPLY_SUCCESS, "");
    let server = async {
        peer.expect_publish().await;
        // These frames come too late, and are ignored.
        peer.send_ack(on, 1, false).await;
        peer.accept_channel_close(on).await
    };
    let (closed, _) = tokio::join!(close, server);
    closed.unwrap();
    let Outcome::Unknown {
        reason: UnknownReason::ChannelClosed(closed),
        ..
    } = confirm.await
    else {
        panic!("nobody confirmed it in time")
    };
    assert_eq!(closed.initiator, Initiator::Client);
}

/// An error closes only its own channel. Its pending calls and publishes end with code, text and method.
#[tokio::test(start_paused = true)]
async fn channel_error_of_the_server() {
    let (mut peer, connection, channel, on) = confirming().await;
    let (other, other_on) =
        confirm_channel(&mut peer, &connection, ConfirmOptions::default()).await;
    let kept = other.publish("", "q", Message::new("kept")).await.unwrap();
    let mut returns = channel.returns();
    let acked = channel.publish("", "q", Message::new("1")).await.unwrap();
    let lost = channel
        .publish("missing", "q", Message::new("2"))
        .await
        .unwrap();
    let late = channel.publish("", "q", Message::new("3")).await.unwrap();
    let mut declare = Box::pin(channel.queue_declare(QueueDeclare::new(short!("q"))));
    assert!(poll_once(declare.as_mut()).0.is_pending());
    let mut behind = Box::pin(channel.queue_purge("q"));
    assert!(poll_once(behind.as_mut()).0.is_pending());
    peer.expect::<basic::Publish>(other_on).await;
    peer.send_ack(on, 1, false).await;
    let close = channel::Close {
        reply_code: ReplyCode::NOT_FOUND,
        // The text was cut within a character, and contains a line break.
        reply_text: (&b"no exchange\n'm\xc3"[..]).try_into().unwrap(),
        class_id: MethodId::BASIC_PUBLISH.class,
        method_id: MethodId::BASIC_PUBLISH.method,
    };
    peer.send(on, close).await;
    assert_eq!(acked.await, Outcome::Acked);
    for confirm in [lost, late] {
        let Outcome::Unknown {
            publication,
            reason: UnknownReason::ChannelClosed(closed),
        } = confirm.await
        else {
            panic!("nobody confirmed it")
        };
        assert_eq!(closed.initiator, Initiator::Server);
        assert_eq!(closed.code, ReplyCode::NOT_FOUND);
        assert_eq!(closed.text.as_bytes(), b"no exchange\n'm\xc3");
        assert_eq!(closed.method, Some(MethodId::BASIC_PUBLISH));
        assert!(!publication.message.body().is_empty());
    }
    for error in [declare.await.unwrap_err(), behind.await.unwrap_err()] {
        assert_eq!(error.kind(), ErrorKind::ChannelClosed);
        assert_eq!(error.closed().unwrap().code, ReplyCode::NOT_FOUND);
    }
    assert!(returns.next().await.is_none());
    let counts = channel.status().counts;
    assert_eq!((counts.acked, counts.unknown), (1, 2));
    // Other channels stay open.
    assert!(connection.is_open());
    peer.send_ack(other_on, 1, false).await;
    assert_eq!(kept.await, Outcome::Acked);
    // The close is answered. Closing the channel again returns how it was closed.
    peer.skip_to::<channel::CloseOk>(on).await;
    let error = channel.close().await.unwrap_err();
    assert_eq!(error.closed().unwrap().code, ReplyCode::NOT_FOUND);
}

/// After 5,000 errors in a row, which all use the same number, no memory is left in use.
#[tokio::test(start_paused = true)]
async fn thousands_of_channel_errors_leak_nothing() {
    let (mut peer, connection) = connected_with_channels(1).await;
    for round in 0..5000 {
        let (channel, on) = plain_channel(&mut peer, &connection).await;
        assert_eq!(on, 1);
        let failed = async {
            match round % 4 {
                0 => channel
                    .consume(Consume::new(short!("missing")))
                    .await
                    .map(drop),
                1 => channel
                    .queue_declare(QueueDeclare::new(short!("q")).passive())
                    .await
                    .map(drop),
                2 => channel.get("missing").await.map(drop),
                _ => channel.confirm_select().await.map(drop),
            }
        };
        let server = async {
            peer.next_on(on).await;
            peer.close_channel(on, ReplyCode::NOT_FOUND, "no").await;
            // Starting a consumer takes two frames.
            peer.skip_to::<channel::CloseOk>(on).await;
        };
        let (failed, ()) = tokio::join!(failed, server);
        assert_eq!(
            failed.unwrap_err().closed().unwrap().code,
            ReplyCode::NOT_FOUND
        );
        settle().await;
        assert_eq!(connection.open_channels(), 0);
    }
}

/// The server closes a channel while the client sends a large body. The rest of the body is not sent, and the frames of
/// other channels are complete.
#[tokio::test(start_paused = true)]
async fn channel_error_in_the_midst_of_a_body() {
    let (mut peer, connection) = connected_with(
        8192,
        Greeting::default(),
        ConnectOptions::new().channel_max(2),
    )
    .await;
    let (large, on) = plain_channel(&mut peer, &connection).await;
    let (other, other_on) = plain_channel(&mut peer, &connection).await;
    large
        .publish("missing", "q", Message::new(vec![1; 900_000]))
        .await
        .unwrap();
    other.publish("", "q", Message::new("whole")).await.unwrap();
    peer.close_channel(on, ReplyCode::NOT_FOUND, "no exchange 'missing'")
        .await;
    settle().await;
    let mut left_over = 0;
    let close_ok = loop {
        let frame = match peer.next_on(on).await {
            amqp_tests::wire::Event::Frame(frame) => frame,
            event => panic!("{event}"),
        };
        match frame.method() {
            Some(method) if method.id() == MethodId::CHANNEL_CLOSE_OK => break true,
            _ => left_over += frame.payload.len(),
        }
    };
    assert!(close_ok && left_over < 900_000, "{left_over}");
    let publish = peer.expect_content::<basic::Publish>(other_on).await;
    assert_eq!(publish.body, "whole");
    peer.expect_silence(Duration::from_secs(1)).await;
    let (_next, again) = plain_channel(&mut peer, &connection).await;
    assert_eq!(again, on);
}

// ----- connections -----

#[tokio::test(start_paused = true)]
async fn connection_closes_that_cross() {
    for answered in [true, false] {
        let (mut peer, connection) = connected().await;
        let server = async {
            peer.expect::<connection::Close>(0).await;
            peer.close_connection(ReplyCode::CONNECTION_FORCED, "shutdown")
                .await;
            peer.expect::<connection::CloseOk>(0).await;
            if answered {
                peer.send(0, connection::CloseOk {}).await;
            }
            peer.expect_end().await;
        };
        let ((closed, took), ()) = tokio::join!(timed(connection.close()), server);
        // Both sides wanted to close, so that the call succeeds.
        closed.unwrap();
        assert!(took <= Duration::from_secs(1), "{took:?}");
        drop((peer, connection));
        no_task_left().await;
    }
}

#[tokio::test(start_paused = true)]
async fn connection_close_that_is_never_answered() {
    let (mut peer, connection) = connected().await;
    let (channel, _) = plain_channel(&mut peer, &connection).await;
    let (result, took) = timed(connection.close()).await;
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionClosed);
    let closed = error.closed().unwrap();
    assert_eq!(closed.cause, Some(CloseCause::CloseTimeout));
    assert_eq!(closed.initiator, Initiator::Client);
    // Exactly at the deadline.
    assert_eq!(took, HALF_A_MINUTE);
    peer.expect::<connection::Close>(0).await;
    peer.expect_end().await;
    drop((peer, channel, connection));
    no_task_left().await;
}

/// After its close-ok, a broker may wait until the client ends the stream.
#[tokio::test(start_paused = true)]
async fn stream_that_is_ours_to_end() {
    let (mut peer, connection) = connected().await;
    let server = peer.reply::<connection::Close>(0, connection::CloseOk {});
    let ((closed, took), _) = tokio::join!(timed(connection.close()), server);
    closed.unwrap();
    assert_eq!(took, Duration::ZERO);
    peer.expect_end().await;
}

/// The server closes the connection, and continues to send. If the client closed its socket with these bytes unread,
/// the socket would be reset, and the server might never receive the close-ok.
#[tokio::test]
async fn close_ok_reaches_a_server_that_still_sends() {
    let listener = Peer::listen().await;
    let opening = Connection::open(listener.uri());
    let (connection, mut peer) = tokio::join!(opening, async {
        let mut peer = listener.accept().await;
        peer.handshake(Greeting::default()).await;
        peer
    });
    let connection = connection.unwrap();
    peer.close_connection(ReplyCode::CONNECTION_FORCED, "shutdown")
        .await;
    for _ in 0..1000 {
        peer.send_heartbeat().await;
    }
    peer.expect::<connection::CloseOk>(0).await;
    peer.expect_end().await;
    drop(peer);
    let closed = connection.closed().await;
    assert_eq!(closed.code, ReplyCode::CONNECTION_FORCED);
}

/// The server may end the stream instead of sending close-ok.
#[tokio::test(start_paused = true)]
async fn connection_close_that_is_answered_by_the_end_of_the_stream() {
    let (mut peer, connection) = connected().await;
    let server = async {
        peer.expect::<connection::Close>(0).await;
        drop(peer);
    };
    let ((closed, took), ()) = tokio::join!(timed(connection.close()), server);
    closed.unwrap();
    assert!(took < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn connection_close_waits_for_confirms_half_of_its_deadline() {
    // The confirm comes in time.
    let (mut peer, connection, channel, on) = confirming().await;
    let confirm = channel.publish("", "q", Message::new("x")).await.unwrap();
    let server = async {
        peer.expect_publish().await;
        peer.expect_silence(Duration::from_secs(14)).await;
        peer.send_ack(on, 1, false).await;
        peer.accept_close().await
    };
    let (closed, outcome, _) = tokio::join!(connection.close(), confirm, server);
    closed.unwrap();
    assert_eq!(outcome, Outcome::Acked);

    // The confirm does not come in time.
    let options = ConfirmOptions::default().timeout(None);
    let (mut peer, connection, channel, _) = confirming_with(options).await;
    let confirm = channel.publish("", "q", Message::new("x")).await.unwrap();
    let began = Instant::now();
    let server = async {
        peer.expect_publish().await;
        peer.set_deadline(HALF_A_MINUTE);
        peer.accept_close().await;
        began.elapsed()
    };
    let (closed, outcome, asked) = tokio::join!(connection.close(), confirm, server);
    closed.unwrap();
    assert_eq!(asked.as_secs_f64().round(), 15.0);
    let Outcome::Unknown {
        reason: UnknownReason::ConnectionClosed { closed, written },
        ..
    } = outcome
    else {
        panic!("{outcome:?}")
    };
    assert_eq!((closed.initiator, written), (Initiator::Client, true));
}

/// All pending calls end with the initiator, the reason and the method.
#[tokio::test(start_paused = true)]
async fn connection_error_of_the_server() {
    let (mut peer, connection, channel, on) = confirming().await;
    let (consuming, consuming_on) = plain_channel(&mut peer, &connection).await;
    let consumer = consumer(&mut peer, &consuming, consuming_on).await;
    let (leaving, _) = plain_channel(&mut peer, &connection).await;
    let mut events = connection.events();
    let confirms = [
        channel.publish("", "q", Message::new("1")).await.unwrap(),
        channel.publish("", "q", Message::new("2")).await.unwrap(),
    ];
    peer.expect_publish().await;
    peer.expect_publish().await;
    let opening = connection.open_channel();
    let declaring = channel.queue_declare(QueueDeclare::new(short!("q")));
    let closing = leaving.close();
    let server = async {
        settle().await;
        // Acks that came before the close count.
        peer.send_ack(on, 1, false).await;
        let close = connection::Close {
            reply_code: ReplyCode::NOT_IMPLEMENTED,
            reply_text: short!("immediate=true"),
            class_id: MethodId::BASIC_PUBLISH.class,
            method_id: MethodId::BASIC_PUBLISH.method,
        };
        peer.send(0, close).await;
        peer.skip_to::<connection::CloseOk>(0).await;
        while !peer.next().await.is_end() {}
    };
    let all = async {
        tokio::join!(
            opening,
            declaring,
            closing,
            consumer.collect::<Vec<_>>(),
            join_all(confirms)
        )
    };
    let ((all, took), ()) = tokio::join!(timed(all), server);
    let (opened, declared, closed, delivered, outcomes) = all;
    assert!(took < Duration::from_secs(1), "{took:?}");
    for error in [
        opened.unwrap_err(),
        declared.unwrap_err(),
        closed.unwrap_err(),
    ] {
        let closed = error.closed().unwrap();
        assert_eq!(
            (closed.code, closed.initiator),
            (ReplyCode::NOT_IMPLEMENTED, Initiator::Server)
        );
        assert_eq!(closed.method, Some(MethodId::BASIC_PUBLISH));
        assert!(format!("{error:#}").contains("immediate=true"), "{error}");
    }
    let ended = delivered
        .into_iter()
        .map(Result::unwrap_err)
        .collect::<Vec<_>>();
    assert_eq!(ended.len(), 1);
    assert_eq!(ended[0].closed().unwrap().code, ReplyCode::NOT_IMPLEMENTED);
    assert_eq!(outcomes[0], Outcome::Acked);
    // The server names basic.publish as the cause, and only one publish was in flight.
    let Outcome::Unknown {
        reason: UnknownReason::Refused(closed),
        ..
    } = &outcomes[1]
    else {
        panic!("{:?}", outcomes[1])
    };
    assert_eq!(closed.code, ReplyCode::NOT_IMPLEMENTED);
    while events.next().await.is_some() {}
    assert!(!connection.is_open());
}

async fn consumer(
    peer: &mut MemoryPeer,
    channel: &amqp_client::Channel,
    on: u16,
) -> amqp_client::Consumer {
    let ok = basic::ConsumeOk {
        consumer_tag: short!("c"),
    };
    let answer = async {
        peer.accept_consumer(on, ok).await;
    };
    let (consumer, ()) = tokio::join!(channel.consume(Consume::new(short!("q"))), answer);
    consumer.unwrap()
}

/// A server that closes the connection, and leaves the stream open.
#[tokio::test(start_paused = true)]
async fn the_end_is_known_before_the_server_ends_the_stream() {
    let (mut peer, connection) = connected().await;
    peer.close_connection(ReplyCode::CONNECTION_FORCED, "shutdown")
        .await;
    let (closed, took) = timed(connection.closed()).await;
    assert_eq!(closed.code, ReplyCode::CONNECTION_FORCED);
    assert_eq!(took, Duration::ZERO);
    // The close is answered even so.
    peer.expect::<connection::CloseOk>(0).await;
    peer.expect_end().await;
}

/// The server closes the connection, and ends the stream before the client could answer.
#[tokio::test(start_paused = true)]
async fn server_that_closes_and_hangs_up() {
    let (mut peer, connection, channel, _) = confirming().await;
    let confirm = channel.publish("", "q", Message::new("x")).await.unwrap();
    peer.expect_publish().await;
    peer.close_connection(ReplyCode::CONNECTION_FORCED, "shutdown")
        .await;
    drop(peer);
    let closed = connection.closed().await;
    assert_eq!(
        (closed.code, closed.initiator),
        (ReplyCode::CONNECTION_FORCED, Initiator::Server)
    );
    assert!(matches!(confirm.await, Outcome::Unknown { .. }));
    drop((connection, channel));
    no_task_left().await;
}

#[tokio::test(start_paused = true)]
async fn closes_of_several_handles_are_one() {
    let (peer, connection) = connected().await;
    let broker = AutoBroker::start(peer, Rules::default());
    let other = connection.clone();
    let (one, two) = tokio::join!(connection.close(), other.close());
    one.unwrap();
    two.unwrap();
    // Closing it again, after it has closed.
    connection.close().await.unwrap();
    assert_eq!(broker.ended().await.count(MethodId::CONNECTION_CLOSE), 1);
    let error = connection.open_channel().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionClosed);
    assert_eq!(connection.closed().await.initiator, Initiator::Client);
}

/// All allowed channels are open. The client refuses another one.
#[tokio::test(start_paused = true)]
async fn one_channel_too_many() {
    let greeting = Greeting {
        tune: connection::Tune {
            channel_max: 2,
            ..Greeting::default().tune
        },
        ..Default::default()
    };
    let (mut peer, connection) = connected_with(4096, greeting, ConnectOptions::new()).await;
    let (first, on) = plain_channel(&mut peer, &connection).await;
    let (_second, _) = plain_channel(&mut peer, &connection).await;
    let refused = poll_immediate(Box::pin(connection.open_channel())).await;
    assert_eq!(refused.unwrap().unwrap_err().kind(), ErrorKind::Usage);
    drop(first);
    peer.accept_channel_close(on).await;
    settle().await;
    let (_third, again) = plain_channel(&mut peer, &connection).await;
    assert_eq!(again, on);
}

/// The stream ends before the client's close could be sent. That is not a successful close.
#[tokio::test(start_paused = true)]
async fn connection_that_breaks_before_our_close_is_sent() {
    let (mut peer, connection) =
        connected_with(1024, Greeting::default(), ConnectOptions::new()).await;
    let (channel, _) = plain_channel(&mut peer, &connection).await;
    channel
        .publish("", "q", Message::new(vec![0; 900_000]))
        .await
        .unwrap();
    let mut close = Box::pin(connection.close());
    assert!(poll_once(close.as_mut()).0.is_pending());
    settle().await;
    drop(peer);
    let error = close.await.unwrap_err();
    assert_eq!(error.closed().unwrap().initiator, Initiator::Transport);
}

/// A server that shuts down sends the reason in its last bytes. The client reads them even if writing has already
/// failed, however many there are.
#[tokio::test(start_paused = true)]
async fn why_is_read_when_writing_has_failed() {
    let (mut peer, connection, pipe) = switchable(8 << 20, ConnectOptions::new()).await;
    // All bytes have arrived before the client runs, and it needs many reads for them.
    pipe.fail_writes();
    let heartbeats = HEARTBEAT.repeat((4 << 20) / HEARTBEAT.len());
    let server = async {
        peer.send_bytes(heartbeats).await;
        peer.close_connection(ReplyCode::CONNECTION_FORCED, "node down")
            .await;
    };
    let (channel, ()) = tokio::join!(connection.open_channel(), server);
    channel.unwrap_err();
    let closed = connection.closed().await;
    assert_eq!(closed.code, ReplyCode::CONNECTION_FORCED, "{closed:?}");
}

/// The last bytes come after writing has failed, or never.
#[tokio::test(start_paused = true)]
async fn last_bytes_are_waited_for_but_not_for_long() {
    for says_why in [true, false] {
        let (mut peer, connection, pipe) = switchable(4096, ConnectOptions::new()).await;
        pipe.fail_writes();
        let server = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            if says_why {
                peer.close_connection(ReplyCode::CONNECTION_FORCED, "node down")
                    .await;
            }
        };
        let ((channel, took), ()) = tokio::join!(timed(connection.open_channel()), server);
        let error = channel.unwrap_err();
        let closed = error.closed().unwrap();
        if says_why {
            assert_eq!(closed.code, ReplyCode::CONNECTION_FORCED, "{closed:?}");
        } else {
            assert!(
                matches!(closed.cause, Some(CloseCause::Io(_))),
                "{closed:?}"
            );
        }
        assert!(took <= Duration::from_secs(1), "{took:?}");
    }
}

/// A consumer that is not read has stopped the reading, and then writing fails.
#[tokio::test(start_paused = true)]
async fn why_is_read_past_a_consumer_that_stalls() {
    let (mut peer, connection, pipe) = switchable(1 << 20, ConnectOptions::new()).await;
    let (channel, on) = plain_channel(&mut peer, &connection).await;
    let consume = Consume::new("q")
        .no_ack()
        .budget(1000, Overflow::StallConnection);
    let ok = basic::ConsumeOk {
        consumer_tag: short!("c"),
    };
    let server = peer.accept_consumer(on, ok);
    let (consumer, _) = tokio::join!(channel.consume(consume), server);
    for tag in 1..=10 {
        peer.send_deliver(on, "c", tag, &Properties::EMPTY, &[0; 2000])
            .await;
        settle().await;
    }
    peer.close_connection(ReplyCode::CONNECTION_FORCED, "node down")
        .await;
    settle().await;
    assert!(connection.is_open(), "it is stalled");
    pipe.fail_writes();
    connection.open_channel().await.unwrap_err();
    let closed = connection.closed().await;
    assert_eq!(closed.code, ReplyCode::CONNECTION_FORCED, "{closed:?}");
    let delivered: Vec<_> = consumer.unwrap().collect().await;
    assert_eq!(delivered.iter().filter(|next| next.is_ok()).count(), 10);
}

/// The peer has not read the client's replies, which has stopped the reading. Then writing fails.
#[tokio::test(start_paused = true)]
async fn why_is_read_past_what_is_owed() {
    let limits = Limits::default().control_frame_bytes(1000);
    let options = ConnectOptions::new().limits(limits);
    let (mut peer, connection, pipe) = switchable(4096, options).await;
    let (_channel, on) = plain_channel(&mut peer, &connection).await;
    let mut flow = Vec::new();
    for _ in 0..10_000 {
        let active = true;
        let method = channel::Flow {
            active,
            ..Default::default()
        };
        frame::encode_method(on, &method, &mut flow).unwrap();
    }
    let mut last_words = Box::pin(async {
        peer.send_bytes(flow).await;
        peer.close_connection(ReplyCode::CONNECTION_FORCED, "node down")
            .await;
    });
    let read = tokio::time::timeout(Duration::from_secs(1), &mut last_words);
    assert!(read.await.is_err(), "the client reads on");
    pipe.fail_writes();
    let (opened, ()) = tokio::join!(connection.open_channel(), last_words);
    let error = opened.unwrap_err();
    let closed = error.closed().unwrap();
    assert_eq!(closed.code, ReplyCode::CONNECTION_FORCED, "{closed:?}");
}
