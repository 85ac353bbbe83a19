//! Mandatory publishes: the application learns of each message that comes back, and of no other.

use amqp_codec::{MethodId, table};
use serde_json::json;

use crate::client::application::{Call, Offer, Seen, Told};
use crate::client::check::{CONFIRMS, ClientCheck};
use crate::client::steps::{
    ACKED, HEAD_START, MOMENT, Publish, REFUSED, ack, large, message, nack, with,
};
use crate::client::{Session, Stop};
use crate::judge::check::Source::{RabbitMq, Spec};
use crate::judge::check::{Builder, check};
use crate::judge::edition;
use crate::judge::harm::Harm;

const RETURNED: &[Told] = &[Told::Returned];

pub(super) fn checks() -> Vec<ClientCheck> {
    [one_message(), which_message()]
        .into_iter()
        .flatten()
        .collect()
}

async fn begin(s: &mut Session<'_>) -> Result<(), Stop> {
    s.application
        .require(&[Offer::ReturnOutcomes, Offer::ReturnEvents])?;
    s.begin("confirm").await
}

/// The application must learn of the return: by the outcome if the client ties returns to publishes, else by an event.
async fn learns(s: &mut Session<'_>, publish: &Publish) -> Result<(), Stop> {
    match s.application.offers(Offer::ReturnOutcomes) {
        true => s.outcomes([publish], &[RETURNED]).await,
        false => s.return_event(publish).await,
    }
}

fn returned_and_acked(check: Builder, size: usize) -> ClientCheck {
    let check = check.expects("the outcome `returned`, or the message as an event");
    check.play(async move |s| {
        begin(s).await?;
        let publish = s.mandatory("a", large(size)).await?;
        s.send(publish.returned([publish.ack()])).await?;
        learns(s, &publish).await
    })
}

fn one_message() -> Vec<ClientCheck> {
    vec![
        returned_and_acked(
            check("returns/return-then-ack")
                .harm(Harm::Messages)
                .rabbitmq(CONFIRMS, "an unroutable mandatory message is returned and then acked, so the ack alone is no success")
                .sends("basic.return, ack 1"),
            10,
        ),
        returned_and_acked(
            check("returns/empty-body")
                .harm(Harm::Messages)
                .must(Spec("basic.return"), "a returned message with an empty body has no body frame")
                .sends("basic.return and a content header, ack 1"),
            0,
        ),
        returned_and_acked(
            check("returns/large-body")
                .harm(Harm::Messages)
                .changed(&[edition::IGNORES_FRAME_MAX])
                .must(Spec("basic.return"), "a returned message can have many body frames")
                .sends("basic.return with 20,000 bytes in 5 frames, ack 1"),
            20_000,
        ),
        check("returns/added-header")
            .rabbitmq("Message Interceptors", "a broker can add headers to a message before it returns it")
            .sends("basic.return with the added header `timestamp_in_ms`, ack 1")
            .expects("the outcome `returned`, or the message as an event")
            .harm(Harm::Messages)
            .play(async |s| {
                begin(s).await?;
                let fields = with(with(message("a", "1"), "mandatory", true), "headers", json!({"colour": "red"}));
                let mut publish = s.publish_with("a", fields).await?;
                let sent = publish.heard.properties.headers.take().unwrap_or_default();
                let added = table! {"timestamp_in_ms" => 1_700_000_000_000_i64};
                let headers = [sent.as_bytes(), added.as_bytes()].concat();
                publish.heard.properties.headers = Some(amqp_codec::RawTable::from_bytes(&headers).into_owned());
                s.send(publish.returned([publish.ack()])).await?;
                learns(s, &publish).await
            }),
        check("returns/return-then-nack")
            .must(Spec("basic.return"), "a returned message is no success whichever confirm follows; LavinMQ nacks it if a queue is full")
            .sends("basic.return, nack 1; then ack 2 for the next publish")
            .expects("1 is returned or nacked, and 2 is acked")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("confirm").await?;
                let first = s.mandatory("a", "1").await?;
                s.send(first.returned([first.nack()])).await?;
                s.told(first.call, "publish 1", &[Told::Returned, Told::Nacked, Told::Error]).await?;
                let second = s.mandatory("a", "2").await?;
                s.send([second.ack()]).await?;
                s.told(second.call, "publish 2", ACKED).await
            }),
        check("returns/pause-before-the-ack")
            .rabbitmq(CONFIRMS, "the ack of a returned message can take its time, and says nothing about the next publish")
            .sends("basic.return; a pause, in which the application publishes again if its call has ended; ack 1, nack 2")
            .expects("2 is nacked, or an error")
            .harm(Harm::Messages)
            .since(5)
            .play(pause_before_the_ack),
        check("returns/without-confirms")
            .must(Spec("basic.return"), "a mandatory message that cannot be routed comes back on a channel without confirms too")
            .sends("basic.return")
            .expects("the message as an event")
            .harm(Harm::Messages)
            .play(async |s| {
                s.require(Offer::ReturnEvents)?;
                s.begin("plain").await?;
                let publish = s.mandatory("a", "1").await?;
                s.send(publish.returned([])).await?;
                s.return_event(&publish).await
            }),
        check("returns/ack-then-return")
            .silent(RabbitMq(CONFIRMS), "the return belongs before the ack; RobustMQ 0.4.11 sends it after")
            .sends("ack 1, basic.return")
            .expects("anything")
            .harm(Harm::Messages)
            .play(async |s| {
                begin(s).await?;
                let publish = s.mandatory("a", "1").await?;
                s.send([vec![publish.ack()], publish.returned([])].concat()).await?;
                let told = s.until("an outcome", |it| it.application.outcome(publish.call)).await?;
                let is_returned = |it: &mut Session<'_>| it.application.events.iter().find(|it| matches!(it, Seen::Return { .. })).map(drop);
                let event = s.watch(MOMENT, is_returned).await?.map(|()| ", with the return as an event");
                s.observed = Some(format!("the publish is {told}{}", event.unwrap_or_default()));
                Ok(())
            }),
    ]
}

