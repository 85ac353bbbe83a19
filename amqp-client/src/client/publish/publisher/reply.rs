//! Carries the reply to a waiting publish from the task of its lane to its caller.
//!
//! Unlike a oneshot channel, this can leave the wake to a confirm, and it has a true result for a
//! publish that the runtime drops.

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::publish::{AttemptChannel, Publish};
use crate::api::Confirm;
use crate::client::publish::failure::{FailureReason, NotSentReason};

pub(super) enum Reply {
    End(Result<(), FailureReason>),
    /// The message is on a shared channel. Confirms come in any order there, so each caller waits
    /// for its own.
    Sent(Box<Publish>, AttemptChannel, Confirmation),
    /// The caller waits for the next attempt, so that the delay holds up nobody else.
    SendAgain(Box<Publish>),
    /// The callback for unroutable messages has panicked.
    Panic(Box<dyn Any + Send>),
}

pub(super) enum Confirmation {
    Awaited(Confirm),
    Arrived(Result<(), FailureReason>),
}

/// The caller's end.
#[derive(Default)]
pub(super) struct Mailbox {
    /// Wakers can run user code, so they are cloned, woken and dropped outside of the lock.
    contents: Mutex<(Option<Reply>, Option<Waker>)>,
    is_abandoned: AtomicBool,
    abandoned: Notify,
}

/// The task's end. It replies exactly once, at the latest when it is dropped.
pub(super) struct ReplyTo {
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) progress: Progress,
}

pub(super) enum Progress {
    Unsent,
    MayBeAtBroker,
    Replied,
}

impl Mailbox {
    pub(super) fn poll_reply(&self, cx: &Context<'_>) -> Poll<Reply> {
        let mut waker: Option<Waker> = Some(cx.waker().clone());
        let (reply, stored) = &mut *self.contents.lock();
        std::mem::swap(stored, &mut waker);
        reply.take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Tells the task that nobody waits for the reply any more.
    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
        self.abandoned.notify_one();
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Acquire)
    }

    pub(super) async fn abandoned(&self) {
        while !self.is_abandoned() {
            self.abandoned.notified().await;
        }
    }

    fn put(&self, reply: Reply) {
        let (_, waker) = std::mem::replace(&mut *self.contents.lock(), (Some(reply), None));
        waker.into_iter().for_each(Waker::wake);
    }
}

impl ReplyTo {
    pub(super) fn send(mut self, reply: Reply) {
        self.progress = Progress::Replied;
        self.mailbox.put(reply);
    }

    /// Gives the caller its confirm, and leaves it to the confirm to wake the caller. A second wake
    /// would be a fifth of the CPU time of a large publish to a full socket.
    pub(super) fn hand_over(
        self,
        publish: Box<Publish>,
        channel: AttemptChannel,
        mut confirm: Confirm,
    ) {
        let until: Instant = publish.attempts.until;
        let waker: Option<Waker> = self.mailbox.contents.lock().1.take();
        let mut cx = Context::from_waker(waker.as_ref().unwrap_or(Waker::noop()));
        let confirmation: Confirmation = match Pin::new(&mut confirm).poll(&mut cx) {
            Poll::Ready(outcome) => Confirmation::Arrived(FailureReason::check(&outcome)),
            Poll::Pending => Confirmation::Awaited(confirm),
        };
        let has_arrived: bool = matches!(confirmation, Confirmation::Arrived(_));
        self.send(Reply::Sent(publish, channel, confirmation));
        if let Some(waker) = waker.filter(|_| has_arrived || Instant::now() >= until) {
            waker.wake();
        }
    }
}

/// Only the end of the client's runtime drops a publish without a reply.
impl Drop for ReplyTo {
    fn drop(&mut self) {
        let reason: FailureReason = match self.progress {
            Progress::Unsent => FailureReason::NotSent(NotSentReason::ClientClosed),
            Progress::MayBeAtBroker => FailureReason::abandoned(),
            Progress::Replied => return,
        };
        self.mailbox.put(Reply::End(Err(reason)));
    }
}
