//! Contents: a method, its header, its bodies, and what is not one.

use amqp_codec::{ReplyCode, ShortStr, frame, queue};

use super::steps::BAD_CONTENT;
use crate::judge::check::Source::{Spec, Text};
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::connection::ASKS;
use crate::wire::shorthand;
use crate::wire::verify::{self, Codes};
use crate::{Check, Connection, Context, Failure, check, ensure_eq};

const CONTENT: &str = "4.2.6 Content Framing";
const HEADER: &str = "4.2.6.1 The Content Header";
const BODY: &str = "4.2.6.2 The Content Body";
const INCOMPLETE: &str =
    "a content that is incomplete or badly formed is an error of the connection: 505";
const GIVEN_UP: &str = "a method ends a content before its time: that is an error of the connection, 505, or the content is given up";
const REFUSED_OR_NOTHING: &str =
    "connection.close 505; or queue.declare-ok, and no message in the queue";

pub(super) fn checks() -> Vec<Check> {
    vec![
        check("content/header-without-method")
            .must(Text(CONTENT), INCOMPLETE)
            .sends("a content header without a method before it")
            .expects("connection.close 505")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.send_frame(frame::HEADER, 1, &header(4)).await?;
                refused(client, ReplyCode::UNEXPECTED_FRAME).await
            }),
        check("content/body-without-method")
            .must(Text(CONTENT), INCOMPLETE)
            .sends("a body without a method before it")
            .expects("connection.close 505")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.send_frame(frame::BODY, 1, b"body").await?;
                refused(client, ReplyCode::UNEXPECTED_FRAME).await
            }),
        check("content/body-without-header")
            .must(Text(CONTENT), INCOMPLETE)
            .sends("basic.publish, and a body without a header")
            .expects("connection.close 505")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = begin(cx).await?;
                client.send_frame(frame::BODY, 1, b"body").await?;
                refused(client, ReplyCode::UNEXPECTED_FRAME).await
            }),
        check("content/method-instead-of-header")
            .must(Text(CONTENT), GIVEN_UP)
            .sends("basic.publish, and queue.declare passive instead of a header")
            .expects(REFUSED_OR_NOTHING)
            .harm(Harm::Invalid)
            .run(async |cx| given_up(cx, None, b"").await),
        check("content/method-instead-of-body")
            .must(Text(CONTENT), GIVEN_UP)
            .sends("basic.publish and a header that announces 4 octets; queue.declare passive instead of a body")
            .expects(REFUSED_OR_NOTHING)
            .harm(Harm::Invalid)
            .run(async |cx| given_up(cx, Some(4), b"").await),
        check("content/method-amid-bodies")
            .must(Text(CONTENT), GIVEN_UP)
            .sends("basic.publish, a header that announces 8 octets, 4 of them, and queue.declare passive")
            .expects(REFUSED_OR_NOTHING)
            .harm(Harm::Invalid)
            .run(async |cx| given_up(cx, Some(8), b"half").await),
        check("content/header-twice")
            .must(Text(CONTENT), INCOMPLETE)
            .sends("basic.publish and its header twice")
            .expects("connection.close 505")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = begin(cx).await?;
                client.send_frame(frame::HEADER, 1, &header(4)).await?;
                client.send_frame(frame::HEADER, 1, &header(4)).await?;
                refused(client, ReplyCode::UNEXPECTED_FRAME).await
            }),
        check("content/header-of-another-class")
            .must(
                Text(HEADER),
                "a header whose class is not that of the method is an error: 501, or 505",
            )
            .sends("basic.publish, and a header of the queue class")
            .expects("connection.close 501 or 505")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut header = header(4);
                header[1] = 50;
                let mut client = begin(cx).await?;
                client.send_frame(frame::HEADER, 1, &header).await?;
                refused(client, [ReplyCode::FRAME_ERROR, ReplyCode::UNEXPECTED_FRAME]).await
            }),
        check("content/header-with-a-weight")
            .silent(
                Text(HEADER),
                "the weight in a header is unused and 0; what becomes of another one is not said",
            )
            .sends("basic.publish with a body, and a header with a weight of 1; basic.qos")
            .expects("basic.qos-ok, or an error; which one is observed")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut header = header(4);
                header[3] = 1;
                let mut client = begin(cx).await?;
                client.send_frame(frame::HEADER, 1, &header).await?;
                client.send_frame(frame::BODY, 1, b"body").await?;
                client.send(1, ASKS).await?;
                cx.observe_answer(&client.next_on(1).await)
            }),
        check("content/header-cut-short")
            .must(
                Spec("constant frame-error"),
                "a header that is too short for its fields is malformed: 501, 502, or 505 as any bad content",
            )
            .sends("basic.publish, and a header of 10 octets")
            .expects("connection.close 501, 502 or 505")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = begin(cx).await?;
                client.send_frame(frame::HEADER, 1, &header(4)[..10]).await?;
                refused(client, BAD_CONTENT).await
            }),
        check("content/body-larger-than-announced")
            .must(
                Text(BODY),
                "a body above the size that its header announced is an error: 501, or 505",
            )
            .sends("basic.publish, a header that announces 4 octets, a body of 8, and basic.qos")
            .expects("connection.close 501 or 505")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = begin(cx).await?;
                client.send_frame(frame::HEADER, 1, &header(4)).await?;
                client.send_frame(frame::BODY, 1, b"too much").await?;
                client.send(1, ASKS).await?;
                refused(client, [ReplyCode::FRAME_ERROR, ReplyCode::UNEXPECTED_FRAME]).await
            }),
        check("content/body-after-an-empty-one")
            .must(
                Text(BODY),
                "a body frame after a header that announces no body is an error: 501, or 505",
            )
            .sends("basic.publish, a header that announces 0 octets, and a body")
            .expects("connection.close 501 or 505")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = begin(cx).await?;
                client.send_frame(frame::HEADER, 1, &header(0)).await?;
                client.send_frame(frame::BODY, 1, b"body").await?;
                refused(client, [ReplyCode::FRAME_ERROR, ReplyCode::UNEXPECTED_FRAME]).await
            }),
        check("content/incomplete-at-the-end-is-none")
            .must(
                Text(CONTENT),
                "a content whose bodies did not all come when the connection ended was never published",
            )
            .sends("basic.publish and half of its body; then connection.close")
            .expects("an empty queue, seen from another connection")
            .harm(Harm::Messages)
            .run(async |cx| {
                let queue = cx.queue("empty");
                let mut observer = cx.open_channel().await?;
                observer.declare_shared_queue(1, &queue).await?;
                let mut client = cx.open_channel().await?;
                client.send(1, shorthand::publish(queue.clone())).await?;
                client.send_frame(frame::HEADER, 1, &header(8)).await?;
                client.send_frame(frame::BODY, 1, b"half").await?;
                // Its answer comes once the channels have come to an end.
                client.close().await?;
                let count = observer.message_count(1, &queue).await?;
                observer.ensure_messages("message count", count, 0)
            }),
        check("content/in-frames-of-one-octet")
            .must(
                Text(BODY),
                "a body is split into as many frames as its sender likes, and comes back the same",
            )
            .sends("a body of 100 octets in 100 frames; basic.get")
            .expects("the same 100 octets")
            .run(async |cx| {
                let body: Vec<u8> = (0..100).collect();
                let frames: Vec<&[u8]> = body.chunks(1).collect();
                comes_back(cx, &frames).await
            }),
        check("content/empty-frames-amid-bodies")
            .must(
                Text(BODY),
                "an empty frame adds nothing to a body",
            )
            .sends("a body in two frames with empty ones before and between them; basic.get")
            .expects("the same body")
            .run(async |cx| comes_back(cx, &[b"", b"first, ", b"", b"", b"second"]).await),
        check("content/empty-has-no-body-frame")
            .must(
                Text(CONTENT),
                "a content without a body is its method and its header",
            )
            .sends("an empty message each to the default, a direct and a fanout exchange; basic.get after each")
            .expects("basic.get-ok and a header that announces nothing; no body frame before the next answer")
            .harm(Harm::Messages)
            .changed(&[edition::EMPTY_BODY_TO_DIRECT, edition::EMPTY_BODY_TO_FANOUT])
            .run(async |cx| {
                let queue = cx.name("empty");
                let mut client = cx.open_channel().await?;
                client.declare_queue(1, &queue).await?;
                client.publish(1, "", &queue, "").await?;
                client.expect_get(1, &queue).await?;
                client.barrier(1).await?;
                for kind in ["direct", "fanout"] {
                    let exchange: ShortStr<'_> = cx.exchange(kind);
                    client.declare_exchange(1, &exchange, kind).await?;
                    client.bind_queue(1, &queue, &exchange, "key").await?;
                    client.publish(1, &exchange, "key", "").await?;
                    client.expect_kept_body(1, &queue, "").await?;
                }
                Ok(())
            }),
        check("content/of-two-channels-interleaved")
            .must(
                Text(CONTENT),
                "the frames of contents on different channels may be mixed",
            )
            .sends("two messages on two channels, their frames in turn; basic.get")
            .expects("both messages")
            .harm(Harm::Messages)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.open_channel(2).await?;
                let queues = [cx.name("one"), cx.name("two")];
                for (number, queue) in (1..).zip(&queues) {
                    client.declare_queue(number, queue).await?;
                    client.send(number, shorthand::publish(queue.clone())).await?;
                }
                for number in [2, 1] {
                    client.send_frame(frame::HEADER, number, &header(6)).await?;
                }
                for part in [b"abc", b"def"] {
                    client.send_frame(frame::BODY, 1, part).await?;
                    client.send_frame(frame::BODY, 2, &part.map(|it| it.to_ascii_uppercase())).await?;
                }
                for (number, body) in [(1, b"abcdef"), (2, b"ABCDEF")] {
                    let got = client.expect_get(number, &queues[usize::from(number) - 1]).await?;
                    client.ensure_unchanged("body", &&got.body[..], &&body[..])?;
                }
                Ok(())
            }),
        check("content/another-channel-works-meanwhile")
            .must(
                Text(CONTENT),
                "a content that is not complete holds up its channel, not the others",
            )
            .sends("basic.publish and a header on channel 1; queue.declare on channel 2; the body on channel 1")
            .expects("declare-ok at once, and the message in its queue")
            .run(async |cx| {
                let queue = cx.name("held-up");
                let mut client = cx.open_channel().await?;
                client.open_channel(2).await?;
                client.declare_queue(2, &queue).await?;
                client.send(1, shorthand::publish(queue.clone())).await?;
                client.send_frame(frame::HEADER, 1, &header(4)).await?;
                client.declare_queue(2, cx.name("meanwhile")).await?;
                client.send_frame(frame::BODY, 1, b"body").await?;
                client.expect_get(1, &queue).await.map(drop)
            }),
        check("content/heartbeats-amid-frames")
            .must(
                Text("4.2.7 Heartbeat Frames"),
                "heartbeats can be sent at any time, between the frames of a content too",
            )
            .sends("a heartbeat after the method, after the header and between the bodies; basic.get")
            .expects("the same body")
            .run(async |cx| {
                let queue = cx.name("heartbeats");
                let mut client = cx.open_channel().await?;
                client.declare_queue(1, &queue).await?;
                client.send(1, shorthand::publish(queue.clone())).await?;
                client.send_heartbeat().await?;
                client.send_frame(frame::HEADER, 1, &header(8)).await?;
                client.send_heartbeat().await?;
                client.send_frame(frame::BODY, 1, b"beat").await?;
                client.send_heartbeat().await?;
                client.send_frame(frame::BODY, 1, b"beat").await?;
                let got = client.expect_get(1, &queue).await?;
                ensure_eq("body", &&got.body[..], &&b"beatbeat"[..])
            }),
    ]
}

