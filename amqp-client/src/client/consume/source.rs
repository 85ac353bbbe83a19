//! Where deliveries come from: a channel with one consumer, or with the message of one basic.get.

use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::life::{Life, Phase};
use super::stream::position::{Cursor, Mark, Position};
use super::tx::committer::Committer;
use crate::api::{self, Channel, Consume, Consumer};

/// What the owner, the subscription and the deliveries share of a consumer.
pub(super) struct Source {
    /// The options as the application gave them.
    pub(super) consume: Consume,
    pub(super) channel: Channel,
    /// `None` for basic.get.
    pub(super) consumer: Option<Consumer>,
    /// Set if the channel is in transaction mode.
    pub(super) committer: Option<Arc<Committer>>,
    /// Set before the consumer becomes active, if its first delivery has an offset.
    pub(super) position: OnceLock<(Arc<Mutex<Position>>, Arc<Cursor>)>,
    /// Unset while the type of the queue is unknown. Until then, the position is kept, but no message is skipped.
    pub(super) is_stream: OnceLock<bool>,
    life: Mutex<Life>,
    /// What the prefetch limit is above that of `consume`. The lock keeps the changes in order.
    extra_prefetch: tokio::sync::Mutex<u16>,
    advanced: Notify,
    drained: Notify,
}

/// A delivery that counts as held, and its offset if it is from a stream.
pub(super) type Taken = (api::Delivery, Option<u64>);

impl Source {
    pub(super) fn new(
        consume: Consume,
        channel: Channel,
        consumer: Option<Consumer>,
        committer: Option<Arc<Committer>>,
    ) -> Arc<Self> {
        Arc::new(Source {
            consume,
            channel,
            consumer,
            committer,
            position: OnceLock::new(),
            is_stream: OnceLock::new(),
            life: Mutex::default(),
            extra_prefetch: tokio::sync::Mutex::default(),
            advanced: Notify::new(),
            drained: Notify::new(),
        })
    }

    /// Reads or changes the life of the consumer.
    pub(super) fn life<R>(&self, step: impl FnOnce(&mut Life) -> R) -> R {
        let (result, has_drained) = {
            let mut life = self.life.lock();
            let was_drained = life.is_drained();
            (step(&mut life), life.is_drained() && !was_drained)
        };
        if has_drained {
            self.drained.notify_waiters();
        }
        result
    }

    pub(super) fn advance(&self, phase: Phase) -> bool {
        let has_advanced = self.life(|life| life.advance(phase));
        self.advanced.notify_waiters();
        has_advanced
    }

    /// Waits until the application has found the end of an active consumer's deliveries, or may take no more.
    pub(super) async fn read_out(&self) {
        let advanced = self.advanced.notified();
        if self.life(|life| life.phase() == Phase::Active) {
            advanced.await;
        }
    }

    /// Waits until the application holds no delivery, and will get none.
    pub(super) async fn drained(&self) {
        let drained = self.drained.notified();
        if !self.life(|life| life.is_drained()) {
            drained.await;
        }
    }

    pub(super) fn needs_acks(&self) -> bool {
        !self.consume.method.no_ack
    }

    pub(super) fn is_stream(&self) -> bool {
        self.is_stream.get() == Some(&true)
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.consumer.as_ref().is_some_and(Consumer::is_revoked)
    }

    /// Changes the prefetch limit of the running consumer.
    pub(super) async fn add_prefetch(&self, deliveries: i16) {
        let mut extra = self.extra_prefetch.lock().await;
        *extra = extra.saturating_add_signed(deliveries);
        let limit: u16 = self.consume.prefetch.saturating_add(*extra);
        // If the channel has ended, so has its limit.
        let _ = self.channel.change_prefetch(limit).await;
    }

    /// Sends basic.cancel, once.
    pub(super) fn cancel(&self) {
        if self.advance(Phase::Cancelled)
            && let Some(consumer) = &self.consumer
        {
            // This fails only if the channel has ended, and the consumer with it.
            let _ = consumer.start_cancel();
        }
    }

    /// Takes the next delivery. Stays pending after the consumer has ended: the owner says what comes next.
    pub(super) fn poll_take(&self, cx: &mut Context<'_>) -> Poll<Taken> {
        // The delivery counts as held before it leaves the buffer, so the owner finds it in one of the two places.
        while let Some(consumer) = &self.consumer
            && !(self.needs_acks() && consumer.is_revoked())
            && self.life(Life::hold)
        {
            let polled = consumer.poll_delivery(cx);
            let Poll::Ready(Ok(message)) = polled else {
                self.life(Life::release);
                if polled.is_ready() {
                    self.advance(Phase::Draining);
                }
                break;
            };
            match self.unless_settled_before(message) {
                Some(taken) => return Poll::Ready(taken),
                None => self.life(Life::release),
            }
        }
        Poll::Pending
    }

    /// Skips a message of a stream that the application has settled on an earlier consumer, or still can.
    fn unless_settled_before(&self, message: api::Delivery) -> Option<Taken> {
        let may_be_stream = |_: &_| self.is_stream.get() != Some(&false);
        let Some((position, cursor)) = self.position.get().filter(may_be_stream) else {
            return Some((message, None));
        };
        let mark = Mark::of(&message);
        let is_needed = mark.is_none_or(|mark| cursor.pass(mark) && position.lock().deliver(mark));
        if self.is_stream.get().is_none() && position.lock().outgrows_a_stream() {
            self.is_stream.get_or_init(|| false);
        }
        if is_needed || !self.is_stream() {
            return Some((message, mark.map(|mark| mark.offset)));
        }
        // The ack only makes room for the next message, so its failure does no harm.
        let _ = message.ack();
        None
    }

    /// Records that the application is done with a message of a stream.
    pub(super) fn move_past(&self, offset: Option<u64>) {
        if let (Some((position, _)), Some(offset)) = (self.position.get(), offset) {
            position.lock().settle(offset);
        }
    }
}
