//! A delivery whose results are not confirmed yet, as behind a full queue or in an alarm.
//!
//! The delivery stays unacked in its own task, so it holds up no other. Each interruption of the
//! consumer counts against its delivery limit, so the wait takes the precautions of an outage.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{Instant, sleep};

use super::destinations::Destinations;
use super::return_budget::ReturnBudget;
use super::{comes_again, name, needs_results};
use crate::client::consume::control::Control;
use crate::client::consume::delivery::{Delivery, Verdict};
use crate::client::publish::failure::{FailureReason, NotSentReason, PublishFailure};
use crate::client::worker::handlers::dispatch::Handling;
use crate::client::worker::handlers::error::excerpt;
use crate::client::worker::handlers::permits::{InProgress, SetAside};
use crate::client::worker::health_problems::{LONG_WAIT, Problem, Problems};
use crate::client::worker::retries::retry_or_park::RetryOrPark;
use crate::client::worker::worker_state::WorkerState;
use crate::error::Chain;
use crate::message::Publication;
use crate::mutex::Mutex;

/// How often a wait looks at its delivery and at the stop. One timer serves all messages, because a
/// timer for each would cost a tenth more.
const TICK: Duration = Duration::from_secs(1);

/// Beyond so many exchanges and keys with waiting results, their repeats share one rate.
const KEYS_AT_FULL_PACE: usize = 10;
/// Keeps the longest pause at five minutes.
const MAX_STRETCH: usize = 30;

/// How many deliveries of a worker can wait.
pub(in crate::client::worker) struct Capacity {
    /// If so many occupy a handler, the worker handles no other message.
    pub(in crate::client::worker) handlers: usize,
    /// So many more need no handler during the first attempt of their results.
    pub(in crate::client::worker) under_way: usize,
    /// So many can go on without one if the broker refuses their results. A reserve adds none.
    pub(in crate::client::worker) refused: usize,
}

/// What the waits of one worker share.
pub(super) struct Waiters {
    pub(super) destinations: Destinations,
    pub(super) return_budget: Mutex<ReturnBudget>,
    problems: Arc<Problems>,
    ticks: Notify,
    /// How many deliveries are held up.
    held_up: AtomicUsize,
    in_progress: Arc<InProgress>,
    capacity: Capacity,
}

impl Waiters {
    pub(super) fn new(client: &WorkerState, handling: &Handling, capacity: Capacity) -> Self {
        Waiters {
            destinations: Destinations::new(client.consume.clone(), &handling.queue),
            return_budget: Mutex::default(),
            problems: client.problems.clone(),
            ticks: Notify::new(),
            held_up: AtomicUsize::new(0),
            in_progress: handling.in_progress.clone(),
            capacity,
        }
    }

    pub(super) async fn tick(&self) -> ! {
        let mut _reported: Vec<Problem> = Vec::new();
        loop {
            sleep(TICK).await;
            self.ticks.notify_waiters();
            let texts = self.destinations.review().into_iter();
            _reported = texts.map(|text| self.problems.report(text)).collect();
        }
    }

    /// Frees the handler of a delivery whose results have this size. But a stop loses the results
    /// of a message that will not come again, or parks it, so those stay few.
    #[inline]
    pub(super) fn under_way(&self, delivery: &Delivery, size: usize) -> Option<SetAside<'_>> {
        let most = self.capacity.under_way;
        if most == 0 || !comes_again(delivery) {
            return None;
        }
        self.in_progress.set_aside(most, delivery.size() + size)
    }

    fn are_many_held_up(&self) -> bool {
        let held_up = self.held_up.load(Ordering::Relaxed);
        held_up >= self.capacity.handlers
    }

    /// Stretches the pause before a repeat. Turns do not help if each message has a key of its own,
    /// so this keeps the copies of any number of keys at those of a few.
    pub(super) fn stretch(&self, pause: Duration) -> Duration {
        let held_up = self.held_up.load(Ordering::Relaxed);
        let keys = held_up.min(self.destinations.count());
        let factor = (keys / KEYS_AT_FULL_PACE).clamp(1, MAX_STRETCH);
        pause * factor as u32
    }

    pub(super) fn next_tick(&self) -> Notified<'_> {
        self.ticks.notified()
    }
}

/// Its methods return `None` once the delivery has left this worker.
pub(super) struct WaitingDelivery<'w> {
    waiters: &'w Waiters,
    delivery: &'w Delivery,
    failures: &'w RetryOrPark,
    since: Instant,
    /// Whether an attempt has failed or has taken long, and the precautions are taken.
    is_held_up: bool,
    obstacle: Obstacle,
    /// Frees the handler until an attempt fails, or has taken a second.
    under_way: Option<SetAside<'w>>,
    /// Frees the handler after a refusal.
    set_aside: Option<SetAside<'w>>,
    /// The result that has last met the obstacle, and the failure.
    cause: Option<String>,
    problem: Option<Problem>,
}

