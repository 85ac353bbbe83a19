//! Publisher confirms: each publish is told its own outcome.

use amqp_codec::{DecodedFrame, MethodId, basic};

use crate::client::Stop;
use crate::client::application::{Offer, Told};
use crate::client::check::{CONFIRMS, ClientCheck};
use crate::client::frames::method;
use crate::client::steps::{ACKED, REFUSED, ack, declared, message, nack, on_queue, with};
use crate::judge::check::{Builder, Source, check};
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::event::SILENCE;

pub(super) fn checks() -> Vec<ClientCheck> {
    [sequences(), numbers(), invalid()]
        .into_iter()
        .flatten()
        .collect()
}

/// A publish for each outcome, then the confirms in one write.
fn sequence(
    check: Builder,
    confirms: fn(u16) -> Vec<DecodedFrame>,
    outcomes: &'static [&[Told]],
) -> ClientCheck {
    check.play(async move |s| {
        s.begin("confirm").await?;
        let (channel, publishes) = s.publishes(outcomes.len()).await?;
        s.send(confirms(channel)).await?;
        s.outcomes(&publishes, outcomes).await
    })
}

fn sequences() -> Vec<ClientCheck> {
    vec![
        sequence(
            check("confirms/ack")
                .harm(Harm::Messages)
                .rabbitmq(CONFIRMS, "basic.ack tells the publisher that the broker has taken the message")
                .sends("ack 1")
                .expects("acked"),
            |on| vec![ack(on, 1, false)],
            &[ACKED],
        ),
        sequence(
            check("confirms/nack")
                .harm(Harm::Messages)
                .rabbitmq(CONFIRMS, "a publish is no success before its confirm, and basic.nack is a failure")
                .sends("nack 1")
                .expects("nacked, or an error"),
            |on| vec![nack(on, 1, false)],
            &[REFUSED],
        ),
        sequence(
            check("confirms/multiple-ack")
                .harm(Harm::Messages)
                .rabbitmq(CONFIRMS, "an ack with `multiple` covers its number and the lower ones, and no higher one")
                .sends("ack 3 multiple, nack 4")
                .expects("1 to 3 are acked, and 4 is not"),
            |on| vec![ack(on, 3, true), nack(on, 4, false)],
            &[ACKED, ACKED, ACKED, REFUSED],
        ),
        sequence(
            check("confirms/multiple-nack")
                .harm(Harm::Messages)
                .rabbitmq(CONFIRMS, "a nack with `multiple` covers its number and the lower ones, and no higher one")
                .sends("nack 3 multiple, ack 4")
                .expects("only 4 is acked"),
            |on| vec![nack(on, 3, true), ack(on, 4, false)],
            &[REFUSED, REFUSED, REFUSED, ACKED],
        ),
        sequence(
            check("confirms/out-of-order")
                .harm(Harm::Messages)
                .rabbitmq(CONFIRMS, "confirms can come in another order than the publishes")
                .sends("ack 3, nack 1, ack 2")
                .expects("2 and 3 are acked, and 1 is not"),
            |on| vec![ack(on, 3, false), nack(on, 1, false), ack(on, 2, false)],
            &[REFUSED, ACKED, ACKED],
        ),
        sequence(
            check("confirms/nack-then-multiple-ack")
                .harm(Harm::Messages)
                .rabbitmq(CONFIRMS, "a publish is confirmed once: a later ack with `multiple` does not undo a nack")
                .sends("nack 2, ack 3 multiple")
                .expects("1 and 3 are acked, and 2 is not"),
            |on| vec![nack(on, 2, false), ack(on, 3, true)],
            &[ACKED, REFUSED, ACKED],
        ),
        sequence(
            check("confirms/ack-then-multiple-nack")
                .harm(Harm::Messages)
                .rabbitmq(CONFIRMS, "a publish is confirmed once: a later nack with `multiple` does not undo an ack")
                .sends("ack 2, nack 3 multiple")
                .expects("only 2 is acked"),
            |on| vec![ack(on, 2, false), nack(on, 3, true)],
            &[REFUSED, ACKED, REFUSED],
        ),
        sequence(
            check("confirms/nack-with-requeue")
                .harm(Harm::Messages)
                .rabbitmq(CONFIRMS, "RabbitMQ sets `requeue` in its nacks, which is not `multiple` and means nothing")
                .sends("nack 2 with requeue, ack 1")
                .expects("1 is acked, and 2 is not"),
            |on| {
                let nack = basic::Nack { delivery_tag: 2, requeue: true, ..Default::default() };
                vec![method(on, nack), ack(on, 1, false)]
            },
            &[ACKED, REFUSED],
        ),
    ]
}

