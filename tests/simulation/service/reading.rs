//! The tasks that take deliveries themselves: with subscriptions, and with basic.get.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use amqp_client::client::{Delivery, Item, NotReady, Settled, Verdict};
use amqp_client::{Consume, StreamOffset, Subscription};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::incident::{Cause, Target};
use super::ledger::{Circumstance, REACTION};
use super::plan::{Kind, Stay};
use super::progress::Work;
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

/// Counts the deliveries of a subscription that the program holds.
pub(super) struct Holding {
    pub(super) limit: u16,
    places: Arc<()>,
    /// When it last held none.
    since: u64,
}

impl Holding {
    pub(super) fn new(limit: u16) -> Self {
        Holding {
            limit,
            places: Arc::default(),
            since: 0,
        }
    }

    pub(super) fn change(&mut self, user: &User, subscription: &Subscription, limit: u16) {
        self.limit = limit;
        subscription.set_prefetch(limit).unwrap();
        let changed = Circumstance::PrefetchChanged(user.queue.unwrap());
        user.stage.holds(user.service.number, changed, REACTION);
    }

    pub(super) fn has_room(&self) -> bool {
        self.limit == 0 || Arc::strong_count(&self.places) <= self.limit.into()
    }

    /// Counts a delivery until the result is dropped. It may exceed the limit only if the broker
    /// has taken others back.
    pub(super) fn take(&mut self, user: &User) -> Arc<()> {
        let held: usize = Arc::strong_count(&self.places);
        if held == 1 {
            self.since = user.stage.now();
        } else if self.limit > 0 && held > self.limit.into() {
            user.interrupted("the prefetch limit", self.since, &(held, self.limit));
        }
        if held == usize::from(self.limit) {
            user.stage.saw("prefetch limit reached");
        }
        self.places.clone()
    }
}

/// Returns the number of the reader that makes a service's gets from a queue.
pub(super) fn enrol_getter(user: &User, queue: usize) -> u64 {
    let reader: u64 = user.stage.number();
    let getters = &mut user.stage.ledger().queues[queue].getters;
    getters.insert(user.service.number, reader);
    reader
}

