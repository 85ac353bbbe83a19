use std::collections::BTreeSet;

use amqp_client::prelude::*;
use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use tokio::time::timeout;

use super::actor::{Actor, MESSAGES, NEVER, message};
use crate::plan::Role;
use crate::world::{Number, number};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    OneByOne,
    Joined,
    Batch,
    Sink,
}

struct Publishing {
    actor: Actor,
    publisher: Publisher,
    exchange: String,
    way: Way,
    is_ordered: bool,
    fails_while_disconnected: bool,
}

/// Publishes with confirms, and sometimes drops the calls.
pub(super) async fn publish(mut actor: Actor, client: Client) -> Option<()> {
    actor.declare(&client, QueueType::Classic).await?;
    let patience = match actor.one_in(4) {
        true => actor.up_to_millis(25),
        false => NEVER,
    };
    let publishing = Publishing::choose(actor, client);
    publishing.check_order_last();
    timeout(patience, publishing.run()).await.ok()
}

impl Publishing {
    fn choose(mut actor: Actor, client: Client) -> Self {
        let is_ordered = actor.one_in(3);
        let fails_while_disconnected = actor.one_in(3);
        let mut publisher = client.publisher();
        if is_ordered {
            publisher = publisher.ordered();
        }
        if fails_while_disconnected {
            publisher = publisher.fail_while_disconnected();
        }
        if actor.one_in(4) {
            publisher = publisher.in_flight(2, 1 << 20);
        }

        let ways = [Way::OneByOne, Way::Joined, Way::Batch, Way::Sink];
        let exchanges = [String::new(), actor.queue.clone()];
        Publishing {
            way: actor.rng.choice(ways).unwrap(),
            exchange: actor.rng.choice(exchanges).unwrap(),
            actor,
            publisher,
            is_ordered,
            fails_while_disconnected,
        }
    }

    async fn run(mut self) {
        match self.way {
            Way::OneByOne => {
                for number in 0..MESSAGES {
                    self.publish(number).await;
                    self.actor.dawdle().await;
                }
            }
            Way::Joined => {
                for half in [0..MESSAGES / 2, MESSAGES / 2..MESSAGES] {
                    join_all(half.map(|number| self.publish(number))).await;
                }
            }
            Way::Batch => self.publish_batch().await,
            Way::Sink => self.feed_sink().await,
        }
    }

    async fn publish(&self, number: Number) {
        let publish = self
            .publisher
            .publish(&self.exchange, &self.actor.queue, message(number));
        self.check(number, publish.await);
    }

    async fn publish_batch(&self) {
        let mut batch = self.publisher.batch();
        for number in 0..MESSAGES {
            batch.add(&self.exchange, &self.actor.queue, message(number));
        }
        for (number, outcome) in batch.finish().await.into_iter().enumerate() {
            self.check(number, outcome);
        }
    }

    async fn feed_sink(&mut self) {
        let mut sink = self.publisher.sink(self.actor.rng.usize(1..6));
        for number in 0..MESSAGES {
            let message = message(number).message_id(number.to_string());
            let publication = Publication::new(&self.exchange, &self.actor.queue, message);
            sink.feed(publication.unwrap()).await.unwrap();
        }
        sink.close().await.unwrap();

        let outcomes: Vec<_> = sink.collect().await;
        assert_eq!(outcomes.len(), MESSAGES);
        for outcome in outcomes {
            let id = match &outcome {
                Ok(published) => published.id.clone(),
                Err(failure) => failure.id().unwrap(),
            };
            self.check(number(id.as_bytes()), outcome);
        }
    }

    fn check(&self, number: Number, outcome: Result<Published, PublishFailure>) {
        let is_asked_for = |failure: &PublishFailure| match failure.reason {
            FailureReason::NotSent(NotSentReason::EarlierFailed) => {
                self.is_ordered || self.way == Way::Batch
            }
            // Such a publisher says the same before the first connection, and during a close.
            FailureReason::NotSent(NotSentReason::Disconnected) => self.fails_while_disconnected,
            _ => false,
        };
        match outcome {
            Err(failure) if is_asked_for(&failure) => {
                self.actor.check_copies(number, Some(failure.reason))
            }
            outcome => self.actor.check_outcome(number, outcome),
        }
    }

    fn check_order_last(&self) {
        let is_calm = self.actor.world.plan.is_calm();
        let is_whole_batch = self.way == Way::Batch && !self.fails_while_disconnected;
        let has_no_gaps = self.is_ordered || (is_calm && is_whole_batch);
        let queue = self.actor.queue.clone();
        self.actor.world.check_last(move |world| {
            let mut seen = BTreeSet::new();
            let mut first_copies = world.stored(&queue);
            first_copies.retain(|number| seen.insert(*number));
            if has_no_gaps {
                assert_eq!(first_copies, Vec::from_iter(0..seen.len()), "in {queue}");
            } else if is_calm {
                assert!(first_copies.is_sorted(), "{queue} has {first_copies:?}");
            }
        });
    }
}

/// Publishes without confirms, and flushes now and then.
pub(super) async fn fire_and_forget(mut actor: Actor, client: Client) -> Option<()> {
    actor.declare(&client, QueueType::Classic).await?;
    let world = actor.world.clone();
    let mut unflushed = Vec::new();
    for number in 0..MESSAGES {
        match client
            .fire_and_forget()
            .publish("", &actor.queue, message(number))
            .await
        {
            Ok(()) => {
                unflushed.push(number);
                world
                    .unconfirmed
                    .lock()
                    .unwrap()
                    .push((actor.queue.clone(), number));
                actor.check_copies(number, None);
            }
            failed => actor.check_outcome(number, failed),
        }
        actor.dawdle().await;
        if actor.one_in(4) {
            flush(&actor, &client, &std::mem::take(&mut unflushed)).await;
        }
    }
    Some(())
}

async fn flush(actor: &Actor, client: &Client, numbers: &[Number]) {
    let plan = &actor.world.plan;
    let flushed = client.flush().await;
    if let Err(error) = &flushed
        && plan.is_strict()
    {
        let names_the_close =
            error.kind() == ErrorKind::ConnectionClosed && error.closed().is_some();
        assert!(names_the_close, "{error:?}");
    }

    // Only one flush reports a loss, and that may be another actor's.
    let flushers = plan
        .roles
        .iter()
        .filter(|role| **role == Role::FireAndForget);
    if actor.world.accept(flushed).is_some() && (plan.is_calm() || flushers.count() == 1) {
        actor.world.assert_stored(&actor.queue, numbers);
    }
}

/// Each exchange gets a channel of its own, so this meets the broker's limit on channels.
pub(super) async fn to_many_exchanges(actor: Actor, client: Client) -> Option<()> {
    const EXCHANGES: usize = 16;

    actor.declare(&client, QueueType::Classic).await?;
    let exchange = |number| format!("{}.{number}", actor.queue);
    let add_exchange = |topology: Topology, name: String| {
        topology
            .exchange(ExchangeDeclare::new(&name, ExchangeKind::Fanout))
            .binding(Binding::queue(&actor.queue).to(&name))
    };
    let topology = (0..EXCHANGES)
        .map(exchange)
        .fold(Topology::new(), add_exchange);
    actor.world.accept(client.declare(topology).await)?;

    let publisher = client.publisher();
    let publish = async |number| {
        let outcome = publisher
            .publish(&exchange(number), "", message(number))
            .await;
        actor.check_outcome(number, outcome);
    };
    join_all((0..EXCHANGES).map(publish)).await;
    Some(())
}
