//! Leaves the messages that a replay has taken, but not moved, in their queue.
//!
//! A requeue keeps a message as it is, but a quorum queue drops one that has gone back too often.
//! So such a message is replaced by a copy at the end of the queue, which counts from zero.
//!
//! A full queue refuses copies until enough of its messages are taken, so those are tried again.

use std::collections::BTreeSet;
use std::time::Duration;

use amqp_codec::{ShortStr, Value};

use super::ROUND_BYTES;
use crate::api::{self, Acker};
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::saved_copy::SavedCopy;
use crate::client::consume::state::{DeliveryLimit, Occasion};
use crate::client::consume::task::save::{Copies, Save};
use crate::client::publish::failure::{FailureReason, PublishFailure};
use crate::client::publish::publisher::Publisher;
use crate::client::worker::retries::headers::COPIED_BY;
use crate::error::Error;
use crate::proto;

/// How long the broker may take to confirm the copies. It is short, because a requeue remains.
const COPY_DEADLINE: Duration = Duration::from_secs(5);
const COPY_ATTEMPTS: u32 = 2;
/// The most messages that wait for room.
const REFUSED_MAX: usize = 4096;

/// The messages that stay as they are because no copy of them can be made.
#[derive(Default)]
pub(super) struct Uncopyable {
    tags: BTreeSet<u64>,
    /// How many more exceed the client's own limit.
    unread: u64,
    pub(super) first_cause: Option<Error>,
}

impl Uncopyable {
    /// The same message may be noted twice.
    pub(super) fn note(&mut self, message: &proto::Delivery, refusal: PublishFailure) {
        self.tags.insert(message.tag().number());
        self.first_cause
            .get_or_insert_with(|| Error::other(refusal));
    }

    pub(super) fn count(&self) -> u64 {
        self.tags.len() as u64 + self.unread
    }
}

/// Belongs to one channel.
pub(super) struct PutBack<'a> {
    client: &'a ClientContext,
    save: Save<'a>,
    publisher: Publisher,
    queue: ShortStr<'static>,
    limit: DeliveryLimit,
    replay: i32,
    /// The messages that still need a copy, oldest first.
    uncopied: Vec<api::Delivery>,
    /// How many of those the queue has refused at the last try.
    refused: usize,
    /// The last of the messages that stay unacked until the end, so that they do not come again.
    last_held: Option<Acker>,
    /// How many messages were added, apart from the replay's own copies that are only held.
    pub(super) added: u64,
    pub(super) copied: u64,
    pub(super) held: u64,
    pub(super) uncopyable: Uncopyable,
}

impl<'a> PutBack<'a> {
    pub(super) fn new(
        client: &'a ClientContext,
        publisher: Publisher,
        queue: ShortStr<'static>,
        limit: DeliveryLimit,
        replay: i32,
    ) -> Self {
        PutBack {
            client,
            save: Save::new(client, queue.clone(), limit, COPY_DEADLINE),
            publisher: publisher.deadline(COPY_DEADLINE).attempts(COPY_ATTEMPTS),
            queue,
            limit,
            replay,
            uncopied: Vec::new(),
            refused: 0,
            last_held: None,
            added: 0,
            copied: 0,
            held: 0,
            uncopyable: Uncopyable::default(),
        }
    }

    /// Fails if the broker neither confirms nor refuses a copy. Its message is then held.
    pub(super) async fn add(&mut self, messages: Vec<api::Delivery>) -> Result<(), PublishFailure> {
        for message in messages {
            let needs_copy = self.limit.needs_copy(Occasion::Listing, &message);
            // A copy of a copy counts, or the replay might never end.
            self.added += u64::from(needs_copy || !is_copy_of(self.replay, &message));
            match needs_copy {
                true => self.uncopied.push(message),
                false => self.hold(message),
            }
        }
        // The doubling keeps the work for a full queue linear.
        if self.uncopied.len() < 2 * self.refused && !self.is_crowded() {
            return Ok(());
        }

        let result = self.copy().await;
        if self.is_crowded() {
            self.hold_uncopied();
        }
        result
    }

    /// Counts a message that exceeds the client's own limit. The close of the channel requeues it.
    pub(super) fn add_unread(&mut self, cause: Error) {
        self.added += 1;
        self.uncopyable.unread += 1;
        self.uncopyable.first_cause.get_or_insert(cause);
    }

