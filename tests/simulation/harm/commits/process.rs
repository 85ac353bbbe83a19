//! One life of a program, and the logic that both programs share.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::error::Error;
use amqp_client::{Committed, Connection, Consume, Publication};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::operator::Operator;
use super::outcome::Log;
use super::queues::{Attempt, Label, Queues};
use super::words::{Event, Target};
use super::world::{MARKED, World};
use crate::Result;
use crate::links::Links;
use crate::node::Node;
use crate::queue::CONSUMER_TIMEOUT;
use crate::words::Access;

/// The time that the program needs before each attempt.
const WORK_TIME: Duration = Duration::from_millis(100);
/// How long a program without inputs waits after a failed commit.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After so many attempts, the program leaves out the messages of the commit with the bad header.
const REFUSED_ATTEMPTS: u32 = 5;
/// Of each commit. The first finds its channels open, and the second has to open them.
const INTERRUPTED_ATTEMPTS: u32 = 2;

/// What the processes of one run share.
pub(super) struct Scene {
    pub(super) world: World,
    pub(super) node: Node,
    pub(super) operator: Operator,
    pub(super) start: Instant,
    pub(super) end: CancellationToken,
    pub(super) log: Mutex<Log>,
}

pub(super) struct Process {
    pub(super) scene: Arc<Scene>,
    pub(super) links: Links,
}

impl Process {
    pub(super) fn queues(&self) -> &Queues {
        &self.scene.operator.queues
    }

    pub(super) fn inputs(&self) -> Consume {
        Consume::new(&self.queues().inputs).prefetch(self.scene.world.prefetch())
    }

    pub(super) async fn connect(self: Arc<Self>) -> Result<Connection, Error> {
        self.links.connect(&self.scene.node, Access::Full).await
    }

    /// The next commit of a program without inputs, which has them in a database.
    pub(super) async fn next_commit(&self) -> u32 {
        if self.scene.log.lock().unwrap().has_just_failed() {
            sleep(RETRY_INTERVAL).await;
        }
        let next = self.scene.log.lock().unwrap().next_commit();
        match next {
            Some(commit) => commit,
            None => pending().await,
        }
    }

    /// Makes one attempt, in which `send` publishes and commits the messages.
    pub(super) async fn attempt(
        self: &Arc<Self>,
        commit: u32,
        send: impl AsyncFnOnce(Vec<Publication>) -> Result<Committed>,
    ) -> Result {
        let scene = &self.scene;
        let attempt = scene.log.lock().unwrap().begin(commit);
        sleep(WORK_TIME).await;
        if (commit, attempt.number) == (MARKED, 0) {
            self.before_marked_commit().await;
        }
        let is_cut_early = scene.world.event == Event::EarlyCuts && commit == MARKED;
        if (scene.world.is_interrupted() || is_cut_early) && attempt.number < INTERRUPTED_ATTEMPTS {
            tokio::spawn(self.clone().interrupt(commit));
        }

        let result = send(self.messages(attempt)).await;
        let after = scene.start.elapsed();
        scene.log.lock().unwrap().end(attempt, &result, after);
        result.map(drop)
    }

    fn messages(&self, attempt: Attempt) -> Vec<Publication> {
        let world = self.scene.world;
        if world.is_refused(attempt.commit) && attempt.number >= REFUSED_ATTEMPTS {
            return Vec::new();
        }
        let labels = (0..world.messages_per_commit()).map(|part| Label { attempt, part });
        let messages = labels.map(|label| self.queues().publication(label));
        messages.collect()
    }

    async fn before_marked_commit(&self) {
        let world = self.scene.world;
        if world.goes_missing() {
            self.scene.operator.delete_target().await.unwrap();
        } else if (world.event, world.target) == (Event::Timeout, Target::Healthy) {
            sleep(CONSUMER_TIMEOUT + Duration::from_secs(2)).await;
        }
    }

    async fn interrupt(self: Arc<Self>, commit: u32) {
        let event = self.scene.world.event;
        if event != Event::EarlyCuts {
            sleep(Duration::from_millis(commit.into())).await;
        }
        match event {
            Event::Crashes => self.links.kill.cancel(),
            _ => self.links.cut(),
        }
    }
}
