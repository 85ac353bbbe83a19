//! What a violation of the protocol does to the calls that are pending. `hostile/cases` lists the violations, with their
//! codes.

use std::time::Duration;

use amqp_client::codec::{
    MethodFields, RawFrame, ReplyCode, basic, channel, connection, frame, queue, short,
};
use amqp_client::error::{CloseCause, Initiator};
use amqp_client::{Message, Outcome, QueueDeclare, UnknownReason};
use futures_util::StreamExt;

use super::support::{confirming, no_task_left, plain_channel, timed};

/// Channel 1 is open in confirm mode, with a publish in flight. Channel 2 is open, 3 is being opened, and 30 was never
/// opened.
const CONFIRMING: u16 = 1;
const PLAIN: u16 = 2;
const NEVER: u16 = 30;

fn raw(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let frame = RawFrame {
        kind,
        channel,
        payload,
    };
    frame.encode(&mut bytes).unwrap();
    bytes
}

fn method(channel: u16, method: impl MethodFields) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::encode_method(channel, &method, &mut bytes).unwrap();
    bytes
}

fn deliver(channel: u16) -> Vec<u8> {
    let deliver = basic::Deliver {
        consumer_tag: short!("nobody"),
        delivery_tag: 1,
        ..Default::default()
    };
    method(channel, deliver)
}

fn body(channel: u16, bytes: &[u8]) -> Vec<u8> {
    raw(frame::BODY, channel, bytes)
}

#[tokio::test(start_paused = true)]
async fn a_fault_of_the_connection_ends_all_calls() {
    // Different parts of the client find these.
    let faults = [
        ("frame", raw(4, PLAIN, &[]), ReplyCode::FRAME_ERROR),
        ("content", body(PLAIN, b"x"), ReplyCode::UNEXPECTED_FRAME),
        ("channel", deliver(NEVER), ReplyCode::CHANNEL_ERROR),
        (
            "reply",
            method(PLAIN, basic::QosOk {}),
            ReplyCode::COMMAND_INVALID,
        ),
    ];
    for (what, bytes, code) in faults {
        let (mut peer, connection, confirming, on) = confirming().await;
        let (plain, plain_on) = plain_channel(&mut peer, &connection).await;
        assert_eq!((on, plain_on), (CONFIRMING, PLAIN));
        let confirm = confirming
            .publish("", "q", Message::new("x"))
            .await
            .unwrap();
        peer.expect_publish().await;
        let mut returns = confirming.returns();
        let mut events = connection.events();
        // A declare is pending on the plain channel.
        let pending = async {
            tokio::join!(
                confirm,
                plain.queue_declare(QueueDeclare::new(short!("q"))),
                confirming.wait_for_confirms(Duration::from_secs(60)),
                returns.next(),
                connection.open_channel(),
            )
        };
        let server = async {
            peer.expect::<queue::Declare>(PLAIN).await;
            peer.expect_any::<channel::Open>().await;
            peer.send_bytes(bytes).await;
            let close: connection::Close = peer.expect(0).await;
            // Later frames are ignored.
            peer.send(NEVER, basic::QosOk {}).await;
            peer.send(0, connection::CloseOk {}).await;
            peer.expect_end().await;
            close
        };
        let ((pending, took), close) = tokio::join!(timed(pending), server);
        assert_eq!(close.reply_code, code, "{what}: {}", close.reply_text);
        assert!(!close.reply_text.is_empty(), "{what}");
        assert!(took < Duration::from_secs(1), "{what}: {took:?}");
        let (outcome, declared, counts, returned, opened) = pending;
        let Outcome::Unknown {
            reason: UnknownReason::ConnectionClosed { closed, written },
            ..
        } = outcome
        else {
            panic!("{what}: {outcome:?}")
        };
        assert!(written, "{what}");
        assert_eq!(
            (closed.initiator, closed.code),
            (Initiator::Library, code),
            "{what}"
        );
        assert!(
            matches!(closed.cause, Some(CloseCause::Violation(_))),
            "{what}"
        );
        for error in [declared.unwrap_err(), opened.unwrap_err()] {
            assert_eq!(error.closed().unwrap().code, code, "{what}");
        }
        assert_eq!(
            counts.unwrap_err().not_acked().unwrap().unknown,
            1,
            "{what}"
        );
        assert!(returned.is_none(), "{what}");
        let ended = connection.closed().await;
        assert_eq!(
            (ended.initiator, ended.code),
            (Initiator::Library, code),
            "{what}"
        );
        while events.next().await.is_some() {}
        drop((peer, confirming, plain, returns, connection));
        no_task_left().await;
    }
}
