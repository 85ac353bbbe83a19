//! How a caller adds a publish to the [queue](super::queue), and waits for the result.
//!
//! The messages of a batch or a commit share one ticket, and so one timer.

use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::vec::Drain;

use tokio::time::{Instant, Sleep, sleep_until};
use tracing::Span;

use super::Publisher;
use super::entry::Entry;
use super::publish::{Ending, Publish, take_ack};
use super::queue::{LaneKey, Position, Waiting};
use super::reply::{Entrusted, Mailbox, Reply, WakeAt};
use super::task::enqueue;
use crate::client::publish::attempts::Next;
use crate::client::publish::deadline::before;
use crate::client::publish::decision::Neighbours;
use crate::client::publish::failure::{
    FailureReason, Invalid, NotSentReason, PublishFailure, check_names,
};

/// Dropping a ticket before its reply withdraws the publish, and stops an ordered publisher.
pub(super) struct Ticket<'p> {
    publisher: &'p Publisher,
    /// For a batch or a commit, that of the first message whose result the caller has not read.
    pub(super) number: u64,
    until: Instant,
    /// The lane that the publish has joined.
    pub(super) key: LaneKey,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) position: Position,
    has_reply: bool,
    /// Whether the publish needs no timer of its own. An ordered publisher stops when an earlier
    /// publish expires, unless the client's runtime is blocked, and then so are its timers.
    ends_in_time: bool,
}

impl<'p> Ticket<'p> {
    /// Adds a new publish of `publisher` to the queue at once.
    #[inline]
    pub(super) fn if_valid(
        publisher: &'p Publisher,
        publish: Box<Publish>,
        invalid: Invalid,
    ) -> Result<Self, Box<PublishFailure>> {
        if let Err(reason) = check_names(invalid).and_then(|()| publisher.options.check()) {
            publisher.queue.stop_if_ordered(&publish);
            return Err(publish.fail(reason));
        }
        Ok(Ticket::new(publisher, publish))
    }

    fn new(publisher: &'p Publisher, publish: Box<Publish>) -> Self {
        let key: LaneKey = LaneKey::of(&publish);
        let mut ticket = Ticket {
            publisher,
            number: publish.number,
            until: publish.attempts.until,
            key,
            mailbox: Arc::default(),
            position: Position::default(),
            has_reply: false,
            ends_in_time: false,
        };
        let entry = Entry {
            publish: Entrusted::new(publish, ticket.mailbox.clone()),
            span: Span::current(),
        };
        ticket.position = enqueue(&publisher.queue, key, Waiting::One(entry));
        ticket.ends_in_time = ticket.position.expires_last
            && !ticket.position.is_first
            && publisher.options.policy.keeps_order
            && publisher.client.connections.is_current_runtime();
        ticket
    }

    /// Returns the ticket for `count` messages that are about to join the publisher's own lane.
    #[expect(clippy::expect_used, reason = "no input decides this")]
    pub(super) fn for_many(publisher: &'p Publisher, count: usize, began: Instant) -> Self {
        let lane = publisher.options.own_lane.as_ref();
        let number = publisher.queue.next_numbers(count);
        Ticket {
            publisher,
            number,
            until: began + publisher.options.deadline,
            key: LaneKey::Own(lane.expect("a batch and a commit have their own lane").id),
            mailbox: Arc::new(Mailbox::for_many(number, count)),
            position: Position::default(),
            has_reply: false,
            ends_in_time: false,
        }
    }

    /// Adds a publish whose last attempt has failed.
    pub(super) async fn for_retry(
        publisher: &'p Publisher,
        publish: Box<Publish>,
    ) -> Result<Self, Box<PublishFailure>> {
        if !publish.keeps_its_place()
            && let Err(reason) = publish.attempts.wait().await
        {
            return Err(publish.fail(reason));
        }
        Ok(Ticket::new(publisher, publish))
    }

    /// Returns whether the first attempt has ended the publish with an ack. If not,
    /// [`result`](Self::result) goes on. Most of a burst that exceeds the outgoing buffer waits in
    /// a shared lane and is then acked, and so is most of what an ordered publisher sends. Neither
    /// needs the large future of `result`.
    pub(super) async fn is_acked(&mut self) -> bool {
        let mut timer = pin!(None);
        poll_fn(|cx| self.poll_ack(timer.as_mut(), cx)).await
    }

