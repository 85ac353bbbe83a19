//! One task of a service, and how it makes a call.

use std::fmt::Debug;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use amqp_client::Client;
use amqp_client::client::{Delivery, Outcomes};
use tokio::time::{sleep, timeout};

use super::excuses::Excuses;
use super::incident::Cause;
use super::ledger::{Circumstance, NEGLECT};
use super::names::abandoned;
use super::progress::{Wait, Work, ready_since};
use super::stage::{Flag, Stage, id_of};
use crate::random::Random;

/// What the tasks of one service share.
pub(super) struct Service {
    pub(super) number: usize,
    /// Asks the tasks to end.
    pub(super) stop: Flag,
    /// The client is closing, so that calls may fail.
    pub(super) closing: Flag,
    pub(super) tally: Mutex<Tally>,
}

/// What the tasks of a service have counted themselves.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) published: Outcomes,
    /// The publishes that have failed, or may have, and are not in `published`.
    pub(super) other_failures: u64,
    pub(super) delivered: u64,
    /// When a task last found the client ready.
    pub(super) ready_at: u64,
    /// The number of the client's newest connection at that time.
    newest_connection: Option<usize>,
    /// The client may have made more, between two looks at its health.
    pub(super) reconnects: u64,
    /// The queue of each subscription that runs, and that does not change its consumer.
    pub(super) reading: Vec<usize>,
    /// Whether a queue of the declarers exists after the last call on it, if that is known.
    pub(super) scratch: [Option<bool>; 3],
}

impl Service {
    pub(super) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap()
    }
}

pub(super) struct User {
    pub(super) stage: Arc<Stage>,
    pub(super) service: Arc<Service>,
    pub(super) client: Client,
    pub(super) random: Random,
    /// The queue of the plan on which it works.
    pub(super) queue: Option<usize>,
    /// When the last call began, or else when the client was last ready before that.
    pub(super) ready_at: u64,
}

impl User {
    pub(super) fn fork(&mut self) -> User {
        User {
            stage: self.stage.clone(),
            service: self.service.clone(),
            client: self.client.clone(),
            random: self.random.fork(),
            queue: self.queue,
            ready_at: self.ready_at,
        }
    }

    /// The broker's name for a queue of the plan.
    pub(super) fn name_of(&self, queue: usize) -> String {
        let name = &self.stage.plan.queues[queue].name;
        self.client
            .queue_name(name)
            .map_or(name.clone(), |it| it.to_string())
    }

    pub(super) fn at_broker(&self, queue: usize) -> amqp_broker::Queue {
        self.stage.broker.queue(&self.name_of(queue))
    }

    /// Pauses, so that about `steps` fit into the busy time. Returns whether there is time for another.
    pub(super) async fn goes_on(&mut self, steps: u64) -> bool {
        if self.random.chance(600) {
            sleep(self.random.millis(3 * self.stage.plan.busy / steps)).await;
        }
        self.stage.now() < self.stage.plan.busy && !self.service.stop.is_set()
    }

    /// Makes a call, which must end in its usual time, or after a fault within so many deadlines.
    pub(super) async fn call<T>(
        &mut self,
        what: &str,
        work: Work,
        deadlines: u32,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        self.begin(what);
        self.finish(what, work, deadlines, call).await
    }

    /// The same, but the user may drop the future, or not poll it for a while.
    pub(super) async fn risk<T>(
        &mut self,
        what: &str,
        work: Work,
        deadlines: u32,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let mut call = pin!(call);
        self.begin(what);
        if self.random.chance(self.stage.plan.impatience) && !self.stage.calm.is_set() {
            let patience = self.random.millis(6 * self.stage.plan.roads.latency);
            if let Ok(result) = timeout(patience, &mut call).await {
                return Some(result);
            }
            if self.random.chance(700) {
                self.stage.note(format_args!(
                    "service {}: drops {what}",
                    self.service.number
                ));
                self.stage.saw("call dropped");
                return None;
            }
            self.stage.saw("call not polled");
            self.stage
                .holds(self.service.number, Circumstance::CallNotPolled, NEGLECT);
            sleep(self.random.millis(NEGLECT)).await;
        }
        self.finish(what, work, deadlines, call).await
    }

    pub(super) fn begin(&mut self, what: &str) {
        self.stage.note(format_args!(
            "service {}: begins {what}",
            self.service.number
        ));
        self.begin_wait();
    }

    /// The same without a line in the trace. Returns the time.
    pub(super) fn begin_wait(&mut self) -> u64 {
        self.is_ready();
        self.ready_at = self.service.tally().ready_at;
        self.stage.now()
    }

    /// Asks for the client's health, and remembers when it was ready.
    pub(super) fn is_ready(&self) -> bool {
        let is_ready: bool = self.client.health().is_ready();
        if is_ready {
            self.service.tally().ready_at = self.stage.now();
            self.check_connections();
        }
        is_ready
    }

