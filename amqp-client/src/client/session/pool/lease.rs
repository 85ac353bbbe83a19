//! Channels in confirm mode that the pool lends out. One that comes back is *idle*: it stays open,
//! and serves the next caller without a round trip.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::openings::Claim;
use super::timeouts::Substitute;
use super::{Pool, PublishChannel, Purpose, SOFT_CHANNEL_LIMIT};
use crate::api::{Channel, ConfirmChannel};
use crate::client::session::lazy::{Opening, runtime_ended};
use crate::config::ConfirmOptions;
use crate::error::{Error, UsageError};
use crate::mutex::Mutex;

/// About the time in which a quorum queue elects a leader. A full queue nacks too, and must not
/// cost a channel for each message.
const ELECTION: Duration = Duration::from_millis(500);

/// Stands for a stream whose channels carry no other messages.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::client) struct StreamId(pub(in crate::client) u64);

/// What a channel is for. Only a caller who wants the same gets it again.
#[derive(Clone, PartialEq)]
pub(super) struct Usage {
    options: ConfirmOptions,
    stream: Option<StreamId>,
}

/// A channel in confirm mode that goes back to the pool when it is dropped.
pub(in crate::client) struct Lease {
    channel: PublishChannel<ConfirmChannel>,
    usage: Usage,
    pool: Weak<Pool>,
    is_discarded: AtomicBool,
    pub(super) substitute: OnceLock<Substitute>,
}

/// The oldest comes first. Dropping a channel wakes tasks, so that happens outside of the lock.
#[derive(Default)]
pub(super) struct IdleChannels(Mutex<VecDeque<Idle>>);

struct Idle {
    channel: PublishChannel<ConfirmChannel>,
    usage: Usage,
    since: Instant,
}

enum Found {
    Idle(PublishChannel<ConfirmChannel>),
    Opening(Claim),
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
    fn claim_opening(self: &Arc<Self>, usage: &Usage) -> Result<Claim, UsageError> {
        if let Some(claim) = self.openings.take_over(usage) {
            return Ok(claim);
        }

        let opening = self.start_for_publishing()?;
        let (handover, claim) = self.openings.add(usage.clone());
        let pool = Arc::downgrade(self);
        let usage = usage.clone();
        let open = async move {
            let select = |channel: Channel| channel.confirm_select_with(usage.options.clone());
            let channel = opening.await?.select(select).await?;
            Ok(Lease::new(channel, usage, pool))
        };
        self.runtime
            .spawn(async move { handover.finish(open.await) });
        Ok(claim)
    }

    /// Whether the connection has a channel that is not idle.
    pub(in crate::client) fn is_in_use(&self) -> bool {
        let all = self.idle.0.lock();
        let is_open = |idle: &&Idle| idle.channel.close_reason().is_none();
        self.connection.open_channels() > all.iter().filter(is_open).count()
    }

    /// Whether [`lease`](Self::lease) would now look for an unused shared channel.
    pub(super) fn would_reuse_shared(
        &self,
        options: &ConfirmOptions,
        stream: Option<StreamId>,
    ) -> bool {
        let fits = |idle: &Idle| idle.usage.stream == stream && idle.usage.options == *options;
        self.publishing_channels() >= SOFT_CHANNEL_LIMIT
            && !self.waiters().has_any()
            && !self.idle.0.lock().iter().any(fits)
    }

    fn reuse(&self, usage: &Usage) -> Option<PublishChannel<ConfirmChannel>> {
        let idle: Option<PublishChannel<ConfirmChannel>> = self.idle.take(usage);
        if idle.is_some() || self.publishing_channels() < SOFT_CHANNEL_LIMIT {
            return idle;
        }
        drop(self.shared.retire(Opening::is_unused));
        self.idle.take(usage).or_else(|| {
            // The new channel replaces one with another usage, so that those cannot pile up.
            self.idle.close_oldest(Duration::ZERO);
            None
        })
    }
}

impl IdleChannels {
    /// Closes the oldest channel if it has been idle for this long. Returns whether it did.
    pub(super) fn close_oldest(&self, idle_for: Duration) -> bool {
        let oldest: Option<Idle> = {
            let mut all = self.0.lock();
            match all.front() {
                Some(idle) if idle.since.elapsed() >= idle_for => all.pop_front(),
                Some(_) | None => None,
            }
        };
        oldest.is_some()
    }

    /// Takes the newest channel with this usage, so that the surplus ones grow old.
    fn take(&self, usage: &Usage) -> Option<PublishChannel<ConfirmChannel>> {
        loop {
            let Idle { channel, .. } = {
                let all: &mut VecDeque<Idle> = &mut self.0.lock();
                all.remove(all.iter().rposition(|idle| idle.usage == *usage)?)?
            };
            if channel.close_reason().is_none() {
                return Some(channel);
            }
        }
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
        // While a consumer waits for a free channel, this one closes instead.
        if let Some(pool) = self.pool()
            && self.is_at_rest()
            && !pool.waiters().has_other()
        {
            let idle = Idle {
                channel: self.channel.clone(),
                usage: self.usage.clone(),
                since: Instant::now(),
            };
            pool.idle.0.lock().push_back(idle);
            pool.waiters().freed.notify_waiters();
        }
    }
}
