//! One life of a program, and the logic that both programs share.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::Connection;
use amqp_client::error::Error;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::links::Links;
use crate::scene::{Call, Scene};
use crate::words::{Event, Interface};

const PAUSE: Duration = Duration::from_secs(20);
const DRAIN_JOB_TIMEOUT: Duration = Duration::from_millis(150);
/// How long a loop of basic.get waits when the queue is empty.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Why a call of the handler has failed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Failure {
    DatabaseIsDown,
    BadMessage,
}

pub(crate) struct Process {
    pub(crate) scene: Arc<Scene>,
    /// Asks the program to stop.
    pub(crate) stop: CancellationToken,
    pub(crate) links: Links,
}

impl Process {
    pub(crate) fn new(scene: Arc<Scene>) -> Arc<Self> {
        Arc::new(Self {
            stop: scene.end.child_token(),
            links: Links::new(),
            scene,
        })
    }

    pub(crate) async fn connect(self: Arc<Self>) -> Result<Connection, Error> {
        let scene = &self.scene;
        self.links.connect(&scene.node, scene.world.access).await
    }

    /// The handler. After `Ok`, the program acks or rejects each message, as its world says.
    pub(crate) async fn handle(&self, ids: &[u32]) -> Result<(), Failure> {
        let scene = &self.scene;
        let start = Instant::now();
        let time = scene.world.call_time(ids);
        if let Some(failure) = self.failure(ids) {
            sleep(time).await;
            return Err(failure);
        }

        let end = start + time;
        scene.stay_busy_until(end);
        sleep(time / 2).await;
        if ids.contains(&scene.world.marked()) {
            self.meet_event();
        }
        sleep(time / 2).await;

        self.links.stand_still_if_killed().await;
        let calls = ids.iter().map(|&id| Call { id, start, end });
        scene.calls.lock().unwrap().extend(calls);
        Ok(())
    }

    /// Waits for a delivery until the stop. A drain job also ends when its queue seems empty.
    pub(crate) async fn next<T>(&self, delivery: impl Future<Output = Option<T>>) -> Option<T> {
        let scene = &self.scene;
        if scene.world.event == Event::Pause && scene.calls.lock().unwrap().len() == 1 {
            scene.stay_busy_until(Instant::now() + PAUSE);
            sleep(PAUSE).await;
        }

        let delivery = async {
            match scene.world.interface {
                Interface::DrainJob => timeout(DRAIN_JOB_TIMEOUT, delivery).await.ok()?,
                _ => delivery.await,
            }
        };
        tokio::select! {
            biased;
            () = self.stop.cancelled() => None,
            delivery = delivery => delivery,
        }
    }

    /// Breaks the connections at those times of the outage that are still to come.
    pub(crate) async fn cut_in_outage(&self) {
        let cuts = self.scene.world.outage_cuts();
        for time in cuts.map(|offset| self.scene.start + offset) {
            if time > Instant::now() {
                sleep_until(time).await;
                self.links.cut();
            }
        }
    }

    fn failure(&self, ids: &[u32]) -> Option<Failure> {
        let world = self.scene.world;
        let has_begun =
            world.interface != Interface::Reserve || self.scene.event_has_come.is_cancelled();
        if has_begun && self.scene.start.elapsed() < world.outage() {
            return Some(Failure::DatabaseIsDown);
        }
        (world.event == Event::BadMessage && ids.contains(&world.marked()))
            .then_some(Failure::BadMessage)
    }

    fn meet_event(&self) {
        let is_first_time = !self.scene.event_has_come.is_cancelled();
        self.scene.event_has_come.cancel();
        match self.scene.world.event {
            Event::Crash => self.links.kill.cancel(),
            Event::Stop if is_first_time => self.stop.cancel(),
            Event::Cut if is_first_time => self.links.cut(),
            _ => {}
        }
    }
}
