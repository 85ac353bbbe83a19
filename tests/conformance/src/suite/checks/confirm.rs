//! Publisher confirms: an extension of RabbitMQ's.

use amqp_codec::basic::{self, Properties};
use amqp_codec::{ReplyCode, ShortStr, channel, confirm, content, frame, queue, table, tx};

use super::steps::{dead_end, holds};
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::connection::Confirm;
use crate::wire::damage::Damage;
use crate::wire::{extension, shorthand};
use crate::{Check, Connection, Context, Failure, check, ensure, ensure_eq};

pub(super) fn checks() -> Vec<Check> {
    [select(), numbering(), settling()]
        .into_iter()
        .flatten()
        .collect()
}

const CONFIRMS: &str = "Consumer Acknowledgements and Publisher Confirms";

fn select() -> Vec<Check> {
    vec![
        check("confirm.select/answered")
            .rabbitmq(CONFIRMS, "confirm.select is answered by select-ok")
            .sends("confirm.select")
            .expects("confirm.select-ok")
            .promised_by(extension::CONFIRMS)
            .run(async |cx| cx.open_channel().await?.confirm_select(1).await),
        check("confirm.select/twice-is-fine")
            .rabbitmq(
                CONFIRMS,
                "selecting confirms again changes nothing: the numbering goes on",
            )
            .sends("confirm.select, a publish, confirm.select, a publish")
            .expects("select-ok both times; confirms of 1 and 2")
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let queue = cx.name("confirmed");
                let mut client = cx.open_channel().await?;
                client.declare_queue(1, &queue).await?;
                client.confirm_select(1).await?;
                client.publish(1, "", &queue, "first").await?;
                client.expect_acks(1, 1).await?;
                client.confirm_select(1).await?;
                client.publish(1, "", &queue, "second").await?;
                client.expect_confirms_after(1, 1, 2).await.map(drop)
            }),
        check("confirm.select/no-wait-unanswered")
            .rabbitmq(
                CONFIRMS,
                "confirm.select with no-wait takes effect and is not answered",
            )
            .sends("confirm.select no-wait, a publish")
            .expects("basic.ack 1, and nothing before it")
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let queue = cx.name("confirmed");
                let mut client = cx.open_channel().await?;
                client.uses(extension::CONFIRMS)?;
                client.declare_queue(1, &queue).await?;
                client
                    .send(
                        1,
                        confirm::Select {
                            no_wait: true,
                            ..Default::default()
                        },
                    )
                    .await?;
                client.publish(1, "", &queue, "body").await?;
                client.expect_acks(1, 1).await
            }),
        check("confirm.select/refused-after-tx-select")
            .rabbitmq(
                CONFIRMS,
                "a transactional channel cannot be put into confirm mode: 406",
            )
            .sends("tx.select, confirm.select")
            .expects("channel.close 406")
            .harm(Harm::Invalid)
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.uses(extension::CONFIRMS)?;
                client.tx_select(1).await?;
                client.send(1, confirm::Select::default()).await?;
                client
                    .expect_channel_error(1, ReplyCode::PRECONDITION_FAILED)
                    .await
                    .map(drop)
            }),
        check("tx.select/refused-after-confirm-select")
            .rabbitmq(
                CONFIRMS,
                "a channel in confirm mode cannot be made transactional: 406",
            )
            .sends("confirm.select, tx.select")
            .expects("channel.close 406")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.confirm_select(1).await?;
                client.send(1, tx::Select::default()).await?;
                client
                    .expect_channel_error(1, ReplyCode::PRECONDITION_FAILED)
                    .await
                    .map(drop)
            }),
    ]
}

