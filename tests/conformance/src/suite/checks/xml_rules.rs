//! Named rules of the specification's XML that the checks of the other files do not reach.
//! `suite/must_rules.toml` lists all those rules.

use std::time::Duration;

use amqp_codec::basic::{self, Properties};
use amqp_codec::{MethodFields, ShortStr, channel, connection, queue, short};

use super::steps::{ANY_REFUSAL, dead_end, filled, shared};
use crate::Source::Spec;
use crate::judge::harm::Harm;
use crate::wire::shorthand;
use crate::{Check, Connection, Context, Event, Failure, check, ensure, ensure_eq};

pub(super) fn checks() -> Vec<Check> {
    [of_messages(), of_consumers(), of_queues()]
        .into_iter()
        .flatten()
        .collect()
}

fn of_messages() -> Vec<Check> {
    vec![
        check("basic/two-levels-of-priority")
            .must(
                Spec("basic rule 06"),
                "a message with a priority of 5 to 9 overtakes those with 0 to 4",
            )
            .sends("messages with the priorities 0 and 9 to a queue without arguments; basic.get")
            .expects("the message with priority 9 first")
            .harm(Harm::Valid)
            .since(7)
            .run(async |cx| {
                let (mut client, queue) = filled(cx, &[]).await?;
                for (priority, body) in [(0, "low"), (9, "high")] {
                    let properties = Properties {
                        priority: Some(priority),
                        ..Properties::EMPTY
                    };
                    publish(&mut client, &queue, &properties, body).await?;
                }
                client.until_ready(1, &queue, 2).await?;
                let bodies: Vec<String> = client.drain(1, &queue, 2).await?;
                ensure_eq("bodies", &bodies, &["high", "low"])
            }),
        check("basic/order-holds-across-delivery-modes")
            .must(
                Spec("basic rule 08"),
                "messages of one priority keep their order, whether they are persistent or not",
            )
            .sends("four messages to a durable queue, persistent and transient in turn; basic.get")
            .expects("the order of publishing")
            .harm(Harm::Valid)
            .since(7)
            .run(async |cx| {
                let (mut client, queue) = shared(cx).await?;
                for (mode, body) in [(2, "1"), (1, "2"), (2, "3"), (1, "4")] {
                    let properties = Properties {
                        delivery_mode: Some(mode),
                        ..Properties::EMPTY
                    };
                    publish(&mut client, &queue, &properties, body).await?;
                }
                let bodies: Vec<String> = client.drain(1, &queue, 4).await?;
                ensure_eq("bodies", &bodies, &["1", "2", "3", "4"])
            }),
        check("basic.deliver/tag-is-not-zero")
            .must(
                Spec("domain delivery-tag rule non-zero"),
                "no delivery has the tag 0, which stands for all of them in an ack",
            )
            .sends("a message to the first consumer of a channel")
            .expects("a delivery tag other than 0")
            .harm(Harm::Valid)
            .since(7)
            .run(async |cx| {
                let (mut client, queue) = filled(cx, &["1"]).await?;
                client.consume(1, &queue, "only", false).await?;
                let tag: u64 = client.expect_delivery(1).await?.method.delivery_tag;
                ensure(tag != 0, "a delivery tag other than 0", "delivery tag 0")
            }),
        check("basic.reject/not-again-on-the-same-channel")
            .must(
                Spec("basic.reject.requeue rule 01"),
                "a message rejected with requeue does not come straight back to the channel that rejected it",
            )
            .sends("a message to a consumer; basic.reject with requeue; a second message")
            .expects("the second message, and then silence for a moment")
            .harm(Harm::Valid)
            .since(7)
            .run(async |cx| {
                let (mut client, queue) = filled(cx, &["rejected"]).await?;
                client.consume(1, &queue, "only", false).await?;
                let reject = basic::Reject {
                    delivery_tag: client.expect_delivery(1).await?.method.delivery_tag,
                    requeue: true,
                    ..Default::default()
                };
                client.send(1, reject).await?;
                client.publish(1, "", &queue, "second").await?;
                expect_body(&mut client, "second").await?;
                // The rule allows a redelivery "at a later stage", so the wait is short.
                client.expect_silence(Duration::from_millis(200)).await
            }),
    ]
}

