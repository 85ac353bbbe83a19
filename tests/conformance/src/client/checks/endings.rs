//! Closed channels and lost connections: whatever waits is ended, and never as a success.

use std::time::Instant;

use amqp_codec::{MethodId, ReplyCode, ShortStr, channel};
use serde_json::json;

use crate::client::application::{Call, Offer, Seen, Told};
use crate::client::check::{CONFIRMS, ClientCheck};
use crate::client::frames::{encode, method};
use crate::client::server::Mode;
use crate::client::steps::{
    ACKED, MOMENT, REFUSED, channel_close, connection_close, declared, large, message, on, on_queue,
};
use crate::client::{Session, Stop};
use crate::judge::check::Source::{RabbitMq, Spec, Text};
use crate::judge::check::{Builder, Source, check};
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::event::SILENCE;
use crate::wire::failure::{Failure, ensure};

const EXCEPTIONS: Source = Text("4.8.1 Exceptions");
const CLOSURE: Source = Text("4.5 Channel Closure");

pub(super) fn checks() -> Vec<ClientCheck> {
    [
        of_confirms(),
        of_calls(),
        of_consumers(),
        handshakes(),
        afterwards(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// A way for the server to end a channel.
#[derive(Clone, Copy)]
enum Ending {
    ChannelClose,
    ConnectionClose,
    Cut,
    Reset,
}

impl Ending {
    fn words(self) -> &'static str {
        match self {
            Self::ChannelClose => "channel.close 404",
            Self::ConnectionClose => "connection.close 320",
            Self::Cut => "the end of the TCP stream",
            Self::Reset => "a TCP reset",
        }
    }

    async fn happen(self, s: &mut Session<'_>, channel: u16) -> Result<(), Stop> {
        s.allow_for_timeouts();
        match self {
            Self::ChannelClose => s.send([channel_close(channel)]).await?,
            Self::ConnectionClose => s.send([connection_close()]).await?,
            Self::Cut => s.server.cut(),
            Self::Reset => s.server.reset(),
        }
        Ok(())
    }
}

fn of_confirms() -> Vec<ClientCheck> {
    let ends = |name: &'static str, ending: Ending| {
        check(name)
            .rabbitmq(
                CONFIRMS,
                "a publish whose channel ends before its confirm may be lost",
            )
            .sends(ending.words())
            .expects("each open publish ends, and none is acked")
            .harm(Harm::Messages)
            .play(async move |s| {
                s.begin("confirm").await?;
                s.require_an_end_of_confirms()?;
                let several = s
                    .application
                    .require(&[Offer::ConcurrentCalls, Offer::ConfirmEvents]);
                let (channel, publishes) = s.publishes(if several.is_ok() { 3 } else { 1 }).await?;
                ending.happen(s, channel).await?;
                s.outcomes(&publishes, &[REFUSED; 3]).await
            })
    };
    vec![
        ends("endings/channel-close-ends-confirms", Ending::ChannelClose),
        ends("endings/connection-close-ends-confirms", Ending::ConnectionClose),
        ends("endings/cut-ends-confirms", Ending::Cut),
        check("endings/ack-before-a-close-counts")
            .should(RabbitMq(CONFIRMS), "a message that was acked has arrived, whatever follows; calling it lost leads to a duplicate")
            .sends("ack 1 and connection.close, in one write")
            .expects("the publish is acked")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("confirm").await?;
                let publish = s.publish("a", "1").await?;
                s.send([publish.ack(), connection_close()]).await?;
                s.outcomes([&publish], &[ACKED]).await
            }),
    ]
}

