//! Frames: their size, their order, and bytes that arrive in any pieces.

use amqp_codec::basic::Properties;
use amqp_codec::{DecodedFrame, Method, MethodId, ShortStr, table};
use serde_json::{Value, json};

use crate::client::application::{Offer, Told};
use crate::client::check::ClientCheck;
use crate::client::frames::{body, content, encode};
use crate::client::steps::{Consumer, is_whole, large, message, on_queue, with};
use crate::client::{Session, Stop};
use crate::judge::check::Source::{Spec, Text};
use crate::judge::check::{Builder, Source, check};
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::failure::{Failure, ensure};

const FORMAT: Source = Text("4.2.3 General Frame Format");
const CONTENT: Source = Text("4.2.6 Content Framing");
const FRAME_MAX: Source = Spec("connection.tune-ok.frame-max");

pub(super) fn checks() -> Vec<ClientCheck> {
    [sending(), receiving(), invalid()]
        .into_iter()
        .flatten()
        .collect()
}

/// The client must refuse this publish. The server fails the check by itself for a frame that is too large or invalid.
async fn refuses(s: &mut Session<'_>, fields: Value) -> Result<(), Stop> {
    let call = s.call("publish", fields)?;
    let told = s.answer(call).await?.result;
    // What was sent arrives before the next request. A client may also give up the channel.
    let next = s.call("declare", on_queue("a"))?;
    s.answer(next).await?;
    let sent = s
        .server
        .take(|it| it.method.id() == MethodId::BASIC_PUBLISH);
    ensure(sent.is_none(), "nothing sent", "a changed message")?;
    Ok(ensure(
        told == Told::Error,
        "publish: error",
        "publish: ok, and nothing sent",
    )?)
}

fn sending() -> Vec<ClientCheck> {
    vec![
        check("frames/frame-max-is-kept")
            .must(FRAME_MAX, "no frame is larger than the agreed frame_max, which counts its 8 bytes of framing")
            .sends("connection.tune with frame_max 8,192")
            .expects("bodies of 8,184, 8,185, 8,192 and 20,000 bytes arrive whole, in frames within that size")
            .play(async |s| {
                s.server.tune.frame_max = 8192;
                s.server.enforces_frame_max = true;
                s.begin("plain").await?;
                for size in [8184, 8185, 8192, 20_000] {
                    s.publish("a", large(size)).await?;
                }
                s.round_trip("a").await.map(drop)
            }),
        check("frames/empty-body")
            .must(CONTENT, "a content with an empty body ends with its header; RabbitMQ ends the connection for a body frame after it")
            .sends("nothing special")
            .expects("basic.publish and a content header, and no body frame")
            .play(async |s| {
                s.begin("plain").await?;
                s.publish("a", "").await?;
                s.round_trip("a").await.map(drop)
            }),
        check("frames/concurrent-publishes")
            .must(CONTENT, "nothing else on a channel comes between the frames of a content")
            .sends("connection.tune with frame_max 8,192")
            .expects("8 messages of 20,000 bytes that are published at once on one channel, beside a declaration, arrive whole")
            .changed(&[edition::IGNORES_FRAME_MAX, edition::COMPARES_BODY_SIZES])
            .play(async |s| {
                s.require(Offer::ConcurrentCalls)?;
                s.server.tune.frame_max = 8192;
                s.begin("plain").await?;
                let mut calls = Vec::new();
                for byte in 0..8 {
                    calls.push(s.call("publish", message("a", vec![byte; 20_000]))?);
                    if byte == 3 {
                        s.call("declare", on_queue("a"))?;
                    }
                }
                let mut bodies = Vec::new();
                for call in calls {
                    bodies.push(s.hear(call, MethodId::BASIC_PUBLISH).await?.body.to_vec());
                }
                // Concurrent publishes may come in any order.
                bodies.sort_unstable();
                let expected = "each message once, and whole";
                let is_unmixed = bodies.iter().zip(0..).all(|(body, own)| !body.is_empty() && body.iter().all(|byte| *byte == own));
                ensure(is_unmixed, expected, "mixed bodies")?;
                Ok(ensure(bodies.iter().all(|body| body.len() == 20_000), expected, "a changed message")?)
            }),
        check("frames/header-too-large")
            .must(FRAME_MAX, "a content header cannot be split, so one that exceeds frame_max cannot be sent")
            .sends("connection.tune with frame_max 8,192")
            .expects("a publish with 20,000 bytes of headers fails, and no part of it is sent")
            .play(async |s| {
                s.server.tune.frame_max = 8192;
                s.server.enforces_frame_max = true;
                s.begin("plain").await?;
                let size = (s.server.tuned.frame_max as usize).clamp(8192, 200_000) + 11_808;
                refuses(s, with(message("a", "1"), "headers", json!({"large": "x".repeat(size)}))).await
            }),
        check("frames/long-routing-key")
            .must(Text("4.2.5.3 Strings"), "a short string has at most 255 bytes, however many characters they are")
            .sends("nothing special")
            .expects("a routing key of 255 bytes is sent; a publish with 150 characters in 300 bytes fails, and is not sent")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("plain").await?;
                let key = "é".repeat(127) + "k";
                let publish = s.publish_with("a", with(message("a", "1"), "routing_key", key.as_str())).await?;
                let is_same = matches!(&publish.heard.method, Method::BasicPublish(it) if it.routing_key.as_bytes() == key.as_bytes());
                ensure(is_same, "the routing key of 255 bytes", "another routing key")?;
                refuses(s, with(message("a", "2"), "routing_key", "é".repeat(150))).await
            }),
    ]
}

