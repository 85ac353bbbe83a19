//! Deliveries reach their consumer, and acknowledgements settle what the application meant.

use amqp_codec::basic::Properties;
use amqp_codec::{DecodedFrame, MethodId, ShortStr, basic};
use serde_json::json;

use super::fields::same;
use crate::client::application::{Offer, Seen, Told};
use crate::client::check::ClientCheck;
use crate::client::frames::content;
use crate::client::server::Settled::{Acked, Discarded, Requeued};
use crate::client::steps::{Consumer, MOMENT, QUEUE, is_whole, large, on_queue};
use crate::judge::check::Source::{Spec, Text};
use crate::judge::check::check;
use crate::judge::harm::Harm;
use crate::wire::failure::{Failure, ensure, ensure_eq};

pub(super) fn checks() -> Vec<ClientCheck> {
    [arriving(), settling(), consumers()]
        .into_iter()
        .flatten()
        .collect()
}

fn arriving() -> Vec<ClientCheck> {
    vec![
        check("deliveries/fields")
            .must(
                Spec("basic.deliver"),
                "a delivery has a tag, the flag `redelivered`, and the routing key of its publish",
            )
            .sends("a first delivery, and one that is redelivered with another routing key")
            .expects("the application sees these values")
            .play(async |s| {
                let consumer = s.begin_consuming().await?;
                for (tag, redelivered, key) in [(1, false, "eu.paris"), (2, true, "eu.zürich")] {
                    let deliver = basic::Deliver {
                        redelivered,
                        routing_key: ShortStr::from_static(key),
                        ..consumer.deliver(tag)
                    };
                    s.send(content(
                        consumer.channel,
                        deliver,
                        Properties::EMPTY,
                        b"body",
                    ))
                    .await?;
                    let message = s.delivery(&consumer, tag, "body").await?;
                    ensure_eq("redelivered:", &message.redelivered, &redelivered)?;
                    same("the routing key", &json!(key), &message.routing_key)?;
                }
                Ok(())
            }),
        check("deliveries/order")
            .must(
                Text("4.7 Content Ordering Guarantees"),
                "the messages of one consumer keep their order",
            )
            .sends("as many deliveries as the client's prefetch allows, up to 50, in one write")
            .expects("all of them, in that order")
            .play(async |s| {
                let consumer = s.begin_consuming().await?;
                let count = s
                    .server
                    .heard
                    .iter()
                    .fold(50, |count, it| match &it.method {
                        amqp_codec::Method::BasicQos(qos) if qos.prefetch_count > 0 => {
                            count.min(qos.prefetch_count)
                        }
                        _ => count,
                    });
                s.deliver(&consumer, &(1..=count.into()).collect::<Vec<u64>>())
                    .await
            }),
        check("deliveries/empty-body")
            .must(
                Text("4.2.6 Content Framing"),
                "a message with an empty body has no body frame",
            )
            .sends("such a delivery, and nothing after it; then another one")
            .expects("both messages")
            .play(async |s| {
                let consumer = s.begin_consuming().await?;
                s.send(consumer.delivers(1, "")).await?;
                s.delivery(&consumer, 1, "").await?;
                s.deliver(&consumer, &[2]).await
            }),
        check("deliveries/two-consumers")
            .must(
                Spec("basic.deliver.consumer-tag"),
                "the consumer tag says which consumer of a channel a message is for",
            )
            .sends("a delivery for the second of two consumers, then one for the first")
            .expects("each gets its own message")
            .play(async |s| {
                let (first, second) = (
                    s.begin_consuming().await?,
                    s.consume("a", "invoices").await?,
                );
                s.deliver(&second, &[1]).await?;
                s.deliver(&first, &[2]).await
            }),
        check("deliveries/interleaved-channels")
            .must(
                Text("4.3 Channel Multiplexing"),
                "the frames of contents on different channels can alternate",
            )
            .sends(
                "two deliveries of three body frames each, on two channels, frame by frame in turn",
            )
            .expects("both messages, whole")
            .play(async |s| {
                let first = s.begin_consuming().await?;
                s.open("b", "plain").await?;
                let second = s.consume("b", QUEUE).await?;
                let (one, other) = (large(10_000), vec![b'b'; 9_000]);
                let pairs = first
                    .delivers(1, &one)
                    .into_iter()
                    .zip(second.delivers(1, &other));
                s.send(
                    pairs
                        .flat_map(<[DecodedFrame; 2]>::from)
                        .collect::<Vec<_>>(),
                )
                .await?;
                s.delivery(&first, 1, one).await?;
                s.delivery(&second, 1, other).await.map(drop)
            }),
        check("deliveries/get")
            .must(
                Spec("basic.get"),
                "basic.get is answered with get-empty, or with get-ok and a message",
            )
            .sends("get-empty; then get-ok with a message")
            .expects("no message, and then that message")
            .play(async |s| {
                s.begin("plain").await?;
                ensure(
                    s.ok("get", on_queue("a")).await?.message.is_none(),
                    "no message",
                    "a message",
                )?;
                let (call, heard) = s
                    .unanswered("get", on_queue("a"), MethodId::BASIC_GET)
                    .await?;
                let got = basic::GetOk {
                    delivery_tag: 1,
                    routing_key: ShortStr::from_static(QUEUE),
                    ..Default::default()
                };
                s.send(content(
                    heard.channel,
                    got,
                    Properties::EMPTY,
                    &large(10_000),
                ))
                .await?;
                let message = s.expect(call, Told::Ok).await?.message;
                let message = message.ok_or_else(|| Failure::new("a message", "no message"))?;
                Ok(is_whole(&message, 1, &large(10_000))?)
            }),
    ]
}