    /// A ready client has a connection. It has reconnected if all its connections are new.
    fn check_connections(&self) {
        let wires = self.stage.wires();
        let open = (0..wires.all.len()).filter(|number| {
            let wire = &wires.all[*number];
            wire.service == self.service.number && wire.is_open
        });
        let Some((oldest, newest)) = open.clone().min().zip(open.max()) else {
            return self
                .stage
                .fault(format_args!("health is ready without a connection"));
        };

        let mut tally = self.service.tally();
        let before = tally.newest_connection.replace(newest);
        if before.is_some_and(|before| before < oldest) {
            self.stage.saw("ready on a new connection");
            if wires.expired.contains(&abandoned(self.service.number)) {
                self.stage.saw("reconnect after a queue has expired");
            }
            tally.reconnects += 1;
        }
    }

    /// Whether no fault has touched this task's service or queue since then.
    pub(super) fn is_undisturbed(&self, since: u64) -> bool {
        let (ledger, span) = (self.stage.ledger(), since..=self.stage.now());
        let mut causes = ledger.touching_service(self.service.number, self.queue, span);
        causes.all(|cause| cause == Cause::Stop)
    }

    async fn finish<T>(
        &self,
        what: &str,
        work: Work,
        deadlines: u32,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let limit = self.stage.plan.deadline * deadlines + Duration::from_millis(50);
        let began: u64 = self.stage.now();
        let result = timeout(limit, call).await;
        self.has_waited(what, work, began);
        // The timeout polls the call once more, which would make up for a lost wake-up.
        if Duration::from_millis(self.stage.now() - began) >= limit {
            self.stage
                .fault(format_args!("{what} has not ended after {limit:?}"));
        }
        result.ok()
    }

    /// Checks that work which has begun then has ended in its usual time.
    pub(super) fn has_waited(&self, what: &str, work: Work, began: u64) {
        let wait = Wait {
            work,
            service: self.service.number,
            queue: self.queue,
            span: began..=self.stage.now(),
            ready_at: self.ready_at.min(began),
        };
        let Some(usual) = work.usual_time(&self.stage.plan) else {
            return;
        };
        let (stage, taken) = (&self.stage, self.stage.now() - began);
        let is_void: bool = self.service.closing.is_set() && work != Work::Stop;
        if taken <= usual || is_void || stage.excuses(|excuses| excuses.delay(&wait)) {
            return;
        }
        let mut limit: u64 = usual;
        for (excuse, length) in Excuses::new(&stage.plan, &stage.ledger()).pauses(&wait) {
            stage.saw(excuse);
            limit += length;
        }
        if taken > limit {
            stage.fault(format_args!(
                "{what} takes {taken} ms without a fault, not {limit}: {wait:?}"
            ));
        }
    }

    /// The same for a message, for which the reader has had room since then.
    pub(super) fn has_received(&self, delivery: &Delivery, since: u64) {
        let id: usize = id_of(delivery.body());
        let ready: u64 = ready_since(&self.stage.ledger().messages[id], delivery.redelivered());
        self.has_waited("a delivery", Work::Delivery, since.max(ready));
    }

    /// Records the error of the last call.
    pub(super) fn failed(&self, what: &str, error: &dyn Debug) {
        self.failed_since(what, self.ready_at, error);
    }

    /// Records the error of work that has taken several calls.
    pub(super) fn failed_since(&self, what: &str, since: u64, error: &dyn Debug) {
        let (service, span) = (self.service.number, since..=self.stage.now());
        let is_excused = self
            .stage
            .excuses(|excuses| excuses.error(service, self.queue, span));
        self.record(is_excused, what, error);
    }

    /// Records what only the end of a consumer explains.
    pub(super) fn interrupted(&self, what: &str, since: u64, error: &dyn Debug) {
        let (service, span) = (self.service.number, since..=self.stage.now());
        let is_excused = self
            .stage
            .excuses(|excuses| excuses.interruption(service, self.queue, span));
        self.record(is_excused, what, error);
    }

    /// Records an error, which needs an excuse until the client closes.
    pub(super) fn record(&self, is_excused: bool, what: &str, error: &dyn Debug) {
        if !is_excused && !self.service.closing.is_set() {
            self.stage
                .fault(format_args!("{what} fails without a fault: {error:?}"));
        } else if self.stage.is_recorded() {
            // Ids come from the operating system, and differ in a replay.
            let error = format!("{error:?}");
            let error = error.split("message_id").next().unwrap();
            self.stage.note(format_args!("{what} fails: {error}"));
        }
    }

    /// Returns the value of a call that has succeeded.
    pub(super) fn value<T>(&self, what: &str, result: Option<Result<T, impl Debug>>) -> Option<T> {
        result?.inspect_err(|error| self.failed(what, error)).ok()
    }
}
