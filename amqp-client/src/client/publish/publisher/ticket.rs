//! How a caller adds a publish to the [queue](super::queue), and waits for the result.

use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::Arc;

use tokio::time::Instant;
use tracing::Span;

use super::Publisher;
use super::publish::Publish;
use super::queue::{Entry, LaneKey};
use super::reply::{Confirmation, Mailbox, Progress, Reply, ReplyTo};
use super::task::enqueue;
use crate::client::publish::attempts::Next;
use crate::client::publish::deadline::before;
use crate::client::publish::decision::Neighbours;
use crate::client::publish::failure::{FailureReason, Invalid, NotSentReason, check_names};

/// Dropping a ticket before its reply withdraws the publish, and stops an ordered publisher.
pub(super) struct Ticket<'p> {
    publisher: &'p Publisher,
    number: u64,
    until: Instant,
    /// The lane that the publish has joined.
    key: LaneKey,
    mailbox: Arc<Mailbox>,
    has_reply: bool,
}

impl<'p> Ticket<'p> {
    /// Adds a new publish of `publisher` to the queue at once.
    pub(super) fn if_valid(
        publisher: &'p Publisher,
        publish: Box<Publish>,
        invalid: Invalid,
    ) -> Result<Self, FailureReason> {
        check_names(invalid).inspect_err(|_| publisher.queue.stop_if_ordered(&publish))?;
        Ok(Ticket::new(publisher, publish))
    }

    fn new(publisher: &'p Publisher, publish: Box<Publish>) -> Self {
        let key: LaneKey = LaneKey::of(&publish);
        let ticket = Ticket {
            publisher,
            number: publish.number,
            until: publish.attempts.until,
            key: key.clone(),
            mailbox: Arc::default(),
            has_reply: false,
        };
        let reply = ReplyTo {
            mailbox: ticket.mailbox.clone(),
            progress: match publish.attempts.history.may_have_left_a_copy() {
                true => Progress::MayBeAtBroker,
                false => Progress::Unsent,
            },
        };
        let entry = Entry {
            publish,
            span: Span::current(),
            reply,
        };
        enqueue(&publisher.queue, key, entry);
        ticket
    }

    /// Adds a publish whose last attempt has failed.
    pub(super) async fn for_retry(
        publisher: &'p Publisher,
        publish: Box<Publish>,
    ) -> Result<Self, FailureReason> {
        if !publish.keeps_its_place() {
            publish.attempts.wait().await?;
        }
        Ok(Ticket::new(publisher, publish))
    }

    /// Waits until the message is confirmed, the deadline passes, or another attempt would not
    /// help.
    pub(super) async fn result(&mut self) -> Result<(), FailureReason> {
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
            *self = Ticket::for_retry(self.publisher, publish).await?;
        }
    }

    async fn reply(&mut self) -> Reply {
        let mut wait = pin!(poll_fn(|cx| self.mailbox.poll_reply(cx)));
        let reply: Reply = match before(self.until, wait.as_mut()).await {
            Some(reply) => reply,
            None => {
                self.expire();
                // If the task has the publish, only it knows whether the message was sent.
                wait.await
            }
        };
        self.has_reply = true;
        reply
    }

    /// Ends the wait behind publishes that may have later deadlines. In any other lane, the task
    /// gets to each publish in time, and knows best what it has waited for.
    fn expire(&self) {
        let Publisher { options, queue, .. } = self.publisher;
        let is_mixed: bool =
            options.policy.keeps_order || matches!(self.key, LaneKey::Isolated { .. });
        if is_mixed && queue.contains(&self.key, self.number) {
            self.withdraw(self.publisher.client.why_waiting());
        }
    }

    fn withdraw(&self, obstacle: NotSentReason) {
        let Publisher { options, queue, .. } = self.publisher;
        if let Some(own) = &options.own_lane {
            queue.stop(own, self.number, obstacle);
        } else if let Some(entry) = queue.remove(&self.key, self.number) {
            queue.give_up(entry, obstacle);
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if !self.has_reply {
            self.mailbox.abandon();
            self.withdraw(NotSentReason::EarlierFailed);
        }
    }
}
