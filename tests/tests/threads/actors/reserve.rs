use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::prelude::*;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::actor::{Actor, Handled, MESSAGES};
use crate::plan::Ending;
use crate::world::number;

/// So many messages wait in the queue, or in the worker.
const BACKLOG: usize = 100;

/// The calls that make one step.
const CALLS_IN_STEP: usize = 10;

/// On a busy machine, or under a limit on channels, the calls may never earn a reserve.
const TIME_FOR_RESERVE: Duration = Duration::from_millis(1500);

/// Runs a worker with default options on a backlog. Its steps begin once it has a reserve, and so do
/// the faults, the stop, and perhaps a pause of its calls.
pub(super) async fn work(mut actor: Actor, client: Client) -> Option<()> {
    let declare = QueueDeclare::new(&actor.queue)
        .durable()
        .queue_type(QueueType::Classic);
    let world = actor.world.clone();
    world.accept(client.declare(Topology::new().queue(declare)).await)?;

    let stop_at = actor.rng.usize(1..=MESSAGES * CALLS_IN_STEP);
    let pause_at = actor.one_in(3).then(|| actor.rng.usize(..stop_at));
    let worker = client
        .worker(&actor.queue)
        .concurrency(4)
        .dead_letter_failures();
    let backlog = Backlog::fill(actor);
    let mut calls = backlog.calls.subscribe();
    let stop = async { drop(calls.wait_for(|calls| *calls >= stop_at).await) };
    let queue = backlog.actor.queue.clone();
    let handle = move |delivery| backlog.clone().handle(delivery, pause_at);
    world.accept(worker.run(handle, stop).await)?;

    let unacked = world.broker.queue(&queue).unacked();
    assert!(
        unacked == 0 || !world.plan.is_strict() || world.is_closing(),
        "{unacked} unacked after the stop"
    );
    Some(())
}

struct Backlog {
    actor: Actor,
    began: Instant,
    put: AtomicUsize,
    handled: Handled,
    /// The calls since the worker has got a reserve.
    calls: watch::Sender<usize>,
    paused_until: Mutex<Instant>,
}

impl Backlog {
    fn fill(actor: Actor) -> Arc<Self> {
        let backlog = Arc::new(Backlog {
            actor,
            began: Instant::now(),
            put: AtomicUsize::new(0),
            handled: Handled::default(),
            calls: watch::Sender::new(0),
            paused_until: Mutex::new(Instant::now()),
        });
        (0..BACKLOG).for_each(|_| backlog.put_one());

        let checked = backlog.clone();
        backlog.actor.world.check_last(move |world| {
            let mut all = [
                world.stored(&checked.actor.queue),
                checked.handled.numbers(),
            ]
            .concat();
            all.sort_unstable();
            if !world.plan.is_strict() || world.plan.ending == Ending::DropHandles {
                all.dedup();
            }
            assert_eq!(all, Vec::from_iter(0..checked.put.load(SeqCst)));
        });
        backlog
    }

    fn put_one(&self) {
        self.actor.put(self.put.fetch_add(1, SeqCst));
    }

    async fn handle(
        self: Arc<Self>,
        delivery: Arc<Delivery>,
        pause_at: Option<usize>,
    ) -> Result<(), &'static str> {
        let Actor { world, queue, .. } = &self.actor;
        let has_reserve = world.broker.queue(queue).consumers() > 1;
        if has_reserve {
            world.reach("a reserve");
        }
        if has_reserve || *self.calls.borrow() > 0 || self.began.elapsed() > TIME_FOR_RESERVE {
            self.calls.send_modify(|calls| {
                if Some(*calls) == pause_at {
                    *self.paused_until.lock().unwrap() =
                        Instant::now() + Duration::from_millis(700);
                }
                if *calls % CALLS_IN_STEP == 0 {
                    world.step();
                }
                *calls += 1;
            });
        }

        let pause = *self.paused_until.lock().unwrap() - Instant::now();
        sleep(pause + Duration::from_millis(4)).await;
        self.put_one();
        self.handled.add(number(delivery.body()));
        Ok(())
    }
}
