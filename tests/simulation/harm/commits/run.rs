//! One run: one program in one world, from the first declaration to the outcome.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::operator::Operator;
use super::outcome::{Log, Outcome};
use super::process::{Process, Scene};
use super::queues::{Destination, Queues};
use super::world::World;
use super::{plain, with_client};
use crate::Result;
use crate::links::{Links, RESTART_DELAY};
use crate::node::{Node, RabbitMq};
use crate::operator::{DRAIN_TIME, drain};
use crate::playable::Program;
use crate::words::Access;

const LONGEST_RUN: Duration = Duration::from_secs(300);
const TICK: Duration = Duration::from_secs(1);

pub(super) async fn play(
    world: World,
    program: Program,
    rabbitmq: Option<&RabbitMq>,
) -> Result<Outcome> {
    let queues = Queues::new(world);
    let node = Node::start(queues.settings(), rabbitmq).await?;
    let operator = Operator {
        connection: node.connect(Access::Full, CancellationToken::new()).await?,
        world,
        queues,
        stored: Mutex::default(),
    };
    operator.prepare().await?;

    let scene = Arc::new(Scene {
        world,
        node,
        operator,
        start: Instant::now(),
        end: CancellationToken::new(),
        log: Mutex::new(Log::default()),
    });
    let operator = &scene.operator;
    let help = operator.help_target(scene.end.cancelled());
    let (helped, (), ()) = tokio::join!(help, supervise(&scene, program), watch(&scene));
    helped?;

    let waiting = drain(&operator.connection, &operator.queues.inputs).await?;
    for queue in [Destination::Target, Destination::Other] {
        operator.read(queue, sleep(DRAIN_TIME)).await?;
    }
    if rabbitmq.is_some() {
        operator.clean_up().await?;
        scene.node.clean_up()?;
    }

    let log = scene.log.lock().unwrap();
    let stored = operator.stored.lock().unwrap();
    Ok(Outcome::new(world, &log, &stored, &waiting))
}

/// Ends the run a little after the last commit, or at the limit.
async fn watch(scene: &Scene) {
    let limit = match scene.world.outage_ends() {
        true => LONGEST_RUN,
        false => scene.world.outage(),
    };
    while !scene.log.lock().unwrap().is_complete() && scene.start.elapsed() < limit {
        sleep(TICK).await;
    }
    sleep(TICK).await;
    scene.end.cancel();
}

/// Starts the program again whenever it has ended, as an init system does.
async fn supervise(scene: &Arc<Scene>, program: Program) {
    while !scene.end.is_cancelled() {
        let process = Arc::new(Process {
            scene: scene.clone(),
            links: Links::new(),
        });
        let life = async {
            match program {
                Program::WithClient => with_client::run(&process).await,
                Program::Plain => plain::run(&process).await,
            }
        };
        tokio::select! {
            biased;
            () = process.links.kill.cancelled() => {}
            () = scene.end.cancelled() => {}
            // A program that fails only ends. The outcome shows whether that has done harm.
            _ = life => {}
        }
        process.links.kill.cancel();
        sleep(RESTART_DELAY).await;
    }
}
