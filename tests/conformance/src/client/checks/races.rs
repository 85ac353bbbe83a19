//! Frames that come early, late, twice or never. Several processes of RabbitMQ write to one socket,
//! so the beginnings and ends of its channels and consumers are less tidy than the specification.

use std::time::Instant;

use amqp_codec::{DecodedFrame, MethodId, ReplyCode, channel};

use crate::client::application::{Answer, Call, Offer, Seen, Told};
use crate::client::check::ClientCheck;
use crate::client::frames::method;
use crate::client::server::{Heard, Mode, Product, Settled};
use crate::client::steps::{
    Consumer, HEAD_START, MOMENT, QUEUE, channel_close, declared, large, message, on, on_queue,
};
use crate::client::{Session, Stop};
use crate::judge::check::Source::Spec;
use crate::judge::check::check;
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::event::SILENCE;
use crate::wire::failure::{ensure, ensure_eq};

const CHANNEL: &str = "rabbit_channel.erl";

pub(super) fn checks() -> Vec<ClientCheck> {
    [closed_channels(), crossing_closes(), consumers()]
        .into_iter()
        .flatten()
        .collect()
}

/// A client may keep its precautions for a server that says it is RabbitMQ.
fn as_rabbitmq(
    play: impl AsyncFn(&mut Session<'_>) -> Result<(), Stop>,
) -> impl AsyncFn(&mut Session<'_>) -> Result<(), Stop> {
    async move |s: &mut Session<'_>| {
        s.server.product = Product::RabbitMq;
        play(s).await
    }
}

fn closed_channels() -> Vec<ClientCheck> {
    vec![
        check("races/delivery-after-channel-close")
            .rabbitmq(CHANNEL, "a channel that the broker has closed still passes on the deliveries that were under way")
            .sends("channel.close 404 and a delivery, in one write; another delivery after the client's close-ok")
            .expects("close-ok and then nothing on that channel; another channel goes on")
            .harm(Harm::Valid)
            .since(4)
            .play(as_rabbitmq(delivery_after_channel_close)),
        check("races/delivery-before-open-ok")
            .rabbitmq(CHANNEL, "deliveries of a closed channel can arrive until the open-ok of the next channel with its number")
            .sends("channel.close 404; when the number is opened again, an old delivery before open-ok")
            .expects("the new channel neither gets nor settles it, and gets its own delivery with the same tag")
            .harm(Harm::Messages)
            .since(4)
            .play(as_rabbitmq(delivery_before_open_ok)),
        check("races/channel-close-within-a-publish")
            .rabbitmq("rabbit_reader.erl", "a close-ok between the frames of a message ends the connection with 505")
            .sends("channel.close 404, while it does not read up to 6 messages of 1,000,000 bytes")
            .expects("the rest of a message that has begun, close-ok, and then nothing on that channel; another channel goes on")
            .harm(Harm::Valid)
            .since(4)
            .changed(&[edition::IGNORES_FRAME_MAX])
            .play(as_rabbitmq(channel_close_within_a_publish)),
    ]
}

async fn delivery_after_channel_close(s: &mut Session<'_>) -> Result<(), Stop> {
    let consumer: Consumer = s.begin_consuming().await?;
    s.open("b", "plain").await?;
    let number: u16 = consumer.channel;
    s.send([vec![channel_close(number)], consumer.delivers(1, "late")].concat())
        .await?;
    s.comes_within(s.patience, number, MethodId::CHANNEL_CLOSE_OK)
        .await?;
    // A client may have opened the number again by itself.
    if s.server.mode(number) == Mode::Closed {
        s.send(consumer.delivers(2, "later")).await?;
    }
    only_the_channel_ends(s, number).await
}

