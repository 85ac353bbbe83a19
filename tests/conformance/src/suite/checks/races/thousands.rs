//! A queue gets thousands of consumers or bindings and ends, while a bystander must be served.

use std::time::Duration;

use amqp_codec::{basic, exchange, queue};
use futures_util::future::try_join;
use tokio::time::{Instant, sleep};

use super::crossed::expect_no_bindings;
use super::{End, Outcome, Phase, Round};
use crate::judge::harm::Harm;
use crate::judge::verdict::IN_PART;
use crate::wire::shorthand::{self, short};
use crate::{Check, Connection, Context, Failure, check, ensure_eq};
use Crowd::{Bindings, Consumers};

/// RabbitMQ's default channel-max.
const MANY: u16 = 2047;
/// How many consumers or channels a small run has.
const FEW: u16 = 32;
/// How many bindings a small run has. Each exchange needs one sample to unbind, and one to keep.
const FEW_BINDINGS: u16 = 4 * SAMPLE as u16;
/// How many messages try out the crowd, and how many keys are unbound.
const SAMPLE: usize = 50;
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
enum Crowd {
    Consumers { channels: u16 },
    Bindings,
}

pub(in crate::suite::checks) fn checks() -> Vec<Check> {
    let many = |name, kind, crowd, end| {
        check(name)
            .heavy()
            .rabbitmq("Configurable Limits", "size disturbs nobody")
            .sends("2,047, used and ended; if small, 32 consumers or channels, or 200 bindings")
            .expects("right counts and routing; a served bystander")
            .since(9)
            .harm(Harm::Valid)
            .run(async move |cx| play(cx, kind, crowd, end).await)
    };
    let [few, all] = [4, MANY].map(|channels| Consumers { channels });
    let (delete, cut) = (End::Delete, End::CutLastConsumer);
    vec![
        many("queue.classic/scale-consumers", "classic", few, delete),
        many("queue.quorum/scale-consumers", "quorum", few, delete),
        many("queue.classic/scale-channels", "classic", all, cut),
        many("queue.classic/scale-bindings", "classic", Bindings, cut),
    ]
}

async fn play(cx: &Context, kind: &str, crowd: Crowd, end: End) -> Outcome {
    let mut round = Round::new(cx, end);
    round.arguments.insert("x-queue-type", kind)?;
    let (mut owner, mut watcher) = (round.declare(cx).await?, cx.open_channel().await?);
    owner.set_patience(4 * owner.patience());
    watcher.set_patience(owner.patience());

    let crowding = async {
        match crowd {
            Consumers { channels } => consumers(cx, &round, &mut owner, channels).await?,
            Bindings => bindings(cx, &round, &mut owner).await?,
        }
        round.end_after(0, owner, &mut watcher).await
    };
    try_join(crowding, stand_by(cx, &round)).await?;
    expect_no_bindings(cx, &round, 2 * SAMPLE as u64).await
}

/// Until the queue is gone, another connection must get each answer in the usual time.
async fn stand_by(cx: &Context, round: &Round) -> Outcome {
    let (queue, mut bystander) = (cx.name("bystander"), cx.open_channel().await?);
    while round.phase.get() != Phase::Gone {
        bystander.declare_queue(1, &queue).await?;
        bystander.publish(1, "", &queue, "body").await?;
        bystander.expect_get(1, &queue).await?;
        sleep(PAUSE).await;
    }
    Ok(())
}

/// A quarter is cancelled, and a quarter goes with its channels. The rest must get the messages.
async fn consumers(cx: &Context, round: &Round, owner: &mut Connection, channels: u16) -> Outcome {
    let count = cx.size().choose(FEW, MANY);
    let wanted = channels.min(count);
    let channels = match owner.opened().map(|opened| opened.tune_ok.channel_max) {
        Some(limit @ 1..) if limit < wanted => {
            cx.observe(format!("{IN_PART}the broker's channel_max is {limit}"));
            limit
        }
        _ => wanted,
    };
    for channel in 2..=channels {
        owner.open_channel(channel).await?;
    }
    let all = (0..count).map(|tag| (tag % channels + 1, tag.to_string()));
    for (channel, tag) in all.clone() {
        owner.consume(channel, &round.queue, &tag, false).await?;
    }
    until_consumers(round, owner, count.into()).await?;

    for (channel, tag) in all.clone().filter(|(channel, _)| channel % 4 == 3) {
        let cancel = shorthand::cancel(short(&tag));
        owner.call::<basic::CancelOk>(channel, cancel).await?;
    }
    for channel in (4..=channels).step_by(4) {
        owner.close_channel(channel).await?;
    }
    let rest = all.filter(|(channel, _)| matches!(channel % 4, 1 | 2));
    until_consumers(round, owner, rest.clone().count()).await?;

    for _ in 0..SAMPLE {
        owner.publish(1, "", &round.queue, "body").await?;
        let event = owner.next().await;
        let unexpected = || Failure::unexpected("basic.deliver to a live consumer", &event);
        let deliver = event.typed::<basic::Deliver>().ok_or_else(unexpected)?;
        let has_it = |(_, tag): &(u16, String)| deliver.consumer_tag == short(tag);
        let (channel, _) = rest.clone().find(has_it).ok_or_else(unexpected)?;
        owner.content_of(channel, deliver).await?;
    }
    Ok(())
}

async fn until_consumers(round: &Round, owner: &mut Connection, expected: usize) -> Outcome {
    let deadline = Instant::now() + owner.patience();
    loop {
        owner.send(1, round.declaration()).await?;
        let count = owner.expect::<queue::DeclareOk>(1).await?.consumer_count as usize;
        if count == expected || Instant::now() >= deadline {
            return ensure_eq("consumers", &count, &expected);
        }
        sleep(PAUSE).await;
    }
}

/// Half of the bindings go with their exchange. Some of the rest are unbound.
async fn bindings(cx: &Context, round: &Round, owner: &mut Connection) -> Outcome {
    let (queue, direct, topic) = (&round.queue, &round.exchange, &cx.exchange("topic"));
    owner.declare_exchange(1, topic, "topic").await?;
    round.consume(owner, 0).await?;
    let keys = (0..cx.size().choose(FEW_BINDINGS, MANY) / 2).map(|key| key.to_string());
    for exchange in [direct, topic] {
        for key in keys.clone() {
            owner.bind_queue(1, queue, exchange, &key).await?;
        }
        for key in keys.clone().step_by(keys.len() / SAMPLE) {
            owner.publish(1, exchange, &key, &key).await?;
            ensure_eq("body", &owner.expect_delivery(1).await?.body, &key)?;
        }
    }

    let delete = shorthand::delete_exchange(topic.clone());
    owner.call::<exchange::DeleteOk>(1, delete).await?;
    owner.declare_exchange(1, topic, "topic").await?;
    for (key, kept) in keys.clone().zip(keys.rev()).take(SAMPLE) {
        let unbind = shorthand::unbind(queue, direct, short(&key));
        owner.call::<queue::UnbindOk>(1, unbind).await?;
        owner.publish(1, direct, key, "unbound").await?;
        owner.publish(1, topic, &kept, "deleted").await?;
        owner.publish(1, direct, &kept, &kept).await?;
        ensure_eq("body", &owner.expect_delivery(1).await?.body, &kept)?;
    }
    Ok(())
}