    fn poll_ack(&mut self, timer: Pin<&mut Option<Sleep>>, cx: &mut Context<'_>) -> Poll<bool> {
        let Poll::Ready(mut reply) = self.mailbox.poll_reply(cx, WakeAt::Outcome) else {
            if self.ends_in_time {
                return Poll::Pending;
            }
            // With the caller's own timer, a sent message fails in time even if the connection's
            // task cannot run. The task of the lane fails the other messages.
            return self.poll_deadline(timer, cx).map(|()| false);
        };
        if let Reply::End(Ok(())) = reply {
            self.has_reply = true;
        } else if let Reply::Sent(_, channel, confirm) = &mut reply
            && take_ack(&self.publisher.client, confirm, cx)
        {
            channel.lease.note_success();
            self.has_reply = true;
        } else {
            self.mailbox.put_back(reply);
        }
        Poll::Ready(self.has_reply)
    }

    /// Sets `timer` at the first call.
    #[inline]
    fn poll_deadline(&self, mut timer: Pin<&mut Option<Sleep>>, cx: &mut Context<'_>) -> Poll<()> {
        if timer.is_none() {
            timer.set(Some(sleep_until(self.until)));
        }
        let fired = timer.as_pin_mut().map(|timer| timer.poll(cx));
        fired.unwrap_or(Poll::Pending)
    }

    /// Waits until the message is confirmed, the deadline passes, or another attempt would not
    /// help.
    pub(super) async fn result(&mut self) -> Ending {
        loop {
            let publish: Box<Publish> = match self.reply().await {
                Reply::End(result) => return result,
                Reply::Panic(panic) => resume_unwind(panic),
                Reply::SendAgain(publish) => publish,
                Reply::Sent(mut publish, channel, mut confirm) => {
                    let outcome: Result<(), FailureReason> =
                        match before(self.until, Pin::new(&mut confirm)).await {
                            Some(outcome) => publish.receive(outcome),
                            None => publish.stop_waiting(confirm, channel.why_unconfirmed()),
                        };
                    match publish.settle_sent(&channel, outcome, Neighbours::default()) {
                        Next::End(result) => return publish.end(result),
                        Next::SendAgain => publish,
                    }
                }
            };
            *self = Ticket::for_retry(self.publisher, publish).await?;
        }
    }

    /// Waits for the `count` results of a batch or a commit. Passes them to `report` in their
    /// order, as they come.
    pub(super) async fn results(mut self, count: usize, mut report: impl FnMut(Drain<'_, Ending>)) {
        let end = self.number + count as u64;
        let mut timer = pin!(None);
        let mut endings = Vec::new();
        let poll = |cx: &mut Context<'_>| {
            // This leaves the waker, so it comes before the look at the results.
            let reply = self.mailbox.poll_reply(cx, WakeAt::Reply);
            self.mailbox.take_endings(&mut endings);
            self.number += endings.len() as u64;
            report(endings.drain(..));
            if let Poll::Ready(Reply::Panic(panic)) = reply {
                resume_unwind(panic);
            }

            if self.number == end {
                return Poll::Ready(());
            }
            if self.poll_deadline(timer.as_mut(), cx).is_ready() {
                self.expire();
            }
            Poll::Pending
        };
        poll_fn(poll).await;
        self.has_reply = true;
    }

    async fn reply(&mut self) -> Reply {
        let mailbox = &self.mailbox;
        let wait = |wake_at| poll_fn(move |cx| mailbox.poll_reply(cx, wake_at));
        let reply: Reply = match before(self.until, pin!(wait(WakeAt::Outcome))).await {
            Some(reply) => reply,
            None => {
                self.expire();
                // If the task has the publish, only it knows whether the message was sent.
                wait(WakeAt::Reply).await
            }
        };
        self.has_reply = true;
        reply
    }

    /// Ends the wait behind publishes that may have later deadlines. Otherwise the task gets to
    /// each publish in time, and knows best what it has waited for.
    fn expire(&self) {
        let Publisher {
            client,
            options,
            queue,
            ..
        } = self.publisher;
        let is_reached = self.position.expires_last && client.connections.is_current_runtime();
        let is_mixed = options.policy.keeps_order && !is_reached
            || matches!(self.key, LaneKey::Isolated { .. });
        if is_mixed && queue.contains(&self.key, self.number) {
            self.withdraw(client.why_waiting(options.route));
        }
    }

    fn withdraw(&self, obstacle: NotSentReason) {
        let Publisher { options, queue, .. } = self.publisher;
        if let Some(own) = &options.own_lane {
            queue.stop(own, self.number, obstacle);
        } else if let Some(waiting) = queue.remove(&self.key, self.number) {
            queue.give_up_all(waiting, obstacle);
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if self.has_reply {
            return;
        }
        // The task goes on as soon as the publish is abandoned, so a batch has to stop first. In a
        // shared lane, the task must not put the publish back after it was looked for.
        if self.publisher.options.own_lane.is_some() {
            self.withdraw(NotSentReason::EarlierFailed);
            self.mailbox.abandon();
        } else {
            self.mailbox.abandon();
            self.withdraw(NotSentReason::EarlierFailed);
        }
    }
}
