//! Leaves the messages that a replay has taken, but not moved, in their queue.
//!
//! A requeue keeps a message as it is, but a quorum queue drops one that has gone back too often.
//! So such a message is replaced by a copy at the end of the queue, which counts from zero.
//!
//! A full queue refuses copies until enough of its messages are taken, so those are tried again.

use std::collections::BTreeSet;
use std::time::Duration;

use amqp_codec::{ShortStr, Value};
use tokio::time::timeout;

use super::ROUND_BYTES;
use crate::api::{self, Acker};
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::saved_copy::SavedCopy;
use crate::client::consume::state::{DeliveryLimit, Occasion};
use crate::client::consume::task::temporary_exchange::TemporaryExchange;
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

/// How the copies reach their queue.
enum Route {
    /// No copy has needed its routing keys yet.
    Undecided,
    Through(TemporaryExchange),
    /// The temporary exchange has failed, and a copy without its keys is better than none.
    ByName,
}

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
    route: Route,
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
            route: Route::Undecided,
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
        if let Route::Through(exchange) = self.route {
            exchange.close().await;
        }
    }

    fn is_crowded(&self) -> bool {
        let bytes: usize = self.uncopied.iter().map(|message| message.size()).sum();
        self.uncopied.len() >= REFUSED_MAX || bytes >= ROUND_BYTES
    }

    async fn copy(&mut self) -> Result<(), PublishFailure> {
        let with_copy = |original: api::Delivery| (SavedCopy::of(&original, &self.queue), original);
        let mut messages = Vec::from_iter(self.uncopied.drain(..).map(with_copy));
        let copies = messages.iter().map(|(copy, _)| copy);
        if matches!(self.route, Route::Undecided)
            && TemporaryExchange::is_needed(copies, &self.limit)
        {
            self.route = match timeout(
                COPY_DEADLINE,
                TemporaryExchange::open(self.client, &self.queue),
            )
            .await
            {
                Ok(Ok(exchange)) => Route::Through(exchange),
                Ok(Err(_)) | Err(_) => Route::ByName,
            };
        }

        let mut result = self.publish(&mut messages).await;
        if result.is_err() && matches!(self.route, Route::Through(_)) {
            self.route = Route::ByName;
            result = self.publish(&mut messages).await;
        }
        for (_, original) in messages {
            self.hold_without_copy(original);
        }
        self.refused = self.uncopied.len();
        result
    }

    /// Leaves those in `messages` whose copy the broker has neither confirmed nor refused.
    async fn publish(
        &mut self,
        messages: &mut Vec<(SavedCopy, api::Delivery)>,
    ) -> Result<(), PublishFailure> {
        let exchange = match &self.route {
            Route::Through(exchange) => Some(exchange.name()),
            Route::Undecided | Route::ByName => None,
        };
        let mut batch = self.publisher.batch();
        for (copy, _) in &*messages {
            let copy = copy.through(exchange);
            let message = copy.message.header(COPIED_BY, self.replay);
            batch.add(copy.exchange, copy.routing_key, message);
        }

        let mut result = Ok(());
        let outcomes = batch.finish().await;
        for ((copy, original), outcome) in std::mem::take(messages).into_iter().zip(outcomes) {
            match outcome {
                // If the ack fails, the channel has ended, and the queue has both.
                Ok(_) => self.copied += u64::from(original.ack().is_ok()),
                Err(failure) if matches!(failure.reason, FailureReason::Rejected) => {
                    self.uncopied.push(original);
                }
                Err(failure) if failure.reason.is_due_to_message() => {
                    self.uncopyable.note(&original, failure);
                    self.hold_without_copy(original);
                }
                Err(failure) => {
                    messages.push((copy, original));
                    result = result.and(Err(failure));
                }
            }
        }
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

pub(super) fn is_copy_of(replay: i32, message: &proto::Delivery) -> bool {
    message.header(COPIED_BY).as_ref().and_then(Value::as_i64) == Some(replay.into())
}