/// The server sends a delivery of this size in these frames, and the application must get it whole.
fn received(
    check: Builder,
    size: usize,
    reframe: fn(&Consumer, &[u8]) -> Vec<DecodedFrame>,
) -> ClientCheck {
    check.expects("the message, whole").play(async move |s| {
        let consumer = s.begin_consuming().await?;
        s.send(reframe(&consumer, &large(size))).await?;
        s.delivery(&consumer, 1, large(size)).await.map(drop)
    })
}

/// The method and the header of a delivery, and then these pieces of its body.
fn in_pieces<'a>(
    consumer: &Consumer,
    pieces: impl IntoIterator<Item = &'a [u8]> + Clone,
) -> Vec<DecodedFrame> {
    let mut frames = consumer.delivers(1, pieces.clone().into_iter().collect::<Vec<_>>().concat());
    frames.truncate(2);
    frames.extend(
        pieces
            .into_iter()
            .map(|piece| body(consumer.channel, piece)),
    );
    frames
}

fn receiving() -> Vec<ClientCheck> {
    vec![
        check("frames/byte-by-byte")
            .must(FORMAT, "TCP can split frames anywhere")
            .sends(
                "the frames of the handshake in pieces; then the answers and a delivery with each byte in a write of its own",
            )
            .expects("the calls succeed, and the message arrives whole")
            .play(async |s| {
                s.server.trickles = true;
                s.patience *= 2;
                let consumer = s.begin_consuming().await?;
                s.deliver(&consumer, &[1]).await
            }),
        received(
            check("frames/uneven-body-frames")
                .must(CONTENT, "a sender can split a body wherever it likes")
                .sends("a body in frames of 1, 4,000, 2 and 997 bytes"),
            5000,
            |consumer, bytes| {
                in_pieces(
                    consumer,
                    [
                        &bytes[..1],
                        &bytes[1..4001],
                        &bytes[4001..4003],
                        &bytes[4003..],
                    ],
                )
            },
        ),
        received(
            check("frames/heartbeat-within-a-content")
                .must(
                    Text("4.2.7 Heartbeat Frames"),
                    "a heartbeat is on channel 0, so it can come between the frames of a content",
                )
                .sends("a delivery with a heartbeat after each frame"),
            10_000,
            |consumer, bytes| {
                let frames = consumer.delivers(1, bytes).into_iter();
                frames
                    .flat_map(|frame| [frame, DecodedFrame::Heartbeat])
                    .collect()
            },
        ),
        check("frames/largest-body-frames")
            .must(
                FRAME_MAX,
                "a peer accepts frames up to the agreed frame_max",
            )
            .sends("a body of 135,000 bytes whose first frame has exactly that size")
            .expects("the message, whole")
            .play(async |s| {
                let (consumer, bytes) = (s.begin_consuming().await?, large(135_000));
                let agreed = Some(s.server.tuned.frame_max)
                    .filter(|it| *it > 0)
                    .unwrap_or(u32::MAX);
                let size = agreed.clamp(4096, s.server.tune.frame_max) as usize - 8;
                s.send(in_pieces(&consumer, bytes.chunks(size))).await?;
                s.delivery(&consumer, 1, bytes).await.map(drop)
            }),
        check("frames/header-above-frame-max")
            .rabbitmq(
                "AMQP 0-9-1 Errata",
                "RabbitMQ delivers a message whose header is larger than the consumer's frame_max",
            )
            .sends("connection.tune with frame_max 8,192; a delivery with 20,000 bytes of headers")
            .expects("the message, whole; or the next call fails")
            .play(async |s| {
                s.server.tune.frame_max = 8192;
                let consumer = s.begin_consuming().await?;
                let properties = Properties {
                    headers: Some(table! {"large" => "x".repeat(20_000)}.into()),
                    message_id: Some(ShortStr::from_static("after")),
                    ..Properties::EMPTY
                };
                s.send(content(
                    consumer.channel,
                    consumer.deliver(1),
                    properties,
                    b"body",
                ))
                .await?;
                let next = s.call("declare", on_queue("a"))?;
                if s.answer(next).await?.result == Told::Error {
                    return Ok(());
                }
                let message = s
                    .until("a delivery", |it| consumer.take(&mut it.application.events))
                    .await?;
                Ok(is_whole(&message, 1, b"body")?)
            }),
    ]
}

