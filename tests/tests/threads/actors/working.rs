use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::prelude::*;
use tokio::sync::watch;

use super::actor::{Actor, Handled, MESSAGES, NEVER, Repeats};
use crate::plan::Ending;
use crate::watchdog::wait_until;
use crate::world::{Number, number};

/// The handler of a worker, which fails for some messages.
struct Handler {
    actor: Mutex<Actor>,
    /// For each message, how many attempts fail. The second failure parks it.
    failures: Vec<u32>,
    handled: Handled,
    seen: watch::Sender<BTreeSet<Number>>,
}

/// Runs a worker, and stops or drops it.
pub(super) async fn work(mut actor: Actor, client: Client) -> Option<()> {
    let kind = actor.classic_or_quorum();
    actor.declare(&client, kind).await?;
    actor.fill();
    let is_dropped = actor.one_in(6);
    let stop_after = actor.rng.usize(..2 * MESSAGES).min(MESSAGES);
    let handler = Handler::new(actor.fork(), account_for_work(&actor, is_dropped));
    let calls = Calls::choose(&mut actor);
    let worker = choose_worker(&mut actor, client);

    let mut seen = handler.seen.subscribe();
    let handle = move |batch| handler.clone().handle(batch);
    let stop = async { drop(seen.wait_for(|seen| seen.len() >= stop_after).await) };
    if is_dropped {
        tokio::select! {
            _ = calls.run(worker, handle, pending()) => {}
            () = stop => {}
        }
        return None;
    }
    let world = &actor.world;
    world.accept(calls.run(worker, handle, stop).await)?;

    let was_asked_to_stop = seen.borrow().len() >= stop_after;
    let was_closed = world.is_closing() && world.plan.ending != Ending::EndRuntime;
    assert!(
        was_asked_to_stop || was_closed,
        "the worker has ended by itself"
    );
    let unacked = world.broker.queue(&actor.queue).unacked();
    assert!(
        unacked == 0 || !world.plan.is_strict() || world.is_closing(),
        "{unacked} unacked after the stop"
    );
    Some(())
}

fn choose_worker(actor: &mut Actor, client: Client) -> Worker {
    client
        .worker(&actor.queue)
        .concurrency(actor.rng.u16(1..5))
        .retries(1, Duration::from_millis(5))
}

/// How a worker calls its handler.
#[derive(Clone, Copy)]
enum Calls {
    InAnyOrder,
    ByKey,
    InBatches { size: u16, wait: Duration },
}

impl Calls {
    fn choose(actor: &mut Actor) -> Self {
        let in_batches = Calls::InBatches {
            size: actor.rng.u16(1..8),
            wait: Duration::from_millis(actor.rng.u64(..5)),
        };
        let choices = [Calls::InAnyOrder, Calls::ByKey, in_batches];
        actor.rng.choice(choices).unwrap()
    }

    async fn run<F: Future<Output = Result<(), &'static str>> + Send + 'static>(
        self,
        worker: Worker,
        handle: impl Fn(Vec<Arc<Delivery>>) -> F + Send + Sync + 'static,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let worker = match self {
            Calls::InAnyOrder => worker,
            Calls::ByKey => worker.ordered_by(|delivery| number(delivery.body()) % 2),
            Calls::InBatches { size, wait } => {
                return worker.run_batches(size, wait, handle, stop).await;
            }
        };
        worker.run(move |one| handle(vec![one]), stop).await
    }
}

fn account_for_work(actor: &Actor, is_dropped: bool) -> Handled {
    let retry_queue = format!("{}.retry.101", actor.queue);
    actor.world.check_last(move |world| {
        wait_until("the last retries", || world.stored(&retry_queue).is_empty());
    });

    let queues = vec![actor.queue.clone(), format!("{}.parked", actor.queue)];
    let repeats = match is_dropped || actor.world.plan.ending == Ending::DropHandles {
        true => Repeats::Allowed,
        false => Repeats::OnlyAfterAFault,
    };
    actor.account_for_messages(queues, repeats)
}

impl Handler {
    fn new(mut actor: Actor, handled: Handled) -> Arc<Self> {
        let failures = |_| actor.rng.choice([0, 0, 0, 0, 0, 0, 1, 2]).unwrap();
        Arc::new(Handler {
            failures: (0..MESSAGES).map(failures).collect(),
            actor: Mutex::new(actor),
            handled,
            seen: watch::Sender::default(),
        })
    }

    /// Handles all of a batch, or nothing.
    async fn handle(self: Arc<Self>, batch: Vec<Arc<Delivery>>) -> Result<(), &'static str> {
        let mut actor = self.actor.lock().unwrap().fork();
        actor.dawdle().await;
        actor.world.step();

        let numbers = Vec::from_iter(batch.iter().map(|delivery| number(delivery.body())));
        let mut attempts = numbers.iter().zip(&batch);
        let fails = attempts.any(|(number, delivery)| delivery.attempt() <= self.failures[*number]);
        if !fails {
            numbers.iter().for_each(|number| self.handled.add(*number));
        }
        if !fails || batch.len() == 1 {
            self.seen.send_modify(|seen| seen.extend(numbers));
        }
        if fails { Err("no") } else { Ok(()) }
    }
}

/// Stops a worker whose messages wait for their retry. Each has failed once before, so the queue
/// drops it if the stop counts twice.
pub(super) async fn stop_waiting_worker(mut actor: Actor, client: Client) -> Option<()> {
    let count = actor.rng.usize(1..5);
    let Actor { world, queue, .. } = actor;
    let declare = QueueDeclare::new(&queue)
        .durable()
        .queue_type(QueueType::Quorum)
        .delivery_limit(2);
    world.accept(client.declare(Topology::new().queue(declare)).await)?;

    let mut deliveries = Vec::new();
    for number in 0..count {
        world.broker.queue(&queue).put(number.to_string());
        deliveries.push(world.accept(client.get(&queue).await)??);
    }
    for delivery in deliveries {
        delivery.requeue_as_failed();
    }
    // After a fault the messages may be gone, and the worker would wait for ever.
    if !world.plan.is_strict() {
        return None;
    }

    let attempts = watch::Sender::new(0);
    let mut progress = attempts.subscribe();
    let handle = move |_| {
        attempts.send_modify(|attempts| *attempts += 1);
        async { Err::<(), _>("no") }
    };
    let stop = async {
        drop(progress.wait_for(|attempts| *attempts == count).await);
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let worker = client
        .worker(&queue)
        .dead_letter_failures()
        .retries(1, NEVER);
    world.accept(worker.run(handle, stop).await)?;

    if world.plan.ending == Ending::CloseLast {
        world.check_last(move |world| {
            assert_eq!(
                world.stored(&queue).len(),
                count,
                "the stop has counted twice"
            );
        });
    }
    Some(())
}