fn of_consumers() -> Vec<Check> {
    vec![
        check("basic.cancel/after-the-queue-is-gone")
            .must(
                Spec("basic.cancel rule 01"),
                "to cancel a consumer whose queue was deleted is no error",
            )
            .sends("a consumer; queue.delete; basic.cancel")
            .expects("basic.cancel-ok")
            .harm(Harm::Valid)
            .since(7)
            .run(async |cx| {
                let (mut client, queue) = shared(cx).await?;
                client.consume(1, &queue, "only", true).await?;
                let delete = shorthand::delete(queue);
                // The broker's own basic.cancel may come before either answer.
                client.send(1, delete).await?;
                client.skip_to::<queue::DeleteOk>(1).await?;
                client.send(1, shorthand::cancel(short!("only"))).await?;
                client.skip_to::<basic::CancelOk>(1).await.map(drop)
            }),
        check("basic.cancel/on-another-channel-leaves-the-consumer")
            .must(
                Spec("basic.consume.consumer-tag rule 02"),
                "a consumer tag means nothing on another channel",
            )
            .sends("a consumer; basic.cancel with its tag on another channel; a message")
            .expects("basic.cancel-ok or a refusal; the message, unless the connection is closed")
            .harm(Harm::Invalid)
            .since(7)
            .run(async |cx| {
                let (mut client, queue) = shared(cx).await?;
                client.consume(1, &queue, "only", true).await?;
                client.open_channel(2).await?;
                client.send(2, shorthand::cancel(short!("only"))).await?;
                let answer: Event = client.next_on(2).await;
                let expected = "basic.cancel-ok or a refusal";
                if let Some(close) = answer.typed::<connection::Close>() {
                    client.send(0, connection::CloseOk {}).await?;
                    let refused: bool = ANY_REFUSAL.contains(&close.reply_code);
                    return ensure(refused, expected, answer.found());
                }
                if answer.typed::<channel::Close>().is_some() {
                    client.send(2, channel::CloseOk {}).await?;
                } else if answer.typed::<basic::CancelOk>().is_none() {
                    return Err(Failure::unexpected(expected, &answer));
                }
                client.publish(1, "", &queue, "after").await?;
                expect_body(&mut client, "after").await
            }),
        check("basic.qos/prefetch-size-lets-one-message-through")
            .must(
                Spec("basic.qos.prefetch-size rule 01"),
                "a prefetch size does not hold back a message from a client that has none outstanding",
            )
            .sends("basic.qos with prefetch-size 4; a message of 8 octets to a consumer")
            .expects("qos-ok, and the message")
            .harm(Harm::Valid)
            .since(7)
            .run(async |cx| {
                let (mut client, queue) = filled(cx, &["11111111"]).await?;
                let qos = basic::Qos {
                    prefetch_size: 4,
                    ..Default::default()
                };
                client.call::<basic::QosOk>(1, qos).await?;
                client.consume(1, &queue, "only", false).await?;
                expect_body(&mut client, "11111111").await
            }),
    ]
}

