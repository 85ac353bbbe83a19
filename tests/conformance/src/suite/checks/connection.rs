//! The end of a connection, and what is not for it.

use std::time::Duration;

use amqp_codec::basic::{self, Properties};
use amqp_codec::{MethodFields, ReplyCode, ShortStr, channel, connection, exchange, queue, short};

use super::steps::ANY_HARD;
use crate::broker::context::STAND_IN_PASSWORD;
use crate::judge::check::Source::{Spec, Text};
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::{Check, Connection, Context, Event, Failure, check, ensure, ensure_eq};

pub(super) fn checks() -> Vec<Check> {
    vec![
        check("connection.close/answered")
            .must(
                Spec("connection.close"),
                "a close is answered by close-ok",
            )
            .sends("connection.close 200")
            .expects("connection.close-ok")
            .run(async |cx| cx.open().await?.close().await),
        check("connection.close/end-of-the-stream")
            .silent(
                Spec("connection.close-ok"),
                "after close-ok it is safe to close the socket; whether both sides do is not said",
            )
            .sends("connection.close 200; after close-ok the end of the stream")
            .expects("connection.close-ok; whether the broker ends its side too is observed")
            .run(async |cx| {
                let mut client = cx.open().await?;
                client.send(0, close(ReplyCode::REPLY_SUCCESS, "")?).await?;
                client.skip_to::<connection::CloseOk>(0).await?;
                client.half_close().await;
                let event = client.next_within(cx.scaled(Duration::from_secs(1))).await;
                cx.observe(match event.is_end() {
                    true => "the broker ends its side",
                    false => "the broker leaves its side open",
                });
                Ok(())
            }),
        check("connection.close/with-channels-open")
            .must(
                Spec("connection.close"),
                "closing a connection closes its channels too",
            )
            .sends("connection.close with three channels open")
            .expects("connection.close-ok")
            .run(async |cx| {
                let mut client = cx.open().await?;
                for number in 1..=3 {
                    client.open_channel(number).await?;
                }
                client.close().await
            }),
        check("connection.close/with-a-consumer-on-an-exclusive-queue")
            .must(
                Spec("connection.close"),
                "a connection can be closed while it consumes from its exclusive queue, and the server goes on",
            )
            .sends("queue.declare exclusive, basic.consume, connection.close")
            .expects("connection.close-ok, and a broker that serves others")
            .since(2)
            .run(async |cx| {
                let queue = cx.name("consumed");
                let mut client = cx.open_channel().await?;
                client.declare_queue(1, &queue).await?;
                client.consume(1, &queue, "only", true).await?;
                client.close().await
            }),
        check("connection.close/with-any-code-and-text")
            .must(
                Spec("connection.close.reply-code"),
                "why a client closes is its own affair: the close is answered",
            )
            .sends("connection.close 541 with a text of 255 octets, as provoked by basic.publish")
            .expects("connection.close-ok")
            .run(async |cx| {
                let mut client = cx.open().await?;
                let close = connection::Close {
                    class_id: 60,
                    method_id: 40,
                    ..close(ReplyCode::INTERNAL_ERROR, &"t".repeat(255))?
                };
                client.send(0, close).await?;
                expect_close_ok_next(&mut client).await
            }),
        check("connection.close/what-follows-is-ignored")
            .should(
                Spec("connection.close"),
                "after a close nothing counts any more",
            )
            .sends("connection.close, and in the same piece a declare and a publish to a missing exchange")
            .expects("connection.close-ok")
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.send(0, close(ReplyCode::REPLY_SUCCESS, "")?).await?;
                client.send(1, declare(cx.name("too-late"))).await?;
                client.publish(1, cx.name("missing"), "", "body").await?;
                expect_close_ok_next(&mut client).await
            }),
        check("connection.close/what-went-before-counts")
            .should(
                Text("4.7 Content Ordering Guarantees"),
                "a server takes what comes in its order: what was published before the close is in its queue",
            )
            .sends("100 times basic.publish and connection.close, without waiting; queue.declare passive on another connection")
            .expects("100 messages in the queue")
            .harm(Harm::Messages)
            .run(async |cx| {
                let mut observer = cx.open_channel().await?;
                let queue = cx.queue("flushed");
                observer.declare_shared_queue(1, &queue).await?;
                let mut client = cx.open_channel().await?;
                for _ in 0..100 {
                    client.publish(1, "", &queue, "body").await?;
                }
                client.close().await?;
                observer.expect_kept_count(1, &queue, 100).await
            }),
        check("connection.close/on-channel-1-refused")
            .must(
                Text("4.2.3 General Frame Format"),
                "a method of the connection class on another channel than 0 is an error: 503",
            )
            .sends("connection.close on channel 1")
            .expects("connection.close 503")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.send(1, close(ReplyCode::REPLY_SUCCESS, "")?).await?;
                client.expect_connection_error(ReplyCode::COMMAND_INVALID).await.map(drop)
            }),
        check("connection.close/names-the-method")
            .must(
                Spec("connection.close.class-id"),
                "a close that a method provoked names its class and method",
            )
            .sends("channel.open twice")
            .expects("connection.close with the class 20 and the method 10")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.send(1, channel::Open::default()).await?;
                let close = client.expect_connection_error(ReplyCode::CHANNEL_ERROR).await?;
                ensure_eq("class and method", &(close.class_id, close.method_id), &(20, 10))
            }),
        check("connection.close/gives-a-text")
            .should(
                Spec("connection.close.reply-text"),
                "a text says why, as an aid to resolving issues",
            )
            .sends("channel.open twice")
            .expects("connection.close with a text")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.send(1, channel::Open::default()).await?;
                let close = client.expect_connection_error(ReplyCode::CHANNEL_ERROR).await?;
                ensure(!close.reply_text.is_empty(), "a text", "no text")
            }),
        check("connection.close/nothing-counts-after-an-error")
            .must(
                Spec("connection.close rule stability"),
                "after its close the server discards all but close and close-ok",
            )
            .sends("channel.open twice; after the close a declare, a publish and a get; then close-ok")
            .expects("no answer to any of them")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.open_channel(2).await?;
                client.send(1, channel::Open::default()).await?;
                client.expect::<connection::Close<'static>>(0).await?;
                client.send(2, declare(cx.name("too-late"))).await?;
                client.publish(2, "", cx.name("too-late"), "body").await?;
                client.send(2, basic::Get::default()).await?;
                client.send(0, connection::CloseOk {}).await?;
                // Whoever has close-ok may end the stream.
                client.half_close().await;
                let event = client.next_within(cx.scaled(Duration::from_secs(1))).await;
                let answered = matches!(event, Event::Frame(_)) && !event.is_heartbeat();
                ensure(!answered, "no answer", event.found())
            }),
        check("connection.close/crossing-an-error")
            .must(
                Spec("connection.close rule stability"),
                "a close that crosses the server's own is answered by close-ok",
            )
            .sends("channel.open twice; after the server's close, connection.close")
            .expects("connection.close-ok")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.send(1, channel::Open::default()).await?;
                client.expect::<connection::Close<'static>>(0).await?;
                client.call::<connection::CloseOk>(0, close(ReplyCode::REPLY_SUCCESS, "")?).await
                    .map(drop)
            }),
        check("connection.close/error-leaves-other-connections-alone")
            .must(
                Text("4.8.1 Exceptions"),
                "an error closes the connection that it happens on, no other",
            )
            .sends("channel.open twice on one connection; a declare on another")
            .expects("connection.close 504 on one; queue.declare-ok on the other")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut other = cx.open_channel().await?;
                let mut client = cx.open_channel().await?;
                client.send(1, channel::Open::default()).await?;
                client.expect_connection_error(ReplyCode::CHANNEL_ERROR).await?;
                other.declare_queue(1, cx.name("alive")).await.map(drop)
            }),
        check("connection.close-ok/unsolicited-refused")
            .must(
                Spec("constant command-invalid"),
                OUT_OF_SEQUENCE,
            )
            .sends("connection.close-ok")
            .expects(ANY)
            .harm(Harm::Invalid)
            .run(async |cx| refused_on_0(cx, connection::CloseOk {}).await),
        check("connection/half-closed-stream-ends")
            .should(
                Text("2.2.4 The Connection Class"),
                "a client that ends its stream without a close has closed the connection",
            )
            .sends("the end of the stream, on an open connection")
            .expects("the end of the stream")
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.half_close().await;
                client.expect_end().await
            }),
        check("connection.start/from-client-refused")
            .must(
                Spec("constant command-invalid"),
                OUT_OF_SEQUENCE,
            )
            .sends("connection.start on an open connection")
            .expects(ANY)
            .harm(Harm::Invalid)
            .run(async |cx| refused_on_0(cx, connection::Start::default()).await),
        check("connection.start-ok/again-refused")
            .must(
                Spec("constant command-invalid"),
                OUT_OF_SEQUENCE,
            )
            .sends("connection.start-ok on an open connection")
            .expects(ANY)
            .harm(Harm::Invalid)
            .changed(&[edition::KEEPS_PASSWORD])
            .run(async |cx| {
                let login = cx.stand_in_login();
                let start_ok = connection::StartOk {
                    client_properties: login.client_properties,
                    mechanism: login.mechanism,
                    response: login.response,
                    locale: login.locale,
                };
                refused_on_0(cx, start_ok).await
            }),
        check("connection.tune-ok/again-refused")
            .must(
                Spec("constant command-invalid"),
                OUT_OF_SEQUENCE,
            )
            .sends("connection.tune-ok on an open connection")
            .expects(ANY)
            .harm(Harm::Invalid)
            .run(async |cx| {
                let tune_ok = connection::TuneOk { channel_max: 1, frame_max: 4096, heartbeat: 0 };
                refused_on_0(cx, tune_ok).await
            }),
        check("connection.secure-ok/unsolicited-refused")
            .must(
                Spec("constant command-invalid"),
                OUT_OF_SEQUENCE,
            )
            .sends("connection.secure-ok on an open connection")
            .expects(ANY)
            .harm(Harm::Invalid)
            .run(async |cx| refused_on_0(cx, connection::SecureOk::default()).await),
        check("queue.declare-ok/from-client-refused")
            .must(
                Spec("constant command-invalid"),
                OUT_OF_SEQUENCE,
            )
            .sends("queue.declare-ok on an open channel")
            .expects(ANY)
            .harm(Harm::Invalid)
            .run(async |cx| refused_on_1(cx, queue::DeclareOk::default()).await),
        check("exchange.declare-ok/from-client-refused")
            .must(
                Spec("constant command-invalid"),
                OUT_OF_SEQUENCE,
            )
            .sends("exchange.declare-ok on an open channel")
            .expects(ANY)
            .harm(Harm::Invalid)
            .run(async |cx| refused_on_1(cx, exchange::DeclareOk {}).await),
        check("basic.consume-ok/from-client-refused")
            .must(
                Spec("constant command-invalid"),
                OUT_OF_SEQUENCE,
            )
            .sends("basic.consume-ok on an open channel")
            .expects(ANY)
            .harm(Harm::Invalid)
            .run(async |cx| refused_on_1(cx, basic::ConsumeOk::default()).await),
        check("basic.deliver/from-client-refused")
            .must(
                Spec("constant command-invalid"),
                OUT_OF_SEQUENCE,
            )
            .sends("basic.deliver with a content on an open channel")
            .expects(ANY)
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                let deliver = basic::Deliver { consumer_tag: short!("c"), delivery_tag: 1, ..Default::default() };
                client.send_content(1, deliver, &Properties::EMPTY, b"body").await?;
                client.expect_connection_error(ANY_HARD).await.map(drop)
            }),
        check("connection.update-secret/answered")
            .rabbitmq(
                "OAuth 2.0 Authentication Backend",
                "a client may hand in a new secret on an open connection",
            )
            .sends("connection.update-secret with the secret guest")
            .expects("connection.update-secret-ok, and a connection that goes on; if the secret is not the user's, a refusal is observed")
            .changed(&[edition::KEEPS_PASSWORD])
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                let update = connection::UpdateSecret {
                    new_secret: STAND_IN_PASSWORD.into(),
                    reason: short!("test"),
                };
                let is_wrong: bool = cx.credentials().1 != STAND_IN_PASSWORD;
                let refusals: [&str; 2] = ["connection.close 403", "connection.close 530"];
                match client.call::<connection::UpdateSecretOk>(0, update).await {
                    Ok(_) => client.barrier(1).await,
                    Err(failure) if is_wrong && refusals.contains(&failure.found.as_str()) => {
                        cx.observe("a wrong secret is refused");
                        Ok(())
                    }
                    Err(failure) => Err(failure.refusal_is_unimplemented()),
                }
            }),
    ]
}