/// Returns the number of a new reader, and its options.
pub(super) fn enrol(user: &mut User, queue: usize, stay: Stay, consume: Consume) -> (u64, Consume) {
    use StreamOffset::{First, Last, Next, Offset, Timestamp};
    let (stage, reader) = (&user.stage, user.stage.number());
    let consume = consume.tag(reader.to_string());
    if stage.plan.queues[queue].kind != Kind::Stream {
        return (reader, consume);
    }
    let beginnings = [First, Offset(0), Timestamp(UNIX_EPOCH)].map(|it| (Some(it), 0));
    let ends = [None, None, Some(Next), Some(Last)].map(|it| (it, usize::MAX));
    let (offset, first) = user.random.pick(&[&beginnings[..], &ends].concat());
    if stay == Stay::Lasting && user.service.number == 0 {
        stage.ledger().queues[queue]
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
    if let Some(first) = ledger.queues[queue].lasting_readers.get_mut(&reader) {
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
        let (reader, consume) = enrol(&mut user, queue, stay, consume);
        let client = user.client.clone();
        let started = user
            .risk("consume", Work::Consume, 4, client.consume(consume))
            .await;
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
            None => stage.ledger().queues[queue]
                .lasting_readers
                .retain(|it, _| *it != reader),
        }
        stage.begin(Cause::Stop, Target::Reader(reader));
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
    let (mut jobs, mut dropped) = (JoinSet::new(), 0);
    let mut holding = Holding::new(prefetch);
    let (began, started) = (user.ready_at, stage.now());
    loop {
        let (asked_at, has_room) = (user.begin_wait(), holding.has_room());
        // Health says nothing of a subscription while its consume has not returned.
        if user.ready_at <= started {
            user.ready_at = began;
        }
        let item = tokio::select! {
            biased;
            () = &mut end => break,
            item = subscription.next_item() => item,
        };
        let delivery = match item {
            Some(Item::Delivery(delivery)) => delivery,
            Some(interruption) => {
                stage.saw("interruption");
                user.interrupted("a subscription", began, &interruption);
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
        let (id, place) = (id_of(delivery.body()), holding.take(user));
        if has_room {
            user.has_received(&delivery, asked_at);
        }
        let is_calm = stage.calm.is_set();
        match habit {
            Habit::NoAck => stage.handled(id, reader),
            Habit::RequeuesDropped if !is_calm && user.random.chance(200) => {
                stage.fails(id);
                drop(delivery);
            }
            Habit::Stalls => {
                stage.fails(id);
                drop(delivery);
                dropped += 1;
                // A consumer that replaces another starts with an empty prefetch.
                if dropped == prefetch
                    && !stage
                        .ledger()
                        .has_cancelled(user.service.number, queue, started)
                    && user.is_undisturbed(began)
                {
                    check_stalled(user, prefetch);
                }
            }
            _ if !is_calm && user.random.chance(300) => {
                let job = hold(user.fork(), delivery, queue, reader, stage.now());
                jobs.spawn(async move {
                    job.await;
                    drop(place);
                });
            }
            _ => settle(user, &delivery, queue, reader, stage.now()),
        }
        if habit == Habit::ChangesPrefetch && !is_calm && user.random.chance(200) {
            let limit: u16 = user.random.pick(&[0, 1, 4, 50]);
            holding.change(user, &subscription, limit);
            stage.saw("prefetch changed");
        }
        if !is_calm && user.random.chance(60) {
            stage.saw("subscription not polled");
            sleep(user.random.millis(4000)).await;
        }
    }
    drop(subscription);
    // The guard of the reader must end with the subscription.
    jobs.detach_all();
}

fn check_stalled(user: &User, prefetch: u16) {
    user.stage.saw("stalled");
    let (health, unacked) = (user.client.health(), user.client.metrics().unacked);
    let is_named = health
        .not_ready()
        .iter()
        .any(|it| matches!(it, NotReady::Stalled(_)));
    if !is_named || unacked < prefetch.into() {
        user.failed("the report of a stalled subscription", &(health, unacked));
    }
}

async fn hold(mut user: User, delivery: Delivery, queue: usize, reader: u64, since: u64) {
    let longest = user.random.pick(&[20, 500, 3000]);
    sleep(user.random.millis(longest)).await;
    settle(&mut user, &delivery, queue, reader, since);
}

fn settle(user: &mut User, delivery: &Delivery, queue: usize, reader: u64, since: u64) {
    let (stage, id) = (&user.stage, id_of(delivery.body()));
    let may_refuse = stage.plan.queues[queue].kind != Kind::Stream && !stage.calm.is_set();
    let settled: Settled = match user.random.index(24) {
        0 if may_refuse => {
            stage.requeues(id);
            delivery.requeue()
        }
        1 if may_refuse => {
            stage.fails(id);
            delivery.requeue_as_failed()
        }
        2 if may_refuse && stage.plan.dead_letters(queue) => delivery.reject(),
        3 => delivery.acker().ack(),
        _ => delivery.ack(),
    };
    record(user, delivery, settled, reader, since);
}

/// Acks a delivery that the program has had since then.
pub(super) fn acknowledge(user: &User, delivery: &Delivery, reader: u64, since: u64) {
    record(user, delivery, delivery.ack(), reader, since);
}

fn record(user: &User, delivery: &Delivery, settled: Settled, reader: u64, since: u64) {
    let (stage, id) = (&user.stage, id_of(delivery.body()));
    match settled {
        Settled::Sent if delivery.verdict() == Some(Verdict::Ack) => stage.handled(id, reader),
        Settled::Sent => stage.note(format_args!("message {id}: {:?}", delivery.verdict())),
        Settled::ComesAgain => {
            stage.saw("comes again");
            user.interrupted("settling", since, &(id, settled));
        }
        _ => stage.fault(format_args!("settling message {id}: {settled:?}")),
    }
}

pub(super) async fn getter(mut user: User, queue: usize) {
    let (stage, client) = (user.stage.clone(), user.client.clone());
    let reader: u64 = enrol_getter(&user, queue);
    for _ in 0..5 {
        let got = user
            .risk(
                "get",
                Work::Get,
                4,
                client.get(&stage.plan.queues[queue].name),
            )
            .await;
        if got.is_none() {
            stage.strike(Cause::Stop, Target::Reader(reader));
        }
        if let Some(Some(delivery)) = user.value("get", got) {
            stage.saw("got");
            user.service.tally().delivered += 1;
            if user.service.closing.is_set() {
                // The program has closed its client before it has come back for this call.
                stage.fails(id_of(delivery.body()));
            }
            if user.random.chance(900) {
                hold(user.fork(), delivery, queue, reader, user.ready_at).await;
            } else {
                stage.fails(id_of(delivery.body()));
            }
        }
        if !user.goes_on(5).await {
            break;
        }
    }
}
