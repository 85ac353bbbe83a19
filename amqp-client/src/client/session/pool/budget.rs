//! How many channels all connections of a client may have together.
//!
//! RabbitMQ can limit the channels of a user or of a node. It tells that only by closing the
//! connection that opens one too many, and never tells how many other programs hold. After such a
//! close, the client allows itself a quarter of what it had, which leaves room for those programs.
//! When callers lack channels, a probe finds out whether more are free.
//!
//! ```text
//!               a refusal                  a refusal lowers it,
//!   no budget -------------> a budget      a probe raises it
//!       ^                       |
//!       +-----------------------+ it exceeds the limit, so the operator has raised that
//! ```

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::headroom::Headroom;
use super::{Pool, Waiters};
use crate::client::broker_errors::channel_limit;
use crate::error::{Closed, Error, UsageError};
use crate::mutex::Mutex;

/// RabbitMQ sends close-ok before it stops counting a channel, and nothing shows when it has.
pub(in crate::client) const COUNT_LAG: Duration = Duration::from_millis(20);

/// RabbitMQ does not tell when other programs give up channels. After a refusal, the client does
/// not try for speed, or risk its main connection, for this long.
const REST_AFTER_REFUSAL: Duration = Duration::from_secs(60);

/// For speed alone, the client leaves half of the limit free, or this many channels.
const MAX_RESERVE: usize = 16;

#[derive(Default)]
pub(in crate::client) struct ChannelBudget {
    /// `None` while no limit is known.
    state: Mutex<Option<State>>,
    pools: Mutex<Vec<Weak<Pool>>>,
    /// How many channels the client had before its last channel.open.
    held: AtomicUsize,
    /// Under a limit, the callers of all connections wait here.
    pub(super) waiters: Waiters,
    pub(in crate::client) headroom: Headroom,
    /// Keeps two callers from releasing the same channels.
    releasing: tokio::sync::Mutex<()>,
    slow: Notify,
    stuck: Notify,
}

struct State {
    refusal: Arc<Closed>,
    refused_at: Instant,
    /// The broker's limit for all programs together.
    limit: usize,
    /// How many channels the client had at the refusal.
    held: usize,
    allowed: usize,
    /// The channels that the broker may count, which includes some that have closed.
    counted: usize,
    /// A probe may hold all free channels.
    is_probing: bool,
}

/// How badly a caller lacks a channel.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::client) enum Lack {
    /// It has to take turns with others.
    Slow,
    /// No channel is about to become free.
    Stuck,
}

/// Keeps the client from opening channels.
pub(in crate::client) struct Probing<'b>(&'b ChannelBudget);

impl ChannelBudget {
    /// Sets the budget, if the broker has closed a connection because of its limit.
    pub(in crate::client) fn learn(&self, closed: &Arc<Closed>) {
        let Some(limit) = channel_limit(closed) else {
            return;
        };
        let held: usize = self.held.load(Ordering::Relaxed).min(limit);
        let allowed: usize = (held / 4).max(held.min(1));
        let counted: usize = self.open_channels();
        *self.state.lock() = Some(State {
            refusal: closed.clone(),
            refused_at: Instant::now(),
            limit,
            held,
            allowed,
            counted,
            is_probing: false,
        });
        tracing::warn!(limit, channels = allowed, %closed, "the broker limits channels: the client keeps to fewer");
    }

    pub(in crate::client) fn open_channels(&self) -> usize {
        let pools: Vec<Arc<Pool>> = self.pools();
        pools
            .iter()
            .map(|pool| pool.connection.open_channels())
            .sum()
    }

    /// Waits until a caller lacks a channel.
    pub(in crate::client) async fn lack(&self) -> Lack {
        tokio::select! {
            biased;
            () = self.stuck.notified() => Lack::Stuck,
            () = self.slow.notified() => Lack::Slow,
        }
    }

    /// Returns the next larger budget, and how many channels it must leave free.
    pub(in crate::client) fn next_step(&self, lack: Lack) -> Option<(usize, usize)> {
        let (allowed, limit) = self.with(|state| (state.allowed, state.limit))?;
        let own: usize = allowed.max(self.open_channels());
        let reserve: usize = match lack {
            Lack::Slow => limit.div_ceil(2).min(MAX_RESERVE),
            Lack::Stuck => 0,
        };
        Some((own + (own / 4).max(1), reserve))
    }