const OUT_OF_SEQUENCE: &str =
    "a method that a client does not send at that point is an error of the connection";
const ANY: &str = "connection.close with a code other than 541";

/// Close-ok, and nothing before it.
async fn expect_close_ok_next(client: &mut Connection) -> Result<(), Failure> {
    let event = client.next().await;
    if event.typed::<connection::CloseOk>().is_none() {
        return Err(Failure::unexpected("connection.close-ok", &event));
    }
    client.half_close().await;
    Ok(())
}

fn close(code: ReplyCode, text: &str) -> Result<connection::Close<'static>, Failure> {
    Ok(connection::Close {
        reply_code: code,
        reply_text: ShortStr::try_from(text.to_owned())?,
        ..Default::default()
    })
}

fn declare(queue: ShortStr<'static>) -> queue::Declare<'static> {
    queue::Declare {
        queue,
        exclusive: true,
        ..Default::default()
    }
}

async fn refused_on_0(cx: &Context, method: impl MethodFields) -> Result<(), Failure> {
    let mut client = cx.open().await?;
    client.send(0, method).await?;
    client.expect_connection_error(ANY_HARD).await.map(drop)
}

async fn refused_on_1(cx: &Context, method: impl MethodFields) -> Result<(), Failure> {
    let mut client = cx.open_channel().await?;
    client.send(1, method).await?;
    client.expect_connection_error(ANY_HARD).await.map(drop)
}