fn numbering() -> Vec<Check> {
    vec![
        check("confirm/counts-from-the-select")
            .rabbitmq(
                CONFIRMS,
                "publishes are numbered from 1 after confirm.select; earlier ones do not count",
            )
            .sends("three publishes, confirm.select, one publish")
            .expects("basic.ack 1, and no other")
            .harm(Harm::Messages)
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let queue = cx.name("confirmed");
                let mut client = cx.open_channel().await?;
                client.declare_queue(1, &queue).await?;
                for _ in 0..3 {
                    client.publish(1, "", &queue, "before").await?;
                }
                client.confirm_select(1).await?;
                client.publish(1, "", &queue, "after").await?;
                client.expect_acks(1, 1).await?;
                client.barrier(1).await
            }),
        check("confirm/numbers-belong-to-the-channel")
            .rabbitmq(CONFIRMS, "each channel numbers its own publishes")
            .sends("confirm.select on two channels, two publishes on the first, one on the second")
            .expects("1 and 2 confirmed on the first channel, 1 on the second")
            .harm(Harm::Messages)
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let queue = cx.name("confirmed");
                let mut client = cx.open_channel().await?;
                client.open_channel(2).await?;
                client.declare_queue(1, &queue).await?;
                client.confirm_select(1).await?;
                client.confirm_select(2).await?;
                for channel in [1, 2, 1] {
                    client.publish(channel, "", &queue, "body").await?;
                }
                client.expect_acks(1, 2).await?;
                client.expect_acks(2, 1).await?;
                client.barrier(1).await?;
                client.barrier(2).await
            }),
        check("confirm/numbers-begin-anew-with-the-channel")
            .rabbitmq(CONFIRMS, "a channel that is opened again numbers from 1")
            .sends(
                "two confirmed publishes, channel.close, channel.open, confirm.select, a publish",
            )
            .expects("basic.ack 1 on the new channel")
            .harm(Harm::Messages)
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let queue = cx.name("confirmed");
                let mut client = cx.open_channel().await?;
                client.declare_queue(1, &queue).await?;
                client.confirm_select(1).await?;
                for _ in 0..2 {
                    client.publish(1, "", &queue, "body").await?;
                }
                client.expect_acks(1, 2).await?;
                client.close_channel(1).await?;
                client.open_channel(1).await?;
                client.confirm_select(1).await?;
                client.publish(1, "", &queue, "body").await?;
                client.expect_acks(1, 1).await
            }),
        check("confirm/none-from-an-earlier-channel")
            .rabbitmq(CONFIRMS, "the confirms that a closed channel was owed do not reach the next channel with its number")
            .sends("five times: 20 persistent publishes and channel.close in one write, channel.open, confirm.select, a publish")
            .expects("basic.ack 1 on each new channel, and no other")
            .harm(Harm::Messages)
            .promised_by(extension::CONFIRMS)
            .since(5)
            .run(none_from_an_earlier_channel),
    ]
}

async fn none_from_an_earlier_channel(cx: &mut Context) -> Result<(), Failure> {
    let queue: ShortStr<'static> = cx.queue("durable");
    let mut client: Connection = cx.open_channel().await?;
    client.confirm_select(1).await?;
    client.declare_shared_queue(1, &queue).await?;
    let publish = shorthand::publish(queue);
    let persistent = Properties {
        delivery_mode: Some(2),
        ..Properties::EMPTY
    };
    let mut message: Vec<u8> = Vec::new();
    content::encode(
        1,
        &publish,
        &persistent,
        b"body",
        client.frame_max(),
        &mut message,
    )?;
    let mut burst: Vec<u8> = message.repeat(20);
    frame::encode_method(
        1,
        &channel::Close::new(ReplyCode::REPLY_SUCCESS, ""),
        &mut burst,
    )?;
    // The new channel has to be faster than the broker's disk, so there are several attempts.
    for _ in 0..5 {
        client.send_bytes(&burst).await?;
        client.skip_to::<channel::CloseOk>(1).await?;
        let reopened = async {
            client.open_channel(1).await?;
            client.confirm_select(1).await?;
            client.send_bytes(&message).await?;
            client.expect_acks(1, 1).await?;
            client.barrier(1).await
        };
        // Which confirm comes, and at which step, differs from run to run.
        reopened
            .await
            .map_err(|failure| match failure.found.starts_with("basic.ack") {
                true => {
                    Failure::new("one confirm, of publish 1", "another confirm").detail(failure)
                }
                false => failure,
            })?;
    }
    Ok(())
}

