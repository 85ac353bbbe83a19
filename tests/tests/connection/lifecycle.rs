//! The start and the end of connections and channels.

use std::time::Duration;

use amqp_client::codec::{Frame, Limits, Method, RawFrame, ReplyCode, short};
use amqp_client::error::{CloseCause, ErrorKind, Initiator, UsageError};
use amqp_client::{ConnectOptions, Connection, Message, Outcome, UnknownReason};
use amqp_tests::proxy::{Flow, Link};
use amqp_tests::rabbitmq::Vhost;
use tokio::runtime::Handle;

use crate::broker::Broker;
use crate::support::{
    channel, confirm_channel, connect, connect_through, declare, drain, no_connection_left, raw,
    soon, until,
};

on_each_broker!(
    server_properties_and_agreed_limits,
    the_broker_lists_the_client_properties,
    last_handle_dropped,
    last_handle_dropped_with_confirms_alive,
    close_waits_for_confirms,
    close_sends_its_code_and_text,
    closed_by_an_operator,
    heartbeats,
    channels_up_to_the_limit,
);

async fn server_properties_and_agreed_limits(broker: &'static Broker) {
    let vhost = broker.vhost("lifecycle").await;
    let connection = connect(&vhost.uri).await;
    let server = connection.server();
    assert_eq!(server.properties.get_str("product"), Some("RabbitMQ"));
    let version = server.properties.get_str("version").unwrap();
    let expected = format!("{}.", broker.series());
    assert!(version.starts_with(&expected), "{version}");
    assert!(server.has_capability("publisher_confirms"));
    assert!(server.has_capability("basic.nack"));
    assert!(!server.has_capability("no.such.thing"));
    let negotiated = connection.negotiated().unwrap();
    let tuned = (
        negotiated.channel_max,
        negotiated.frame_max,
        negotiated.heartbeat,
    );
    let channel_max = if broker.series() == "4.4" { 256 } else { 2047 };
    assert_eq!(tuned, (channel_max, 131_072, 60));
    connection.close().await.unwrap();

    // The smaller limit applies.
    let options = ConnectOptions::try_from(vhost.uri.as_str())
        .unwrap()
        .channel_max(7)
        .frame_max(8192)
        .heartbeat(6);
    let connection = Connection::open(options).await.unwrap();
    let negotiated = connection.negotiated().unwrap();
    let tuned = (
        negotiated.channel_max,
        negotiated.frame_max,
        negotiated.heartbeat,
    );
    assert_eq!(tuned, (7, 8192, 6));
    for (item, value) in [("channel_max", 7), ("frame_max", 8192), ("timeout", 6)] {
        let known = broker.connections(&vhost, item).await;
        assert_eq!(known, format!("[{value}]"), "{item}");
    }
    connection.close().await.unwrap();
}

async fn the_broker_lists_the_client_properties(broker: &'static Broker) {
    let vhost = broker.vhost("lifecycle").await;
    let options = ConnectOptions::try_from(vhost.uri.as_str())
        .unwrap()
        .connection_name("order-service");
    let connection = Connection::open(options).await.unwrap();
    let properties = broker.connections(&vhost, "client_properties").await;
    for expected in [
        "{<<\"connection_name\">>,longstr,<<\"order-service\">>}",
        "{<<\"product\">>,longstr,<<\"amqp-client\">>}",
        "{<<\"authentication_failure_close\">>,bool,true}",
    ] {
        assert!(properties.contains(expected), "{properties}");
    }
    assert_eq!(
        broker.connections(&vhost, "auth_mechanism").await,
        "[<<\"PLAIN\">>]"
    );
    let _channels = (channel(&connection).await, channel(&connection).await);
    assert_eq!(broker.connections(&vhost, "channels").await, "[2]");
    connection.close().await.unwrap();
    no_connection_left(broker, &vhost).await;
}

