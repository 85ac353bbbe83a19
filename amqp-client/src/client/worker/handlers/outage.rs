//! Holds a worker's calls back while its handler says that something it needs is unavailable. Each
//! call also waits for the [rate limit](super::rate_limit) here, because an outage can begin meanwhile.
//!
//! ```text
//!            a call returns `unavailable`
//!  none ----------------------------------> ongoing --+ the probe returns `unavailable`,
//!    ^                                        |  ^    | and is repeated after a pause
//!    +----------------------------------------+  +----+
//!     the probe has another result, or no message is left for it
//! ```
//!
//! Each call waits in its own task, so no message changes its place. The call that has waited
//! longest is the *probe*. One that runs into the time limit leaves that role to the next call.
//!
//! The broker can take the waiting messages back, as at a lost connection, and their calls then
//! leave. A quorum queue counts that against each message, but may expire without a consumer. So
//! there the next consumer holds only one message, which is saved if its count gets too high. A
//! save that the queue has refused is repeated after each probe.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::error::{Blame, Failed, excerpt};
use super::rate_limit::{Admission, RateLimit};
use super::stop::StopSignal;
use crate::client::backoff::Backoff;
use crate::client::consume::control::{Control, FailedSave};
use crate::client::consume::delivery::Delivery;
use crate::client::metrics::snapshot::Failure;
use crate::client::worker::health_problems::{Problem, Problems};
use crate::mutex::Mutex;

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// How long an outage outlives its last message. Only a call can show its end, and nothing tells
/// whether a message that has gone back will come again. A service that is not ready may get none.
const WAIT_FOR_MESSAGE: Duration = Duration::from_secs(10);

pub(in crate::client) struct Outage {
    queue: String,
    problems: Arc<Problems>,
    stop: Arc<StopSignal>,
    rate_limit: Option<RateLimit>,
    ongoing: Mutex<Option<Ongoing>>,
    has_begun: Notify,
    /// Is held by the probe. The other calls wait for it in their order.
    turn: tokio::sync::Mutex<()>,
}

struct Ongoing {
    since: Instant,
    backoff: Backoff,
    next: NextProbe,
    /// The end of the pauses that the handler has asked for.
    paused_until: Instant,
    problem: Problem,
    /// The id of the message that the log has named last.
    named_id: Option<ShortStr<'static>>,
    has_reported_loss: bool,
}

impl Ongoing {
    fn pause(&mut self, pause: Duration) {
        self.paused_until = self.paused_until.max(Instant::now() + pause);
        self.next.due = self.next.due.max(self.paused_until);
    }
}

/// Names a call in the log, because its message may be the true cause of the outage.
struct CallName {
    /// In a batch, that of the first message.
    message_id: Option<ShortStr<'static>>,
    messages: usize,
}

impl CallName {
    fn of(messages: &[impl AsRef<Delivery>]) -> Self {
        let first = messages.first().map(AsRef::as_ref);
        let message_id = first.and_then(|first| first.message_id());
        CallName {
            message_id: message_id.map(ShortStr::into_owned),
            messages: messages.len(),
        }
    }
}

#[derive(Clone)]
struct NextProbe {
    due: Instant,
    last_failure: Failed,
}

/// What has become of a call.
pub(in crate::client) enum Called<T> {
    AtOnce(Result<T, Failed>),
    AfterOutage(Result<T, Failed>),
    /// The messages are settled, or the broker has taken them back.
    Gone,
    /// The worker has stopped during an outage with this error, or before the rate allowed the call.
    Stopped(Failed),
}

impl Outage {
    pub(in crate::client) fn new(
        queue: String,
        problems: Arc<Problems>,
        stop: Arc<StopSignal>,
        rate_limit: Option<RateLimit>,
    ) -> Self {
        Outage {
            queue,
            problems,
            stop,
            rate_limit,
            ongoing: Mutex::new(None),
            has_begun: Notify::new(),
            turn: tokio::sync::Mutex::new(()),
        }
    }