/// A content that is given up after so much of it: 505, or there was no publish.
async fn given_up(cx: &Context, announced: Option<u64>, body: &[u8]) -> Result<(), Failure> {
    let queue = cx.name("content");
    let mut client = cx.open_channel().await?;
    client.declare_queue(1, &queue).await?;
    client.send(1, shorthand::publish(queue.clone())).await?;
    if let Some(octets) = announced {
        client.send_frame(frame::HEADER, 1, &header(octets)).await?;
    }
    if !body.is_empty() {
        client.send_frame(frame::BODY, 1, body).await?;
    }
    let passive = shorthand::passive(queue.clone());
    client.send(1, passive).await?;
    let event = client.next_on(1).await;
    if event.typed::<queue::DeclareOk>().is_none() {
        let codes = ReplyCode::UNEXPECTED_FRAME.into();
        return verify::connection_error(&event, &codes).map(drop);
    }
    // The channel goes on.
    client.barrier(1).await?;
    let ready = client.message_count(1, &queue).await?;
    ensure_eq("messages ready", &ready, &0)
}

/// A header of the basic class, without properties, that announces so many octets of body.
fn header(octets: u64) -> [u8; 14] {
    let mut header = [0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    header[4..12].copy_from_slice(&octets.to_be_bytes());
    header
}

/// A channel on which basic.publish has been sent, without its content.
async fn begin(cx: &Context) -> Result<Connection, Failure> {
    let queue = cx.name("content");
    let mut client = cx.open_channel().await?;
    client.declare_queue(1, &queue).await?;
    client.send(1, shorthand::publish(queue)).await?;
    Ok(client)
}

async fn refused(mut client: Connection, codes: impl Into<Codes>) -> Result<(), Failure> {
    client.expect_connection_error_next(codes).await.map(drop)
}

/// A message whose body is sent in these frames must be got with all of them.
async fn comes_back(cx: &Context, frames: &[&[u8]]) -> Result<(), Failure> {
    let body = frames.concat();
    let queue = cx.name("bodies");
    let mut client = cx.open_channel().await?;
    client.declare_queue(1, &queue).await?;
    client.send(1, shorthand::publish(queue.clone())).await?;
    client
        .send_frame(frame::HEADER, 1, &header(body.len() as u64))
        .await?;
    for payload in frames {
        client.send_frame(frame::BODY, 1, payload).await?;
    }
    let got = client.expect_get(1, &queue).await?;
    ensure_eq("body", &got.body.to_vec(), &body)
}
