//! Short uses of a channel that invite [RabbitMQ's races](crate::races).

use std::time::Duration;

use amqp_client::error::UsageError;
use amqp_client::{Channel, Connection, Consume, Consumer, Delivery, Error, Message, StreamOffset};
use tokio::time::sleep;

use super::actor::Actor;
use super::{calls, consuming, plain};
use crate::broker::body;
use crate::explain::Who;
use crate::log::{PublishEnd, Published};

pub(super) async fn run(actor: &mut Actor, connection: &Connection, channel: Channel, who: Who) {
    let uses: usize = if actor.world.plan.faultless { 3 } else { 7 };
    match actor.random.index(uses) {
        0 => _ = cancel_busy_consumer(actor, &channel, who).await,
        1 => _ = ack_direct_reply(actor, &channel, who).await,
        2 => _ = recover_stream(actor, &channel, who).await,
        3..6 => {
            let number: u16 = channel.id().number;
            publish_to_missing_exchange(actor, channel, who).await;
            if actor.world.plan.calm && actor.world.plan.channel_max <= 64 {
                reuse_number(actor, connection, number, Who::connection(who.connection)).await;
            }
            return;
        }
        _ => {
            commit_to_full_queue(actor, channel, who).await;
            return;
        }
    }
    plain::close(actor, &channel, who).await;
}

async fn cancel_busy_consumer(actor: &mut Actor, channel: &Channel, who: Who) -> Option<()> {
    let consume: Consume = match actor.random.chance(500) {
        true => Consume::new("queue").no_ack(),
        false => Consume::new("queue"),
    };
    let mut consumer = call(actor, who, "consume", channel.consume(consume)).await?;
    actor.pause(10).await;
    call(actor, who, "cancel", consumer.cancel()).await?;
    calls::one(actor, channel, who).await;
    Some(())
}

async fn ack_direct_reply(actor: &mut Actor, channel: &Channel, who: Who) -> Option<()> {
    let consuming = channel.consume(Consume::direct_reply_to());
    let mut replies = call(actor, who, "consume replies", consuming).await?;
    let reply: Delivery = next(actor, &mut replies, who).await?;
    let job: Delivery = call(actor, who, "get", channel.get("queue-1"))
        .await??
        .delivery;
    consuming::cannot_ack(actor, &reply, who);
    consuming::settle(actor, who, &job, job.tag().number(), false);
    Some(())
}

/// The client refuses to recover, or else the consumer gets every delivery.
async fn recover_stream(actor: &mut Actor, channel: &Channel, who: Who) -> Option<()> {
    let consume = Consume::new("stream").stream_offset(StreamOffset::First);
    let consuming = channel.consume(consume.prefetch(2));
    let mut consumer = call(actor, who, "consume a stream", consuming).await?;
    for _ in 0..2 {
        let delivery: Delivery = next(actor, &mut consumer, who).await?;
        consuming::record(actor, &consumer, &delivery, who);
    }
    let recovering = async {
        match channel.recover().await {
            Err(error) if is_refused_for_stream(&error) => Ok(()),
            result => result,
        }
    };
    call(actor, who, "recover", recovering).await?;
    let delivery: Delivery = next(actor, &mut consumer, who).await?;
    consuming::record(actor, &consumer, &delivery, who);
    Some(())
}

fn is_refused_for_stream(error: &Error) -> bool {
    let usage = std::error::Error::source(error).and_then(|source| source.downcast_ref());
    matches!(usage, Some(UsageError::NotForStreams(_)))
}

/// The broker's close meets deliveries, a long body, or the client's close.
async fn publish_to_missing_exchange(actor: &mut Actor, channel: Channel, who: Who) {
    let consuming = channel.consume(Consume::new("queue"));
    let _consumer = match actor.random.chance(600) {
        true => call(actor, who, "consume", consuming).await,
        false => None,
    };
    // The client hands 256 KiB to the socket at once, so it could only cut a longer body short.
    let is_long: bool = actor.world.plan.roads.window >= 9000 && actor.random.chance(300);
    for len in [8, if is_long { 400_000 } else { 8 }] {
        let message: Message = message(actor, who, len);
        let publishing = channel.publish("missing", "queue", message);
        let _ = actor.wait("publish".to_owned(), PUBLISH, publishing).await;
    }
    sleep(actor.random.millis(3)).await;
    plain::close(actor, &channel, who).await;
}

/// Opens channels until the client comes back to this number, and uses that channel.
async fn reuse_number(
    actor: &mut Actor,
    connection: &Connection,
    number: u16,
    who: Who,
) -> Option<()> {
    for _ in 0..actor.world.plan.channel_max {
        let channel = call(actor, who, "open channel", connection.open_channel()).await?;
        if channel.id().number == number {
            let who: Who = calls::introduce(actor, &channel, who).await?;
            plain::run(actor, channel, who).await;
            break;
        }
        call(actor, who, "close", channel.close()).await?;
    }
    Some(())
}

/// The channel is dropped when the commit has failed, has timed out, or was given up.
async fn commit_to_full_queue(actor: &mut Actor, channel: Channel, who: Who) -> Option<()> {
    let mut channel = call(actor, who, "tx.select", channel.tx_select()).await?;
    let publishing = channel.publish("e", "full", message(actor, who, 8));
    actor
        .wait("publish".to_owned(), PUBLISH, publishing)
        .await
        .ok()?;
    actor.world.log().closing.extend(who.token);
    let bound: Duration = actor.world.plan.deadlines.rpc;
    let patience: Duration = actor.random.pick(&[Duration::ZERO, 2 * bound]);
    let committing = tokio::time::timeout(patience, channel.commit());
    if let Ok(Ok(_)) = actor.wait("commit".to_owned(), bound, committing).await {
        who.fault(&actor.world, format_args!("a failed commit succeeds"));
    }
    Some(())
}

/// How long a publish without a confirm waits for room.
const PUBLISH: Duration = Duration::from_secs(30);

/// A message that may reach the broker once.
fn message(actor: &Actor, who: Who, len: usize) -> Message {
    let id: u64 = actor.world.number();
    actor.world.log().publishes.push(Published {
        connection: who.connection,
        token: who.token.unwrap_or_default(),
        id: Some(id),
        end: PublishEnd::Unconfirmed,
    });
    Message::new(body(id, len))
}

async fn call<T>(
    actor: &mut Actor,
    who: Who,
    what: &str,
    call: impl Future<Output = Result<T, Error>>,
) -> Option<T> {
    let name: String = format!("{}: {what} on {:?}", who.connection, who.token);
    let result = actor.wait(name, actor.world.plan.deadlines.rpc, call).await;
    result
        .inspect_err(|error| who.explain_error(&actor.world, what, error))
        .ok()
}

async fn next(actor: &mut Actor, consumer: &mut Consumer, who: Who) -> Option<Delivery> {
    let what: String = format!("{}: delivery to {}", who.connection, consumer.tag());
    let waiting = actor.patient(what, Duration::from_secs(5), consumer.next());
    let Some(next) = waiting.await else {
        consuming::all_came(actor, consumer, who);
        return None;
    };
    next?
        .inspect_err(|error| who.explain_error(&actor.world, "consumer", error))
        .ok()
}