    /// Makes the call for some messages, as often as it takes to get a result that is theirs.
    pub(in crate::client) async fn call<T, F: Future<Output = Result<T, Failed>>>(
        &self,
        messages: &[impl AsRef<Delivery>],
        call: impl Fn() -> F,
    ) -> Called<T> {
        let may_call = match self.may_call(messages, Outage::is_over).await {
            Ok(may_call) => may_call,
            Err(called) => return called,
        };
        if may_call && let Some(result) = self.unless_unavailable(messages, call().await) {
            return Called::AtOnce(result);
        }
        // The box keeps the task of each message small.
        Box::pin(self.wait_out(messages, call)).await
    }

    /// Waits for the rate limit. Returns `false`, and uses no turn, if `is_free` says that the outage
    /// holds the call back. Fails if the call is never to be made.
    async fn may_call<T>(
        &self,
        messages: &[impl AsRef<Delivery>],
        is_free: fn(&Outage) -> bool,
    ) -> Result<bool, Called<T>> {
        let Some(limit) = &self.rate_limit else {
            return Ok(is_free(self));
        };
        let is_needed = || is_any_outstanding(messages) && is_free(self);
        match Box::pin(limit.admit(&self.stop, is_needed)).await {
            Admission::Granted => Ok(true),
            Admission::Unneeded if is_any_outstanding(messages) => Ok(false),
            Admission::Unneeded => Err(Called::Gone),
            Admission::Stopped => Err(Called::Stopped(Failed::not_begun())),
        }
    }

    fn is_over(&self) -> bool {
        self.ongoing.lock().is_none()
    }

    async fn wait_out<T, F: Future<Output = Result<T, Failed>>>(
        &self,
        messages: &[impl AsRef<Delivery>],
        call: impl Fn() -> F,
    ) -> Called<T> {
        // Only a consumer with a prefetch of 1 saves, so at most one save fails.
        let mut failed_save = None;
        for message in messages {
            failed_save = Control::of(message.as_ref())
                .save_in_outage()
                .await
                .or(failed_save);
        }

        let called = self.take_turns(messages, call, &mut failed_save).await;
        if let Some(save) = failed_save.filter(FailedSave::may_have_cost_message)
            && self.is_first_loss()
        {
            save.report_loss();
        }
        called
    }

    async fn take_turns<T, F: Future<Output = Result<T, Failed>>>(
        &self,
        messages: &[impl AsRef<Delivery>],
        call: impl Fn() -> F,
        failed_save: &mut Option<FailedSave<'_>>,
    ) -> Called<T> {
        let can_probe = || is_any_outstanding(messages);
        loop {
            let turn = self.turn.lock().await;
            while let Some(NextProbe { due, last_failure }) = self.next_probe() {
                if let Some(first) = messages.first().filter(|_| can_probe()) {
                    Control::of(first.as_ref()).note_outage();
                    tokio::select! {
                        biased;
                        () = self.stop.stopped() => {}
                        () = sleep_until(due) => {}
                        () = Control::of(first.as_ref()).taken_back(), if first.as_ref().is_outstanding() => {}
                    }
                }
                if self.stop.has_come().await {
                    return Called::Stopped(last_failure);
                }
                if !can_probe() {
                    return Called::Gone;
                }
                // A call from before the outage may have asked for a longer pause.
                match self.may_call(messages, |outage| !outage.is_paused()).await {
                    Ok(true) => {}
                    Ok(false) => continue,
                    Err(called) => return called,
                }
                match call().await {
                    Err(
                        failed @ Failed {
                            blame: Blame::Outage(pause),
                            ..
                        },
                    ) => {
                        self.prolong(failed, pause, CallName::of(messages));
                        if let Some(save) = failed_save.take() {
                            *failed_save = save.repeat().await;
                        }
                    }
                    // That may be the fault of the message, but shows no recovery.
                    Err(failed) if matches!(failed.kind, Failure::Timeout) => {
                        return Called::AfterOutage(Err(failed));
                    }
                    result if self.is_paused() => return Called::AfterOutage(result),
                    result => {
                        self.end("the handler is available again, so the worker goes on");
                        return Called::AfterOutage(result);
                    }
                }
            }
            drop(turn);

            if !can_probe() {
                return Called::Gone;
            }
            let may_call = match self.may_call(messages, Outage::is_over).await {
                Ok(may_call) => may_call,
                Err(called) => return called,
            };
            if may_call && let Some(result) = self.unless_unavailable(messages, call().await) {
                return Called::AfterOutage(result);
            }
        }
    }

