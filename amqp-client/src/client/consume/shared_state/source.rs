//! Where the deliveries of a subscription come from: a channel with one consumer.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use amqp_codec::{ReplyCode, ShortStr};
use tokio::time::Instant;

use super::SharedState;
use super::held_back::HeldBack;
use super::lane::Lane;
use crate::api::{self, Channel, Consume, Consumer};
use crate::client::consume::committer::Committer;
use crate::client::consume::saved_copy::SavedCopy;
use crate::client::consume::state::{
    Cancel, ConsumerKey, Decision, DeliveryEvent, DeliveryLimit, Event, NewConsumer, Reason,
    Redelivered, Situation, SubscriptionState,
};
use crate::client::consume::stream::Track;
use crate::client::topology::facts::QueueFacts;
use crate::error::{Closed, Initiator};
use crate::mutex::Mutex;
use crate::proto::Behaviour;

/// What the client has opened at the broker to get deliveries.
pub(in crate::client::consume) struct Inlet {
    /// The options as the application gave them, with the prefetch limit of this consumer.
    pub(in crate::client::consume) consume: Consume,
    pub(in crate::client::consume) broker: Behaviour,
    pub(in crate::client::consume) channel: Channel,
    pub(in crate::client::consume) consumer: Consumer,
    /// Set if the channel is in transaction mode.
    pub(in crate::client::consume) committer: Option<Arc<Committer>>,
    /// Is set if the subscription may get a reserve.
    pub(in crate::client::consume) lane: Option<Arc<Lane>>,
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

/// An [`Inlet`] that belongs to a subscription. The task, the reader and the deliveries share it.
pub(in crate::client::consume) struct Source {
    inlet: Inlet,
    pub(in crate::client::consume) key: ConsumerKey,
    pub(in crate::client::consume) shared: Arc<SharedState>,
    /// Whether the consumer has started with the prefetch limit of the guard.
    pub(in crate::client::consume) is_guarded: bool,
    /// Whether it has started with the limit of 1, to keep the queue alive in an outage.
    pub(in crate::client::consume) is_for_outage: bool,
    unsaved: Mutex<VecDeque<Unsaved>>,
    pub(in crate::client::consume) held_back: HeldBack,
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
        let NewConsumer {
            key,
            is_guarded,
            is_for_outage,
        } = shared.change(|locked| locked.state.add_consumer(inlet.consume.prefetch));
        Arc::new(Source {
            key,
            is_guarded,
            is_for_outage,
            inlet,
            shared: shared.clone(),
            unsaved: Mutex::default(),
            held_back: HeldBack::new(shared.acks),
            track,
            answered_change: tokio::sync::Mutex::default(),
        })
    }

