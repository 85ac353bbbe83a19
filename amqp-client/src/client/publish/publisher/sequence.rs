//! The messages of an [ordered](super::Publisher::ordered) publisher that wait to be sent, or to be sent again.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};
use tracing::Span;

use super::call::Call;
use super::rounds::Rounds;
use crate::client::publish::failure::{FailureReason, Invalid, NotSentReason, PublishFailure};
use crate::message::Publication;

/// The outer error is a panic of the `on_unroutable` callback.
type Reply = std::thread::Result<Result<(), PublishFailure>>;

#[derive(Default)]
pub(super) struct Sequence {
    state: Mutex<State>,
    next_number: AtomicU64,
    /// Wakes the task when a message is added, or the sequence stops.
    pub(super) changed: Notify,
}

/// Entries are answered and dropped outside of the lock.
#[derive(Default)]
struct State {
    waiting: BTreeMap<u64, Box<Entry>>,
    /// The first message that has failed. None from here on is sent any more.
    stopped_at: Option<u64>,
    has_task: bool,
}

/// A message whose caller waits for the outcome.
pub(super) struct Entry {
    pub(super) number: u64,
    pub(super) call: Call,
    pub(super) publication: Publication,
    /// Why the last attempt has failed, and when the next one may begin.
    pub(super) retry: Option<(FailureReason, Instant)>,
    pub(super) span: Span,
    pub(super) reply: oneshot::Sender<Reply>,
}

impl Entry {
    /// Fails with the reason of the last attempt that was sent, or with `otherwise` if there was none.
    fn give_up(self, otherwise: NotSentReason) {
        let reason: FailureReason = match &self.retry {
            None | Some((FailureReason::NotSent(_), _)) => FailureReason::NotSent(otherwise),
            Some((reason, _)) => reason.clone(),
        };
        self.fail(reason);
    }

    fn fail(self, reason: FailureReason) {
        let failure: PublishFailure = self.call.failure(reason, self.publication);
        let _ = self.reply.send(Ok(Err(failure)));
    }
}

impl Sequence {
    /// Appends a message at once, and returns the future of its outcome.
    pub(super) fn publish(
        self: &Arc<Self>,
        call: Call,
        publication: Publication,
        invalid: Invalid,
    ) -> impl Future<Output = Result<(), PublishFailure>> + Send {
        let number: u64 = self.next_number.fetch_add(1, Ordering::Relaxed);
        let mut caller = Caller(self, Some(number));
        let (reply, mut replied) = oneshot::channel();
        let until: Instant = call.until;
        let entry = Box::new(Entry {
            number,
            call,
            publication: publication.clone(),
            retry: None,
            span: Span::current(),
            reply,
        });
        match invalid {
            Some(error) => self.fail(entry, FailureReason::Invalid(*error)),
            None => self.add(entry),
        }
        async move {
            let reply = match timeout_at(until, &mut replied).await {
                Ok(reply) => reply,
                Err(_) => {
                    self.expire(number);
                    replied.await
                }
            };
            match reply {
                Ok(Ok(result)) => {
                    caller.forget();
                    result
                }
                Ok(Err(panic)) => resume_unwind(panic),
                Err(_) => Err(PublishFailure::abandoned(publication)),
            }
        }
    }

    /// Puts a message in its place, unless the sequence has stopped before it.
    pub(super) fn add(self: &Arc<Self>, entry: Box<Entry>) {
        let mut state = self.state.lock();
        if state.is_stopped_for(entry.number) {
            drop(state);
            return entry.give_up(NotSentReason::EarlierFailed);
        }
        let needs_task: bool = !std::mem::replace(&mut state.has_task, true);
        let runtime = needs_task.then(|| entry.call.publisher.client.connections.runtime.clone());
        state.waiting.insert(entry.number, entry);
        drop(state);
        match runtime {
            Some(runtime) => drop(runtime.spawn(Rounds::new(self.clone()).run())),
            None => self.changed.notify_one(),
        }
    }

    /// Takes the next message for the task. `None` tells the task to end.
    pub(super) fn take_or_end(&self) -> Option<Box<Entry>> {
        let mut state = self.state.lock();
        state.has_task = !state.waiting.is_empty();
        state.waiting.pop_first().map(|(_, entry)| entry)
    }

    pub(super) fn take_if(&self, fits: impl FnOnce(&Entry) -> bool) -> Option<Box<Entry>> {
        let mut state = self.state.lock();
        let first = state.waiting.first_entry()?;
        fits(first.get()).then(|| first.remove())
    }

    pub(super) fn is_stopped_for(&self, number: u64) -> bool {
        self.state.lock().is_stopped_for(number)
    }

    /// Completes when the message with this number may no longer be sent. Only the task calls this.
    pub(super) async fn stopped_for(&self, number: u64) {
        while !self.is_stopped_for(number) {
            self.changed.notified().await;
        }
    }

    /// Fails a message for good. The sequence stops first, so that the caller cannot send one more.
    pub(super) fn fail(&self, entry: Box<Entry>, reason: FailureReason) {
        self.stop(entry.number, &NotSentReason::EarlierFailed);
        entry.fail(reason);
    }

    /// Fails the waiting messages from `number` on, and all that are added later.
    pub(super) fn stop(&self, number: u64, reason: &NotSentReason) {
        let behind: BTreeMap<u64, Box<Entry>> = self.state.lock().stop(number);
        self.changed.notify_one();
        (behind.into_values()).for_each(|entry| entry.give_up(reason.clone()));
    }

    /// Fails a message that still waits at its deadline. The task minds the deadlines of those that it has taken.
    fn expire(&self, number: u64) {
        let behind: BTreeMap<u64, Box<Entry>> = {
            let mut state = self.state.lock();
            if !state.waiting.contains_key(&number) {
                return;
            }
            state.stop(number)
        };
        for entry in behind.into_values() {
            let reason: NotSentReason = match entry.number == number {
                true => entry.call.publisher.client.why_waiting(),
                false => NotSentReason::EarlierFailed,
            };
            entry.give_up(reason);
        }
    }
}

impl State {
    fn is_stopped_for(&self, number: u64) -> bool {
        self.stopped_at.is_some_and(|at| at <= number)
    }

    fn stop(&mut self, number: u64) -> BTreeMap<u64, Box<Entry>> {
        self.stopped_at = Some(self.stopped_at.map_or(number, |at| at.min(number)));
        self.waiting.split_off(&number)
    }
}

/// Stops the sequence at this number if a call is dropped before it has its outcome.
struct Caller<'s>(&'s Sequence, Option<u64>);

impl Caller<'_> {
    fn forget(&mut self) {
        self.1 = None;
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.1 {
            self.0.stop(number, &NotSentReason::EarlierFailed);
        }
    }
}