fn of_queues() -> Vec<Check> {
    vec![
        check("queue.bind/durable-queue-to-transient-exchange")
            .must(
                Spec("queue.bind rule transient-exchange"),
                "a durable queue can be bound to a transient exchange",
            )
            .sends("queue.bind of a durable queue and a transient exchange; a publish")
            .expects("queue.bind-ok, and the message in the queue")
            .harm(Harm::Valid)
            .since(7)
            .run(async |cx| {
                let (mut client, queue) = shared(cx).await?;
                let exchange: ShortStr<'static> = cx.exchange("transient");
                client.declare_exchange(1, &exchange, "direct").await?;
                client.bind_queue(1, &queue, &exchange, "key").await?;
                client.publish(1, &exchange, "key", "bound").await?;
                ensure_eq("bodies", &client.drain(1, &queue, 1).await?, &["bound"])
            }),
        check("queue.bind/empty-name-without-any-refused")
            .must(Spec("queue.bind.queue rule queue-known"), NEEDS_A_QUEUE)
            .sends("queue.bind without a name on a channel that has declared no queue")
            .expects(REFUSAL)
            .harm(Harm::Invalid)
            .since(7)
            .run(async |cx| {
                let bind = |exchange: ShortStr<'static>| queue::Bind {
                    exchange,
                    routing_key: short!("key"),
                    ..Default::default()
                };
                refused_without_a_queue(cx, bind).await
            }),
        check("queue.delete/empty-name-without-any-refused")
            .must(Spec("queue.delete.queue rule queue-known"), NEEDS_A_QUEUE)
            .sends("queue.delete without a name on a channel that has declared no queue")
            .expects(REFUSAL)
            .harm(Harm::Invalid)
            .since(7)
            .run(async |cx| {
                let mut client: Connection = cx.open_channel().await?;
                client.send(1, queue::Delete::default()).await?;
                client.expect_refusal(1, ANY_REFUSAL).await
            }),
        check("queue.unbind/empty-name-without-any-refused")
            .must(Spec("queue.unbind.queue rule queue-known"), NEEDS_A_QUEUE)
            .sends("queue.unbind without a name on a channel that has declared no queue")
            .expects(REFUSAL)
            .harm(Harm::Invalid)
            .since(7)
            .run(async |cx| refused_without_a_queue(cx, unbind).await),
        check("queue.unbind/empty-name-is-the-last-declared")
            .must(
                Spec("queue.unbind.queue rule queue-known"),
                "an unbind that names no queue is about the last one that was declared on the channel",
            )
            .sends("a queue with two bindings; queue.unbind of one without a name; a publish for each")
            .expects("only the message for the other binding")
            .harm(Harm::Valid)
            .since(7)
            .run(async |cx| {
                let (mut client, queue) = filled(cx, &[]).await?;
                let exchange: ShortStr<'static> = cx.exchange("direct");
                client.declare_exchange(1, &exchange, "direct").await?;
                for key in ["key", "kept"] {
                    client.bind_queue(1, &queue, &exchange, key).await?;
                }
                client.call::<queue::UnbindOk>(1, unbind(exchange.clone())).await?;
                for key in ["key", "kept"] {
                    client.publish(1, &exchange, key, key).await?;
                }
                ensure_eq("bodies", &client.drain(1, &queue, 1).await?, &["kept"])
            }),
    ]
}

const NEEDS_A_QUEUE: &str =
    "a method that names no queue is an error on a channel that has declared none";
const REFUSAL: &str = "channel.close or connection.close that refuses it";

/// `method` gets an exchange that exists, so that only the queue can be missing.
async fn refused_without_a_queue<M: MethodFields>(
    cx: &Context,
    method: impl Fn(ShortStr<'static>) -> M,
) -> Result<(), Failure> {
    let mut client: Connection = cx.open_channel().await?;
    let exchange: ShortStr<'static> = dead_end(cx, &mut client, 1).await?;
    client.send(1, method(exchange)).await?;
    client.expect_refusal(1, ANY_REFUSAL).await
}

fn unbind(exchange: ShortStr<'static>) -> queue::Unbind<'static> {
    queue::Unbind {
        exchange,
        routing_key: short!("key"),
        ..Default::default()
    }
}

async fn publish(
    client: &mut Connection,
    queue: &ShortStr<'static>,
    properties: &Properties<'_>,
    body: &str,
) -> Result<(), Failure> {
    let publish = shorthand::publish(queue.clone());
    client
        .send_content(1, publish, properties, body.as_bytes())
        .await
}

async fn expect_body(client: &mut Connection, body: &str) -> Result<(), Failure> {
    let delivery = client.expect_delivery(1).await?;
    ensure_eq("body", &String::from_utf8_lossy(&delivery.body), &body)
}