fn settling() -> Vec<ClientCheck> {
    vec![
        check("deliveries/ack")
            .must(Spec("basic.ack"), "an ack without `multiple` settles one delivery, and the others stay open")
            .sends("three deliveries")
            .expects("when the application acknowledges the second, only that is settled")
            .harm(Harm::Messages)
            .play(async |s| {
                let consumer = s.begin_consuming().await?;
                s.deliver(&consumer, &[1, 2, 3]).await?;
                s.ack("a", 2).await?;
                s.round_trip("a").await?;
                s.settled(&[(consumer.channel, 2, Acked)]).await
            }),
        check("deliveries/multiple-ack")
            .must(Spec("basic.ack.multiple"), "an ack with `multiple` settles its delivery and the earlier ones")
            .sends("three deliveries")
            .expects("when the application acknowledges up to the second, 1 and 2 are settled")
            .harm(Harm::Messages)
            .play(async |s| {
                let consumer = s.begin_consuming().await?;
                s.deliver(&consumer, &[1, 2, 3]).await?;
                s.ok("ack", json!({"channel": "a", "tag": 2, "multiple": true})).await?;
                s.round_trip("a").await?;
                s.settled(&[(consumer.channel, 1, Acked), (consumer.channel, 2, Acked)]).await
            }),
        check("deliveries/reject")
            .must(Spec("basic.reject.requeue"), "`requeue` decides whether a rejected message is kept or discarded")
            .sends("three deliveries")
            .expects("the third is requeued and the second discarded, as the application asks")
            .harm(Harm::Messages)
            .play(async |s| {
                let consumer = s.begin_consuming().await?;
                s.deliver(&consumer, &[1, 2, 3]).await?;
                for (tag, fate) in [(3, Requeued), (2, Discarded)] {
                    s.ok("reject", json!({"channel": "a", "tag": tag, "requeue": fate == Requeued})).await?;
                    s.settled(&[(consumer.channel, tag, fate)]).await?;
                }
                Ok(())
            }),
        check("deliveries/ack-on-its-own-channel")
            .must(Spec("domain delivery-tag, rule channel-local"), "a tag is valid only on the channel of its delivery")
            .sends("a delivery with the tag 1 on each of two channels")
            .expects("each ack on the channel of its delivery")
            .harm(Harm::Messages)
            .play(async |s| {
                let first = s.begin_consuming().await?;
                s.open("b", "plain").await?;
                let second = s.consume("b", QUEUE).await?;
                s.deliver(&first, &[1]).await?;
                s.deliver(&second, &[1]).await?;
                for consumer in [first, second] {
                    s.ack(consumer.name, 1).await?;
                    s.settled(&[(consumer.channel, 1, Acked)]).await?;
                }
                Ok(())
            }),
        check("deliveries/ack-not-on-a-later-channel")
            .must(Spec("domain delivery-tag, rule channel-local"), "on a later channel with the same number, an old tag names another message")
            .sends("delivery 1 and channel.close; on the next channel with that number, deliveries 1 and 2")
            .expects("when the application acknowledges the old delivery and the new 2, only the new 2 is settled")
            .harm(Harm::Messages)
            .play(async |s| {
                s.server.tune.channel_max = 2;
                let old = s.begin_consuming().await?;
                s.deliver(&old, &[1]).await?;
                s.close_channel(old.channel).await?;
                let later = s.reopen(old.channel, "plain").await?;
                let new = s.consume(later, QUEUE).await?;
                // On a channel that the client has opened again by itself, the adapter could not tell two deliveries 1 apart.
                let (before, after): (&[u64], &[u64]) = if later == "a" { (&[], &[1, 2]) } else { (&[1, 2], &[]) };
                s.deliver(&new, before).await?;
                let stale = s.call("ack", json!({"channel": "a", "tag": 1, "multiple": false}))?;
                s.answer(stale).await?;
                s.round_trip(later).await?;
                s.deliver(&new, after).await?;
                s.ack(later, 2).await?;
                s.round_trip(later).await?;
                s.settled(&[(new.channel, 2, Acked)]).await
            }),
        check("deliveries/tag-beyond-32-bits")
            .must(Spec("domain delivery-tag"), "a tag has 64 bits, and a busy channel passes 2^32")
            .sends("a delivery with the tag 4,294,967,301")
            .expects("an ack with that tag")
            .harm(Harm::Messages)
            .play(async |s| {
                let (consumer, tag) = (s.begin_consuming().await?, (1 << 32) + 5);
                s.deliver(&consumer, &[tag]).await?;
                s.ack("a", tag).await?;
                s.settled(&[(consumer.channel, tag, Acked)]).await
            }),
    ]
}

