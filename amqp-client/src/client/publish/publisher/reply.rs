//! Carries the reply to a waiting publish from the task of its lane to its caller.
//!
//! Unlike a oneshot channel, this can leave the wake to a confirm, and it has a true result for a
//! publish that the runtime drops.

use std::any::Any;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use tokio::sync::Notify;

use super::publish::{AttemptChannel, Ending, Publish};
use crate::api::Confirm;
use crate::client::publish::failure::{FailureReason, NotSentReason};
use crate::mutex::Mutex;

pub(super) enum Reply {
    End(Ending),
    /// The message is on a shared channel. Confirms come in any order there, so each caller waits
    /// for its own.
    Sent(Box<Publish>, AttemptChannel, Confirm),
    /// The caller waits for the next attempt, so that the delay holds up nobody else.
    SendAgain(Box<Publish>),
    /// The callback for unroutable messages has panicked.
    Panic(Box<dyn Any + Send>),
}

/// The caller's end. The messages of a batch or a commit share one.
#[derive(Default)]
pub(super) struct Mailbox {
    /// Wakers can run user code, so they are cloned, woken and dropped outside of the lock.
    contents: Mutex<Contents>,
    is_abandoned: AtomicBool,
    abandoned: Notify,
}

#[derive(Default)]
struct Contents {
    reply: Option<Reply>,
    waker: Option<Waker>,
    wake_at: WakeAt,
    /// Takes the place of `reply` for the results of a batch or a commit.
    endings: Option<Box<Endings>>,
}

/// The results that the caller has not read. Retries make them come in any order.
struct Endings {
    first_number: u64,
    slots: VecDeque<Option<Ending>>,
}

/// When the caller is woken if its message is sent on a shared channel.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum WakeAt {
    /// When the confirm comes. The caller has a timer for its deadline.
    #[default]
    Outcome,
    /// At once, because that timer has fired already.
    Reply,
}

/// The task's end, which has the publish. It replies exactly once, at the latest when it is dropped.
pub(super) struct Entrusted {
    /// `None` after the reply.
    publish: Option<Box<Publish>>,
    pub(super) mailbox: Arc<Mailbox>,
}

impl Endings {
    #[inline]
    fn set(&mut self, number: u64, ending: Ending) {
        self.slots[(number - self.first_number) as usize] = Some(ending);
    }
}

impl Mailbox {
    pub(super) fn for_many(first_number: u64, count: usize) -> Self {
        let slots = std::iter::repeat_with(|| None).take(count).collect();
        let mailbox = Mailbox::default();
        mailbox.contents.lock().endings = Some(Box::new(Endings {
            first_number,
            slots,
        }));
        mailbox
    }

    /// Moves the next results of a batch to `endings`, up to the first that has not come.
    pub(super) fn take_endings(&self, endings: &mut Vec<Ending>) {
        if let Some(unread) = &mut self.contents.lock().endings {
            let slots = &mut unread.slots;
            let count = slots.iter().take_while(|slot| slot.is_some()).count();
            endings.extend(slots.drain(..count).flatten());
            unread.first_number += count as u64;
        }
    }

    pub(super) fn poll_reply(&self, cx: &Context<'_>, wake_at: WakeAt) -> Poll<Reply> {
        let mut waker: Option<Waker> = Some(cx.waker().clone());
        let mut contents = self.contents.lock();
        std::mem::swap(&mut contents.waker, &mut waker);
        contents.wake_at = wake_at;
        contents.reply.take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Keeps a reply for the next poll. Unlike a new reply, this does not wake the caller: a
    /// `FuturesUnordered` would then yield to the runtime after every second publish.
    pub(super) fn put_back(&self, reply: Reply) {
        self.contents.lock().reply = Some(reply);
    }

    /// Tells the task that nobody waits for the reply any more.
    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
        self.abandoned.notify_waiters();
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Acquire)
    }

    pub(super) async fn abandoned(&self) {
        let abandoned = self.abandoned.notified();
        if !self.is_abandoned() {
            abandoned.await;
        }
    }

    /// Gives the caller the result of the publish with this number.
    #[inline]
    pub(super) fn end(&self, number: u64, ending: Ending) {
        self.put(|contents| match &mut contents.endings {
            Some(unread) => unread.set(number, ending),
            None => contents.reply = Some(Reply::End(ending)),
        });
    }

    /// Tells the caller of a batch that these messages are confirmed.
    pub(super) fn confirm(&self, numbers: Range<u64>) {
        self.put(|contents| {
            if let Some(unread) = &mut contents.endings {
                numbers.for_each(|number| unread.set(number, Ok(())));
            }
        });
    }

    #[inline]
    fn put<T>(&self, put: impl FnOnce(&mut Contents) -> T) {
        let mut contents = self.contents.lock();
        // A second panic of a batch replaces the first, whose drop can run user code.
        let _replaced = put(&mut contents);
        let waker = contents.waker.take();
        drop(contents);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl Entrusted {
    pub(super) fn new(publish: Box<Publish>, mailbox: Arc<Mailbox>) -> Self {
        Entrusted {
            publish: Some(publish),
            mailbox,
        }
    }

    pub(super) fn reply(mut self, reply: impl FnOnce(Box<Publish>) -> Reply) {
        if let Some(publish) = self.publish.take() {
            let reply = reply(publish);
            self.mailbox.put(|contents| contents.reply.replace(reply));
        }
    }

    pub(super) fn end(mut self, result: Result<(), FailureReason>) {
        if let Some(publish) = self.publish.take() {
            self.mailbox.end(publish.number, publish.end(result));
        }
    }

    /// Gives the caller its confirm, and leaves it to the confirm to wake the caller. A second wake
    /// would be a fifth of the CPU time of a large publish to a full socket.
    #[inline]
    pub(super) fn hand_over(self, channel: AttemptChannel, confirm: Confirm) {
        let waker = {
            let Contents { waker, wake_at, .. } = &mut *self.mailbox.contents.lock();
            waker.take_if(|_| *wake_at == WakeAt::Outcome)
        };
        let due = waker.and_then(|waker| confirm.wake_at_outcome(waker));
        self.reply(|publish| Reply::Sent(publish, channel, confirm));
        due.into_iter().for_each(Waker::wake);
    }
}

#[expect(clippy::expect_used, reason = "a reply consumes this value")]
impl Deref for Entrusted {
    type Target = Publish;

    fn deref(&self) -> &Publish {
        self.publish.as_ref().expect("there is no reply yet")
    }
}

#[expect(clippy::expect_used, reason = "a reply consumes this value")]
impl DerefMut for Entrusted {
    fn deref_mut(&mut self) -> &mut Publish {
        self.publish.as_mut().expect("there is no reply yet")
    }
}

/// Only the end of the client's runtime drops a publish without a reply.
impl Drop for Entrusted {
    fn drop(&mut self) {
        if let Some(publish) = self.publish.take() {
            let reason: FailureReason = match publish.attempts.history.may_have_left_a_copy() {
                true => FailureReason::abandoned(),
                false => FailureReason::NotSent(NotSentReason::ClientClosed),
            };
            self.mailbox.end(publish.number, publish.end(Err(reason)));
        }
    }
}
