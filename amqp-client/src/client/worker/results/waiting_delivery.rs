//! A delivery whose results are not confirmed yet, as behind a full queue or in an alarm.
//!
//! The delivery stays unacked in its own task, so it holds up no other. Each interruption of the
//! consumer counts against its delivery limit, so the wait takes the precautions of an outage.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{Instant, sleep, timeout};

use super::{name, needs_results};
use crate::client::backoff::Backoff;
use crate::client::consume::control::Control;
use crate::client::consume::delivery::{Delivery, Verdict};
use crate::client::publish::failure::{FailureReason, NotSentReason, PublishFailure};
use crate::client::worker::handlers::error::excerpt;
use crate::client::worker::health_problems::{LONG_WAIT, Problem};
use crate::client::worker::retries::retry_or_park::RetryOrPark;
use crate::error::Chain;

/// How often a wait looks at its delivery and at the stop. One timer serves all messages, because a
/// timer for each would cost a tenth more.
const TICK: Duration = Duration::from_secs(1);

/// What the waits of one worker share.
pub(super) struct Waiters {
    ticks: Notify,
    /// How many deliveries are held up.
    held_up: AtomicUsize,
    /// With so many, the worker handles no other message.
    room: usize,
}

impl Waiters {
    pub(super) fn new(room: u16) -> Self {
        Waiters {
            ticks: Notify::new(),
            held_up: AtomicUsize::new(0),
            room: room.into(),
        }
    }

    pub(super) async fn tick(&self) -> ! {
        loop {
            sleep(TICK).await;
            self.ticks.notify_waiters();
        }
    }

    pub(super) fn next_tick(&self) -> Notified<'_> {
        self.ticks.notified()
    }
}

/// Its methods return `None` once the delivery has left this worker.
pub(super) struct Wait<'w> {
    waiters: &'w Waiters,
    delivery: &'w Delivery,
    failures: &'w RetryOrPark,
    since: Instant,
    backoff: Backoff,
    /// Whether an attempt has failed or has taken long, and the precautions are taken.
    is_held_up: bool,
    is_blocked: bool,
    /// What the last attempt has left unconfirmed, and why.
    cause: Cow<'static, str>,
    problem: Option<Problem>,
}

impl<'w> Wait<'w> {
    pub(super) fn new(
        waiters: &'w Waiters,
        delivery: &'w Delivery,
        failures: &'w RetryOrPark,
    ) -> Self {
        Wait {
            waiters,
            delivery,
            failures,
            since: Instant::now(),
            backoff: Backoff::steady(),
            is_held_up: false,
            is_blocked: false,
            cause: "the broker has not confirmed a result".into(),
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
            if self.since.elapsed() >= LONG_WAIT {
                Box::pin(self.take_long()).await?;
            }
            self.end_if_gone()?;
        }
    }

    /// Health now reports the wait, and a stop ends the attempt.
    async fn take_long(&mut self) -> Option<()> {
        self.end_if_stopped().await?;
        self.protect_delivery().await;
        self.report();
        Some(())
    }

    pub(super) async fn pause_after(&mut self, failure: &PublishFailure) -> Option<()> {
        let result = name(&failure.publication);
        self.cause = excerpt(&format!("{result}: {}", Chain(&failure.reason))).into();
        self.is_blocked = matches!(
            failure.reason,
            FailureReason::NotSent(NotSentReason::Blocked)
        );
        self.end_if_gone()?;
        self.protect_delivery().await;

        let pause = timeout(self.backoff.next(), self.failures.stop.stopped());
        let _ = self.during(pause).await?;
        self.end_if_stopped().await?;
        self.end_if_gone()
    }

    async fn protect_delivery(&mut self) {
        if !std::mem::replace(&mut self.is_held_up, true) {
            self.waiters.held_up.fetch_add(1, Ordering::Relaxed);
            Control::of(self.delivery).note_survived();
            Control::of(self.delivery).save_before_waiting().await;
        }
        // After an interruption in an outage, the worker takes one message at a time. That costs
        // nothing only if no other message could go on.
        if self.is_blocked || self.waiters.held_up.load(Ordering::Relaxed) >= self.waiters.room {
            Control::of(self.delivery).note_outage();
        }
    }

    fn report(&mut self) {
        let RetryOrPark { queue, client, .. } = self.failures;
        if self.problem.is_none() {
            tracing::warn!(
                ?queue,
                message_id = self.delivery.message_id().map(tracing::field::debug),
                cause = ?self.cause,
                "a message waits until its results are confirmed"
            );
        }
        let why = format!("the worker of {queue:?} waits to publish ({})", self.cause);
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

    async fn end_if_stopped(&self) -> Option<()> {
        let Wait {
            delivery, failures, ..
        } = self;
        if !failures.stop.has_come().await {
            return Some(());
        }
        if delivery.verdict() == Some(Verdict::Ack) {
            failures.reports.lost_results(delivery);
        } else {
            failures.give_up_waiting(delivery, &self.cause).await;
        }
        None
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let held_up = &self.waiters.held_up;
        held_up.fetch_sub(self.is_held_up.into(), Ordering::Relaxed);
    }
}
