use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use amqp_client::prelude::*;
use tokio::time::timeout;

use super::actor::{Actor, Handled, MESSAGES, NEVER, Repeats};
use crate::plan::Ending;
use crate::world::{Number, World, number};

struct Consuming {
    actor: Actor,
    acked: Handled,
    seen: BTreeSet<Number>,
    /// Whether the actor gives no message back, so that they come in order.
    keeps_order: bool,
}

/// Consumes with one subscription after another, and settles on several threads.
pub(super) async fn consume(mut actor: Actor, client: Client) -> Option<()> {
    let kind = actor.classic_or_quorum();
    actor.declare(&client, kind).await?;
    actor.fill();
    let mut consuming = Consuming {
        acked: actor.account_for_messages(vec![actor.queue.clone()], Repeats::OnlyAfterAFault),
        seen: BTreeSet::new(),
        keeps_order: actor.rng.bool(),
        actor,
    };

    while consuming.seen.len() < MESSAGES {
        let Actor { world, queue, rng } = &mut consuming.actor;
        let options = Consume::new(&*queue)
            .prefetch(rng.u16(..5))
            .requeue_dropped();
        let subscription = world.accept(client.consume(options).await)?;
        consuming.read(subscription).await?;
    }
    Some(())
}

impl Consuming {
    async fn read(&mut self, mut subscription: Subscription) -> Option<()> {
        let mut is_cancelled = false;
        while self.seen.len() < MESSAGES {
            let Some(delivery) = subscription.next().await else {
                return is_cancelled
                    .then_some(())
                    .or_else(|| ended(&self.actor.world, &subscription));
            };
            self.settle(delivery);

            match self.actor.rng.u8(..16) {
                0 | 1 => subscription.set_prefetch(self.actor.rng.u16(..5)).unwrap(),
                2 if !self.keeps_order => break,
                3 if !self.keeps_order => {
                    let canceller = subscription.canceller();
                    thread::spawn(move || canceller.cancel());
                    is_cancelled = true;
                }
                _ => self.actor.dawdle().await,
            }
        }
        Some(())
    }

    fn settle(&mut self, delivery: Delivery) {
        let number = number(delivery.body());
        if self.keeps_order && self.actor.world.plan.is_calm() {
            assert_eq!(number, self.seen.len(), "the order of {}", self.actor.queue);
        }

        let world = self.actor.world.clone();
        let acked = self.acked.clone();
        let ack = move |acker: Acker| {
            let settled = acked.ack(number, || acker.ack());
            assert!(
                settled == Settled::Sent || !world.plan.is_strict(),
                "{settled:?}"
            );
            world.step();
        };
        match self.actor.rng.u8(..12) {
            0 if !self.keeps_order => {
                delivery.requeue();
                return;
            }
            1 if !self.keeps_order => return,
            2..6 => {
                let delay = self.actor.up_to_millis(7);
                let acker = delivery.acker();
                thread::spawn(move || {
                    thread::sleep(delay);
                    ack(acker);
                });
            }
            _ => ack(delivery.acker()),
        }
        self.seen.insert(number);
    }
}

/// Checks the end of a subscription that the actor has not asked for. Returns `None`.
pub(super) fn ended(world: &World, subscription: &Subscription) -> Option<()> {
    let error = subscription.error();
    assert!(
        world.is_closing(),
        "a subscription has ended by itself: {error:?}"
    );
    assert_eq!(
        error.is_some(),
        world.plan.ending == Ending::EndRuntime,
        "{error:?}"
    );
    None
}

/// Each message is read, reported as lost, or still in the queue.
pub(super) async fn consume_without_acks(mut actor: Actor, client: Client) -> Option<()> {
    actor.declare(&client, QueueType::Classic).await?;
    let world = actor.world.clone();
    let mut subscription =
        world.accept(client.consume(Consume::new(&actor.queue).no_ack()).await)?;
    actor.fill();

    let read = Handled::default();
    if world.plan.is_strict() {
        let read = read.clone();
        let queue = actor.queue.clone();
        world.check_last(move |world| {
            let missing = MESSAGES - read.numbers().len() - world.stored(&queue).len();
            let reported = world.reported_losses.lock().unwrap().get(&queue).copied();
            if let Some(reported) = reported.unwrap_or(Some(0)) {
                assert_eq!(reported, missing as u64, "the losses of {queue}");
            }
        });
    }

    // A lost connection loses the messages that are on their way.
    let patience = match world.plan.is_calm() {
        true => NEVER,
        false => Duration::from_millis(100),
    };
    for _ in 0..MESSAGES {
        let delivery = timeout(patience, subscription.next()).await.ok()??;
        read.add(number(delivery.body()));
        world.step();
        actor.dawdle().await;
    }
    Some(())
}

/// Gets from two futures at once, and drops some of the calls.
pub(super) async fn get(mut actor: Actor, client: Client) -> Option<()> {
    let kind = actor.classic_or_quorum();
    actor.declare(&client, kind).await?;
    actor.fill();
    let acked = actor.account_for_messages(vec![actor.queue.clone()], Repeats::OnlyAfterAFault);

    let (first, second) = tokio::join!(
        get_half(actor.fork(), &client, &acked),
        get_half(actor.fork(), &client, &acked),
    );
    first.and(second)
}

async fn get_half(mut actor: Actor, client: &Client, acked: &Handled) -> Option<()> {
    for _ in 0..MESSAGES / 2 {
        let patience = match actor.one_in(6) {
            true => actor.up_to_millis(3),
            false => NEVER,
        };
        let Ok(got) = timeout(patience, client.get(&actor.queue)).await else {
            continue;
        };
        let Some(delivery) = actor.world.accept(got)? else {
            continue;
        };

        // `close` does not wait for a get that is under way.
        let may_be_late = actor.world.is_closing() || !actor.world.plan.is_strict();
        actor.dawdle().await;
        let settled = acked.ack(number(delivery.body()), || delivery.ack());
        assert!(settled == Settled::Sent || may_be_late, "{settled:?}");
        actor.world.step();
    }
    Some(())
}

/// No message is skipped, and none comes again after its ack.
pub(super) async fn read_stream(mut actor: Actor, client: Client) -> Option<()> {
    actor.declare(&client, QueueType::Stream).await?;
    actor.fill();
    let options = Consume::new(&actor.queue)
        .prefetch(actor.rng.u16(1..5))
        .stream_offset(StreamOffset::First);
    let mut subscription = actor.world.accept(client.consume(options).await)?;

    let mut acked = BTreeSet::new();
    let mut first_unseen = 0;
    while acked.len() < MESSAGES {
        let Some(delivery) = subscription.next().await else {
            return ended(&actor.world, &subscription);
        };
        let number = number(delivery.body());
        assert!(
            number <= first_unseen,
            "{number} comes before {first_unseen}"
        );
        assert!(!acked.contains(&number), "{number} comes after its ack");
        first_unseen = first_unseen.max(number + 1);

        actor.dawdle().await;
        if delivery.ack() == Settled::Sent {
            acked.insert(number);
        }
        actor.world.step();
        if actor.one_in(8) {
            subscription.set_prefetch(actor.rng.u16(1..5)).unwrap();
        }
    }
    Some(())
}