#[derive(Clone, Copy, PartialEq)]
enum Obstacle {
    /// A nack or a return, which [`Destinations`] reports.
    Refusal,
    Alarm,
    Other,
}

impl<'w> WaitingDelivery<'w> {
    pub(super) fn new(
        waiters: &'w Waiters,
        delivery: &'w Delivery,
        failures: &'w RetryOrPark,
        under_way: Option<SetAside<'w>>,
    ) -> Self {
        WaitingDelivery {
            waiters,
            delivery,
            failures,
            since: Instant::now(),
            is_held_up: false,
            obstacle: Obstacle::Other,
            under_way,
            set_aside: None,
            cause: None,
            problem: None,
        }
    }

    pub(super) async fn during<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
        let mut step = pin!(step);
        loop {
            tokio::select! {
                biased;
                output = &mut step => return Some(output),
                () = self.waiters.next_tick() => {}
            }
            // Ticks are coarse, so this is a second on average.
            if self.since.elapsed() >= TICK / 2 {
                self.under_way = None;
            }
            if self.since.elapsed() >= LONG_WAIT {
                Box::pin(self.take_long()).await?;
            }
            self.end_if_gone()?;
        }
    }

    /// Health now reports the wait, and a stop ends the attempts.
    async fn take_long(&mut self) -> Option<()> {
        if self.failures.stop.has_come().await {
            self.leave().await;
            return None;
        }
        self.protect_delivery().await;
        self.report();
        Some(())
    }

    /// Notes that a result has to wait for its turn, because the broker has refused others.
    pub(super) fn note_turn(&mut self, result: &Publication) {
        self.obstacle = Obstacle::Refusal;
        self.cause
            .get_or_insert_with(|| format!("{} has had no turn", name(result)));
        self.free_handler();
    }

    /// Notes the failure of a result that is to be repeated.
    pub(super) async fn note_failure(&mut self, failure: &PublishFailure) -> Option<()> {
        let result = name(&failure.publication);
        self.cause = Some(excerpt(&format!("{result}: {}", Chain(&failure.reason))));
        self.obstacle = match &failure.reason {
            reason if reason.is_nack_or_return() => Obstacle::Refusal,
            FailureReason::NotSent(NotSentReason::Blocked) => Obstacle::Alarm,
            _ => Obstacle::Other,
        };
        self.end_if_gone()?;
        self.protect_delivery().await;
        Some(())
    }

    fn cause(&self) -> &str {
        let cause = self.cause.as_deref();
        cause.unwrap_or("the broker has not confirmed a result")
    }

    /// A refusal concerns one destination, so the messages for others can go on.
    fn free_handler(&mut self) {
        self.under_way = None;
        if self.obstacle == Obstacle::Refusal
            && self.set_aside.is_none()
            && comes_again(self.delivery)
        {
            let Waiters {
                in_progress,
                capacity,
                ..
            } = self.waiters;
            self.set_aside = in_progress.set_aside(capacity.refused, 0);
        }
    }

    pub(super) async fn protect_delivery(&mut self) {
        self.free_handler();
        if !std::mem::replace(&mut self.is_held_up, true) {
            self.waiters.held_up.fetch_add(1, Ordering::Relaxed);
            Control::of(self.delivery).note_survived();
            Control::of(self.delivery).save_before_waiting().await;
        }
        // After an interruption in an outage, the worker takes one message at a time. That stalls the
        // others, so it is only for an alarm, or if the interruptions would count against many.
        if self.obstacle == Obstacle::Alarm || self.waiters.are_many_held_up() {
            Control::of(self.delivery).note_outage();
        }
    }

    fn report(&mut self) {
        if self.obstacle == Obstacle::Refusal {
            self.problem = None;
            return;
        }
        let RetryOrPark { queue, client, .. } = self.failures;
        if self.problem.is_none() {
            tracing::warn!(
                ?queue,
                message_id = self.delivery.message_id().map(tracing::field::debug),
                cause = ?self.cause(),
                "a message waits until its results are confirmed"
            );
        }
        let why = format!(
            "the worker of {queue:?} waits to publish ({})",
            self.cause()
        );
        self.problem = Some(client.problems.report(why));
    }

    fn end_if_gone(&self) -> Option<()> {
        if needs_results(self.delivery) {
            return Some(());
        }
        // The queue may have dropped the message when it took it back.
        Control::of(self.delivery).give_up();
        None
    }

    /// Gives up the results, because the delivery is gone or the worker stops.
    pub(super) async fn leave(&self) {
        let WaitingDelivery {
            delivery, failures, ..
        } = self;
        if self.end_if_gone().is_none() {
            return;
        }
        match delivery.verdict() == Some(Verdict::Ack) {
            true => failures.reports.lost_results(delivery),
            false => failures.give_up_waiting(delivery, self.cause()).await,
        }
    }
}

impl Drop for WaitingDelivery<'_> {
    fn drop(&mut self) {
        let held_up = &self.waiters.held_up;
        held_up.fetch_sub(self.is_held_up.into(), Ordering::Relaxed);
    }
}