    pub(in crate::client) fn begin_probe(&self) -> Probing<'_> {
        self.with(|state| state.is_probing = true);
        Probing(self)
    }

    /// Notes if the probe has reached the limit, which may be another one by now.
    pub(in crate::client) fn note_end_of_probe(&self, closed: &Arc<Closed>) {
        let Some(limit) = channel_limit(closed) else {
            return;
        };
        self.with(|state| {
            state.refusal = closed.clone();
            (state.limit, state.refused_at) = (limit, Instant::now());
        });
    }

    /// Whether to try one more channel without a probe.
    pub(in crate::client) fn may_risk_one(&self) -> bool {
        self.with(|state| state.allowed < state.held || state.has_rested()) == Some(true)
    }

    /// Returns whether the budget has grown.
    pub(in crate::client) fn raise_to(&self, channels: usize) -> bool {
        let mut guard = self.state.lock();
        let Some(state) = guard.as_mut().filter(|state| state.allowed < channels) else {
            return false;
        };
        state.allowed = channels;
        let is_lifted: bool = guard.take_if(|state| channels > state.limit).is_some();
        drop(guard);
        match is_lifted {
            true => tracing::info!("the client no longer limits its channels"),
            false => tracing::info!(channels, "the client allows itself more channels"),
        }
        self.waiters.freed.notify_waiters();
        true
    }

    pub(super) fn add(&self, pool: &Arc<Pool>) {
        let mut pools = self.pools.lock();
        pools.retain(|pool| pool.strong_count() > 0);
        pools.push(Arc::downgrade(pool));
    }

    /// The pools of the open connections.
    pub(super) fn pools(&self) -> Vec<Arc<Pool>> {
        let mut pools: Vec<Arc<Pool>> =
            self.pools.lock().iter().filter_map(Weak::upgrade).collect();
        pools.retain(|pool| pool.connection.is_open());
        pools
    }

    pub(super) fn allowed(&self) -> Option<usize> {
        self.with(|state| state.allowed)
    }

    pub(super) fn is_spent(&self) -> bool {
        self.with(|state| state.is_spent()) == Some(true)
    }

    /// Counts a channel that is about to be opened beside `held` others. Returns `false` if it has
    /// to wait.
    pub(super) fn take(&self, held: usize) -> bool {
        let take = |state: &mut State| (!state.is_spent()).then(|| state.counted += 1).is_some();
        let may_open: bool = self.with(take).unwrap_or(true);
        if may_open {
            self.held.store(held, Ordering::Relaxed);
        }
        may_open
    }

    /// Stops counting the closed channels. Returns `false` at once if that would not make room.
    pub(super) async fn release_closed(&self) -> bool {
        let _alone = self.releasing.lock().await;
        if !self.is_spent() {
            return true;
        }
        if self.is_all_open() {
            return false;
        }
        let counted: usize = self.with(|state| state.counted).unwrap_or(0);
        let closed: usize = counted.saturating_sub(self.open_channels());
        self.report(Lack::Slow);
        sleep(COUNT_LAG).await;
        let open: usize = self.open_channels();
        self.with(|state| state.counted = state.counted.saturating_sub(closed).max(open));
        true
    }

    /// Waits until fewer channels are open than allowed. No event marks a close-ok.
    pub(super) async fn wait_for_close(&self) {
        while self.is_all_open() {
            sleep(COUNT_LAG).await;
        }
    }

    pub(super) fn report(&self, lack: Lack) {
        match lack {
            _ if !self.is_spent() => {}
            Lack::Stuck => self.stuck.notify_waiters(),
            Lack::Slow if self.with(|state| state.has_rested()) == Some(true) => {
                self.slow.notify_waiters()
            }
            Lack::Slow => {}
        }
    }

    /// The error for a caller who gets no channel, if the budget is the reason.
    pub(super) fn error(&self) -> Option<Error> {
        let (allowed, refusal) = match &*self.state.lock() {
            Some(state) if state.is_spent() => (state.allowed, state.refusal.clone()),
            Some(_) | None => return None,
        };
        let max: u16 = allowed.try_into().unwrap_or(u16::MAX);
        let text: String =
            format!("the broker's limit leaves no free channel (the client has {allowed})");
        let cause: Error = UsageError::ConnectionClosed(refusal).into();
        Some(Error::from(UsageError::TooManyChannels { max }).reworded(text, Some(Arc::new(cause))))
    }

    fn is_all_open(&self) -> bool {
        self.allowed()
            .is_some_and(|allowed| self.open_channels() >= allowed)
    }

    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> Option<T> {
        self.state.lock().as_mut().map(act)
    }
}

impl State {
    fn is_spent(&self) -> bool {
        self.is_probing || self.counted >= self.allowed
    }

    fn has_rested(&self) -> bool {
        self.refused_at.elapsed() >= REST_AFTER_REFUSAL
    }
}

impl Drop for Probing<'_> {
    fn drop(&mut self) {
        self.0.with(|state| state.is_probing = false);
    }
}
