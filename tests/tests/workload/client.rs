//! Several services on one `Client`, while an operator cuts connections and deletes queues.
//!
//! Each [`service`] fills and reads a queue of its own, so what it does excuses nothing on another
//! queue. The services and the proxy write a [`history`], against which [`failures`] judges the
//! broker's count of failed deliveries.

mod events;
mod failures;
mod faults;
mod getting;
mod history;
mod leftovers;
mod placing;
mod program;
mod publishing;
mod replaced;
mod service;
mod stranded;
mod subscribing;
mod transactions;
mod wire;
mod working;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::FutureExt as _;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::outage::Node;
use crate::seed::Seed;
use program::Program;
use service::{Service, until};

/// The dead letters of a channel that has crashed can come before the close that explains them.
const NEWS_OF_CRASH: Duration = Duration::from_secs(10);

pub(crate) async fn run(seed: Arc<Seed>, rng: Rng) -> Option<()> {
    run_on(None, &seed, rng).await
}

/// The outage of the seed takes the place of the operator. `ready` is called once messages flow.
pub(crate) async fn run_on_cluster(
    seed: Arc<Seed>,
    mut rng: Rng,
    ready: impl FnOnce(),
) -> Option<()> {
    let node = rng.choice([Node::Victim, Node::Third]).unwrap();
    let services = Box::pin(run_on(Some(node), &seed, rng));
    let tell = async {
        until(|| seed.ledger.delivered() > 0).await;
        ready();
    };
    tokio::join!(seed.outage().balance(&seed.proxy, node, services), tell).0
}

async fn run_on(node: Option<Node>, seed: &Arc<Seed>, mut rng: Rng) -> Option<()> {
    let start = Program::start(seed, node, &mut rng);
    let (program, events) = seed
        .verdict
        .require(0, "starting the client", start)
        .await?;
    let mut services = pin!(act(&program, rng));
    let error = tokio::select! {
        done = &mut services => return done,
        Err(error) = events::judge(&program, events) => error,
        Err(error) = leftovers::read_dead_letters(&program), if node.is_none() => { sleep(NEWS_OF_CRASH).await; error }
    };
    seed.verdict.call_failed(0, "the client", &error);
    None
}

async fn act(program: &Arc<Program>, mut rng: Rng) -> Option<()> {
    let verdict = &program.seed.verdict;
    let mut services = JoinSet::new();
    for queue in &program.queues {
        services.spawn(Service::new(program, queue, &mut rng).run(rng.fork()));
    }
    let services = services.join_all().shared();
    let operator = faults::cause(program, rng, || services.peek().is_some());
    tokio::join!(services.clone(), operator);

    verdict
        .require(0, "closing the client", program.close())
        .await?;
    for queue in &program.queues {
        let call = format!("the search for confirmed messages in {}", queue.name);
        verdict
            .require(0, &call, leftovers::read_queue(program, queue))
            .await?;
    }
    Some(())
}