/// The close methods of the connection that have passed, and whether there was a close-ok.
fn closes(flow: &Flow) -> (Vec<(ReplyCode, String)>, bool) {
    let (mut closes, mut close_ok) = (Vec::new(), false);
    let (bytes, limits) = (flow.bytes(), Limits::default());
    for span in flow.frames() {
        let bytes = &bytes[span.range.start as usize..span.range.end as usize];
        if span.method.is_none() || span.channel != 0 {
            continue;
        }
        let (raw, _) = RawFrame::parse(bytes, &limits).unwrap().unwrap();
        match raw.decode(&limits).unwrap() {
            Frame::Method {
                method: Method::ConnectionClose(close),
                ..
            } => closes.push((
                close.reply_code,
                close.reply_text.to_string_lossy().into_owned(),
            )),
            Frame::Method {
                method: Method::ConnectionCloseOk(_),
                ..
            } => close_ok = true,
            _ => {}
        }
    }
    (closes, close_ok)
}

/// Checks that the client has closed the connection, and the server has answered.
#[track_caller]
fn closed_politely(link: &Link) {
    let (sent, _) = closes(link.to_server());
    assert_eq!(sent, [(ReplyCode::REPLY_SUCCESS, String::new())]);
    let (received, close_ok) = closes(link.to_client());
    assert_eq!(received, []);
    assert!(close_ok, "no close-ok");
}

/// Waits until the runtime has only this many tasks.
async fn tasks_left(count: usize) {
    until("the connection's task is gone", async || {
        Handle::current().metrics().num_alive_tasks() == count
    })
    .await;
}

async fn bodies(broker: &Broker, vhost: &Vhost) -> Vec<bytes::Bytes> {
    drain(&mut raw(broker.address(), vhost).await, "q").await
}

fn numbered(count: u32) -> Vec<Vec<u8>> {
    let numbers = 0..count;
    numbers
        .map(|number| number.to_string().into_bytes())
        .collect()
}

async fn last_handle_dropped(broker: &'static Broker) {
    let vhost = broker.vhost("lifecycle").await;
    let (proxy, link, connection) = connect_through(broker, &vhost, |options| options).await;
    declare(&connection, "q").await;
    let channel = channel(&connection).await;
    let tasks = Handle::current().metrics().num_alive_tasks();
    for number in 0..100_u32 {
        let message = Message::new(number.to_string());
        channel.publish("", "q", message).await.unwrap();
    }
    drop(channel);
    drop(connection);
    link.ended().await;
    // The tasks of the connection and its proxy.
    tasks_left(tasks - 2).await;
    closed_politely(&link);
    no_connection_left(broker, &vhost).await;
    assert_eq!(bodies(broker, &vhost).await, numbered(100));
    drop(proxy);
}

async fn last_handle_dropped_with_confirms_alive(broker: &'static Broker) {
    let vhost = broker.vhost("lifecycle").await;
    let (_proxy, link, connection) = connect_through(broker, &vhost, |options| options).await;
    declare(&connection, "q").await;
    let channel = confirm_channel(&connection).await;
    let mut confirms = Vec::new();
    for number in 0..100_u32 {
        let message = Message::new(number.to_string());
        confirms.push(channel.publish("", "q", message).await.unwrap());
    }
    let unroutable = Message::new("nowhere").mandatory();
    let returned = channel.publish("", "none", unroutable).await.unwrap();
    drop(channel);
    drop(connection);
    for confirm in confirms {
        assert_eq!(soon("an ack", confirm).await, Outcome::Acked);
    }
    let outcome = soon("a return", returned).await;
    assert!(matches!(outcome, Outcome::Returned(_)), "{outcome:?}");
    // The last confirm was the last handle.
    link.ended().await;
    closed_politely(&link);
    assert_eq!(bodies(broker, &vhost).await, numbered(100));
}

