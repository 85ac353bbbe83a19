//! The task that sends the messages of a [`Sequence`].
//!
//! In a *round*, it sends them in their order on a channel of its own. After a failed attempt it sends no more, and waits
//! for the outcomes of those in flight. The next round begins with the first message that is not confirmed. The broker
//! thus gets each message after all earlier ones that it may lack.

use std::collections::VecDeque;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;

use tokio::time::{Instant, timeout_at};
use tracing::Instrument;

use super::Options;
use super::call::{Repair, Way};
use super::sequence::{Entry, Sequence};
use crate::api::Confirm;
use crate::client::backoff::pause;
use crate::client::publish::failure::{FailureReason, NotSentReason};
use crate::outcome::{Outcome, UnknownReason};

pub(super) struct Rounds {
    sequence: Arc<Sequence>,
    in_flight: VecDeque<(Box<Entry>, Confirm)>,
    /// The size of the bodies in flight.
    bytes: usize,
    /// Whether this round takes no further message.
    is_ending: bool,
    is_done: bool,
}

impl Rounds {
    pub(super) fn new(sequence: Arc<Sequence>) -> Self {
        Rounds {
            sequence,
            in_flight: VecDeque::new(),
            bytes: 0,
            is_ending: false,
            is_done: false,
        }
    }

    pub(super) async fn run(mut self) {
        while let Some(first) = self.sequence.take_or_end() {
            let opened: Option<Result<Way, FailureReason>> = tokio::select! {
                biased;
                () = self.sequence.stopped_for(first.number) => None,
                opened = open(&first) => Some(opened),
            };
            match opened {
                Some(Ok(way)) => self.round(&way, first).await,
                Some(Err(reason)) => self.retry_or_fail(first, reason),
                None => self.sequence.add(first),
            }
        }
        self.is_done = true;
    }

    async fn round(&mut self, way: &Way, first: Box<Entry>) {
        let options: Arc<Options> = first.call.publisher.options.clone();
        self.is_ending = way.is_apart || first.call.goes_alone(&first.publication);
        self.send(way, first).await;
        loop {
            let fits = |entry: &Entry| !self.is_ending && self.fits(entry, &options);
            if let Some(entry) = self.sequence.take_if(fits) {
                self.send(way, entry).await;
            } else if self.in_flight.is_empty() {
                return;
            } else {
                let sequence: Arc<Sequence> = self.sequence.clone();
                tokio::select! {
                    biased;
                    () = self.settle_oldest(way) => {}
                    () = sequence.changed.notified() => {}
                }
            }
        }
    }

    /// Whether the message can be sent now, in a round that began with these options.
    fn fits(&self, entry: &Entry, round: &Options) -> bool {
        let Entry {
            call, publication, ..
        } = entry;
        let size: usize = publication.message.body().len();
        // The channel alone would not count a confirmed message behind one that is still open.
        self.in_flight.len() < round.confirm.max_in_flight
            && self.bytes.saturating_add(size) <= round.confirm.max_bytes
            && call.publisher.options.confirm == round.confirm
            && !call.goes_alone(publication)
            && !call.publisher.client.is_held_up(publication)
    }

    /// Sends a message, unless an outcome that comes first ends the round.
    async fn send(&mut self, way: &Way, entry: Box<Entry>) {
        let sequence: Arc<Sequence> = self.sequence.clone();
        let sent: Option<Result<Confirm, FailureReason>> = {
            let send = entry.call.send(way, entry.publication.clone());
            let mut send = pin!(send.instrument(entry.span.clone()));
            loop {
                tokio::select! {
                    biased;
                    () = self.settle_oldest(way) => if self.is_ending {
                        break None;
                    },
                    () = sequence.stopped_for(entry.number) => break None,
                    sent = &mut send => break Some(sent),
                }
            }
        };
        match sent {
            Some(Ok(confirm)) => {
                self.bytes += entry.publication.message.body().len();
                self.in_flight.push_back((entry, confirm));
            }
            Some(Err(reason)) => self.retry_or_fail(entry, reason),
            None => {
                self.is_ending = true;
                self.sequence.add(entry);
            }
        }
    }

    /// Waits for the outcome of the oldest message in flight, and acts on it. Is cancel safe.
    async fn settle_oldest(&mut self, way: &Way) {
        let Some((entry, confirm)) = self.in_flight.front_mut() else {
            return pending().await;
        };
        let outcome: Option<Outcome> = tokio::select! {
            biased;
            outcome = timeout_at(entry.call.until, confirm) => outcome.ok(),
            () = entry.reply.closed() => None,
        };
        let Some((mut entry, _)) = self.in_flight.pop_front() else {
            return;
        };
        self.bytes -= entry.publication.message.body().len();
        match entry.call.settle(way, &entry.publication, outcome) {
            Ok(()) => drop(entry.reply.send(Ok(Ok(())))),
            // The queue may have taken a later message, and a retry would be stored behind that one.
            Err(
                reason @ (FailureReason::Rejected
                | FailureReason::Unknown(UnknownReason::UnknownReturn)),
            ) if !self.in_flight.is_empty() => {
                self.is_ending = true;
                self.sequence.fail(entry, reason);
            }
            Err(reason) => self.retry_or_fail(entry, reason),
        }
    }

    fn retry_or_fail(&mut self, mut entry: Box<Entry>, mut reason: FailureReason) {
        self.is_ending = true;
        let now: Instant = Instant::now();
        if now >= entry.call.until || self.sequence.is_stopped_for(entry.number) {
            return self.sequence.fail(entry, reason);
        }
        let next_delay = || entry.call.next_delay(&mut reason, &mut entry.publication);
        match catch_unwind(AssertUnwindSafe(next_delay)) {
            Ok(Some(delay)) => {
                entry.call.publisher.client.recorder.retry();
                entry.retry = Some((reason, now + delay));
                self.sequence.add(entry);
            }
            Ok(None) => self.sequence.fail(entry, reason),
            Err(panic) => {
                (self.sequence).stop(entry.number, &NotSentReason::EarlierFailed);
                drop(entry.reply.send(Err(panic)));
            }
        }
    }
}

/// If the runtime ends, the waiting callers must not wait for ever.
impl Drop for Rounds {
    fn drop(&mut self) {
        if !self.is_done {
            self.sequence.stop(0, &NotSentReason::ClientClosed);
        }
    }
}

/// Waits until the first message of a round is due, and has a channel.
async fn open(entry: &Entry) -> Result<Way, FailureReason> {
    if let Some((reason, due)) = &entry.retry
        && *due > Instant::now()
        && !pause(*due - Instant::now(), entry.call.until).await
    {
        return Err(reason.clone());
    }
    entry.call.open(&entry.publication, Repair::Await).await
}