fn of_calls() -> Vec<ClientCheck> {
    let ends = |name: &'static str, ending: Ending| {
        check(name)
            .must(
                EXCEPTIONS,
                "a request whose channel ends before its answer has failed",
            )
            .sends(ending.words())
            .expects("the open declaration ends with an error")
            .play(async move |s| {
                s.begin("plain").await?;
                let (call, heard) = s
                    .unanswered("declare", on_queue("a"), MethodId::QUEUE_DECLARE)
                    .await?;
                ending.happen(s, heard.channel).await?;
                s.expect(call, Told::Error).await.map(drop)
            })
    };
    let refused = async |s: &mut Session<'_>, reply_text: &[u8]| {
        s.begin("plain").await?;
        let (call, heard) = s
            .unanswered("declare", on_queue("a"), MethodId::QUEUE_DECLARE)
            .await?;
        let close = channel::Close {
            reply_code: ReplyCode::PRECONDITION_FAILED,
            reply_text: ShortStr::try_from(reply_text)
                .map_err(Failure::from)?
                .into_owned(),
            class_id: MethodId::QUEUE_DECLARE.class,
            method_id: MethodId::QUEUE_DECLARE.method,
        };
        s.send([method(heard.channel, close)]).await?;
        s.allow_for_timeouts();
        Ok::<_, Stop>((heard.channel, s.expect(call, Told::Error).await?))
    };
    vec![
        ends("endings/channel-close-ends-a-call", Ending::ChannelClose),
        ends(
            "endings/connection-close-ends-a-call",
            Ending::ConnectionClose,
        ),
        ends("endings/cut-ends-a-call", Ending::Cut),
        ends("endings/reset-ends-a-call", Ending::Reset),
        check("endings/cut-ends-a-call-at-once")
            .should(
                Spec("connection.close-ok"),
                "a client sees that its socket has ended, and need not leave a call to a timeout",
            )
            .sends("the end of the TCP stream")
            .expects("the open declaration ends within 8 s")
            .play(async |s| {
                s.begin("plain").await?;
                let (call, _) = s
                    .unanswered("declare", on_queue("a"), MethodId::QUEUE_DECLARE)
                    .await?;
                s.server.cut();
                let began = Instant::now();
                s.answer(call).await?;
                let is_soon = began.elapsed() < s.patience.mul_f64(0.8);
                Ok(ensure(is_soon, "an end of declare", SILENCE)
                    .map_err(|it| it.detail("it ended late"))?)
            }),
        check("endings/reason-reaches-the-call")
            .should(
                Spec("channel.close"),
                "the reply code and the text tell the application why its request failed",
            )
            .sends("channel.close 406 for queue.declare")
            .expects("an error with that code or that text")
            .play(async move |s| {
                let (_, answer) = refused(s, b"PRECONDITION_FAILED - inequivalent arg").await?;
                let text = answer.text.unwrap_or_default();
                if answer.code == Some(406)
                    || text.contains("406")
                    || text.contains("inequivalent arg")
                {
                    return Ok(());
                }
                Err(
                    Failure::new("an error with the reason", "an error without it")
                        .detail(text)
                        .into(),
                )
            }),
        check("endings/reply-text-that-is-not-utf-8")
            .rabbitmq(
                "Channels",
                "RabbitMQ 3.10 can cut a long reply text in the middle of a character",
            )
            .sends("channel.close 406 with such a text")
            .expects("the call fails, the client sends close-ok, and the connection goes on")
            .play(async move |s| {
                let (channel, _) = refused(s, b"PRECONDITION_FAILED - queue '\xe6\x97...").await?;
                s.open("b", "plain").await?;
                s.reply(channel, MethodId::CHANNEL_CLOSE_OK).await?;
                s.round_trip("b").await.map(drop)
            }),
    ]
}

fn of_consumers() -> Vec<ClientCheck> {
    let ends = |name: &'static str, ending: Ending| {
        check(name)
            .must(CLOSURE, "a consumer ends with its channel, and an application that is not told waits for ever")
            .sends(ending.words())
            .expects("the event `closed` or `cancelled`")
            .play(async move |s| {
                s.application.require(&[Offer::CloseEvents, Offer::CancelEvents])?;
                let consumer = s.begin_consuming().await?;
                ending.happen(s, consumer.channel).await?;
                let is_told = |it: &Seen| it.ends("a") || matches!(it, Seen::Cancelled { .. });
                let told = s.event("the event `closed` or `cancelled`", is_told).await;
                if matches!(told, Err(Stop::Failed(_))) {
                    s.require(Offer::CloseEvents)?;
                }
                told.map(drop)
            })
    };
    vec![
        ends("endings/channel-close-ends-a-consumer", Ending::ChannelClose),
        ends("endings/cut-ends-a-consumer", Ending::Cut),
        check("endings/cut-within-a-delivery")
            .must(Text("4.2.6 Content Framing"), "a message is complete only with as many bytes as its header announces")
            .sends("a delivery of 10,000 bytes without its last body frame, then the end of the TCP stream")
            .expects("no delivery, and the next call fails")
            .harm(Harm::Messages)
            .play(async |s| {
                let consumer = s.begin_consuming().await?;
                let frames = consumer.delivers(1, large(10_000));
                s.server.send_bytes(&encode(&frames[..frames.len() - 1])?).await?;
                Ending::Cut.happen(s, consumer.channel).await?;
                let call = s.call("declare", on_queue("a"))?;
                s.expect(call, Told::Error).await?;
                // A delivery can be reported by another task than the result.
                let delivered = s.watch(MOMENT, |it| consumer.take(&mut it.application.events)).await?;
                Ok(ensure(delivered.is_none(), "no delivery", "a part of the message")?)
            }),
    ]
}

