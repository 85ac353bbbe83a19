//! Plays one life, from the start of the broker to the last checks.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use amqp_client::prelude::*;
use fastrand::Rng;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, join_all};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use crate::actors::{Actor, MESSAGES};
use crate::network::{Network, RENEWAL_INTERVAL};
use crate::plan::{Access, Ending, Plan};
use crate::watchdog::{self, UnderWay, wait_until};
use crate::world::World;
use crate::{ending, faults};

/// Completes when all actors have ended.
type Actors = Shared<BoxFuture<'static, ()>>;

struct Life {
    world: Arc<World>,
    network: Arc<Network>,
    /// The runtime of the client.
    runtime: Handle,
    rng: Rng,
}

pub(crate) fn play(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let plan = Plan::choose(&mut rng);
    eprintln!("{plan:?}");
    watchdog::start();

    let outside = runtime(1);
    let world = outside.block_on(World::start(plan));
    let network = outside.block_on(Network::start(&world));
    let options = network.options();
    let events = options.events();
    let runtime = runtime(3);
    let mut life = Life {
        world: world.clone(),
        network: network.clone(),
        runtime: runtime.handle().clone(),
        rng,
    };

    let client = runtime.block_on(life.connect(options));
    let handles_wanted = watch::Sender::new(());
    let actors = life.start_actors(&client, &handles_wanted);
    outside.block_on(life.run_until_ending(&actors));

    let mut client = Some(client);
    let mut runtime = Some(runtime);
    match world.plan.ending {
        Ending::DropHandles => drop((handles_wanted, client.take())),
        Ending::EndRuntime => {
            world.begin_ending();
            drop(runtime.take());
        }
        _ => outside.block_on(life.close(client.as_ref().unwrap())),
    }
    outside.block_on(actors);

    // A closed client leaves nothing behind, even while the program keeps its handle.
    let has_tasks = |runtime: &Runtime| runtime.metrics().num_alive_tasks() > 0;
    wait_until("the end of the client's tasks and connections", || {
        network.drop_kept_connections();
        !runtime.as_ref().is_some_and(has_tasks) && !network.has_connections()
    });
    if network.has_refused_a_channel() {
        world.reach("a refused channel");
    }
    ending::read_events(&world, events);
    world.run_last_checks();
}

impl Life {
    async fn connect(&mut self, options: ClientOptions) -> Client {
        let client = match self.world.plan.starts_unconnected {
            true => Client::start(options).unwrap(),
            false => Client::connect(options).await.unwrap(),
        };
        if self.world.plan.access == Access::Tokens {
            // The actors begin just before the first renewal.
            sleep(RENEWAL_INTERVAL - Duration::from_millis(self.rng.u64(..20))).await;
        }
        client
    }

    /// The actors drop their handles when `handles_wanted` is dropped.
    fn start_actors(&mut self, client: &Client, handles_wanted: &watch::Sender<()>) -> Actors {
        let world = self.world.clone();
        let start = |(index, role)| {
            let queue = format!("q{index}");
            let actor = Actor::new(world.clone(), queue, self.rng.fork());
            let acting = actor.play(role, client.clone());
            let mut handles_wanted = handles_wanted.subscribe();
            self.start(format!("{role:?} on q{index}"), async move {
                tokio::select! {
                    biased;
                    _ = handles_wanted.changed() => {}
                    () = acting => {}
                }
            })
        };
        let roles = world.plan.roles.iter().copied();
        let actors: Vec<_> = roles.enumerate().map(start).collect();
        join_all(actors).map(drop).boxed().shared()
    }

    /// Starts the faults, and waits for the moment of the ending.
    async fn run_until_ending(&mut self, actors: &Actors) {
        if self.world.plan.access == Access::Tokens {
            tokio::spawn(self.network.clone().expire_first_token_when_renewed());
        }
        let mut strikes = Vec::new();
        for fault in self.world.plan.faults.clone() {
            let moment = self.some_moment(actors);
            let world = self.world.clone();
            let network = self.network.clone();
            let mut rng = self.rng.fork();
            strikes.push(tokio::spawn(async move {
                moment.await;
                faults::strike(fault, &world, &network, &mut rng).await;
            }));
        }

        if self.world.plan.ending == Ending::CloseLast {
            actors.clone().await;
        } else if !strikes.is_empty() && self.rng.bool() {
            // The ending meets the recovery.
            join_all(strikes).await;
            sleep(Duration::from_millis(self.rng.u64(..20))).await;
        } else {
            self.some_moment(actors).await;
        }
    }

    /// Completes at a random step of the actors, or a little after it.
    fn some_moment(&mut self, actors: &Actors) -> impl Future<Output = ()> + use<> {
        let world = self.world.clone();
        let actors = actors.clone();
        let steps = self.rng.usize(..MESSAGES * world.plan.roles.len());
        let delay = self.rng.bool().then(|| self.rng.u64(1..6));
        async move {
            tokio::select! {
                () = world.after_steps(steps) => {}
                () = actors => {}
            }
            if let Some(millis) = delay {
                sleep(Duration::from_millis(millis)).await;
            }
        }
    }

    async fn close(&mut self, client: &Client) {
        let ending = self.world.plan.ending;
        let first_attempt = Duration::from_millis(self.rng.u64(..6));
        let first_attempt = (ending == Ending::CloseAgain).then_some(first_attempt);
        let calls = if ending == Ending::CloseOnTwoThreads {
            2
        } else {
            1
        };
        let start = |call| {
            let world = self.world.clone();
            let network = self.network.clone();
            let client = client.clone();
            self.start(format!("close {call}"), async move {
                ending::close(&world, &network, client, first_attempt).await;
            })
        };
        join_all((0..calls).map(start)).await;
    }

    /// Runs a future as a task, or on a thread of its own like the body of `main`. The result
    /// completes when the future has ended.
    fn start<F>(&mut self, name: String, future: F) -> impl Future<Output = ()> + use<F>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let under_way = UnderWay::new(name);
        let (end, ended) = oneshot::channel();
        let future = async move {
            future.await;
            drop(under_way);
            end.send(()).unwrap();
        };

        let handle = self.runtime.clone();
        if self.world.plan.ending == Ending::EndRuntime {
            thread::spawn(move || runtime(1).block_on(future));
        } else if self.rng.bool() {
            thread::spawn(move || handle.block_on(future));
        } else {
            handle.spawn(future);
        }
        ended.map(Result::unwrap)
    }
}

fn runtime(threads: usize) -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(threads)
        .enable_all()
        .build()
        .unwrap()
}
