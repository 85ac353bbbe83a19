//! What the handles return when a channel or connection closes, and how the stream ends. `proto/tests` has the order of
//! the frames.

use std::time::Duration;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{MethodId, ReplyCode, basic, channel, connection, frame, short};
use amqp_client::error::{CloseCause, ErrorKind, Initiator};
use amqp_client::{
    ConfirmOptions, ConnectOptions, Connection, Consume, Limits, Message, Outcome, Overflow,
    QueueDeclare, UnknownReason,
};
use amqp_tests::peer::{Greeting, Peer};
use futures_util::StreamExt;
use futures_util::future::join_all;

use super::broker::{AutoBroker, Rules};
use super::pipe::{HEARTBEAT, switchable};
use super::support::{
    MemoryPeer, confirm_channel, confirming, connected, connected_with, connected_with_channels,
    plain_channel, poll_once, settle, timed,
};

const HALF_A_MINUTE: Duration = Duration::from_secs(30);

// ----- channels -----

#[tokio::test(start_paused = true)]
async fn channel_close_that_is_never_answered() {
    let (mut peer, connection) = connected_with_channels(1).await;
    let (channel, on) = plain_channel(&mut peer, &connection).await;
    let (result, took) = timed(channel.close()).await;
    let error = result.unwrap_err();
    assert_eq!((error.kind(), took), (ErrorKind::Timeout, HALF_A_MINUTE));
    assert!(format!("{error:#}").contains("channel.close"), "{error}");
    peer.expect::<channel::Close>(on).await;
    // The number is not used again while the channel may still be open on the server's side.
    let error = connection.open_channel().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Usage, "no number is free: {error}");
    // Now the answer arrives.
    peer.send(on, channel::CloseOk {}).await;
    settle().await;
    let (_next, again) = plain_channel(&mut peer, &connection).await;
    assert_eq!(again, on);
}

/// The close of the older channel waits for a confirm that never comes.
#[tokio::test(start_paused = true)]
async fn a_new_channel_waits_for_the_first_number_that_becomes_free() {
    let (mut peer, connection) = connected_with_channels(2).await;
    let (slow, _) = confirm_channel(&mut peer, &connection, Default::default()).await;
    let (quick, on) = plain_channel(&mut peer, &connection).await;
    drop(slow.publish("", "q", Message::new("tea")).await.unwrap());
    drop(slow);

    let others = async {
        peer.expect_publish().await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(quick);
        peer.accept_channel_close(on).await;
        peer.open_channel().await
    };
    let ((opened, took), number) = tokio::join!(timed(connection.open_channel()), others);
    opened.unwrap();
    assert_eq!(number, on);
    assert!(took < Duration::from_secs(2), "{took:?}");
}

/// The server's error crosses the client's close, and replaces the reason of that channel alone.
#[tokio::test(start_paused = true)]
async fn a_late_error_leaves_an_earlier_channel_of_the_same_number_alone() {
    let (mut peer, connection) = connected_with_channels(1).await;
    let (first, on) = plain_channel(&mut peer, &connection).await;
    let (closed, _) = tokio::join!(first.close(), peer.accept_channel_close(on));
    closed.unwrap();
    let (second, again) = plain_channel(&mut peer, &connection).await;
    assert_eq!(again, on);

    let server = async {
        peer.expect::<channel::Close>(on).await;
        peer.close_channel(on, ReplyCode::NOT_FOUND, "late").await;
    };
    let (closed, ()) = tokio::join!(second.close(), server);
    closed.unwrap_err();
    let codes = [first, second].map(|channel| channel.close_reason().unwrap().code);
    assert_eq!(codes, [ReplyCode::REPLY_SUCCESS, ReplyCode::NOT_FOUND]);
}

#[tokio::test(start_paused = true)]
async fn the_text_of_a_close_has_at_most_255_bytes() {
    let (mut peer, connection) = connected().await;
    let (channel, _) = plain_channel(&mut peer, &connection).await;
    let error = channel
        .close_with(ReplyCode::INTERNAL_ERROR, "x".repeat(256))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Usage);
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

/// The connection has a single channel number, which each call leaves free for the next one.
#[tokio::test(start_paused = true)]
async fn a_refused_call_returns_the_reason_and_frees_its_channel() {
    let (mut peer, connection) = connected_with_channels(1).await;
    for method in [
        MethodId::BASIC_CONSUME,
        MethodId::QUEUE_DECLARE,
        MethodId::BASIC_GET,
        MethodId::CONFIRM_SELECT,
        MethodId::TX_SELECT,
    ] {
        let (channel, on) = plain_channel(&mut peer, &connection).await;
        assert_eq!(on, 1);
        let call = async {
            match method {
                MethodId::BASIC_CONSUME => channel.consume(Consume::new("q")).await.map(drop),
                MethodId::QUEUE_DECLARE => channel
                    .queue_declare(QueueDeclare::new("q"))
                    .await
                    .map(drop),
                MethodId::BASIC_GET => channel.get("q").await.map(drop),
                MethodId::CONFIRM_SELECT => channel.confirm_select().await.map(drop),
                _ => channel.tx_select().await.map(drop),
            }
        };
        let server = async {
            peer.next_on(on).await;
            let close = channel::Close {
                reply_code: ReplyCode::NOT_FOUND,
                reply_text: short!("no"),
                class_id: method.class,
                method_id: method.method,
            };
            peer.send(on, close).await;
            // Starting a consumer takes two frames.
            peer.skip_to::<channel::CloseOk>(on).await;
        };
        let (failed, ()) = tokio::join!(call, server);
        let error = failed.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ChannelClosed, "{method}");
        let closed = error.closed().unwrap();
        assert_eq!(
            (closed.code, closed.method),
            (ReplyCode::NOT_FOUND, Some(method))
        );
        settle().await;
        assert_eq!(connection.open_channels(), 0);
    }
}

/// The server closes a channel while the client sends a large body. RabbitMQ would answer a body that is cut
/// short with 505.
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
    let begun = peer.expect_content::<basic::Publish>(on).await;
    assert_eq!(begun.body.len(), 900_000);
    peer.expect::<channel::CloseOk>(on).await;
    let publish = peer.expect_content::<basic::Publish>(other_on).await;
    assert_eq!(publish.body, "whole");
    peer.expect_silence(Duration::from_secs(1)).await;
    let (_next, again) = plain_channel(&mut peer, &connection).await;
    assert_eq!(again, on);
}

// ----- connections -----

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
    // The client reads on, because unread bytes would reset a socket.
    let ((), took) = timed(peer.send_bytes(HEARTBEAT.repeat(100_000))).await;
    assert_eq!(took, Duration::ZERO);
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
    let mut consumers = Vec::new();
    for consumer_tag in [short!("c"), short!("d")] {
        let server = peer.accept_consumer(on, basic::ConsumeOk { consumer_tag });
        let (consumer, _) = tokio::join!(channel.consume(consume.clone()), server);
        consumers.push(consumer.unwrap());
    }
    for (tag, consumer) in (1..=20).zip(["c", "d"].into_iter().cycle()) {
        peer.send_deliver(on, consumer, tag, &Properties::EMPTY, &[0; 2000])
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
    for consumer in consumers {
        let delivered: Vec<_> = consumer.collect().await;
        assert_eq!(delivered.iter().filter(|next| next.is_ok()).count(), 10);
    }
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
