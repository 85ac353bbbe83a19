//! The answers that a correct client seldom or never provokes, so that the seeds do not show them.

use std::time::Duration;

use amqp_broker::Version;
use amqp_client::DIRECT_REPLY_TO;
use amqp_client::codec::frame::{HEADER, OwnedFrame};
use amqp_client::codec::{Method, MethodId, ReplyCode, basic, channel};
use bytes::BytesMut;
use tokio::time::Instant;

use super::Races;
use super::channel::{Channel, Shared};
use super::command::Command;
use super::socket::next_frame;
use crate::journal::Journal;
use crate::random::Random;

/// `>` is what the client sends, `<` what the tidy broker sends, and a number is seconds that
/// pass. The second column is what the client receives.
#[test]
fn races_follow_rabbitmq() {
    for (script, expected) in [
        (">half-a-message <404 1 >close-ok", "close 505"),
        (">recover <recover-ok <deliver 1", "deliver recover-ok"),
        (
            "<failed-commit >close <close-ok >close-ok",
            "close close-ok 504",
        ),
        (
            "<failed-commit 1 >close <close-ok 1 >close-ok",
            "close close-ok",
        ),
        (
            "<timeout >close <close-ok 90 >close-ok",
            "close close-ok 504",
        ),
        (
            "<timeout 1 >close <close-ok 90 >close-ok 900",
            "close close-ok close",
        ),
        ("<404 >close <close-ok >close-ok 1", "close"),
        ("<404 >close <close-ok 1 >close-ok", "close close-ok"),
    ] {
        assert_eq!(play(script).0.join(" "), expected, "{script}");
    }
}

#[test]
fn the_ack_of_a_direct_reply_settles_the_next_delivery() {
    let (_, mut to_broker) = play(">consume-replies <deliver >ack");
    let last = std::iter::from_fn(|| next_frame(&mut to_broker)?.method()).last();
    assert!(matches!(last, Some(Method::BasicAck(ack)) if ack.delivery_tag == 2));
}

fn play(script: &str) -> (Vec<String>, BytesMut) {
    let mut random = Random::of(0, "script", 0);
    let mut shared = Shared {
        races: Races {
            rate: 1000,
            ..Races::draw(Version::V4_0, false, &mut random)
        },
        journal: Journal::new(0, false),
        connection: 0,
        random,
        to_client: BytesMut::new(),
        to_broker: BytesMut::new(),
    };
    let (mut channel, mut received) = (Channel::new(1), Vec::new());
    for step in script.split(' ') {
        let mut bytes = BytesMut::new();
        match step.parse().map(Duration::from_secs) {
            Ok(time) => channel.time_passes(Instant::now() + time, &mut shared),
            Err(_) => command(&step[1..]).encode(1, &mut bytes),
        }
        while let Some(frame) = next_frame(&mut bytes) {
            if step.starts_with('<') {
                channel.broker_sends(frame, &mut shared);
            } else if let Err((code, _)) = channel.client_sends(&frame, &mut shared) {
                received.push(code.0.to_string());
            }
        }
        while let Some(frame) = next_frame(&mut shared.to_client) {
            if let Some(id) = frame.as_raw().method_id() {
                received.push(id.to_string().split_once('.').unwrap().1.to_owned());
            }
        }
    }
    (received, shared.to_broker)
}

fn command(name: &str) -> Command {
    let close = |code: u16, cause: MethodId| {
        Command::new(channel::Close {
            reply_code: ReplyCode(code),
            class_id: cause.class,
            method_id: cause.method,
            ..Default::default()
        })
    };
    let with_header = |method: Method<'static>, size: u64| {
        let properties = b"\x20\0\0\0\0\x12\x0fx-stream-offsetb\0";
        let payload = [&[0, 60, 0, 0][..], &size.to_be_bytes(), properties].concat();
        let content = vec![OwnedFrame {
            kind: HEADER,
            channel: 1,
            payload: payload.into(),
        }];
        Command { method, content }
    };
    match name {
        "close" => close(200, MethodId::default()),
        "404" => close(404, MethodId::BASIC_PUBLISH),
        "failed-commit" => close(406, MethodId::TX_COMMIT),
        "timeout" => close(406, MethodId::default()),
        "close-ok" => Command::new(channel::CloseOk {}),
        "recover" => Command::new(basic::Recover::default()),
        "recover-ok" => Command::new(basic::RecoverOk {}),
        "half-a-message" => with_header(basic::Publish::default().into(), 10),
        "deliver" => with_header(
            basic::Deliver {
                delivery_tag: 1,
                ..Default::default()
            }
            .into(),
            0,
        ),
        "ack" => Command::new(basic::Ack {
            delivery_tag: 1,
            ..Default::default()
        }),
        "consume-replies" => Command::new(basic::Consume {
            queue: DIRECT_REPLY_TO,
            no_ack: true,
            ..Default::default()
        }),
        name => panic!("no such step: {name}"),
    }
}