fn numbers() -> Vec<ClientCheck> {
    vec![
        check("confirms/one-after-another")
            .rabbitmq(CONFIRMS, "a confirm is about its own publish, whatever became of the ones before")
            .sends("for three publishes, each before the next is made: ack 1, nack 2, ack 3 multiple")
            .expects("1 and 3 are acked, and 2 is not")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("confirm").await?;
                for (number, expected) in [(1, ACKED), (2, REFUSED), (3, ACKED)] {
                    let publish = s.publish("a", number.to_string()).await?;
                    let confirm = if expected == ACKED { ack } else { nack };
                    s.send([confirm(publish.heard.channel, number, number == 3)]).await?;
                    s.told(publish.call, &format!("publish {number}"), expected).await?;
                }
                Ok(())
            }),
        check("confirms/numbers-for-each-channel")
            .rabbitmq(CONFIRMS, "each channel counts its own publishes from 1")
            .sends("for a publish on each of two channels: ack 1 on the second, nack 1 on the first")
            .expects("only the second is acked")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("confirm").await?;
                s.open("b", "confirm").await?;
                let (first, second) = (s.publish("a", "1").await?, s.publish("b", "2").await?);
                s.send([second.ack(), first.nack()]).await?;
                s.outcomes([&first, &second], &[REFUSED, ACKED]).await
            }),
        check("confirms/numbers-of-a-later-channel")
            .rabbitmq(CONFIRMS, "a new channel counts from 1, also if an earlier channel had its channel number")
            .sends("ack 1 and channel.close; on the next channel with that number, ack 1")
            .expects("both publishes are acked")
            .harm(Harm::Messages)
            .play(async |s| {
                s.server.tune.channel_max = 2;
                s.begin("confirm").await?;
                let first = s.publish("a", "1").await?;
                s.send([first.ack()]).await?;
                s.told(first.call, "publish 1", ACKED).await?;
                s.close_channel(first.heard.channel).await?;
                let later = s.reopen(first.heard.channel, "confirm").await?;
                let second = s.publish(later, "2").await?;
                s.send([second.ack()]).await?;
                s.told(second.call, "publish 2", ACKED).await
            }),
        check("confirms/failed-publish-takes-no-number")
            .rabbitmq(CONFIRMS, "the broker counts the publishes that it receives, so one that was never sent has no number")
            .sends("after a publish that the client refuses for its routing key of 300 bytes, ack 1 for the next")
            .expects("the first is an error, and the second is acked")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("confirm").await?;
                let refused = s.call("publish", with(message("a", "1"), "routing_key", "k".repeat(300)))?;
                // What a client sends instead of refusing is the subject of frames/long-routing-key.
                let told = s.watch(s.patience, |it| {
                    let told = it.application.answer(refused).map(|it| it.result);
                    told.or(it.server.take(|it| it.method.id() == MethodId::BASIC_PUBLISH).map(|_| Told::Ok))
                });
                if !matches!(told.await, Ok(Some(Told::Error))) {
                    return Err(Stop::Unsupported("refusing a routing key that is too long".to_owned()));
                }
                let second = s.publish("a", "2").await?;
                s.send([second.ack()]).await?;
                s.told(second.call, "publish 2", ACKED).await
            }),
        check("confirms/many-publishers")
            .rabbitmq(CONFIRMS, "publishes have their numbers in the order of the wire, whichever task made them")
            .sends("for 40 publishes that are made at once: a nack for every third to arrive, then ack 40 multiple")
            .expects("each publish is told the outcome of its own message")
            .harm(Harm::Messages)
            .play(async |s| {
                s.require(Offer::ConfirmOutcomes)?;
                s.begin("confirm").await?;
                let calls = (0..40_u8).map(|body| s.call("publish", message("a", [body])));
                let calls = calls.collect::<Result<Vec<_>, Stop>>()?;
                let mut arrived = Vec::new();
                for call in &calls {
                    arrived.push(s.published(*call).await?);
                }
                let channel = arrived[0].channel;
                let nacks = (3..40).step_by(3).map(|number| nack(channel, number, false));
                s.send(nacks.chain([ack(channel, 40, true)]).collect::<Vec<_>>()).await?;
                for (body, call) in (0..).zip(calls) {
                    let at = arrived.iter().position(|it| it.body == [body][..]);
                    let at = at.ok_or_else(|| crate::Failure::new("all 40 messages", "one of them twice"))?;
                    s.told(call, "a publish", if (at + 1) % 3 == 0 { REFUSED } else { ACKED }).await?;
                }
                Ok(())
            }),
        check("confirms/during-a-call")
            .rabbitmq(CONFIRMS, "a confirm can come at any time, also between a request and its answer")
            .sends("ack 1 between queue.declare and its answer")
            .expects("the publish is acked, and the declaration succeeds")
            .harm(Harm::Messages)
            .changed(&[edition::ALLOWS_HELD_CALL])
            .play(async |s| {
                s.begin("confirm").await?;
                let publish = s.publish("a", "1").await?;
                let (call, heard) = match s.unanswered("declare", on_queue("a"), MethodId::QUEUE_DECLARE).await {
                    // A client may hold the call until the confirm has come.
                    Err(Stop::Failed(failure)) if failure.found == SILENCE => {
                        s.send([publish.ack()]).await?;
                        s.reply(publish.heard.channel, MethodId::QUEUE_DECLARE).await?;
                        return Err(Stop::Unsupported("a call while a confirm is due".to_owned()));
                    }
                    asked => asked?,
                };
                s.send([publish.ack(), declared(heard.channel, 0)]).await?;
                s.expect(call, Told::Ok).await?;
                s.outcomes([&publish], &[ACKED]).await
            }),
    ]
}

fn invalid() -> Vec<ClientCheck> {
    vec![
        check("confirms/unknown-number")
            .silent(
                Source::RabbitMq(CONFIRMS),
                "no broker confirms a number that no publish has",
            )
            .sends("ack 5 before any publish")
            .expects("anything")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("confirm").await?;
                let channel = s.round_trip("a").await?;
                s.send([ack(channel, 5, false)]).await?;
                s.observe_the_channel().await
            }),
    ]
}
