//! Puts the steps that may start into jobs.
//!
//! Exchanges and bindings share jobs, in which only the last asks for a reply. If such a job fails,
//! its steps are repeated one by one.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Action, FIRST_CALL, LinkState, Plan, Running};
use crate::client::session::quarantine::HANGING;
use crate::client::topology::description::forms::Form;
use crate::client::topology::description::{Item, Role};
use crate::client::topology::job::Job;
use crate::client::topology::key::Key;
use crate::client::topology::order::Id;
use crate::client::topology::undeclared::{empty_name_error, unnamed_queue_error};
use crate::declare::QueueDeclare;

/// The number of steps in one job. A queue has a job of its own, because its process may keep the channel waiting.
const BATCH: usize = 128;

/// The number of steps in flight. After a lost connection each of them may need a trial.
const WINDOW: usize = 256;

impl Plan {
    /// Returns the next job to run. `lanes` is the number of channels that jobs should use at the same time.
    pub(in crate::client::topology) fn next_job(
        &mut self,
        lanes: usize,
        now: Instant,
    ) -> Option<Job> {
        self.wake(now);
        let running = || self.link.running.values();
        // A hanging job no longer holds up others.
        let busy = || running().filter(|job| now < job.since + HANGING);
        let room = WINDOW.saturating_sub(busy().map(|job| job.steps.len()).sum());
        let has_lane = busy().count() < lanes && running().count() < WINDOW && room > 0;
        let may_try =
            !running().any(|job| job.is_trial) && self.quarantine.losses.delay(now).is_zero();
        let (mut ids, mut items) = (Vec::<Id>::new(), Vec::new());
        while ids.len() < room.clamp(1, BATCH) {
            let trial = may_try.then(|| self.next_trial()).flatten();
            let next = trial.or(self.link.ready.first().filter(|_| has_lane));
            let fits =
                |id: &Id| (ids.first()).is_none_or(|it| self.can_share(*it) && self.can_share(*id));
            let Some(id) = next.copied().filter(fits) else {
                break;
            };
            self.link.trials.remove(&id);
            self.link.ready.remove(&id);
            for id in self.chain(id).unwrap_or(id..id + 1) {
                if let Some(item) = self.begin(id, now) {
                    ids.push(id);
                    items.extend(self.probe(id));
                    items.push(item);
                }
            }
        }
        self.job(ids, items, now)
    }

    /// When there may be a next job although nothing else has happened.
    pub(in crate::client::topology) fn next_wake(&self, now: Instant) -> Option<Instant> {
        let link = &self.link;
        let hanging = link.running.values().map(|job| job.since + HANGING);
        let hanging = hanging.filter(|at| *at > now && !link.ready.is_empty());
        let sleeping = link.sleeping.first().map(|(at, _)| *at);
        let due = self
            .repairs
            .next_due()
            .filter(|_| link.state == LinkState::Open);
        let is_trying = link.running.values().any(|job| job.is_trial);
        let turn = link.trials.first().filter(|_| !is_trying);
        let turn = turn.map(|_| now + self.quarantine.losses.delay(now));
        hanging.chain(sleeping).chain(due).chain(turn).min()
    }

    /// A call has a deadline, so it goes before the repairs.
    fn next_trial(&self) -> Option<&Id> {
        let is_of_call = |id: &&Id| self.steps.get(id).is_some_and(|it| it.call.is_some());
        (self.link.trials.iter().find(is_of_call)).or(self.link.trials.first())
    }

    fn wake(&mut self, now: Instant) {
        // Retries must not keep the client from getting ready.
        while self.link.state == LinkState::Open
            && let Some(key) = self.repairs.take_due(now)
        {
            self.repair(&key);
        }
        while let Some(&(at, id)) = self.link.sleeping.first()
            && at <= now
        {
            self.link.sleeping.pop_first();
            self.make_ready(id);
        }
    }

    fn can_share(&self, id: Id) -> bool {
        self.steps.get(&id).is_some_and(|step| {
            step.action == Action::Declare
                && !(step.runs_alone || step.is_trial)
                && !matches!(step.key, Key::Queue(_))
                && self.chain(id).is_none()
        })
    }

