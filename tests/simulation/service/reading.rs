//! The tasks that take deliveries themselves: with subscriptions, and with basic.get.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use amqp_client::client::{Delivery, Item, NotReady, Settled};
use amqp_client::{Consume, StreamOffset, Subscription};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::plan::{Kind, Stay};
use super::stage::{Stage, id_of};
use super::user::{Service, User};

/// Counts a reader as running, until it is dropped.
pub(super) struct Reading(Arc<Service>, usize);

impl Reading {
    pub(super) fn new(service: &Arc<Service>, queue: usize) -> Self {
        service.tally().reading.push(queue);
        Reading(service.clone(), queue)
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let reading = &mut self.0.tally().reading;
        reading.remove(reading.iter().position(|it| *it == self.1).unwrap());
    }
}

/// Returns the number of a new reader, and its options.
pub(super) fn enrol(user: &mut User, queue: usize, stay: Stay, consume: Consume) -> (u64, Consume) {
    use StreamOffset::{First, Last, Next, Offset, Timestamp};
    let (stage, reader) = (&user.stage, user.stage.number());
    if stage.plan.queues[queue].kind != Kind::Stream {
        return (reader, consume);
    }
    let beginnings = [First, Offset(0), Timestamp(UNIX_EPOCH)].map(|it| (Some(it), 0));
    let ends = [None, None, Some(Next), Some(Last)].map(|it| (it, usize::MAX));
    let (offset, first) = user.random.pick(&[&beginnings[..], &ends].concat());
    if stay == Stay::Lasting && user.service.number == 0 {
        stage
            .ledger()
            .queue(queue)
            .lasting_readers
            .insert(reader, first);
    }
    (
        reader,
        offset.into_iter().fold(consume, Consume::stream_offset),
    )
}

/// Wherever a lasting reader of a stream has started, it must get the messages that are published from now on.
pub(super) fn has_started(stage: &Stage, queue: usize, reader: u64) {
    let mut ledger = stage.ledger();
    let next = ledger.messages.len();
    if let Some(first) = ledger.queue(queue).lasting_readers.get_mut(&reader) {
        *first = next.min(*first);
    }
}

/// Completes when a reader is to end.
pub(super) fn end_of(user: &mut User, stay: Stay) -> impl Future<Output = ()> + use<> {
    let (service, time) = (
        user.service.clone(),
        user.random.millis(user.stage.plan.busy / 2),
    );
    async move {
        tokio::select! {
            biased;
            () = service.stop.wait() => {}
            () = sleep(time), if stay == Stay::Passing => {}
        }
    }
}