    /// Whether a pause that the handler has asked for is not over.
    fn is_paused(&self) -> bool {
        let ongoing = self.ongoing.lock();
        let until = ongoing.as_ref().map(|ongoing| ongoing.paused_until);
        until.is_some_and(|until| until > Instant::now())
    }

    fn is_first_loss(&self) -> bool {
        let mut ongoing = self.ongoing.lock();
        (ongoing.as_mut()).is_none_or(|ongoing| !mem::replace(&mut ongoing.has_reported_loss, true))
    }

    fn next_probe(&self) -> Option<NextProbe> {
        (self.ongoing.lock().as_ref()).map(|ongoing| ongoing.next.clone())
    }

    /// Takes the result of a call that is no probe. It may have begun before the outage, so its
    /// success ends none.
    fn unless_unavailable<T>(
        &self,
        messages: &[impl AsRef<Delivery>],
        result: Result<T, Failed>,
    ) -> Option<Result<T, Failed>> {
        match result {
            Err(
                failed @ Failed {
                    blame: Blame::Outage(pause),
                    ..
                },
            ) => {
                self.begin(failed, pause, CallName::of(messages));
                None
            }
            result => Some(result),
        }
    }

    fn begin(&self, failed: Failed, pause: Duration, call: CallName) {
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        let new = Ongoing {
            since: Instant::now(),
            problem: self.report(&failed),
            next: NextProbe {
                due: Instant::now() + backoff.next(),
                last_failure: failed.clone(),
            },
            paused_until: Instant::now(),
            backoff,
            named_id: call.message_id.clone(),
            has_reported_loss: false,
        };
        let mut ongoing = self.ongoing.lock();
        if let Some(ongoing) = &mut *ongoing {
            return ongoing.pause(pause);
        }
        ongoing.insert(new).pause(pause);
        drop(ongoing);

        self.has_begun.notify_one();
        tracing::warn!(
            queue = ?self.queue,
            message_id = call.message_id.as_ref().map(tracing::field::debug),
            messages = call.messages,
            error = ?failed.with_causes,
            "the handler is unavailable, so the worker waits, and repeats one call"
        );
    }

    fn prolong(&self, failed: Failed, pause: Duration, call: CallName) {
        let problem = self.report(&failed);
        let mut is_other_message = false;
        if let Some(ongoing) = &mut *self.ongoing.lock() {
            ongoing.problem = problem;
            ongoing.next = NextProbe {
                due: Instant::now() + ongoing.backoff.next(),
                last_failure: failed,
            };
            ongoing.pause(pause);
            is_other_message = ongoing.named_id != call.message_id;
            ongoing.named_id.clone_from(&call.message_id);
        }

        if is_other_message {
            tracing::info!(
                queue = ?self.queue,
                message_id = call.message_id.as_ref().map(tracing::field::debug),
                messages = call.messages,
                "the outage goes on, and the worker now repeats another call"
            );
        }
    }

    fn report(&self, failed: &Failed) -> Problem {
        let error = excerpt(&failed.with_causes);
        let why = format!("the handler of {:?} is unavailable ({error})", self.queue);
        self.problems.report(why)
    }

    fn end(&self, how: &str) {
        let ended = self.ongoing.lock().take();
        if let Some(Ongoing { since, .. }) = ended {
            tracing::info!(queue = ?self.queue, outage = ?since.elapsed(), "{how}");
        }
    }

    /// Ends each outage that has no message left for a probe.
    pub(in crate::client) async fn end_when_idle(&self) -> ! {
        let due = || self.next_probe().map(|next| next.due);
        loop {
            self.has_begun.notified().await;
            while let before @ Some(_) = due() {
                sleep(WAIT_FOR_MESSAGE).await;
                if let Ok(_turn) = self.turn.try_lock()
                    && due() == before
                    && !self.is_paused()
                {
                    self.end("no message waits for the unavailable handler any more");
                }
            }
        }
    }
}

fn is_any_outstanding(messages: &[impl AsRef<Delivery>]) -> bool {
    let mut deliveries = messages.iter().map(AsRef::as_ref);
    deliveries.any(Delivery::is_outstanding)
}

impl Drop for Outage {
    fn drop(&mut self) {
        self.end("the worker has stopped while its handler was unavailable");
    }
}