fn handshakes() -> Vec<ClientCheck> {
    let crossing = |check: Builder| check.expects("close-ok, and the call ends");
    vec![
        check("endings/channel-close-ok")
            .must(Spec("channel.close-ok"), "channel.close is answered with close-ok")
            .sends("channel.close 404")
            .expects("channel.close-ok")
            .play(async |s| {
                s.begin("plain").await?;
                let channel = s.round_trip("a").await?;
                s.close_channel(channel).await
            }),
        check("endings/connection-close-ok")
            .must(Spec("connection.close-ok"), "connection.close is answered with close-ok")
            .sends("connection.close 320")
            .expects("connection.close-ok")
            .play(async |s| {
                s.begin("plain").await?;
                s.send([connection_close()]).await?;
                s.reply(0, MethodId::CONNECTION_CLOSE_OK).await.map(drop)
            }),
        crossing(check("endings/channel-closes-cross"))
            .must(Spec("channel.close, rule stability"), "a close that arrives after one's own close is answered with close-ok")
            .sends("channel.close after the client's, and close-ok after the client's close-ok or after 2 s")
            .changed(&[edition::ALLOWS_LATE_CLOSE_OK])
            .play(async |s| {
                s.begin("plain").await?;
                s.open("b", "plain").await?;
                let (call, number): (Call, u16) = s.cross_closes().await?;
                // A client may answer second: RabbitMQ can lose its close-ok if it answers first.
                s.comes_within(s.patience / 5, number, MethodId::CHANNEL_CLOSE_OK).await?;
                s.send([method(number, channel::CloseOk {})]).await?;
                s.reply(number, MethodId::CHANNEL_CLOSE_OK).await?;
                s.answer(call).await?;
                s.round_trip("b").await.map(drop)
            }),
        crossing(check("endings/connection-closes-cross"))
            .must(Spec("connection.close, rule stability"), "a close that arrives after one's own close is answered with close-ok")
            .sends("connection.close after the client's, and the end of the TCP stream after the client's close-ok")
            .play(async |s| {
                s.connect().await?;
                let (call, _) = s.unanswered("close", json!({}), MethodId::CONNECTION_CLOSE).await?;
                s.send([connection_close()]).await?;
                s.reply(0, MethodId::CONNECTION_CLOSE_OK).await?;
                s.answer(call).await.map(drop)
            }),
        check("endings/close-sends-what-was-published")
            .must(Spec("connection.close"), "a server discards what follows connection.close, so earlier publishes go before it")
            .sends("close-ok")
            .expects("20 messages of 5,000 bytes, published just before the call `close`, and then connection.close")
            .harm(Harm::Messages)
            .changed(&[edition::IGNORES_FRAME_MAX])
            .play(async |s| {
                s.begin("plain").await?;
                for _ in 0..20 {
                    s.ok("publish", message("a", large(5000))).await?;
                }
                let call = s.call("close", json!({}))?;
                let closes = |id: MethodId| [MethodId::CHANNEL_CLOSE, MethodId::CONNECTION_CLOSE].contains(&id);
                let published = s.until(MethodId::CONNECTION_CLOSE, |it| {
                    let ids = || it.server.heard.iter().map(|it| it.method.id());
                    ids().find(|id| *id == MethodId::CONNECTION_CLOSE)?;
                    Some(ids().take_while(|id| !closes(*id)).filter(|id| *id == MethodId::BASIC_PUBLISH).count())
                });
                ensure(published.await? == 20, "all messages before the close", "fewer")?;
                s.expect(call, Told::Ok).await.map(drop)
            }),
        check("endings/cut-ends-a-close")
            .must(Spec("connection.close-ok"), "a socket can end without close-ok")
            .sends("the end of the TCP stream after the client's connection.close")
            .expects("the call ends")
            .play(async |s| {
                s.connect().await?;
                let (call, _) = s.unanswered("close", json!({}), MethodId::CONNECTION_CLOSE).await?;
                Ending::Cut.happen(s, 0).await?;
                s.answer(call).await.map(drop)
            }),
        check("endings/delivery-during-a-close")
            .must(Spec("channel.close, rule stability"), "what the server sent before it saw a close still arrives, and is no error")
            .sends("a delivery between the client's channel.close and close-ok")
            .expects("the call succeeds, and another channel goes on")
            .play(async |s| {
                let consumer = s.begin_consuming().await?;
                s.open("b", "plain").await?;
                let (call, heard) = s.unanswered("close_channel", on("a"), MethodId::CHANNEL_CLOSE).await?;
                // A client may cancel its consumers first, and then nothing is under way.
                if s.server.take(|it| it.method.id() == MethodId::BASIC_CANCEL && !it.method.no_wait()).is_none() {
                    s.send(consumer.delivers(1, "late")).await?;
                }
                s.send([method(heard.channel, channel::CloseOk {})]).await?;
                s.expect(call, Told::Ok).await?;
                s.round_trip("b").await.map(drop)
            }),
    ]
}