    /// Returns the item to send for a step. Returns `None` if the step has ended without the broker.
    fn begin(&mut self, id: Id, now: Instant) -> Option<Arc<Item>> {
        let step = self.steps.get_mut(&id)?;
        if step.call.is_none() {
            // The application may have declared or deleted the item since the repair was queued.
            let found = self
                .repairs
                .get_mut(&step.key)
                .zip(self.record.get(&step.key));
            let Some((repair, node)) = found else {
                self.remove(id);
                return None;
            };
            (repair.is_queued, repair.is_unanswered) = (false, false);
            step.item = node.item.clone();
        }
        let queue = step.key.queue().and_then(|key| self.record.get(key));
        step.needs_main |=
            step.item.is_exclusive() || queue.is_some_and(|it| it.item.is_exclusive());
        let named = queue.filter(|queue| queue.item.is_server_named());
        let is_server_named = named.is_some() || step.is_server_named;
        let item = match (
            step.action,
            &*step.item,
            named.and_then(|it| it.name.clone()),
        ) {
            _ if step.form() != Form::Stated => Arc::new(step.item.in_form(step.form())),
            _ if !is_server_named && step.binds_empty_name() => {
                self.give_up(id, empty_name_error(), now);
                return None;
            }
            _ if !is_server_named => step.item.clone(),
            // The queue may still hold messages. Its name is reserved, so only a passive declaration is allowed.
            (Action::Declare, Item::Queue { local, .. }, Some(name))
                if step.item.is_server_named() =>
            {
                let (local, declare) = (local.clone(), QueueDeclare::new(name).passive());
                Arc::new(Item::Queue {
                    local,
                    declare,
                    role: Role::Application,
                })
            }
            (Action::Declare, Item::Queue { .. }, _) => step.item.clone(),
            (_, item, Some(name)) => Arc::new(item.with_queue_name(name)),
            // The local name is no fallback, because an unrelated queue at the broker may have it.
            (Action::Declare, _, None) => {
                self.give_up(id, unnamed_queue_error(), now);
                return None;
            }
            (Action::Delete, _, None) => {
                let key = named.map(|_| step.key.clone());
                key.iter().for_each(|key| self.forget(key));
                self.remove(id);
                return None;
            }
        };
        // The deletion can take effect although its answer is lost.
        if step.action == Action::Delete
            && let Some(node) = self.record.get_mut(&step.key)
        {
            node.is_written_off = true;
        }
        step.sent_before = Some(self.next_id);
        step.first_sent.get_or_insert(now);
        Some(item)
    }

    /// Returns a passive declaration to send just before a step, without a round trip.
    ///
    /// A declare-ok does not tell whether the exchange or queue was made anew, without its messages
    /// and recorded bindings. To make those bindings each time would cost n² methods for n calls.
    fn probe(&mut self, id: Id) -> Option<Arc<Item>> {
        let step = self.steps.get_mut(&id)?;
        // The bindings of a new item, and of one under repair, are made again in any case. But
        // behind other trials that can take longer than messages wait for an exchange that is not
        // known to have been gone.
        let is_slow: bool = step.is_trial && matches!(step.key, Key::Exchange(_));
        let needs_bindings: bool = (is_slow || self.repairs.get(&step.key).is_none())
            && self.record.bindings_of(&step.key).next().is_some();
        step.has_probe = step.action == Action::Declare
            && !(step.item.is_passive() || step.item.is_server_named())
            && self
                .record
                .get(&step.key)
                .is_some_and(|node| needs_bindings || node.should_exist());
        step.has_probe |= step.form() == Form::Existing;
        step.has_probe.then(|| step.item.passive())?.map(Arc::new)
    }

    fn job(&mut self, steps: Vec<Id>, mut items: Vec<Arc<Item>>, now: Instant) -> Option<Job> {
        let id = *steps.first()?;
        let step = self.steps.get(&id)?;
        let job = Job {
            id,
            action: step.action,
            last: items.pop()?,
            earlier: items,
            on_spare: step.is_on_spare(),
            // The client is not ready before the restoration has ended.
            within: match self.restores_replaceable(id) {
                true => HANGING.min(self.deadline / 2),
                false => self.deadline / if id < FIRST_CALL { 2 } else { 1 },
            },
        };
        let running = Running {
            steps,
            since: now,
            is_trial: step.is_trial,
        };
        self.link.running.insert(id, running);
        Some(job)
    }
}