    /// Tries the refused copies once more, and requeues all other messages.
    pub(super) async fn finish(&mut self) {
        // A requeue remains.
        let _ = self.copy().await;
        self.hold_uncopied();
        if let Some(last) = self.last_held.take() {
            // If this fails, the end of the channel has put the messages back.
            let _ = last.requeue_multiple();
        }
    }

    /// Waits until the temporary exchange is deleted.
    pub(super) async fn close(self) {
        self.save.close().await;
    }

    fn is_crowded(&self) -> bool {
        let bytes: usize = self.uncopied.iter().map(|message| message.size()).sum();
        self.uncopied.len() >= REFUSED_MAX || bytes >= ROUND_BYTES
    }

    async fn copy(&mut self) -> Result<(), PublishFailure> {
        let with_copy = |original: api::Delivery| (SavedCopy::of(&original, &self.queue), original);
        let mut round = CopyRound {
            publisher: &self.publisher,
            replay: self.replay,
            unsent: Vec::from_iter(self.uncopied.drain(..).map(with_copy)),
            copied: 0,
            refused: &mut self.uncopied,
            invalid: Vec::new(),
        };
        let result = self.save.run(&mut round).await;

        let CopyRound {
            unsent,
            copied,
            invalid,
            ..
        } = round;
        self.copied += copied;
        for (original, failure) in invalid {
            self.uncopyable.note(&original, failure);
            self.hold_without_copy(original);
        }
        for (_, original) in unsent {
            self.hold_without_copy(original);
        }
        self.refused = self.uncopied.len();
        result
    }

    fn hold_uncopied(&mut self) {
        self.refused = 0;
        for message in std::mem::take(&mut self.uncopied) {
            self.hold_without_copy(message);
        }
    }

    fn hold_without_copy(&mut self, message: api::Delivery) {
        if self.limit.needs_copy(Occasion::Unhandled, &message) {
            self.client.report_loss(&self.queue, None);
        }
        self.hold(message);
    }

    fn hold(&mut self, message: api::Delivery) {
        self.held += 1;
        let (_, acker) = message.into_parts();
        let number = |acker: &Acker| acker.tag().number();
        self.last_held = self
            .last_held
            .take()
            .into_iter()
            .chain([acker])
            .max_by_key(number);
    }
}

/// The copies of one attempt, by their outcomes.
struct CopyRound<'a> {
    publisher: &'a Publisher,
    replay: i32,
    /// The broker has neither confirmed nor refused these.
    unsent: Vec<(SavedCopy, api::Delivery)>,
    copied: u64,
    /// The queue is full.
    refused: &'a mut Vec<api::Delivery>,
    /// No copy of these can be made.
    invalid: Vec<(api::Delivery, PublishFailure)>,
}

impl Copies for CopyRound<'_> {
    type Error = PublishFailure;

    fn unsent(&self) -> impl Iterator<Item = &SavedCopy> {
        self.unsent.iter().map(|(copy, _)| copy)
    }

    async fn publish(
        &mut self,
        exchange: Option<&ShortStr<'static>>,
    ) -> Result<(), PublishFailure> {
        let mut batch = self.publisher.batch();
        for copy in self.unsent() {
            let copy = copy.through(exchange);
            let message = copy.message.header(COPIED_BY, self.replay);
            batch.add(copy.exchange, copy.routing_key, message);
        }

        let mut result = Ok(());
        let outcomes = batch.finish().await;
        for ((copy, original), outcome) in
            std::mem::take(&mut self.unsent).into_iter().zip(outcomes)
        {
            match outcome {
                // If the ack fails, the channel has ended, and the queue has both.
                Ok(_) => self.copied += u64::from(original.ack().is_ok()),
                Err(failure) if matches!(failure.reason, FailureReason::Rejected) => {
                    self.refused.push(original);
                }
                Err(failure) if failure.reason.is_due_to_message() => {
                    self.invalid.push((original, failure));
                }
                Err(failure) => {
                    self.unsent.push((copy, original));
                    result = result.and(Err(failure));
                }
            }
        }
        result
    }
}

pub(super) fn is_copy_of(replay: i32, message: &proto::Delivery) -> bool {
    message.header(COPIED_BY).as_ref().and_then(Value::as_i64) == Some(replay.into())
}
