//! The steps with which the [task](super::task) of a lane sends one publish, or puts it back.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::entry::Entry;
use super::publish::{AttemptChannel, Placement, Publish};
use super::queue::{LaneKey, Queue, Waiting};
use super::reply::Reply;
use crate::api::Confirm;
use crate::client::publish::attempts::Next;
use crate::client::publish::failure::{FailureReason, NotSentReason};
use crate::client::publish::held_up::listing_if_slow;
use crate::client::session::pool::Pool;
use crate::client::topology::writer::Writer;
use crate::driver::Unwritten;
use crate::mutex::Mutex;

pub(super) struct Sender {
    pub(super) queue: Arc<Queue>,
    pub(super) key: LaneKey,
    pub(super) changed: Arc<Notify>,
    /// What has been sent during this poll of the task.
    pub(super) unwritten: Mutex<Option<Unwritten>>,
    pub(super) has_ended: bool,
}

/// Why a publish that the task has taken is not sent now.
pub(super) enum Setback {
    /// It has to wait in the queue again, possibly in another lane.
    NotItsTurn,
    /// The attempt has failed.
    NotSent(FailureReason),
    /// The deadline has passed before the attempt was due.
    Expired(FailureReason),
}

impl Sender {
    /// Waits until a publish is due, and has a channel.
    pub(super) async fn open(
        &self,
        entry: &Entry,
        placement: Placement,
    ) -> Result<AttemptChannel, Setback> {
        let open = pin!(self.wait_for_channel(&entry.publish, placement));
        self.in_turn(entry, open).await
    }

    async fn wait_for_channel(
        &self,
        publish: &Publish,
        placement: Placement,
    ) -> Result<AttemptChannel, Setback> {
        // During each wait, a repair or a quarantine may begin.
        let check_place = || match self.queue.other_lane(&self.key, publish) {
            None if publish.placement() == placement => Ok(()),
            Some(_) | None => Err(Setback::NotItsTurn),
        };
        publish.attempts.wait().await.map_err(Setback::Expired)?;
        let pool: Arc<Pool> = publish.pool(placement.route).await?;
        check_place()?;
        let topology: &Writer = &publish.client.topology;
        let holds_up_others: bool = matches!(self.key, LaneKey::Shared { .. });
        let channel: AttemptChannel = tokio::select! {
            biased;
            channel = publish.channel(&pool, placement) => channel?,
            () = pool.stalled.notified() => return Err(Setback::NotItsTurn),
            () = topology.begins_to_await_queue(publish.publication()), if holds_up_others => {
                return Err(Setback::NotItsTurn);
            }
        };
        // A move waits for those who hold a channel, but could not see this publish until now.
        if publish.client.connections.has_left(placement.route, &pool) {
            return Err(Setback::NotItsTurn);
        }
        check_place().map(|()| channel)
    }

    pub(super) async fn send(
        &self,
        channel: &AttemptChannel,
        entry: &mut Entry,
    ) -> Result<Confirm, Setback> {
        if self.is_in_turn(entry)
            && let Some(confirm) = self.try_send(channel, entry)
        {
            return Ok(confirm);
        }
        self.wait_to_send(channel, entry).await
    }

    pub(super) async fn wait_to_send(
        &self,
        channel: &AttemptChannel,
        entry: &Entry,
    ) -> Result<Confirm, Setback> {
        let send = pin!(async { entry.publish.send(channel).await.map_err(Setback::NotSent) });
        self.in_turn(entry, send).await
    }

    #[inline]
    pub(super) fn try_send(&self, channel: &AttemptChannel, entry: &mut Entry) -> Option<Confirm> {
        (channel.lease).note_exchange(&entry.publish.publication().exchange);
        self.with_unwritten(|unwritten| entry.try_send(channel, unwritten, Instant::now()))
    }

    /// Lends `send` what has been sent during this poll.
    #[inline]
    pub(super) fn with_unwritten<T>(&self, send: impl FnOnce(&mut Option<Unwritten>) -> T) -> T {
        // A subscriber for traces must not run under the lock.
        let mut unwritten = self.unwritten.lock().take();
        let sent = send(&mut unwritten);
        *self.unwritten.lock() = unwritten;
        sent
    }

    /// Whether the publish is the first of its lane, and its caller waits.
    fn is_in_turn(&self, entry: &Entry) -> bool {
        !entry.is_withdrawn() && !self.queue.has_earlier(&self.key, entry.publish.number)
    }

    /// Runs `step` for as long as the publish [is in turn](Self::is_in_turn).
    async fn in_turn<T>(
        &self,
        entry: &Entry,
        step: Pin<&mut impl Future<Output = Result<T, Setback>>>,
    ) -> Result<T, Setback> {
        let mut step = pin!(listing_if_slow(step, || entry.publish.list_as_held_up()));
        let mut checked = poll_fn(|cx| {
            if !self.is_in_turn(entry) {
                return Poll::Ready(Err(Setback::NotItsTurn));
            }
            entry.span.in_scope(|| step.as_mut().poll(cx))
        });
        loop {
            tokio::select! {
                biased;
                result = &mut checked => return result,
                () = entry.publish.mailbox.abandoned() => {}
                () = self.changed.notified() => {}
            }
        }
    }

    /// Returns whether the publish waits again.
    pub(super) fn set_back(&self, mut entry: Entry, setback: Setback) -> bool {
        let next: Next = match setback {
            Setback::NotItsTurn => {
                self.put_back(entry);
                return true;
            }
            Setback::NotSent(reason) => entry.publish.settle_unsent(reason),
            Setback::Expired(reason) => Next::End(Err(reason)),
        };
        let waits_again: bool = matches!(next, Next::SendAgain);
        match next {
            Next::End(result) => self.queue.end(entry, result),
            Next::SendAgain => self.retry(entry),
        }
        waits_again
    }

    pub(super) fn retry(&self, entry: Entry) {
        match entry.publish.keeps_its_place() {
            true => self.put_back(entry),
            false => entry.publish.reply(Reply::SendAgain),
        }
    }

    pub(super) fn put_back(&self, entry: Entry) {
        if let Some(entry) = self.unless_expired(entry) {
            // The lane has its task already.
            _ = self.queue.add(&self.key, Waiting::One(entry));
        }
    }

    /// Fails a publish that would wait again after its deadline. Its caller's timer has fired
    /// already, so nothing else would end the wait.
    pub(super) fn unless_expired(&self, entry: Entry) -> Option<Entry> {
        if Instant::now() < entry.publish.attempts.until {
            return Some(entry);
        }
        let obstacle: NotSentReason = entry
            .publish
            .client
            .why_waiting(entry.publish.options.route);
        self.queue.give_up(entry, obstacle);
        None
    }
}

/// If the runtime ends, the callers must not wait for ever.
impl Drop for Sender {
    fn drop(&mut self) {
        while !self.has_ended
            && let Some(entry) = self.queue.take_or_end(&self.key)
        {
            self.queue.give_up(entry, NotSentReason::ClientClosed);
        }
    }
}

impl From<NotSentReason> for Setback {
    fn from(reason: NotSentReason) -> Self {
        Setback::NotSent(FailureReason::NotSent(reason))
    }
}