fn invalid() -> Vec<ClientCheck> {
    let observe = |check: Builder, bytes: fn(&Consumer) -> Result<Vec<u8>, Failure>| {
        check.expects("anything").play(async move |s| {
            let consumer = s.begin_consuming().await?;
            s.server.send_bytes(&bytes(&consumer)?).await?;
            s.observe_the_channel().await
        })
    };
    vec![
        observe(
            check("frames/wrong-frame-end")
                .harm(Harm::Invalid)
                .silent(FORMAT, "no server ends a frame with another byte than 0xCE")
                .sends("a heartbeat that ends with 0x00"),
            |_| Ok(b"\x08\0\0\0\0\0\0\0".to_vec()),
        ),
        observe(
            check("frames/unknown-frame-type")
                .harm(Harm::Invalid)
                .silent(
                    FORMAT,
                    "no server sends a frame of a type that the specification lacks",
                )
                .sends("an empty frame of type 9"),
            |_| Ok(b"\x09\0\0\0\0\0\0\xce".to_vec()),
        ),
        observe(
            check("frames/body-longer-than-announced")
                .harm(Harm::Invalid)
                .silent(
                    CONTENT,
                    "no server sends more of a body than its header announces",
                )
                .sends("a header for 4 bytes, and a body frame of 8"),
            |consumer| {
                encode(
                    &[
                        &consumer.delivers(1, "four")[..2],
                        &[body(consumer.channel, b"and more")],
                    ]
                    .concat(),
                )
            },
        ),
        observe(
            check("frames/body-frame-for-an-empty-body")
                .harm(Harm::Invalid)
                .silent(
                    CONTENT,
                    "an empty body has no body frame; RobustMQ 0.4.11 sends an empty one",
                )
                .sends("a header for 0 bytes, and an empty body frame"),
            |consumer| encode(&in_pieces(consumer, [&b""[..]])),
        ),
    ]
}