fn afterwards() -> Vec<ClientCheck> {
    vec![
        check("endings/other-channels-go-on")
            .must(EXCEPTIONS, "an error of a channel ends that channel alone")
            .sends("channel.close 404 on one channel, between a declaration on another and its answer")
            .expects("the declaration succeeds")
            .play(async |s| {
                s.begin("plain").await?;
                s.open("b", "plain").await?;
                let channel = s.round_trip("a").await?;
                let (call, heard) = s.unanswered("declare", on_queue("b"), MethodId::QUEUE_DECLARE).await?;
                s.send([channel_close(channel), declared(heard.channel, 0)]).await?;
                s.expect(call, Told::Ok).await.map(drop)
            }),
        check("endings/call-on-a-closed-channel")
            .must(Spec("channel.close"), "a method on a closed channel would end the whole connection")
            .sends("channel.close 404")
            .expects("a later declaration on that channel fails and is not sent, or the client opens a channel for it")
            .play(async |s| {
                s.begin("plain").await?;
                s.open("b", "plain").await?;
                let channel = s.round_trip("a").await?;
                s.close_channel(channel).await?;
                let (call, sent) = s.attempt("declare", on_queue("a"), MethodId::QUEUE_DECLARE).await?;
                ensure(sent != Some(Mode::Closed), "nothing on the closed channel", MethodId::QUEUE_DECLARE)?;
                s.expect(call, if sent.is_some() { Told::Ok } else { Told::Error }).await.map(drop)
            }),
        check("endings/close-not-on-a-later-channel")
            .must(CLOSURE, "the number of a closed channel is free, and a later channel with that number is another one")
            .sends("channel.close 404")
            .expects("when the application closes the old channel too, the next one with its number goes on")
            .play(async |s| {
                s.server.tune.channel_max = 2;
                s.begin("plain").await?;
                let channel = s.round_trip("a").await?;
                s.close_channel(channel).await?;
                let later = s.reopen(channel, "plain").await?;
                if later == "a" {
                    return Err(Stop::Unsupported("leaving a closed channel closed".to_owned()));
                }
                let call = s.call("close_channel", on("a"))?;
                s.answer(call).await?;
                s.round_trip(later).await.map(drop)
            }),
        check("endings/publish-on-a-closed-connection")
            .should(
                Spec("connection.close"),
                "a message that is published after the close goes nowhere, which the client knows",
            )
            .sends("connection.close 320")
            .expects("a publish on a plain channel fails, once a declaration has")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("plain").await?;
                Ending::ConnectionClose.happen(s, 0).await?;
                let call = s.call("declare", on_queue("a"))?;
                s.expect(call, Told::Error).await?;
                s.idle(MOMENT).await?;
                let call = s.call("publish", message("a", "1"))?;
                s.expect(call, Told::Error).await.map(drop)
            }),
    ]
}
