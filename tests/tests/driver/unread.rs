//! Peers that read nothing, or little. The waiting bytes are limited, channels take turns, and every call ends.

use std::time::Duration;

use amqp_client::codec::{MethodId, connection, short};
use amqp_client::error::{CloseCause, ErrorKind, NotSent};
use amqp_client::{
    ConfirmOptions, ConnectOptions, Connection, Message, Outcome, QueueDeclare, UnknownReason,
};
use amqp_tests::peer::Greeting;
use amqp_tests::wire::Event as Seen;

use super::support::{
    MemoryPeer, confirm_channel, connected_with, no_task_left, plain_channel, settle, timed,
};

/// A small pipe, so that unread bytes stay with the client.
const NARROW: usize = 4096;

async fn narrow(options: ConnectOptions) -> (MemoryPeer, Connection) {
    connected_with(NARROW, Greeting::default(), options).await
}

/// Publishes wait in the outgoing buffer up to its limit. Then `publish` waits, and finally returns the message.
#[tokio::test(start_paused = true)]
async fn publishes_wait_and_come_back_when_nothing_is_read() {
    let bound = 256 * 1024;
    let (mut peer, connection) = narrow(ConnectOptions::new().outgoing_buffer(bound)).await;
    let wait = Duration::from_secs(5);
    let options = ConfirmOptions::default()
        .max_in_flight(1_000_000)
        .wait(wait)
        .timeout(None);
    let (channel, on) = confirm_channel(&mut peer, &connection, options).await;
    let (plain, _) = plain_channel(&mut peer, &connection).await;
    let message = || Message::new(vec![b'x'; 1000]);
    let mut confirms = Vec::new();
    let refused = loop {
        match channel.try_publish("", "q", message()) {
            Ok(confirm) => confirms.push(confirm),
            Err(refused) => break refused,
        }
        // The task hands as much as possible to the transport.
        tokio::task::yield_now().await;
    };
    assert_eq!(refused.reason, NotSent::Full);
    // The bytes of one full buffer at the transport, of another one that waits, of the pipe, and one more message.
    let accepted = confirms.len() * 1000;
    assert!(
        accepted >= bound / 10 * 9 && accepted <= 2 * bound + 2 * NARROW,
        "{accepted}"
    );
    let (result, took) = timed(channel.publish("", "q", message())).await;
    let error = result.unwrap_err();
    assert_eq!((error.reason, took), (NotSent::Full, wait));
    assert_eq!(error.publication.message.body().len(), 1000);
    // The buffer is full for other channels too. A publish that is dropped while it waits is never sent.
    let dropped = plain.publish("", "q", Message::new("dropped"));
    assert!(tokio::time::timeout(wait, dropped).await.is_err());
    // When the peer reads, it gets all messages, complete and in order.
    let late = tokio::spawn({
        let channel = channel.clone();
        async move {
            channel
                .publish("", "q", Message::new("late"))
                .await
                .unwrap()
                .await
        }
    });
    for _ in 0..confirms.len() {
        assert_eq!(peer.expect_publish().await.body.len(), 1000);
    }
    assert_eq!(peer.expect_publish().await.body, "late");
    peer.send_ack(on, confirms.len() as u64 + 1, true).await;
    assert_eq!(late.await.unwrap(), Outcome::Acked);
    for confirm in confirms {
        assert_eq!(confirm.await, Outcome::Acked);
    }
    peer.expect_silence(wait).await;
}

/// A large message does not delay the small frames of other channels.
#[tokio::test(start_paused = true)]
async fn large_message_lets_others_through() {
    let (mut peer, connection) = narrow(ConnectOptions::new()).await;
    let (large, on) = plain_channel(&mut peer, &connection).await;
    let (other, other_on) = plain_channel(&mut peer, &connection).await;
    large
        .publish("", "q", Message::new(vec![b'l'; 4_000_000]))
        .await
        .unwrap();
    settle().await;
    let declaring = other.queue_declare(QueueDeclare::new(short!("q")));
    let server = async {
        let mut before = 0;
        loop {
            let Seen::Frame(frame) = peer.next().await else {
                panic!("a frame")
            };
            if frame.channel == other_on {
                break;
            }
            before += frame.payload.len();
        }
        let ok = amqp_client::codec::queue::DeclareOk::default();
        peer.send(other_on, ok).await;
        before
    };
    let (declared, before) = tokio::join!(declaring, server);
    declared.unwrap();
    // One or two batches of the large message, no more.
    assert!(before < 1_000_000, "{before} bytes came first");
    let rest = async {
        let mut rest = before;
        while rest < 4_000_000 {
            let Seen::Frame(frame) = peer.next_on(on).await else {
                panic!("a frame")
            };
            rest += frame.payload.len();
        }
    };
    rest.await;
}

