//! The task that works off a backlog, with a habit that tempts a client to close a channel.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::{Delivery, Item};
use amqp_client::{Consume, ExchangeDeclare, ExchangeKind, Overflow, Subscription, Topology};
use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::incident::{Cause, Target};
use super::ledger::{Circumstance, REACTION};
use super::plan::{Backlog, READ_MAX};
use super::progress::Work;
use super::publishing::transactions;
use super::reading::{Holding, acknowledge, enrol_getter};
use super::stage::id_of;
use super::user::User;

/// More than the 32 channels that some brokers allow.
const MESSAGES: usize = 36;
const BUDGET: usize = 6000;
/// A reader that gets nothing for so long takes the backlog for done.
const PATIENCE: Duration = Duration::from_secs(3);

pub(super) async fn work_off(mut user: User, queue: usize, habit: Backlog) {
    sleep(user.random.millis(user.stage.plan.busy / 2)).await;
    let (stage, began) = (user.stage.clone(), user.stage.now());
    let mut readable: Vec<usize> = Vec::new();
    for place in 0..MESSAGES {
        let size: usize = match habit {
            Backlog::TooLarge if place == 0 || user.random.chance(30) => READ_MAX,
            Backlog::Slow | Backlog::SlowWithoutAcks => 1000,
            Backlog::TooLarge | Backlog::LongJobs | Backlog::Gets => 0,
        };
        let id: usize = stage.feed(queue, size);
        readable.extend((size < READ_MAX).then_some(id));
    }
    if stage.plan.queues[queue].max_length.is_some() {
        transactions(user.fork(), queue, 500).await;
    }
    match habit {
        Backlog::Gets => get_all(&mut user, queue).await,
        _ => {
            _ = tokio::join!(
                ask_meanwhile(user.fork()),
                consume_all(&mut user, queue, habit)
            )
        }
    }
    readable.retain(|id| stage.ledger().messages[*id].handled.is_empty());
    let is_told: bool = stage.ledger().queues[queue].reported_too_large > 0;
    let since: u64 = began.min(user.ready_at);
    if !readable.is_empty() {
        user.interrupted("working off a backlog", since, &(habit, readable));
    } else if habit == Backlog::TooLarge && !is_told {
        user.interrupted("the report of a large message", since, &habit);
    } else {
        stage.saw(habit.name());
    }
}

/// Takes all messages before the first ack, in one task or in many.
async fn get_all(user: &mut User, queue: usize) {
    let (stage, client) = (user.stage.clone(), user.client.clone());
    let reader: u64 = enrol_getter(user, queue);
    let tasks: usize = user.random.pick(&[1, 12]);
    let get_share = async |mut user: User| {
        let mut held: Vec<(Delivery, u64)> = Vec::new();
        for _ in 0..MESSAGES / tasks {
            let get = client.get(&stage.plan.queues[queue].name);
            let got = user.call("get", Work::Get, 4, get).await;
            let Some(Some(delivery)) = user.value("get", got) else {
                break;
            };
            user.service.tally().delivered += 1;
            held.push((delivery, stage.now()));
        }
        held
    };
    user.begin("gets");
    let shares: Vec<_> = (0..tasks).map(|_| get_share(user.fork())).collect();
    for (delivery, since) in join_all(shares).await.into_iter().flatten() {
        acknowledge(user, &delivery, reader, since);
    }
}

async fn consume_all(user: &mut User, queue: usize, habit: Backlog) {
    let (stage, client) = (user.stage.clone(), user.client.clone());
    let reader: u64 = stage.number();
    let prefetch: u16 = match habit {
        Backlog::Slow | Backlog::SlowWithoutAcks => 0,
        Backlog::TooLarge => user.random.pick(&[1, 3, 10]),
        Backlog::LongJobs | Backlog::Gets => 10,
    };
    let mut consume = Consume::new(&stage.plan.queues[queue].name)
        .tag(reader.to_string())
        .prefetch(prefetch)
        .budget(BUDGET, Overflow::default());
    if habit == Backlog::SlowWithoutAcks {
        consume = consume.no_ack();
    }
    let service = Target::Service(user.service.number);
    if habit == Backlog::SlowWithoutAcks || prefetch == 0 && !stage.plan.requeues_freely(queue) {
        stage.begin(Cause::SlowReader, service.clone());
    }
    let started = user
        .call("consume", Work::Consume, 4, client.consume(consume))
        .await;
    if let Some(subscription) = user.value("consume", started) {
        read(
            &mut user.fork(),
            subscription,
            reader,
            habit,
            Holding::new(prefetch),
        )
        .await;
    }
    stage.begin(Cause::Stop, Target::Reader(reader));
    let is_over = |cause: Cause| cause == Cause::SlowReader;
    stage.ledger().end(&service, is_over, stage.now());
}

/// Makes a call whose answer shares the socket with the backlog.
async fn ask_meanwhile(mut user: User) {
    // By then the consumer has started, and its buffer is full.
    sleep(Duration::from_millis(
        8 * user.stage.plan.roads.latency + 40,
    ))
    .await;
    let client = user.client.clone();
    let known = ExchangeDeclare::new("amq.direct", ExchangeKind::Direct).passive();
    let declare = client.declare(Topology::new().exchange(known));
    let declared = user.call("declare", Work::Change(1), 4, declare).await;
    user.value("declare", declared);
}

async fn read(
    user: &mut User,
    mut subscription: Subscription,
    reader: u64,
    habit: Backlog,
    mut holding: Holding,
) {
    let (stage, began) = (user.stage.clone(), user.stage.now());
    let pause = Duration::from_millis(user.random.pick(&[50, 300, 5]));
    let mut jobs = JoinSet::new();
    // A client that subscribes again and again would never let this loop end.
    for _ in 0..4 * MESSAGES {
        if habit == Backlog::Slow {
            stage.holds(user.service.number, Circumstance::UnlimitedReader, REACTION);
        }
        let (asked_at, has_room) = (user.begin_wait(), holding.has_room());
        let delivery: Delivery = match timeout(PATIENCE, subscription.next_item()).await {
            Ok(Some(Item::Delivery(delivery))) => delivery,
            Ok(Some(interruption)) => {
                user.interrupted("a subscription", began, &interruption);
                continue;
            }
            Ok(None) | Err(_) => break,
        };
        user.service.tally().delivered += 1;
        if has_room {
            user.has_received(&delivery, asked_at);
        }
        let place: Arc<()> = holding.take(user);
        match habit {
            Backlog::SlowWithoutAcks => {
                stage.handled(id_of(delivery.body()), reader);
                sleep(pause).await;
            }
            Backlog::LongJobs => {
                let (job, since) = (user.fork(), stage.now());
                jobs.spawn(async move {
                    sleep(Duration::from_millis(1500)).await;
                    acknowledge(&job, &delivery, reader, since);
                    drop(place);
                });
                if jobs.len() % 4 == 0 {
                    let limit: u16 = if holding.limit == 10 { 9 } else { 10 };
                    holding.change(user, &subscription, limit);
                    sleep(pause).await;
                }
            }
            Backlog::Slow | Backlog::TooLarge | Backlog::Gets => {
                sleep(pause).await;
                acknowledge(user, &delivery, reader, began);
            }
        }
    }
    jobs.join_all().await;
}