    pub(in crate::client::consume) fn queue(&self) -> &ShortStr<'static> {
        &self.consume.method.queue
    }

    /// `stated` is what the topology says about the queue.
    pub(in crate::client::consume) fn limit(&self, stated: QueueFacts) -> DeliveryLimit {
        DeliveryLimit {
            facts: self.shared.facts(stated),
            broker: self.broker,
        }
    }

    pub(in crate::client::consume) fn situation(&self, stated: QueueFacts) -> Situation<'_> {
        let unread = self.consumer.unread();
        Situation {
            consume: &self.consume,
            limit: self.limit(stated),
            is_stream: self.shared.is_stream(),
            is_lowered: self.is_lowered(),
            highest_read: self.shared.read(SubscriptionState::highest_count),
            highest_waiting: unread.highest_count.unwrap_or(0),
        }
    }

    /// Whether the consumer has started with a lower prefetch limit than the application's.
    pub(in crate::client::consume) fn is_lowered(&self) -> bool {
        self.is_guarded || self.is_for_outage
    }

    /// Leaves a message to the end of the consumer, which saves a copy.
    pub(in crate::client::consume) fn save_later(&self, message: &api::Delivery) {
        let unsaved = Unsaved::new(message, self.queue());
        self.unsaved.lock().push_back(unsaved);
    }

    pub(in crate::client::consume) fn take_unsaved(&self) -> VecDeque<Unsaved> {
        std::mem::take(&mut self.unsaved.lock())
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

    pub(in crate::client::consume) fn counts_returns(&self) -> bool {
        counts_returns(self.broker, &self.channel)
    }

    #[inline(always)]
    pub(in crate::client::consume) fn handle(&self, event: DeliveryEvent<'_>) {
        let wake = (self.shared.locked.lock().state).handle_delivery(self.key, event);
        self.shared.wake(wake);
    }

    /// Asks the state about this consumer.
    pub(in crate::client::consume) fn ask<T>(
        &self,
        ask: fn(&SubscriptionState, ConsumerKey) -> T,
    ) -> T {
        self.shared.read(|state| ask(state, self.key))
    }

    /// Asks what to do with a message that has failed before. A suspect that has to be isolated
    /// becomes unread again.
    pub(in crate::client::consume) fn redelivered(
        &self,
        message: &mut api::Delivery,
        redelivered: &Redelivered,
        limit: &DeliveryLimit,
    ) -> Decision {
        let now = Instant::now();
        let mut locked = self.shared.locked.lock();
        let (decision, wake) = locked.state.redelivered(self.key, redelivered, limit, now);
        if decision == Decision::Isolate {
            // Under this lock, so that a task that ends the consumer finds the message.
            self.consumer.put_back(message);
        }
        drop(locked);
        self.shared.wake(wake);
        decision
    }

    /// See [`SubscriptionState::calls_are_slow`].
    pub(in crate::client::consume) fn calls_are_slow(
        &self,
        prefetch: u16,
        reason: Reason,
    ) -> Option<Cancel> {
        self.shared
            .change(|locked| locked.state.calls_are_slow(self.key, prefetch, reason))
    }

    /// See [`SubscriptionState::abandon`].
    pub(in crate::client::consume) fn abandon(&self) -> bool {
        self.shared.change(|locked| locked.state.abandon(self.key))
    }

    /// See [`SubscriptionState::channel_closed`].
    pub(in crate::client::consume) fn channel_closed(&self) -> u64 {
        self.shared
            .change(|locked| locked.state.channel_closed(self.key))
    }

    /// Waits until the application holds no delivery, and will get none.
    pub(in crate::client::consume) async fn drained(&self) {
        self.shared
            .wait_for(|state| state.is_drained(self.key))
            .await;
    }

    pub(in crate::client::consume) fn needs_acks(&self) -> bool {
        !self.consume.method.no_ack
    }

    pub(in crate::client::consume) fn is_revoked(&self) -> bool {
        self.consumer.is_revoked()
    }

    /// Changes the prefetch limit of the running consumer, and waits for the broker's answer. One
    /// basic.qos carries all the changes that were made while the previous one was under way.
    pub(in crate::client::consume) async fn add_prefetch(&self, deliveries: i16) {
        let change = self
            .shared
            .change(|locked| locked.state.add_prefetch(self.key, deliveries));
        let mut answered = self.answered_change.lock().await;
        if *answered >= change {
            return;
        }

        let limit = self.ask(SubscriptionState::running_limit);
        // If the channel has ended, so has its limit.
        let _ = self.channel.change_prefetch(limit.deliveries).await;
        *answered = limit.last_change;
    }
}

/// Whether a quorum queue counts it as a failure that a message of `channel` has gone back by now.
pub(in crate::client::consume) fn counts_returns(broker: Behaviour, channel: &Channel) -> bool {
    broker.counts_requeues || channel.close_reason().is_some()
}

impl Deref for Source {
    type Target = Inlet;

    fn deref(&self) -> &Inlet {
        &self.inlet
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.shared.handle(Event::Forgotten(self.key));
    }
}