/// Reads confirms up to `last`, each tag once and for all: a tag that was settled one by one must not be settled again
/// one by one.
async fn settled_once(client: &mut Connection, last: u64) -> Result<(), Failure> {
    while let open @ 1.. = client.open_publishes(1) {
        let ack: basic::Ack = client.expect(1).await?;
        if ack.multiple && ack.delivery_tag >= last {
            break;
        }
        let outcome = ensure(
            ack.multiple || client.open_publishes(1) < open,
            format_args!("a confirm of one of {open} open publishes"),
            "a publish confirmed twice, or never made",
        );
        client.or_damage(Damage::FalselyAnswered, outcome)?;
    }
    Ok(())
}

fn settling() -> Vec<Check> {
    vec![
        check("confirm/thousand-in-flight")
            .rabbitmq(CONFIRMS, "every publish is confirmed once, however many are under way")
            .sends("confirm.select; 1,000 publishes to a queue without waiting")
            .expects("acks that cover 1 to 1,000, none of them twice; the queue has 1,000 messages")
            .harm(Harm::Messages)
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let queue = cx.name("confirmed");
                let mut client = cx.open_channel().await?;
                client.declare_queue(1, &queue).await?;
                client.confirm_select(1).await?;
                for _ in 0..1000 {
                    client.publish(1, "", &queue, "body").await?;
                }
                settled_once(&mut client, 1000).await?;
                client.barrier(1).await?;
                let count = client.message_count(1, &queue).await?;
                client.ensure_count("message count", count, 1000)
            }),
        check("confirm/unroutable-acked")
            .rabbitmq(CONFIRMS, "a message that no queue takes, and that is not mandatory, is acked")
            .sends("confirm.select; a publish with a key that no queue has")
            .expects("basic.ack 1")
            .promised_by(extension::CONFIRMS)
            .changed(&[edition::AVOIDS_DEFAULT_EXCHANGE])
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.confirm_select(1).await?;
                let exchange = dead_end(cx, &mut client, 1).await?;
                client.publish(1, &exchange, "nowhere", "body").await?;
                client.expect_acks(1, 1).await
            }),
        check("confirm/persistent-to-durable")
            .rabbitmq(CONFIRMS, "a persistent message to a durable queue is acked; the ack does not prove a sync to disk, which classic queues of RabbitMQ 4 leave out")
            .sends("confirm.select; ten persistent messages to a durable queue")
            .expects("acks that cover 1 to 10")
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let queue = cx.queue("durable");
                let mut client = cx.open_channel().await?;
                let declare = queue::Declare { queue: queue.clone(), durable: true, ..Default::default() };
                client.call::<queue::DeclareOk>(1, declare).await?;
                client.confirm_select(1).await?;
                for _ in 0..10 {
                    let publish = basic::Publish { routing_key: queue.clone(), ..Default::default() };
                    let properties = Properties { delivery_mode: Some(2), ..Properties::EMPTY };
                    client.send_content(1, publish, &properties, b"body").await?;
                }
                client.expect_acks(1, 10).await
            }),
        check("confirm/acked-when-every-queue-has-it")
            .rabbitmq(CONFIRMS, "a message for several queues is confirmed once, when all of them have it")
            .sends("a fanout with three queues; confirm.select; a publish; basic.get from each queue after the ack")
            .expects("one basic.ack; the message in each queue")
            .harm(Harm::Messages)
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let exchange = cx.exchange("fanout");
                let mut client = cx.open_channel().await?;
                client.declare_exchange(1, &exchange, "fanout").await?;
                let queues = [cx.name("one"), cx.name("two"), cx.name("three")];
                for queue in &queues {
                    client.declare_queue(1, queue).await?;
                    client.bind_queue(1, queue, &exchange, "").await?;
                }
                client.confirm_select(1).await?;
                client.publish(1, &exchange, "", "copy").await?;
                client.expect_acks(1, 1).await?;
                for queue in &queues {
                    client.expect_bodies(1, queue, &["copy"]).await?;
                }
                client.barrier(1).await
            }),
        check("confirm/nack-concerns-its-own-message")
            .rabbitmq("Queue Length Limit", "a message that a full queue refuses is nacked, others under way are acked")
            .sends("a queue with room for one and reject-publish, full; confirm.select; publishes to it and to another queue in turn")
            .expects("nacks of those to the full queue, acks of the others")
            .harm(Harm::Messages)
            .run(async |cx| {
                let (full, other) = (cx.name("full"), cx.name("other"));
                let mut client = cx.open_channel().await?;
                let arguments = table! { "x-max-length" => 1, "x-overflow" => "reject-publish" };
                client.declare_queue_with(1, &full, arguments).await?;
                client.declare_queue(1, &other).await?;
                client.confirm_select(1).await?;
                client.publish(1, "", &full, "fills it").await?;
                client.expect_acks(1, 1).await?;
                for queue in [&full, &other, &full, &other] {
                    client.publish(1, "", queue, "body").await?;
                }
                let confirms = client.expect_confirms_after(1, 1, 5).await?;
                let confirms: Vec<Confirm> = confirms.into_values().collect();
                let expected = [Confirm::Nack, Confirm::Ack, Confirm::Nack, Confirm::Ack];
                let Err(failure) = ensure_eq("confirms of 2 to 5", &confirms, &expected) else {
                    return Ok(());
                };
                client.report_damage(Damage::FalselyAnswered);
                // A queue may ignore its limit, or go a little over it.
                let acked = |publish: usize| usize::from(confirms[publish - 2] == Confirm::Ack);
                let in_full = 1 + acked(2) + acked(4);
                let in_other = acked(3) + acked(5);
                let is_true = holds(&mut client, &full, in_full).await
                    && holds(&mut client, &other, in_other).await;
                Err(client.harmless_if(is_true, "each queue has the messages that were acked", failure))
            }),
        check("confirm/queue-deleted-meanwhile")
            .rabbitmq(CONFIRMS, "every publish is confirmed, also when its queue is deleted")
            .sends("confirm.select; 20 publishes to a queue, and queue.delete after them without waiting")
            .expects("confirms of 1 to 20 and queue.delete-ok, in any order")
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let queue = cx.name("deleted");
                let mut client = cx.open_channel().await?;
                client.open_channel(2).await?;
                client.declare_queue(1, &queue).await?;
                client.confirm_select(1).await?;
                for _ in 0..20 {
                    client.publish(1, "", &queue, "body").await?;
                }
                let delete = queue::Delete { queue, ..Default::default() };
                client.call::<queue::DeleteOk>(2, delete).await?;
                client.expect_confirms(1, 20).await.map(drop)
            }),
        check("confirm/404-ends-the-channel")
            .rabbitmq(CONFIRMS, "a publish to an exchange that does not exist is no nack: it closes the channel with 404")
            .sends("confirm.select; a publish to an exchange that does not exist")
            .expects("channel.close 404, and no confirm before it")
            .harm(Harm::Invalid)
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.confirm_select(1).await?;
                client.publish(1, cx.name("missing"), "key", "body").await?;
                client.expect_channel_error(1, ReplyCode::NOT_FOUND).await.map(drop)
            }),
        check("confirm/none-without-select")
            .rabbitmq(CONFIRMS, "publishes on a channel without confirm.select are not confirmed")
            .sends("a publish on a channel as it was opened; basic.get; basic.qos")
            .expects("no basic.ack; the message")
            .promised_by(extension::CONFIRMS)
            .run(async |cx| {
                let queue: ShortStr = cx.name("plain");
                let mut client = cx.open_channel().await?;
                client.declare_queue(1, &queue).await?;
                client.publish(1, "", &queue, "body").await?;
                ensure_eq("bodies", &client.drain(1, &queue, 1).await?, &["body"])?;
                client.barrier(1).await
            }),
    ]
}