async fn close_waits_for_confirms(broker: &'static Broker) {
    let vhost = broker.vhost("lifecycle").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    for whole in [false, true] {
        let channel = confirm_channel(&connection).await;
        let mut confirms = Vec::new();
        for number in 0..200_u32 {
            let message = Message::new(number.to_string());
            confirms.push(channel.publish("", "q", message).await.unwrap());
        }
        match whole {
            false => soon("close-ok", channel.close()).await.unwrap(),
            true => soon("close-ok", connection.close()).await.unwrap(),
        }
        for confirm in confirms {
            assert_eq!(soon("an ack", confirm).await, Outcome::Acked);
        }
        let late = channel.publish("", "q", Message::new("late")).await;
        let reason = late.unwrap_err().reason;
        let reason = format!("{reason:?}");
        assert!(reason.contains("Closed"), "{reason}");
        let mut raw = raw(broker.address(), &vhost).await;
        assert_eq!(drain(&mut raw, "q").await, numbered(200));
    }
    // A second close returns the same result.
    connection.close().await.unwrap();
    assert!(!connection.is_open());
    let error = connection.open_channel().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionClosed);
}

async fn close_sends_its_code_and_text(broker: &'static Broker) {
    let vhost = broker.vhost("lifecycle").await;
    let (_proxy, link, connection) = connect_through(broker, &vhost, |options| options).await;
    let channel = channel(&connection).await;
    channel
        .close_with(ReplyCode(299), "done with this channel")
        .await
        .unwrap();
    let closed = channel.close_reason().unwrap();
    assert_eq!(
        (closed.initiator, closed.code),
        (Initiator::Client, ReplyCode(299))
    );
    assert!(matches!(
        channel.get_no_ack("q").await.unwrap_err().kind(),
        ErrorKind::ChannelClosed
    ));
    connection
        .close_with(ReplyCode(298), "going home")
        .await
        .unwrap();
    let closed = connection.closed().await;
    assert_eq!(closed.initiator, Initiator::Client);
    assert_eq!(
        (closed.code, &closed.text),
        (ReplyCode(298), &short!("going home"))
    );
    assert_eq!(closed.cause, None);
    link.ended().await;
    let (sent, _) = closes(link.to_server());
    assert_eq!(sent, [(ReplyCode(298), "going home".to_owned())]);
    let bytes = link.to_server().bytes();
    // The code, the length of the text, and the text.
    let fields = [&299_u16.to_be_bytes()[..], b"\x16done with this channel"].concat();
    assert!(bytes.windows(fields.len()).any(|window| window == fields));
}

