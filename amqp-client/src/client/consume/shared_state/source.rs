//! Where deliveries come from: a channel with one consumer, or with the message of one basic.get.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use amqp_codec::{ReplyCode, ShortStr};

use super::SharedState;
use crate::api::{self, Channel, Consume, Consumer};
use crate::client::consume::committer::Committer;
use crate::client::consume::saved_copy::SavedCopy;
use crate::client::consume::state::{
    ConsumerKey, DeliveryLimit, Outage, Situation, SubscriptionState, Unacked, Wake,
};
use crate::client::consume::stream::Track;
use crate::client::topology::facts::QueueFacts;
use crate::error::{Closed, Initiator};
use crate::mutex::Mutex;
use crate::proto::Behaviour;

/// What the client has opened at the broker to get deliveries.
pub(in crate::client) struct Inlet {
    /// The options as the application gave them, with the prefetch limit of this consumer.
    pub(in crate::client::consume) consume: Consume,
    pub(in crate::client) broker: Behaviour,
    pub(in crate::client) channel: Channel,
    /// `None` for basic.get.
    pub(in crate::client) consumer: Option<Consumer>,
    /// Set if the channel is in transaction mode.
    pub(in crate::client) committer: Option<Arc<Committer>>,
}

/// A message that a requeue would drop. It stays unacked until the queue has its copy.
pub(in crate::client::consume) struct Unsaved {
    pub(in crate::client::consume) original: api::Acker,
    pub(in crate::client::consume) copy: SavedCopy,
}

impl Unsaved {
    pub(in crate::client::consume) fn new(
        message: &api::Delivery,
        queue: &ShortStr<'static>,
    ) -> Self {
        Unsaved {
            original: message.acker(),
            copy: SavedCopy::of(message, queue),
        }
    }
}

/// An [`Inlet`] that belongs to a subscription. The owner, the reader and the deliveries share it.
pub(in crate::client) struct Source {
    inlet: Inlet,
    pub(in crate::client::consume) key: ConsumerKey,
    pub(in crate::client) shared: Arc<SharedState>,
    /// Whether the consumer has started with the prefetch limit of the guard.
    pub(in crate::client::consume) is_guarded: bool,
    /// Whether it has started with the limit of 1, to keep the queue alive in an outage.
    pub(in crate::client::consume) is_for_outage: bool,
    unsaved: Mutex<VecDeque<Unsaved>>,
    /// Is used only if the queue may be a stream.
    pub(in crate::client::consume) track: Track,
    /// The number of the last change of the prefetch limit that the broker has answered. The lock
    /// allows one basic.qos at a time, and so keeps them in order.
    answered_change: tokio::sync::Mutex<u64>,
}

impl Source {
    pub(in crate::client::consume) fn new(
        shared: &Arc<SharedState>,
        inlet: Inlet,
        track: Track,
    ) -> Arc<Self> {
        Arc::new(Source {
            key: shared.change(|state| state.unacked.add(inlet.consume.prefetch)),
            is_guarded: shared.read(|state| state.unacked.guard.prefetch().is_some()),
            is_for_outage: shared
                .read(|state| state.unacked.prefetch.outage == Outage::Interrupted),
            inlet,
            shared: shared.clone(),
            unsaved: Mutex::default(),
            track,
            answered_change: tokio::sync::Mutex::default(),
        })
    }