async fn delivery_before_open_ok(s: &mut Session<'_>) -> Result<(), Stop> {
    s.server.tune.channel_max = 2;
    let old: Consumer = s.begin_consuming().await?;
    s.server
        .before_open_ok
        .insert(old.channel, old.delivers(1, "old"));
    s.close_channel(old.channel).await?;
    let later: &str = reopen(s, old.channel).await?;
    let new: Consumer = s.consume(later, QUEUE).await?;
    s.deliver(&new, &[1]).await?;
    s.round_trip(later).await?;
    let is_for_the_new =
        |seen: &Seen| matches!(seen, Seen::Delivery { channel, .. } if channel == later);
    ensure(
        !s.application.events.iter().any(is_for_the_new),
        "one delivery on the new channel",
        "the old one too",
    )?;
    Ok(ensure(
        s.server.settled.is_empty(),
        "no answer to the old delivery",
        "it is settled on the new channel",
    )?)
}

async fn channel_close_within_a_publish(s: &mut Session<'_>) -> Result<(), Stop> {
    s.begin("plain").await?;
    s.open("b", "plain").await?;
    let number: u16 = s.publish("a", "refused").await?.heard.channel;
    // More than the 4 MiB that Linux buffers for a socket, so that the client is left with a part.
    s.server.reads = false;
    let fields: serde_json::Value = message("a", large(1_000_000));
    for _ in 0..6 {
        let publish: Call = s.call("publish", fields.clone())?;
        if !s.ends_within(2 * HEAD_START, publish).await? {
            break;
        }
    }
    s.send([channel_close(number)]).await?;
    s.idle(MOMENT).await?;
    s.server.reads = true;
    s.until("an end of publish", |session| {
        (session.application.open_calls() == 0).then_some(())
    })
    .await?;
    s.comes_within(s.patience, number, MethodId::CHANNEL_CLOSE_OK)
        .await?;
    only_the_channel_ends(s, number).await
}

/// The channel `b` must work, and close-ok must be the last method of the channel with this number.
/// RabbitMQ answers a further one with 504.
async fn only_the_channel_ends(s: &mut Session<'_>, number: u16) -> Result<(), Stop> {
    s.idle(MOMENT).await?;
    s.round_trip("b").await?;
    let next: Option<MethodId> = s
        .server
        .heard
        .iter()
        .filter(|heard| heard.channel == number)
        .map(|heard| heard.method.id())
        .skip_while(|id| *id != MethodId::CHANNEL_CLOSE_OK)
        .nth(1);
    if let Some(id) = next {
        ensure(id == MethodId::CHANNEL_OPEN, "nothing after close-ok", id)?;
    }
    s.reply(number, MethodId::CHANNEL_CLOSE_OK).await.map(drop)
}

