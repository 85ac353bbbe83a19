//! One run: one program in one world, from the first declaration to the outcome.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::links::RESTART_DELAY;
use crate::node::{Node, RabbitMq, Settings};
use crate::operator::{Operator, drain};
use crate::outcome::{Outcome, Remains};
use crate::playable::Program;
use crate::process::Process;
use crate::queue::{MESSAGE_TTL, Queue};
use crate::scene::Scene;
use crate::words::{Access, Event, Instances, Interface, Property};
use crate::world::World;
use crate::{Result, obstacle, plain, second_reader, with_client};

const STANDBY_DELAY: Duration = Duration::from_millis(100);
const MOST_STARTS: u32 = 30;
/// A run ends when no call has been made for this time.
const IDLE_TIME: Duration = Duration::from_secs(12);
const LONGEST_RUN: Duration = Duration::from_secs(600);
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of the first message of a queue that has replaced the old one.
const FIRST_REPLACEMENT: u32 = 1000;

#[derive(Clone, Copy)]
pub(crate) struct Run {
    pub(crate) world: World,
    pub(crate) program: Program,
}

impl Run {
    pub(crate) async fn play(self, rabbitmq: Option<&RabbitMq>) -> Result<Outcome> {
        let world = self.world;
        let queue = Queue::new(world);
        let settings = Settings {
            name: queue.name.clone(),
            version: world.version,
            access: world.access,
            policy: queue.policy(),
            default_queue_type: None,
        };
        let node = Node::start(settings, rabbitmq).await?;
        let operator = Operator {
            connection: node.connect(Access::Full, CancellationToken::new()).await?,
            world,
            queue: queue.clone(),
        };
        operator.prepare().await?;

        let scene = Scene::begin(world, queue, node);
        let ((), outcome) = tokio::try_join!(
            biased;
            obstacle::keep_up(&scene, &operator.connection),
            self.watch(&scene, &operator),
        )?;

        if self.program == Program::WithClient && world.needs_reserve() {
            let channels = scene.channels.lock().unwrap().len();
            assert!(channels > 1, "{world} has had no reserve");
        }
        if rabbitmq.is_some() {
            operator.clean_up().await?;
            scene.node.clean_up()?;
        }
        Ok(outcome)
    }

    /// Runs the instances until they are idle, and looks at what they have left.
    async fn watch(self, scene: &Arc<Scene>, operator: &Operator) -> Result<Outcome> {
        let world = self.world;
        let mut instances = vec![tokio::spawn(self.supervise(scene.clone(), Duration::ZERO))];
        if world.instances == Instances::Standby {
            instances.push(tokio::spawn(self.supervise(scene.clone(), STANDBY_DELAY)));
        }

        second_reader::run(scene).await?;

        let mut expected = 0..world.messages();
        let event = scene.event_has_come.cancelled();
        if world.event == Event::Replaced && timeout(EVENT_TIMEOUT, event).await.is_ok() {
            expected = FIRST_REPLACEMENT..FIRST_REPLACEMENT + world.messages();
            operator.replace_queue(expected.clone()).await?;
        }
        wait_until_idle(scene).await;

        // The end of the last consumer would delete an auto-delete queue.
        let queue_exists = operator.queue_exists().await?;
        scene.end.cancel();
        try_join_all(instances).await?;

        let remains = Remains {
            queue_exists,
            waiting: drain(&operator.connection, &scene.queue.name).await?,
            dead: drain(&operator.connection, &scene.queue.dead()).await?,
            parked: drain(&operator.connection, &scene.queue.parked()).await?,
        };
        Ok(Outcome::new(scene, expected, &remains))
    }

    /// Starts the program again whenever it has ended, as an init system does.
    async fn supervise(self, scene: Arc<Scene>, mut delay: Duration) {
        let starts = match self.world.interface {
            Interface::Listing => 1,
            _ => MOST_STARTS,
        };
        for _ in 0..starts {
            if scene.end.run_until_cancelled(sleep(delay)).await.is_none() {
                return;
            }
            self.live(&Process::new(scene.clone())).await;
            delay = RESTART_DELAY;
        }
    }

    /// A program that fails only ends. The outcome shows whether that has done harm.
    async fn live(self, process: &Arc<Process>) {
        let program = async {
            match self.program {
                Program::WithClient => with_client::run(process).await,
                Program::Plain => plain::run(process).await,
            }
        };
        let network = async {
            process.cut_in_outage().await;
            pending().await
        };
        tokio::select! {
            biased;
            () = process.links.kill.cancelled() => {}
            _ = program => {}
            () = network => {}
        }
        process.links.kill.cancel();
    }
}

async fn wait_until_idle(scene: &Scene) {
    let idle_time = match scene.world.property {
        // What the program has left in the queue expires in this time.
        Property::Ttl => MESSAGE_TTL + Duration::from_secs(2),
        _ => IDLE_TIME,
    };
    while scene.busy_until().elapsed() < idle_time && scene.start.elapsed() < LONGEST_RUN {
        sleep(Duration::from_secs(1)).await;
    }
}
