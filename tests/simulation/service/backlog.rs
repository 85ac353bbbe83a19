//! The task that works off a backlog, with a habit that tempts a client to close a channel.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::{Delivery, Item};
use amqp_client::{Consume, Overflow, Subscription};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::incident::{Cause, Target};
use super::plan::{Backlog, READ_MAX};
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
    match habit {
        Backlog::Gets => get_all(&mut user, queue).await,
        _ => consume_all(&mut user, queue, habit).await,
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

/// Takes all messages before the first ack.
async fn get_all(user: &mut User, queue: usize) {
    let (stage, client) = (user.stage.clone(), user.client.clone());
    let reader: u64 = enrol_getter(user, queue);
    let mut held: Vec<(Delivery, u64)> = Vec::new();
    for _ in 0..MESSAGES {
        let get = client.get(&stage.plan.queues[queue].name);
        let got = user.call("get", 4, get).await;
        let Some(Some(delivery)) = user.value("get", got) else {
            break;
        };
        user.service.tally().delivered += 1;
        held.push((delivery, stage.now()));
    }
    for (delivery, since) in held {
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
    if prefetch == 0 {
        stage.begin(Cause::SlowReader, service.clone());
    }
    let started = user.call("consume", 4, client.consume(consume)).await;
    if let Some(subscription) = user.value("consume", started) {
        read(user, subscription, reader, habit, Holding::new(prefetch)).await;
    }
    stage.begin(Cause::Stop, Target::Reader(reader));
    let is_over = |cause: Cause| cause == Cause::SlowReader;
    stage.ledger().end(&service, is_over, stage.now());
}

async fn read(
    user: &mut User,
    mut subscription: Subscription,
    reader: u64,
    habit: Backlog,
    mut holding: Holding,
) {
    let (stage, began) = (user.stage.clone(), user.stage.now());
    let pause = Duration::from_millis(user.random.pick(&[5, 50, 300]));
    let mut jobs = JoinSet::new();
    // A client that subscribes again and again would never let this loop end.
    for _ in 0..4 * MESSAGES {
        let delivery: Delivery = match timeout(PATIENCE, subscription.next_item()).await {
            Ok(Some(Item::Delivery(delivery))) => delivery,
            Ok(Some(interruption)) => {
                user.interrupted("a subscription", began, &interruption);
                continue;
            }
            Ok(None) | Err(_) => break,
        };
        user.service.tally().delivered += 1;
        let place: Arc<()> = holding.take(user);
        match habit {
            Backlog::SlowWithoutAcks => {
                stage.handled(id_of(delivery.body()), reader);
                sleep(pause).await;
            }
            Backlog::LongJobs => {
                let (user, since) = (user.fork(), stage.now());
                jobs.spawn(async move {
                    sleep(Duration::from_millis(1500)).await;
                    acknowledge(&user, &delivery, reader, since);
                    drop(place);
                });
                if jobs.len() % 4 == 0 {
                    holding.limit = if holding.limit == 10 { 9 } else { 10 };
                    subscription.set_prefetch(holding.limit).unwrap();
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