fn consumers() -> Vec<ClientCheck> {
    vec![
        check("deliveries/with-consume-ok")
            .must(Spec("basic.consume-ok"), "deliveries can follow consume-ok at once")
            .sends("consume-ok and a delivery, in one write")
            .expects("the message")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("plain").await?;
                let (call, heard) = s.unanswered("consume", on_queue("a"), MethodId::BASIC_CONSUME).await?;
                let consumer = Consumer::new("a", QUEUE, &heard)?;
                s.send([vec![consumer.consume_ok()], consumer.delivers(1, "first")].concat()).await?;
                s.expect(call, Told::Ok).await?;
                s.delivery(&consumer, 1, "first").await.map(drop)
            }),
        check("deliveries/before-cancel-ok")
            .must(Spec("basic.cancel"), "any number of messages can arrive between basic.cancel and cancel-ok")
            .sends("a delivery, then cancel-ok")
            .expects("the call succeeds; the application gets the message, or the client requeues it or leaves it open")
            .harm(Harm::Messages)
            .play(async |s| {
                let consumer = s.begin_consuming().await?;
                let (call, _) = s.unanswered("cancel", on_queue("a"), MethodId::BASIC_CANCEL).await?;
                s.send([consumer.delivers(1, "late"), vec![consumer.cancel_ok()]].concat()).await?;
                s.expect(call, Told::Ok).await?;
                s.round_trip("a").await?;
                let is_kept = s.server.settled.iter().all(|(_, _, fate)| *fate == Requeued);
                Ok(ensure(is_kept, "a message that is not lost", "the client has settled it for good")?)
            }),
        check("deliveries/cancel-by-the-server")
            .rabbitmq("Consumer Cancel Notification", "basic.cancel from the server ends one consumer, and its earlier deliveries stay valid")
            .sends("a delivery and basic.cancel for one of two consumers; then a delivery for the other")
            .expects("the event `cancelled` for the first; both messages arrive, and can be acknowledged")
            .play(async |s| {
                let (first, second) = (s.begin_consuming().await?, s.consume("a", "invoices").await?);
                s.require_announced(Offer::CancelEvents, "consumer_cancel_notify")?;
                s.deliver(&first, &[1]).await?;
                s.send([first.cancel()]).await?;
                s.event("the event `cancelled`", |it| matches!(it, Seen::Cancelled { queue, .. } if queue == QUEUE)).await?;
                s.deliver(&second, &[2]).await?;
                s.ack("a", 1).await?;
                s.settled(&[(first.channel, 1, Acked)]).await
            }),
        check("deliveries/cancel-is-not-answered")
            .must(Spec("domain no-wait"), "a method with no-wait gets no answer; RabbitMQ ends the connection for such a cancel-ok")
            .sends("basic.cancel with no-wait")
            .expects("no cancel-ok")
            .play(async |s| {
                let consumer = s.begin_consuming().await?;
                s.require_capability("consumer_cancel_notify")?;
                s.send([consumer.cancel()]).await?;
                // A client may end the channel with its consumer.
                let next = s.call("declare", on_queue("a"))?;
                s.answer(next).await?;
                let answer = s.watch(MOMENT, |it| it.server.take(|it| it.method.id() == MethodId::BASIC_CANCEL_OK)).await?;
                Ok(ensure(answer.is_none(), "no answer", MethodId::BASIC_CANCEL_OK)?)
            }),
        check("deliveries/unknown-consumer")
            .silent(Spec("basic.deliver.consumer-tag"), "no server delivers to a consumer that the client has not started")
            .sends("a delivery with an unknown consumer tag")
            .expects("anything")
            .harm(Harm::Invalid)
            .play(async |s| {
                let mut consumer = s.begin_consuming().await?;
                consumer.tag = ShortStr::from_static("nobody");
                s.send(consumer.delivers(1, "stray")).await?;
                s.observe_the_channel().await
            }),
    ]
}
