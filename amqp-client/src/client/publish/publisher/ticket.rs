//! The two halves of a publish that has joined the [queue](super::queue): the [`Entry`] that waits
//! there, and the [`Ticket`] with which its caller waits for the result.

use std::any::Any;
use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tracing::Span;

use super::Publisher;
use super::options::Options;
use super::publish::{AttemptChannel, Publish};
use super::queue::LaneKey;
use crate::api::Confirm;
use crate::client::publish::attempts::Next;
use crate::client::publish::decision::Neighbours;
use crate::client::publish::failure::{FailureReason, Invalid, NotSentReason, check_names};

pub(super) struct Entry {
    pub(super) publish: Box<Publish>,
    /// The caller's span, so that the message gets the context of that trace.
    pub(super) span: Span,
    pub(super) reply: oneshot::Sender<Reply>,
    caller: Arc<Caller>,
}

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

/// Dropping a ticket before its reply withdraws the publish, and stops an ordered publisher.
pub(super) struct Ticket<'p> {
    publisher: &'p Publisher,
    number: u64,
    until: Instant,
    /// Whether the publishes ahead of this one may have later deadlines. Otherwise the task gets to
    /// each publish in time, and knows best what it has waited for.
    minds_deadline: bool,
    reply: oneshot::Receiver<Reply>,
    has_reply: bool,
    caller: Arc<Caller>,
}

/// What the two halves share.
struct Caller {
    /// The reply wakes the caller through this, unless a confirm has taken the waker.
    waker: Mutex<Option<Waker>>,
    /// Decides the result if the runtime ends, and drops the entry without a reply.
    may_be_at_broker: AtomicBool,
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        let waker: Option<Waker> = self.waker.lock().take();
        waker.into_iter().for_each(Waker::wake);
    }
}

impl Entry {
    pub(super) fn is_abandoned(&self) -> bool {
        self.reply.is_closed()
    }

    pub(super) fn note_sent(&self) {
        self.caller.may_be_at_broker.store(true, Ordering::Relaxed);
    }

    /// Tells the caller the result. An ordered publisher stops before the caller hears of a failure,
    /// so that it cannot send one more message.
    pub(super) fn end(self, result: Result<(), FailureReason>) {
        if result.is_err() {
            self.publish.publisher.stop_if_ordered(self.publish.number);
        }
        let _ = self.reply.send(Reply::End(result));
    }

    /// Fails a publish that has waited in vain.
    pub(super) fn give_up(self, obstacle: NotSentReason) {
        let reason: FailureReason = self.publish.attempts.give_up(obstacle);
        self.end(Err(reason));
    }

    /// Gives the caller its confirm, and leaves it to the confirm to wake the caller. A second wake
    /// would be a fifth of the CPU time of a large publish to a full socket.
    pub(super) fn hand_over(self, channel: AttemptChannel, mut confirm: Confirm) {
        let until: Instant = self.publish.attempts.until;
        let waker: Option<Waker> = self.caller.waker.lock().take();
        let mut cx = Context::from_waker(waker.as_ref().unwrap_or(Waker::noop()));
        let confirmation: Confirmation = match Pin::new(&mut confirm).poll(&mut cx) {
            Poll::Ready(outcome) => Confirmation::Arrived(FailureReason::check(&outcome)),
            Poll::Pending => Confirmation::Awaited(confirm),
        };
        let has_arrived: bool = matches!(confirmation, Confirmation::Arrived(_));
        let reply = Reply::Sent(self.publish, channel, confirmation);
        let _ = self.reply.send(reply);
        if let Some(waker) = waker.filter(|_| has_arrived || Instant::now() >= until) {
            waker.wake();
        }
    }
}

impl<'p> Ticket<'p> {
    /// Adds a new publish of `publisher` to the queue at once.
    pub(super) fn if_valid(
        publisher: &'p Publisher,
        publish: Box<Publish>,
        invalid: Invalid,
    ) -> Result<Self, FailureReason> {
        check_names(invalid).inspect_err(|_| publisher.stop_if_ordered(publish.number))?;
        Ok(Ticket::new(publisher, publish))
    }