    pub(in crate::client) fn queue(&self) -> &ShortStr<'static> {
        &self.consume.method.queue
    }

    /// `stated` is what the topology says about the queue.
    pub(in crate::client) fn limit(&self, stated: QueueFacts) -> DeliveryLimit {
        DeliveryLimit {
            facts: self.shared.facts(stated),
            broker: self.broker,
        }
    }

    pub(in crate::client::consume) fn situation(&self, stated: QueueFacts) -> Situation<'_> {
        let unread = self.consumer.as_ref().map(Consumer::unread);
        Situation {
            consume: &self.consume,
            limit: self.limit(stated),
            is_stream: self.shared.is_stream(),
            is_lowered: self.is_guarded || self.is_for_outage,
            highest_read: self
                .shared
                .read(|state| state.unacked.guard.highest_count()),
            highest_waiting: unread.and_then(|unread| unread.highest_count).unwrap_or(0),
        }
    }

    /// Leaves a message to the end of the consumer, which saves a copy.
    pub(in crate::client::consume) fn save_later(&self, message: &api::Delivery) {
        let unsaved = Unsaved::new(message, self.queue());
        self.unsaved.lock().push_back(unsaved);
    }

    pub(in crate::client::consume) fn take_unsaved(&self) -> VecDeque<Unsaved> {
        std::mem::take(&mut self.unsaved.lock())
    }

    pub(in crate::client::consume) fn has_unsaved(&self) -> bool {
        !self.unsaved.lock().is_empty()
    }

    /// For a consumer whose messages the broker has taken back. At a timeout, RabbitMQ 4.3 cancels the
    /// consumer, and earlier versions close its channel.
    pub(in crate::client::consume) fn may_have_timed_out(&self) -> bool {
        let is_timeout = |closed: &Closed| {
            (closed.initiator, closed.code) == (Initiator::Server, ReplyCode::PRECONDITION_FAILED)
        };
        self.channel
            .close_reason()
            .as_deref()
            .is_none_or(is_timeout)
    }

    /// Whether a quorum queue counts it as a failure that a message has gone back by now.
    pub(in crate::client::consume) fn counts_returns(&self) -> bool {
        self.broker.counts_requeues || self.channel.close_reason().is_some()
    }

    /// Tells the guard that the application has requeued a message in a way that counts.
    pub(in crate::client) fn note_counted_requeue(&self) {
        self.shared.step(|state| {
            state.unacked.guard.requeued_as_failed();
            Wake::Nobody
        });
    }

    /// Cancels the consumer now if the application will take no more deliveries from it.
    pub(in crate::client) fn stop_unless_current(&self) {
        if self.shared.read(SubscriptionState::current) != Some(self.key)
            && let Some(consumer) = &self.consumer
        {
            consumer.stop();
        }
    }

    /// Asks the subscription's window about this consumer.
    pub(in crate::client::consume) fn ask<T>(&self, ask: fn(&Unacked, ConsumerKey) -> T) -> T {
        self.shared.read(|state| ask(&state.unacked, self.key))
    }

    /// Waits until the application holds no delivery, and will get none.
    pub(in crate::client::consume) async fn drained(&self) {
        self.shared
            .wait_for(|state| state.is_drained(self.key))
            .await;
    }

    /// Counts a delivery as held no longer.
    pub(in crate::client::consume) fn release(&self) {
        self.shared.step(|state| state.release(self.key));
    }

    pub(in crate::client::consume) fn needs_acks(&self) -> bool {
        !self.consume.method.no_ack
    }

    pub(in crate::client) fn is_revoked(&self) -> bool {
        self.consumer.as_ref().is_some_and(Consumer::is_revoked)
    }

    /// Changes the prefetch limit of the running consumer, and waits for the broker's answer. One
    /// basic.qos carries all the changes that were made while the previous one was under way.
    pub(in crate::client::consume) async fn add_prefetch(&self, deliveries: i16) {
        let change = self
            .shared
            .change(|state| state.unacked.add_extra(self.key, deliveries));
        let mut answered = self.answered_change.lock().await;
        if *answered >= change {
            return;
        }

        let limit = self.ask(Unacked::running_limit);
        // If the channel has ended, so has its limit.
        let _ = self.channel.change_prefetch(limit.deliveries).await;
        *answered = limit.last_change;
    }
}

impl Deref for Source {
    type Target = Inlet;

    fn deref(&self) -> &Inlet {
        &self.inlet
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.shared.change(|state| state.unacked.remove(self.key));
    }
}
