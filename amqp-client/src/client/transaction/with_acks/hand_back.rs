//! Where a delivery reaches into its subscription: to see whether the broker has taken it back,
//! and to return it after a failed commit or a drop.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::delivery::TxDelivery;
use crate::client::consume::delivery::Verdict;
use crate::client::consume::shared_state::{SharedState, Source};
use crate::client::consume::state::Phase::{Changing, HandingOver, Replacing};
use crate::client::consume::state::SubscriptionState;
use crate::client::publish::publisher::IsRevoked;
use crate::config::NEVER;
use crate::error::UsageError;

impl TxDelivery {
    /// Fails if the broker may have given the message to somebody else.
    pub(super) fn check(&self) -> Result<(), UsageError> {
        match has_lost_deliveries(&self.source) {
            true => Err(self.taken_back()),
            false => Ok(()),
        }
    }

    /// Has the subscription hand the delivery out again. A requeue could count against its delivery
    /// limit, so that is left for a consumer that has ended.
    pub(super) fn come_again(self) {
        if self.hand_out_again() || self.check().is_err() {
            return;
        }
        // The consumer may be about to get a successor on the same channel, once the application
        // has read on. If that takes long, the message is safer in its queue, unless the requeue
        // would take it over its delivery limit.
        let facts = self.publisher.client.topology.facts(self.source.queue());
        let is_last = self
            .source
            .limit(facts)
            .is_last_delivery(self.delivery_count());
        let patience = match is_last && self.source.broker.counts_requeues {
            true => NEVER,
            false => self.publisher.client.connections.options.call_deadline(),
        };
        self.runtime().spawn(async move {
            let is_changing = |state: &SubscriptionState| {
                matches!(state.phase(), Replacing(_) | Changing | HandingOver)
            };
            let shared: &SharedState = &self.source.shared;
            shared.change(|state| state.unacked.put_back += 1);
            let _ = timeout(patience, shared.wait_for(|state| !is_changing(state))).await;
            shared.change(|state| state.unacked.put_back -= 1);
            if !self.hand_out_again() {
                self.delivery.save_if_requeue_drops();
            }
        });
    }

    /// Returns `false` if the delivery's channel has no running consumer.
    fn hand_out_again(&self) -> bool {
        if let Some(source) = self.source.shared.source()
            && source.channel.id() == self.tag().channel()
            && self.check().is_ok()
            && source
                .consumer
                .as_ref()
                .is_some_and(|consumer| consumer.deliver_again(self))
        {
            self.delivery.settle_by(Verdict::Requeue, |_| true);
            return true;
        }
        false
    }

    pub(super) fn come_again_after(self, delay: Duration) {
        self.runtime().spawn(async move {
            let stopped = self.source.shared.wait_for(SubscriptionState::has_stopped);
            let _ = timeout(delay, stopped).await;
            self.come_again();
        });
    }

    pub(super) fn taken_back(&self) -> UsageError {
        let cancelled = UsageError::UnknownDeliveryTag(self.tag().number());
        (self.source.channel.close_reason()).map_or(cancelled, UsageError::ChannelClosed)
    }
}

fn has_lost_deliveries(source: &Source) -> bool {
    source.channel.close_reason().is_some() || source.is_revoked()
}

/// Lets the task that sends the results [check](TxDelivery::check) their deliveries.
pub(super) fn revocation_of(all: &[(TxDelivery, Verdict)]) -> IsRevoked {
    let by_source = all.chunk_by(|(one, _), (next, _)| Arc::ptr_eq(&one.source, &next.source));
    let firsts = by_source.filter_map(<[_]>::first);
    let sources = Vec::from_iter(firsts.map(|(delivery, _)| delivery.source.clone()));
    Arc::new(move || sources.iter().any(|source| has_lost_deliveries(source)))
}

impl Drop for TxDelivery {
    fn drop(&mut self) {
        self.delivery.settle_by(Verdict::Requeue, |message| {
            // As for any requeue: the message must not come back unread, and count once more.
            if message.delivery_count() > 0 {
                self.source.stop_unless_current();
            }
            if self.source.broker.counts_requeues && self.check().is_ok() {
                self.source.note_counted_requeue();
            }
            self.committer.requeue(message.acker());
            self.check().is_ok()
        });
    }
}