/// Every call ends although the peer reads nothing, and so does the connection.
#[tokio::test(start_paused = true)]
async fn every_call_ends_when_nothing_is_read() {
    let connect = ConnectOptions::new().outgoing_buffer(1 << 20);
    let (mut peer, connection) = narrow(connect).await;
    let options = ConfirmOptions::default();
    let (channel, _) = confirm_channel(&mut peer, &connection, options).await;
    let confirm = channel
        .publish("", "q", Message::new(vec![0; 900_000]))
        .await
        .unwrap();
    let unsent = channel
        .publish("", "q", Message::new(vec![0; 900_000]))
        .await
        .unwrap();
    let (rpc, took) = timed(channel.queue_declare(QueueDeclare::default())).await;
    assert_eq!(rpc.unwrap_err().kind(), ErrorKind::Timeout);
    assert_eq!(took, Duration::from_secs(30));
    for confirm in [confirm, unsent] {
        let Outcome::Unknown { reason, .. } = confirm.await else {
            panic!("nobody confirmed it")
        };
        assert_eq!(reason, UnknownReason::TimedOut);
    }
    let (opened, _) = timed(connection.open_channel()).await;
    assert_eq!(opened.unwrap_err().kind(), ErrorKind::Timeout);
    let (closed, took) = timed(connection.close()).await;
    let error = closed.unwrap_err();
    assert_eq!(
        error.closed().unwrap().cause,
        Some(CloseCause::CloseTimeout)
    );
    assert!(took <= Duration::from_secs(31), "{took:?}");
    drop((connection, channel));
    no_task_left().await;
    drop(peer);
}

/// The peer stops reading at any byte. `written` tells whether the first byte of the publish was accepted.
#[tokio::test(start_paused = true)]
async fn written_is_right_for_bodies_of_many_frames() {
    for read in (0..40_000).step_by(1237) {
        let greeting = Greeting {
            tune: connection::Tune {
                frame_max: 4096,
                ..Greeting::default().tune
            },
            ..Default::default()
        };
        let (mut peer, connection) = connected_with(64, greeting, ConnectOptions::new()).await;
        let options = ConfirmOptions::default();
        let (first, on) = confirm_channel(&mut peer, &connection, options.clone()).await;
        let (second, second_on) = confirm_channel(&mut peer, &connection, options).await;
        let mut confirms = Vec::new();
        for number in 0..3_u8 {
            let message = Message::new(vec![number; 6000]);
            confirms.push((on, first.publish("", "q", message.clone()).await.unwrap()));
            confirms.push((second_on, second.publish("", "q", message).await.unwrap()));
        }
        // The number of publishes on each channel whose start the peer has received.
        let mut seen = [0; 2];
        let mut bytes = 0;
        while bytes < read {
            let Seen::Frame(frame) = peer.next_within(Duration::from_secs(1)).await else {
                break;
            };
            bytes += frame.payload.len() + 8;
            if frame
                .method()
                .is_some_and(|method| method.id() == MethodId::BASIC_PUBLISH)
            {
                seen[usize::from(frame.channel == second_on)] += 1;
            }
        }
        drop(peer);
        let mut begun = [0; 2];
        for (on_channel, confirm) in confirms {
            match confirm.await {
                Outcome::Unknown {
                    reason: UnknownReason::ConnectionClosed { written, .. },
                    ..
                } => begun[usize::from(on_channel == second_on)] += i32::from(written),
                outcome => panic!("{outcome:?}"),
            }
        }
        // All publishes that the peer has seen had begun. One more may be in the pipe of 64 bytes.
        for (seen, begun) in seen.into_iter().zip(begun) {
            assert!(begun == seen || begun == seen + 1, "{read}: {seen} {begun}");
        }
    }
}
