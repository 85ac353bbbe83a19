//! Channels in confirm mode that the pool lends out. One that comes back is [idle](super::idle).

use std::collections::HashSet;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use amqp_codec::ShortStr;

use super::idle::Idle;
use super::openings::Claim;
use super::usage::{StreamId, Usage};
use super::{Pool, PublishChannel, Purpose, SOFT_CHANNEL_LIMIT};
use crate::api::ConfirmChannel;
use crate::client::session::lazy::{Opening, Slot, runtime_ended};
use crate::config::ConfirmOptions;
use crate::error::{Error, UsageError};
use crate::mutex::Mutex;

/// About the time in which a quorum queue elects a leader. A full queue nacks too, and must not
/// cost a channel for each message.
const ELECTION: Duration = Duration::from_millis(500);

/// A channel in confirm mode that goes back to the pool when it is dropped.
pub(in crate::client) struct Lease {
    channel: PublishChannel<ConfirmChannel>,
    usage: Usage,
    pool: Weak<Pool>,
    is_discarded: AtomicBool,
    pub(super) substitute: OnceLock<Substitute>,
}

/// The channel for the routing keys whose confirms have [timed out](super::timeouts).
#[derive(Default)]
pub(super) struct Substitute {
    pub(super) routing_keys: Mutex<HashSet<ShortStr<'static>>>,
    pub(super) channel: Slot<Lease>,
}

enum Found {
    Idle(PublishChannel<ConfirmChannel>),
    Opening(Claim<Lease>),
}

impl Pool {
    /// Lends a channel in confirm mode. If the caller gives up while a new one opens, that one goes
    /// to the next caller. Otherwise callers with short deadlines might never get a channel.
    pub(in crate::client) async fn lease(
        self: &Arc<Self>,
        options: &ConfirmOptions,
        stream: Option<StreamId>,
    ) -> Result<Lease, Error> {
        let usage = Usage {
            options: options.clone(),
            stream,
        };
        let find = || match self.reuse(&usage) {
            Some(channel) => Ok(Found::Idle(channel)),
            None => self.claim_opening(&usage).map(Found::Opening),
        };
        let leased = match self.in_turn(Purpose::Publishing, find).await {
            Ok(Found::Idle(channel)) => Ok(Lease::new(channel, usage, Arc::downgrade(self))),
            Ok(Found::Opening(claim)) => claim.await.unwrap_or_else(|_| Err(runtime_ended())),
            Err(error) => Err(error),
        };
        self.note_opening(leased.as_ref().err());
        leased.inspect(|_| self.note_use())
    }

    /// Takes over an opening that its caller has given up, or starts one.
    fn claim_opening(self: &Arc<Self>, usage: &Usage) -> Result<Claim<Lease>, UsageError> {
        if let Some(claim) = self.openings.take_over(usage) {
            return Ok(claim);
        }

        let options = usage.options.clone();
        let opening = self.start_for_publishing(|opening| opening.opened_for_confirms(options))?;
        let (handover, claim) = self.openings.add(usage.clone());
        let pool = Arc::downgrade(self);
        let usage = usage.clone();
        let open = async move { Ok(Lease::new(opening.await?, usage, pool)) };
        self.runtime
            .spawn(async move { handover.finish(open.await) });
        Ok(claim)
    }

    /// Whether [`lease`](Self::lease) would now look for an unused shared channel.
    pub(super) fn would_reuse_shared(
        &self,
        options: &ConfirmOptions,
        stream: Option<StreamId>,
    ) -> bool {
        let is_wanted = |usage: &Usage| usage.stream == stream && usage.options == *options;
        let fits = |idle: &Idle| matches!(idle, Idle::Confirms(usage, _) if is_wanted(usage));
        self.publishing_channels() >= SOFT_CHANNEL_LIMIT
            && !self.waiters().has_any()
            && !self.idle.has(fits)
    }

    fn reuse(&self, usage: &Usage) -> Option<PublishChannel<ConfirmChannel>> {
        let idle = self.take_idle(usage);
        if idle.is_some() || self.publishing_channels() < SOFT_CHANNEL_LIMIT {
            return idle;
        }
        drop(self.shared.retire(Opening::is_unused));
        self.take_idle(usage).or_else(|| {
            // The new channel replaces one with another usage, so that those cannot pile up.
            self.idle.close_oldest(Duration::ZERO);
            None
        })
    }

    fn take_idle(&self, usage: &Usage) -> Option<PublishChannel<ConfirmChannel>> {
        let fits = |idle: &Idle| matches!(idle, Idle::Confirms(own, _) if own == usage);
        let Idle::Confirms(_, channel) = self.idle.take(fits)? else {
            return None;
        };
        Some(channel)
    }
}

impl Lease {
    fn new(channel: PublishChannel<ConfirmChannel>, usage: Usage, pool: Weak<Pool>) -> Self {
        Lease {
            channel,
            usage,
            pool,
            is_discarded: AtomicBool::new(false),
            substitute: OnceLock::new(),
        }
    }

    /// Keeps later publishes from using the channel. It closes when its last user is done.
    pub(in crate::client) fn discard(&self) {
        if !self.is_discarded.swap(true, Ordering::Relaxed)
            && let Some(pool) = self.pool()
        {
            let is_this = |lease: &Lease| std::ptr::eq(lease, self);
            let holds_this = |shared: &Opening<Lease>| shared.value().is_some_and(is_this);
            drop(pool.shared.retire(holds_this));
        }
    }

    pub(super) fn options(&self) -> &ConfirmOptions {
        &self.usage.options
    }

    pub(in crate::client) fn stream(&self) -> Option<StreamId> {
        self.usage.stream
    }

    /// Discards the channel after a nack, if a new one may do better.
    pub(in crate::client) fn note_nack(&self) {
        let may_be_stuck = |pool: Arc<Pool>| pool.connection.broker().keeps_asking_lost_leader;
        if self.age() >= ELECTION && self.pool().is_some_and(may_be_stuck) {
            self.discard();
        }
    }

    pub(in crate::client) fn is_usable(&self) -> bool {
        !self.is_discarded.load(Ordering::Relaxed) && self.channel.close_reason().is_none()
    }

    /// Whether the channel could serve another caller.
    pub(super) fn is_at_rest(&self) -> bool {
        self.is_usable() && self.channel.status().in_flight == 0
    }

    /// Returns `None` some time after the connection has ended.
    pub(in crate::client) fn pool(&self) -> Option<Arc<Pool>> {
        self.pool.upgrade()
    }
}

impl Deref for Lease {
    type Target = PublishChannel<ConfirmChannel>;

    #[inline]
    fn deref(&self) -> &PublishChannel<ConfirmChannel> {
        &self.channel
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(pool) = self.pool()
            && self.is_at_rest()
        {
            pool.keep(Idle::Confirms(self.usage.clone(), self.channel.clone()));
        }
    }
}
