//! A delivery on a channel in transaction mode, where a verdict takes effect only with a commit.

use std::sync::Arc;

use tokio::time::timeout;

use super::Control;
use crate::api::Channel;
use crate::client::consume::committer::Committer;
use crate::client::consume::delivery::{Delivery, Verdict};
use crate::client::consume::shared_state::Source;
use crate::client::consume::state::{DeliveryEvent, SubscriptionState};
use crate::client::consume::task::cancel;
use crate::client::publish::publisher::IsRevoked;
use crate::config::NEVER;
use crate::error::UsageError;
use crate::proto::Behaviour;

/// Owns the delivery. A drop has it requeued, by a commit in the background.
pub(in crate::client) struct TxControl {
    pub(in crate::client) delivery: Delivery,
    pub(in crate::client) committer: Arc<Committer>,
    source: Arc<Source>,
}

impl TxControl {
    /// Returns `None` for a message from a stream, which could not be requeued.
    pub(in crate::client) fn new(delivery: Delivery) -> Option<Self> {
        let control = Control::of(&delivery);
        let source = control
            .source()
            .filter(|_| !control.is_from_stream())?
            .clone();
        Some(TxControl {
            committer: source.committer.clone()?,
            delivery,
            source,
        })
    }

    pub(in crate::client) fn channel(&self) -> &Channel {
        &self.source.channel
    }

    pub(in crate::client) fn broker(&self) -> Behaviour {
        self.source.broker
    }

    // ----- a commit -----

    /// Fails if the broker may have given the message to somebody else.
    pub(in crate::client) fn check(&self) -> Result<(), UsageError> {
        match has_lost_deliveries(&self.source) {
            true => Err(self.taken_back()),
            false => Ok(()),
        }
    }

    /// Lets the task that sends the results [check](Self::check) their deliveries.
    pub(in crate::client) fn revocation_of<'c>(all: impl Iterator<Item = &'c Self>) -> IsRevoked {
        let mut sources = Vec::<Arc<Source>>::new();
        for TxControl { source, .. } in all {
            if sources.last().is_none_or(|last| !Arc::ptr_eq(last, source)) {
                sources.push(source.clone());
            }
        }
        Arc::new(move || sources.iter().any(|source| has_lost_deliveries(source)))
    }

    /// Sends a verdict that a commit has yet to make final, so the delivery stays held.
    pub(in crate::client) fn send(&self, verdict: Verdict) -> Result<(), UsageError> {
        match (self.delivery.received()).is_some_and(|received| received.send(verdict)) {
            true => Ok(()),
            false => Err(self.taken_back()),
        }
    }

    pub(in crate::client) fn committed(&self, verdict: Verdict) {
        self.delivery.settle_by(verdict, |_| true);
    }

    fn taken_back(&self) -> UsageError {
        let cancelled = UsageError::UnknownDeliveryTag(self.delivery.tag().number());
        (self.source.channel.close_reason()).map_or(cancelled, UsageError::ChannelClosed)
    }

    // ----- after a failed commit -----

    /// Has the subscription hand the delivery out again, because a requeue could count against its
    /// delivery limit. Returns `false` if the delivery's channel has no running consumer.
    pub(in crate::client) fn hand_out_again(&self) -> bool {
        if let Some(source) = self.source.shared.source()
            && source.channel.id() == self.delivery.tag().channel()
            && self.check().is_ok()
            && source.consumer.deliver_again(&self.delivery)
        {
            self.delivery.settle_by(Verdict::Requeue, |_| true);
            return true;
        }
        false
    }

    /// Like [`hand_out_again`](Self::hand_out_again), if the consumer is about to get a successor on
    /// the same channel, which happens once the application has read on. If that takes long, the
    /// message is safer in its queue, unless the requeue would take it over its delivery limit.
    pub(in crate::client) async fn hand_out_by_successor(&self) {
        let Some(received) = self.delivery.received() else {
            return;
        };
        let is_last = received
            .limit()
            .is_last_delivery(self.delivery.delivery_count());
        let patience = match is_last && self.source.broker.counts_requeues {
            true => NEVER,
            false => received.client.options.call_deadline(),
        };

        self.source.handle(DeliveryEvent::AwaitsSuccessor);
        let changed = self.source.shared.wait_for(|state| !state.is_changing());
        let _ = timeout(patience, changed).await;
        self.source.handle(DeliveryEvent::AwaitedSuccessor);
        if !self.hand_out_again() {
            Control::of(&self.delivery).save_if_requeue_drops();
        }
    }

    /// Waits until the subscription has stopped.
    pub(in crate::client) async fn stopped(&self) {
        self.source
            .shared
            .wait_for(SubscriptionState::has_stopped)
            .await;
    }
}

fn has_lost_deliveries(source: &Source) -> bool {
    source.channel.close_reason().is_some() || source.is_revoked()
}

impl Drop for TxControl {
    fn drop(&mut self) {
        self.delivery.settle_by(Verdict::Requeue, |message| {
            // As for any requeue: the message must not come back unread, and count once more.
            if message.delivery_count() > 0 {
                cancel::before_refill(&self.source);
            }
            if self.source.broker.counts_requeues && self.check().is_ok() {
                self.source.handle(DeliveryEvent::CountedRequeue);
            }
            self.committer.requeue(message.acker());
            self.check().is_ok()
        });
    }
}