/// Whether a reader that has ended begins again. A lasting one insists until it runs.
pub(super) async fn begins_again(user: &mut User, stay: Stay) -> bool {
    sleep(Duration::from_millis(if stay == Stay::Lasting {
        500
    } else {
        1
    }))
    .await;
    let is_time = user.goes_on(6).await || stay == Stay::Lasting;
    is_time && !user.service.stop.is_set() && !user.service.closing.is_set()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Habit {
    Settles,
    ChangesPrefetch,
    NoAck,
    RequeuesDropped,
    /// Drops each delivery, until the prefetch is full.
    Stalls,
}

pub(super) async fn subscriber(mut user: User, queue: usize, stay: Stay) {
    let stage = user.stage.clone();
    let planned = &stage.plan.queues[queue];
    loop {
        let habit = match user.random.index(16) {
            0..3 => Habit::ChangesPrefetch,
            _ if planned.kind == Kind::Stream => Habit::Settles,
            3 => Habit::NoAck,
            4 => Habit::RequeuesDropped,
            5..8 if stay == Stay::Passing => Habit::Stalls,
            _ => Habit::Settles,
        };
        let prefetch = user
            .random
            .pick(&[1, 3, if habit == Habit::Stalls { 2 } else { 100 }]);
        let consume = Consume::new(&planned.name).prefetch(prefetch);
        let consume = match habit {
            Habit::NoAck => consume.no_ack(),
            Habit::RequeuesDropped => consume.requeue_dropped(),
            Habit::Settles | Habit::ChangesPrefetch | Habit::Stalls => consume,
        };
        stage.ledger().queue(queue).had_no_ack |= habit == Habit::NoAck;
        let (reader, consume) = enrol(&mut user, queue, stay, consume);
        let client = user.client.clone();
        let started = user.risk("consume", 4, client.consume(consume)).await;
        match user.value("consume", started) {
            Some(subscription) => {
                has_started(&stage, queue, reader);
                let _reading =
                    (habit != Habit::ChangesPrefetch).then(|| Reading::new(&user.service, queue));
                read(
                    &mut user,
                    subscription,
                    (queue, stay, reader),
                    habit,
                    prefetch,
                )
                .await;
            }
            None => stage
                .ledger()
                .queue(queue)
                .lasting_readers
                .retain(|it, _| *it != reader),
        }
        if !begins_again(&mut user, stay).await {
            break;
        }
    }
}

async fn read(
    user: &mut User,
    mut subscription: Subscription,
    (queue, stay, reader): (usize, Stay, u64),
    habit: Habit,
    prefetch: u16,
) {
    let stage = user.stage.clone();
    let mut end = std::pin::pin!(end_of(user, stay));
    let (mut holding, mut dropped) = (JoinSet::new(), 0);
    loop {
        let item = tokio::select! {
            biased;
            () = &mut end => break,
            item = subscription.next_item() => item,
        };
        let delivery = match item {
            Some(Item::Delivery(delivery)) => delivery,
            Some(interruption) => {
                stage.saw("interruption");
                user.suffers("a subscription", &interruption);
                continue;
            }
            None if user.service.closing.is_set() => break,
            None => {
                return stage.fault(format_args!(
                    "reader {reader} ends: {:?}",
                    subscription.error()
                ));
            }
        };
        user.service.tally().delivered += 1;
        let is_calm = stage.calm.is_set();
        match habit {
            Habit::NoAck => stage.handled(id_of(delivery.body()), reader, stage.now()),
            Habit::RequeuesDropped if !is_calm && user.random.chance(200) => drop(delivery),
            Habit::Stalls => {
                drop(delivery);
                dropped += 1;
                if dropped == prefetch && stage.is_faultless() {
                    check_stalled(user, prefetch);
                }
            }
            _ if !is_calm && user.random.chance(300) => {
                drop(holding.spawn(hold(user.fork(), delivery, queue, reader)))
            }
            _ => settle(user, &delivery, queue, reader),
        }
        if habit == Habit::ChangesPrefetch && !is_calm && user.random.chance(200) {
            subscription
                .set_prefetch(user.random.pick(&[1, 4, 50]))
                .unwrap();
            stage.saw("prefetch changed");
        }
        if !is_calm && user.random.chance(60) {
            stage.saw("subscription not polled");
            sleep(user.random.millis(4000)).await;
        }
    }
    drop(subscription);
    // The guard of the reader must end with the subscription.
    holding.detach_all();
}

fn check_stalled(user: &User, prefetch: u16) {
    user.stage.saw("stalled");
    let (health, unacked) = (user.client.health(), user.client.metrics().unacked);
    let is_named = health
        .not_ready()
        .iter()
        .any(|it| matches!(it, NotReady::Stalled(_)));
    if !is_named || unacked < prefetch.into() {
        user.suffers("the report of a stalled subscription", &(health, unacked));
    }
}

async fn hold(mut user: User, delivery: Delivery, queue: usize, reader: u64) {
    let longest = user.random.pick(&[20, 500, 3000]);
    sleep(user.random.millis(longest)).await;
    settle(&mut user, &delivery, queue, reader);
}

fn settle(user: &mut User, delivery: &Delivery, queue: usize, reader: u64) {
    let (stage, id) = (&user.stage, id_of(delivery.body()));
    let may_refuse = stage.plan.queues[queue].kind != Kind::Stream && !stage.calm.is_set();
    let (settled, is_ack) = match user.random.index(24) {
        0 if may_refuse => (delivery.requeue(), false),
        1 if may_refuse => (delivery.requeue_as_failed(), false),
        2 if may_refuse && stage.plan.dead_letters(queue) => (delivery.reject(), false),
        3 => (delivery.acker().ack(), true),
        _ => (delivery.ack(), true),
    };
    match settled {
        Settled::Sent if is_ack => stage.handled(id, reader, stage.now()),
        Settled::Sent => stage.note(format_args!("message {id}: {:?}", delivery.verdict())),
        Settled::ComesAgain => {
            stage.saw("comes again");
            user.suffers("settling", &(id, settled));
        }
        _ => stage.fault(format_args!("settling message {id}: {settled:?}")),
    }
}

pub(super) async fn getter(mut user: User, queue: usize) {
    let (stage, client) = (user.stage.clone(), user.client.clone());
    let reader = stage.number();
    for _ in 0..5 {
        let got = user
            .risk("get", 4, client.get(&stage.plan.queues[queue].name))
            .await;
        if let Some(Some(delivery)) = user.value("get", got) {
            stage.saw("got");
            user.service.tally().delivered += 1;
            if user.random.chance(900) {
                hold(user.fork(), delivery, queue, reader).await;
            }
        }
        if !user.goes_on(5).await {
            break;
        }
    }
}