    fn new(publisher: &'p Publisher, publish: Box<Publish>) -> Self {
        let (sender, receiver) = oneshot::channel();
        let key: LaneKey = LaneKey::of(&publish);
        let ticket = Ticket {
            publisher,
            number: publish.number,
            until: publish.attempts.until,
            minds_deadline: publisher.options.policy.keeps_order
                || matches!(key, LaneKey::Isolated { .. }),
            reply: receiver,
            has_reply: false,
            caller: Arc::new(Caller {
                waker: Mutex::new(None),
                may_be_at_broker: publish.attempts.history.may_have_left_a_copy().into(),
            }),
        };
        let entry = Entry {
            publish,
            span: Span::current(),
            reply: sender,
            caller: ticket.caller.clone(),
        };
        publisher.options.queue.add(key, entry);
        ticket
    }

    /// Adds a publish whose last attempt has failed. One that the broker never got goes back to its
    /// place at once, so that it is not overtaken.
    pub(super) async fn for_retry(
        publisher: &'p Publisher,
        publish: Box<Publish>,
    ) -> Result<Self, FailureReason> {
        if publish.attempts.was_sent() {
            publish.attempts.wait().await?;
        }
        Ok(Ticket::new(publisher, publish))
    }

    /// Waits until the message is confirmed, the deadline passes, or another attempt would not help.
    pub(super) async fn result(mut self) -> Result<(), FailureReason> {
        loop {
            let publish: Box<Publish> = match self.reply().await {
                Reply::End(result) => return result,
                Reply::Panic(panic) => resume_unwind(panic),
                Reply::SendAgain(publish) => publish,
                Reply::Sent(mut publish, channel, confirmation) => {
                    let outcome: Result<(), FailureReason> = match confirmation {
                        Confirmation::Arrived(outcome) => outcome,
                        Confirmation::Awaited(mut confirm) => {
                            publish.outcome(&channel, &mut confirm).await
                        }
                    };
                    match publish.settle_sent(&channel, outcome, Neighbours::default()) {
                        Next::End(result) => return result,
                        Next::SendAgain => publish,
                    }
                }
            };
            self = Ticket::for_retry(self.publisher, publish).await?;
        }
    }

    async fn reply(&mut self) -> Reply {
        if let Ok(reply) = timeout_at(self.until, poll_fn(|cx| self.poll_reply(cx))).await {
            return reply;
        }
        if self.minds_deadline && self.publisher.options.queue.contains(self.number) {
            self.withdraw(self.publisher.client.why_waiting());
        }
        // If the task has the publish, only it knows whether the message was sent.
        poll_fn(|cx| self.poll_reply(cx)).await
    }

    fn poll_reply(&mut self, cx: &Context<'_>) -> Poll<Reply> {
        let caller: Waker = cx.waker().clone();
        // Dropping a waker can run user code, so that happens outside of the lock.
        let _replaced: Option<Waker> = self.caller.waker.lock().replace(caller);
        let relay: Waker = Waker::from(self.caller.clone());
        let polled = Pin::new(&mut self.reply).poll(&mut Context::from_waker(&relay));
        self.has_reply = polled.is_ready();
        let dropped = |_| match self.caller.may_be_at_broker.load(Ordering::Relaxed) {
            true => Reply::End(Err(FailureReason::abandoned())),
            false => Reply::End(Err(FailureReason::NotSent(NotSentReason::ClientClosed))),
        };
        polled.map(|reply| reply.unwrap_or_else(dropped))
    }

    fn withdraw(&self, obstacle: NotSentReason) {
        let options: &Options = &self.publisher.options;
        if let Some(own) = &options.own_lane {
            options.queue.stop(own, self.number, obstacle);
        } else if let Some(entry) = options.queue.remove(self.number) {
            entry.give_up(obstacle);
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if !self.has_reply {
            self.withdraw(NotSentReason::EarlierFailed);
        }
    }
}