async fn pause_before_the_ack(s: &mut Session<'_>) -> Result<(), Stop> {
    s.begin("confirm").await?;
    let first: Publish = s.mandatory("a", "1").await?;
    let channel: u16 = first.heard.channel;
    s.send(first.returned([])).await?;
    let second: Call;
    if s.ends_within(HEAD_START, first.call).await? {
        second = s.call("publish", message("a", "2"))?;
        // The client may hold this message until the ack has come.
        s.comes_within(HEAD_START, channel, MethodId::BASIC_PUBLISH)
            .await?;
        s.send([first.ack()]).await?;
    } else {
        s.send([first.ack()]).await?;
        s.answer(first.call).await?;
        second = s.call("publish", message("a", "2"))?;
    }
    s.published(second).await?;
    s.send([nack(channel, 2, false)]).await?;
    s.told(second, "publish 2", REFUSED).await
}

/// These are for clients that tie a return to its publish.
fn which_message() -> Vec<ClientCheck> {
    let begin = async |s: &mut Session<'_>| {
        s.require(Offer::ReturnOutcomes)?;
        s.begin("confirm").await
    };
    vec![
        check("returns/next-publish-is-acked")
            .rabbitmq(CONFIRMS, "a return is about one publish")
            .sends("basic.return, ack 1; then ack 2 for an equal message")
            .expects("1 is returned, and 2 is acked")
            .harm(Harm::Messages)
            .play(async move |s| {
                begin(s).await?;
                let first = s.mandatory("a", "equal").await?;
                s.send(first.returned([first.ack()])).await?;
                s.told(first.call, "publish 1", RETURNED).await?;
                let second = s.mandatory("a", "equal").await?;
                s.send([second.ack()]).await?;
                s.told(second.call, "publish 2", ACKED).await
            }),
        check("returns/second-of-two-equal")
            .rabbitmq(CONFIRMS, "a return comes before the ack of its message, so it is not about one that is acked already")
            .sends("for two equal messages: ack 1, basic.return, ack 2")
            .expects("1 is acked, and 2 is returned")
            .harm(Harm::Messages)
            .play(async move |s| {
                begin(s).await?;
                let (first, second) = (s.mandatory("a", "equal").await?, s.mandatory("a", "equal").await?);
                s.send([vec![first.ack()], second.returned([second.ack()])].concat()).await?;
                s.outcomes([&first, &second], &[ACKED, RETURNED]).await
            }),
        check("returns/before-an-earlier-ack")
            .rabbitmq(CONFIRMS, "an unroutable message is returned and acked at once, while an earlier one waits for its queue")
            .sends("for two different messages: basic.return of the second, ack 2, ack 1")
            .expects("1 is acked, and 2 is returned")
            .harm(Harm::Messages)
            .play(async move |s| {
                begin(s).await?;
                let (first, second) = (s.mandatory("a", "1").await?, s.mandatory("a", "2").await?);
                s.send(second.returned([second.ack(), first.ack()])).await?;
                s.outcomes([&first, &second], &[ACKED, RETURNED]).await
            }),
        check("returns/equal-message-ids")
            .rabbitmq(CONFIRMS, "a message id is the application's, and need not be unique")
            .sends("for two different messages with one id: basic.return of the first, ack 1, ack 2")
            .expects("1 is returned, and 2 is acked")
            .harm(Harm::Messages)
            .play(async move |s| {
                begin(s).await?;
                let fields = |body: &str| with(with(message("a", body), "mandatory", true), "message_id", "order-1");
                let (first, second) = (s.publish_with("a", fields("1")).await?, s.publish_with("a", fields("2")).await?);
                s.send(first.returned([first.ack(), second.ack()])).await?;
                s.outcomes([&first, &second], &[RETURNED, ACKED]).await
            }),
        check("returns/another-ack-in-between")
            .rabbitmq(CONFIRMS, "under load, the ack of another publish can stand between a return and its own ack")
            .sends("for two different messages: basic.return of the second, ack 1, ack 2")
            .expects("1 is acked, and 2 is returned")
            .harm(Harm::Messages)
            .play(async move |s| {
                begin(s).await?;
                let (first, second) = (s.mandatory("a", "1").await?, s.mandatory("a", "2").await?);
                s.send(second.returned([first.ack(), second.ack()])).await?;
                s.outcomes([&first, &second], &[ACKED, RETURNED]).await
            }),
        check("returns/under-a-multiple-ack")
            .rabbitmq(CONFIRMS, "an ack with `multiple` can cover a returned message and routed ones")
            .sends("for three different messages: basic.return of the third, ack 3 multiple")
            .expects("1 and 2 are acked, and 3 is returned")
            .harm(Harm::Messages)
            .play(async move |s| {
                begin(s).await?;
                let (first, second) = (s.mandatory("a", "1").await?, s.mandatory("a", "2").await?);
                let third = s.mandatory("a", "3").await?;
                s.send(third.returned([ack(third.heard.channel, 3, true)])).await?;
                s.outcomes([&first, &second, &third], &[ACKED, ACKED, RETURNED]).await
            }),
        check("returns/on-its-own-channel")
            .must(Spec("basic.return"), "a message comes back on the channel on which it was published")
            .sends("for equal messages on two channels: basic.return on the second, ack 1 on the first, ack 1 on the second")
            .expects("the first is acked, and the second is returned")
            .harm(Harm::Messages)
            .play(async move |s| {
                begin(s).await?;
                s.open("b", "confirm").await?;
                let (first, second) = (s.mandatory("a", "equal").await?, s.mandatory("b", "equal").await?);
                s.send(second.returned([first.ack(), second.ack()])).await?;
                s.outcomes([&first, &second], &[ACKED, RETURNED]).await
            }),
    ]
}