async fn closed_by_an_operator(broker: &'static Broker) {
    let vhost = broker.vhost("lifecycle").await;
    let (_proxy, link, connection) = connect_through(broker, &vhost, |options| options).await;
    declare(&connection, "q").await;
    let channel = confirm_channel(&connection).await;
    // The close gets no answer until the deadline.
    link.to_server().hold();
    let confirm = channel
        .publish("", "q", Message::new("held"))
        .await
        .unwrap();
    let declare = channel.queue_purge("q");
    let closing = broker.close_connections(&vhost.name, "maintenance at noon");
    let (purged, ()) = soon("an end", async { tokio::join!(declare, closing) }).await;

    let error = purged.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionClosed);
    let closed = error.closed().unwrap().clone();
    assert_eq!(closed.initiator, Initiator::Server);
    assert_eq!(closed.code, ReplyCode::CONNECTION_FORCED);
    let text = closed.text.to_string_lossy();
    assert!(text.contains("maintenance at noon"), "{text}");
    match soon("an outcome", confirm).await {
        Outcome::Unknown {
            publication,
            reason: UnknownReason::ConnectionClosed { closed: why, .. },
        } => {
            assert_eq!(*why, closed);
            assert_eq!(publication.message.body(), "held");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(*soon("the end", connection.closed()).await, closed);
    let error = connection.close().await.unwrap_err();
    assert_eq!(error.closed(), Some(&closed));
    let refused = channel.publish("", "q", Message::new("late")).await;
    assert!(
        refused
            .unwrap_err()
            .reason
            .to_string()
            .contains("maintenance at noon"),
        "the reason is in every error"
    );
    let error = connection.open_channel().await.unwrap_err();
    assert_eq!(error.closed(), Some(&closed));
}

async fn heartbeats(broker: &'static Broker) {
    let vhost = broker.vhost("lifecycle").await;
    let beating = |options: ConnectOptions| options.heartbeat(1);
    let slowly = |options: ConnectOptions| options.heartbeat(2);

    let idle = async {
        let (_proxy, link, connection) = connect_through(broker, &vhost, slowly).await;
        assert_eq!(connection.negotiated().unwrap().heartbeat, 2);
        // The wait is longer than either side waits without heartbeats.
        tokio::time::sleep(Duration::from_millis(6_500)).await;
        assert!(connection.is_open());
        connection.open_channel().await.unwrap();
        for flow in [link.to_server(), link.to_client()] {
            let frames = flow.frames();
            let beats = frames.iter().filter(|span| span.kind == 8).count();
            assert!((4..=14).contains(&beats), "{beats}");
        }
        connection.close().await.unwrap();
    };
    let deaf = async {
        let (_proxy, link, connection) = connect_through(broker, &vhost, beating).await;
        link.to_client().hold();
        let closed = soon("the end", connection.closed()).await;
        assert_eq!(closed.initiator, Initiator::Transport);
        // Two intervals, and some time for a busy machine.
        match closed.cause {
            Some(CloseCause::HeartbeatTimeout(silence)) => {
                assert!(silence >= Duration::from_secs(2), "{silence:?}");
            }
            _ => panic!("{closed:?}"),
        }
    };
    let mute = async {
        let (_proxy, link, connection) = connect_through(broker, &vhost, beating).await;
        link.to_server().hold();
        let closed = soon("the end", connection.closed()).await;
        // The broker waits for up to three intervals, and then ends the stream without connection.close.
        assert_eq!(closed.initiator, Initiator::Transport, "{closed:?}");
    };
    tokio::join!(idle, deaf, mute);

    // Heartbeats are off. The clock jumps past twice the interval that the broker proposes.
    let (_proxy, link, connection) =
        connect_through(broker, &vhost, |options| options.heartbeat(0)).await;
    assert_eq!(connection.negotiated().unwrap().heartbeat, 0);
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(121)).await;
    tokio::time::resume();
    connection.close().await.unwrap();
    for flow in [link.to_server(), link.to_client()] {
        assert!(flow.frames().iter().all(|span| span.kind != 8));
    }
    no_connection_left(broker, &vhost).await;
}

async fn channels_up_to_the_limit(broker: &'static Broker) {
    let vhost = broker.vhost("lifecycle").await;
    let options = ConnectOptions::try_from(vhost.uri.as_str())
        .unwrap()
        .channel_max(3);
    let connection = Connection::open(options).await.unwrap();
    let mut channels = Vec::new();
    for _ in 0..3 {
        channels.push(channel(&connection).await);
    }
    let error = connection.open_channel().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Usage);
    let source = std::error::Error::source(&error).unwrap();
    assert_eq!(
        source.downcast_ref(),
        Some(&UsageError::TooManyChannels { max: 3 })
    );
    // The connection stays open, and a free number is used again.
    let freed = channels.remove(1);
    let number = freed.id().number;
    freed.close().await.unwrap();
    let reused = channel(&connection).await;
    assert_eq!(reused.id().number, number);
    assert_ne!(reused.id().incarnation, freed.id().incarnation);
    // The number of a dropped channel is free after close-ok.
    drop(channels);
    until("the numbers are free", async || {
        connection.open_channels() == 1
    })
    .await;
    let other = channel(&connection).await;
    other.recover().await.unwrap();
    let names = [reused.id().number, other.id().number];
    assert_ne!(names[0], names[1]);
    connection.close().await.unwrap();
}