/// Opens channels until one has this number, which makes the server send what it has kept back.
async fn reopen(s: &mut Session<'_>, number: u16) -> Result<&'static str, Stop> {
    let later: Result<&str, Stop> = s.reopen(number, "plain").await;
    let was_opened: bool = s.server.before_open_ok.is_empty();
    ensure(
        !was_opened || !s.application.has_failed("open"),
        "open: ok",
        "open: error",
    )?;
    match later {
        // A client may wait until the number is safe to use.
        Err(Stop::Failed(failure)) if !was_opened && failure.found == SILENCE => Err(
            Stop::Unsupported("using the number of a channel again".to_owned()),
        ),
        later => later,
    }
}

fn crossing_closes() -> Vec<ClientCheck> {
    vec![
        check("races/closes-cross-without-close-ok")
            .rabbitmq(CHANNEL, "when closes cross, the client's close-ok can end the channel before the broker's is written")
            .sends("channel.close 404 after the client's; close-ok only if the client keeps back its own for 1 s")
            .expects("close-ok; the call ends within 8 s, and another channel goes on")
            .harm(Harm::Valid)
            .since(4)
            .play(as_rabbitmq(closes_cross_without_close_ok)),
        check("races/close-ok-before-open-ok")
            .must(Spec("channel.close, rule stability"), "when closes cross, the server's close-ok can meet a client that has not waited for it")
            .sends("channel.close 404 after the client's; close-ok only when the number is opened again, before open-ok")
            .expects("the client waits for close-ok, or the new channel works")
            .harm(Harm::Valid)
            .since(4)
            .play(close_ok_before_open_ok),
        check("races/close-during-a-refused-commit")
            .rabbitmq(CHANNEL, "a commit can fail after the client's close has freed the number, and a close-ok for that error ends the connection with 504")
            .sends("channel.close 406 for tx.commit, after the application has begun to close the channel")
            .expects("the client keeps back its close until then, or sends no close-ok; the commit fails, and another channel goes on")
            .harm(Harm::Valid)
            .since(4)
            .play(as_rabbitmq(close_during_a_refused_commit)),
    ]
}

async fn closes_cross_without_close_ok(s: &mut Session<'_>) -> Result<(), Stop> {
    s.begin("plain").await?;
    s.open("b", "plain").await?;
    let (close, number): (Call, u16) = s.cross_closes().await?;
    if !s
        .comes_within(HEAD_START, number, MethodId::CHANNEL_CLOSE_OK)
        .await?
    {
        s.send([method(number, channel::CloseOk {})]).await?;
    }
    let began = Instant::now();
    s.answer(close).await?;
    let is_soon: bool = began.elapsed() < s.patience.mul_f64(0.8);
    ensure(is_soon, "an end of close_channel", SILENCE)
        .map_err(|failure| failure.detail("it ended late"))?;
    only_the_channel_ends(s, number).await
}

async fn close_ok_before_open_ok(s: &mut Session<'_>) -> Result<(), Stop> {
    s.server.tune.channel_max = 2;
    s.begin("plain").await?;
    let (close, number): (Call, u16) = s.cross_closes().await?;
    let close_ok: DecodedFrame = method(number, channel::CloseOk {});
    s.server.before_open_ok.insert(number, vec![close_ok]);
    if s.ends_within(HEAD_START, close).await? {
        return reopen(s, number).await.map(drop);
    }
    if let Some(close_ok) = s.server.before_open_ok.remove(&number) {
        s.send(close_ok).await?;
    }
    s.answer(close).await.map(drop)
}

async fn close_during_a_refused_commit(s: &mut Session<'_>) -> Result<(), Stop> {
    s.require(Offer::ConcurrentCalls)?;
    s.begin("tx").await?;
    s.open("b", "plain").await?;
    let number: u16 = s.publish("a", "1").await?.heard.channel;
    let (commit, _): (Call, Heard) = s.unanswered("commit", on("a"), MethodId::TX_COMMIT).await?;
    s.server.held.push(MethodId::CHANNEL_CLOSE);
    let close: Call = s.call("close_channel", on("a"))?;
    let closes_cross: bool = s
        .comes_within(HEAD_START, number, MethodId::CHANNEL_CLOSE)
        .await?;
    s.server.held.pop();
    let refusal = channel::Close {
        class_id: MethodId::TX_COMMIT.class,
        method_id: MethodId::TX_COMMIT.method,
        ..channel::Close::new(
            ReplyCode::PRECONDITION_FAILED,
            "PRECONDITION_FAILED - partial tx completion",
        )
    };
    s.send([method(number, refusal)]).await?;
    if closes_cross {
        s.send([method(number, channel::CloseOk {})]).await?;
        ensure(
            !s.comes_within(HEAD_START, number, MethodId::CHANNEL_CLOSE_OK)
                .await?,
            "no close during the commit, or no close-ok",
            "channel.close and close-ok",
        )?;
    }
    s.expect(commit, Told::Error).await?;
    s.answer(close).await?;
    match closes_cross {
        true => s.round_trip("b").await.map(drop),
        false => only_the_channel_ends(s, number).await,
    }
}

fn consumers() -> Vec<ClientCheck> {
    vec![
        check("races/delivery-before-consume-ok")
            .rabbitmq(
                "rabbit_stream_queue.erl",
                "a stream can deliver to a new consumer before its consume-ok",
            )
            .sends("a delivery, consume-ok and another delivery, in one write")
            .expects("both messages, in that order")
            .harm(Harm::Messages)
            .since(4)
            .play(as_rabbitmq(delivery_before_consume_ok)),
        check("races/delivery-after-cancel-ok")
            .rabbitmq(
                CHANNEL,
                "while a classic queue is deleted, cancel-ok can overtake its deliveries",
            )
            .sends("cancel-ok and a delivery, in one write; another delivery when the call has ended")
            .expects(
                "the call succeeds and the channel goes on; the client may settle each message once",
            )
            .harm(Harm::Valid)
            .since(4)
            .play(as_rabbitmq(delivery_after_cancel_ok)),
        check("races/second-cancel-ok")
            .rabbitmq(
                "rabbit_quorum_queue.erl",
                "while a quorum queue is deleted, RabbitMQ 3.10 and 4.0 can answer a cancel twice",
            )
            .sends("cancel-ok; another one between the next declaration and its answer")
            .expects("the declaration gets its own answer, and the channel goes on")
            .harm(Harm::Valid)
            .since(4)
            .play(as_rabbitmq(second_cancel_ok)),
        check("races/cancels-cross")
            .rabbitmq(
                CHANNEL,
                "a cancel is answered even if the broker has just cancelled that consumer itself",
            )
            .sends("basic.cancel after the client's, and cancel-ok")
            .expects("the call ends, and the channel goes on")
            .harm(Harm::Valid)
            .since(4)
            .play(as_rabbitmq(cancels_cross)),
    ]
}

async fn delivery_before_consume_ok(s: &mut Session<'_>) -> Result<(), Stop> {
    s.begin("plain").await?;
    let (call, heard): (Call, Heard) = s
        .unanswered("consume", on_queue("a"), MethodId::BASIC_CONSUME)
        .await?;
    let consumer = Consumer::new("a", QUEUE, &heard)?;
    let mut frames: Vec<DecodedFrame> = consumer.delivers(1, "early");
    frames.push(consumer.consume_ok());
    frames.extend(consumer.delivers(2, "in time"));
    s.send(frames).await?;
    s.expect(call, Told::Ok).await?;
    s.delivery(&consumer, 1, "early").await?;
    s.delivery(&consumer, 2, "in time").await.map(drop)
}

async fn delivery_after_cancel_ok(s: &mut Session<'_>) -> Result<(), Stop> {
    let (consumer, cancel): (Consumer, Call) = cancelling(s).await?;
    s.send([vec![consumer.cancel_ok()], consumer.delivers(1, "late")].concat())
        .await?;
    s.expect(cancel, Told::Ok).await?;
    s.send(consumer.delivers(2, "later")).await?;
    s.idle(MOMENT).await?;
    s.round_trip("a").await?;
    let is_known = |(_, _, fate): &(u16, u64, Settled)| *fate != Settled::Unknown;
    Ok(ensure(
        s.server.settled.iter().all(is_known),
        "at most one answer to a delivery",
        "a tag that is not outstanding",
    )?)
}

async fn second_cancel_ok(s: &mut Session<'_>) -> Result<(), Stop> {
    let (consumer, cancel): (Consumer, Call) = cancelling(s).await?;
    s.send([consumer.cancel_ok()]).await?;
    s.expect(cancel, Told::Ok).await?;
    let (declare, heard): (Call, Heard) = s
        .unanswered("declare", on_queue("a"), MethodId::QUEUE_DECLARE)
        .await?;
    s.send([consumer.cancel_ok(), declared(heard.channel, 42)])
        .await?;
    let answer: Answer = s.expect(declare, Told::Ok).await?;
    ensure_eq("messages:", &answer.messages.unwrap_or_default(), &42)?;
    s.round_trip("a").await.map(drop)
}

async fn cancels_cross(s: &mut Session<'_>) -> Result<(), Stop> {
    let (consumer, cancel): (Consumer, Call) = cancelling(s).await?;
    s.require_capability("consumer_cancel_notify")?;
    s.send([consumer.cancel(), consumer.cancel_ok()]).await?;
    s.answer(cancel).await?;
    s.round_trip("a").await.map(drop)
}

/// A consumer, and a cancel that the server has not answered.
async fn cancelling(s: &mut Session<'_>) -> Result<(Consumer, Call), Stop> {
    let consumer: Consumer = s.begin_consuming().await?;
    let (cancel, _): (Call, Heard) = s
        .unanswered("cancel", on_queue("a"), MethodId::BASIC_CANCEL)
        .await?;
    Ok((consumer, cancel))
}
