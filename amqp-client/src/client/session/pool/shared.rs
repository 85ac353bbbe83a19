//! Publishers share one channel for each exchange, so that a refused publish does not affect other
//! exchanges. A shared channel is *retired* when another caller needs a channel: it takes no new
//! publishes, and becomes idle when its last user is done.
//!
//! A publisher can [add further channels](super::spread) for an exchange. Others use only the first.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{ReplyCode, ShortStr};
use tokio::time::sleep;

use super::{Lease, Pool, StreamId};
use crate::client::session::lazy::{Opened, Opening};
use crate::config::ConfirmOptions;
use crate::error::{Error, STALLED};
use crate::mutex::{Mutex, MutexGuard};

/// A publish tells nobody that it lets go of its channel, because that would cost each of them.
const REST_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Dropping a channel wakes tasks, so that happens outside of the lock.
#[derive(Default)]
pub(super) struct SharedChannels(Mutex<State>);

#[derive(Default)]
struct State {
    by_exchange: BTreeMap<ShortStr<'static>, Vec<Shared>>,
    /// The search for a channel to retire continues after this exchange.
    last_retired: ShortStr<'static>,
}

struct Shared {
    options: ConfirmOptions,
    stream: Option<StreamId>,
    channel: Opening<Lease>,
}

impl Pool {
    /// Returns the shared channel for this exchange, without checking that it is still open.
    /// Returns `None` while publishes wait for the broker's disk.
    #[inline]
    pub(in crate::client) fn cached(
        &self,
        exchange: &ShortStr<'static>,
        options: &ConfirmOptions,
        stream: Option<StreamId>,
    ) -> Option<Opened<Lease>> {
        if self.low_disk.is_low() {
            return None;
        }
        let state = self.shared.0.lock();
        match state.by_exchange.get(exchange) {
            Some(all) => with_options(all, options, stream)?.opened(),
            None => self.reassign(state, exchange, options, stream),
        }
    }

    /// Gives an exchange without a channel that of another one, if the pool would
    /// [reuse](Self::lease) it anyway. This saves the way through two tasks.
    #[cold]
    fn reassign(
        &self,
        mut state: MutexGuard<'_, State>,
        exchange: &ShortStr<'static>,
        options: &ConfirmOptions,
        stream: Option<StreamId>,
    ) -> Option<Opened<Lease>> {
        if !self.would_reuse_shared(options, stream) {
            return None;
        }
        let is_free = |lease: &Lease| lease.is_at_rest() && lease.substitute.get().is_none();
        let shared: Shared = state.take(|shared| {
            shared.channel.is_unused()
                && shared.is_for(options, stream)
                && shared.channel.value().is_some_and(is_free)
        })?;
        let channel: Option<Opened<Lease>> = shared.channel.opened();
        state.by_exchange.insert(exchange.clone(), vec![shared]);
        drop(state);
        self.note_opening(None);
        channel.inspect(|channel| channel.note_exchange(exchange))
    }

    /// Returns the shared channel for this exchange, and opens it if necessary.
    pub(in crate::client) async fn shared(
        self: &Arc<Self>,
        exchange: &ShortStr<'static>,
        options: &ConfirmOptions,
        stream: Option<StreamId>,
    ) -> Result<Opened<Lease>, Error> {
        let (channel, is_new) = self.add_shared(exchange, options, stream, 1);
        let opened: Result<Opened<Lease>, Error> = channel.wait().await;
        if is_new {
            // The next caller can retire this channel now, and must not count as stuck.
            self.budget.waiters.freed.notify_waiters();
        }
        opened
    }

    /// Begins to open a shared channel, unless the exchange has `count` of them. Returns the new
    /// channel or else the first, and whether it is new.
    pub(super) fn add_shared(
        self: &Arc<Self>,
        exchange: &ShortStr<'static>,
        options: &ConfirmOptions,
        stream: Option<StreamId>,
        count: usize,
    ) -> (Opening<Lease>, bool) {
        let (channel, is_new) = self.shared.find_or_add(exchange, options, stream, count);
        if is_new {
            let (pool, options, this) = (self.clone(), options.clone(), channel.clone());
            channel.start(&self.runtime, async move {
                let leased: Result<Lease, Error> = pool.lease(&options, stream).await;
                if leased.is_err() {
                    drop(pool.shared.retire(|channel| channel.is(&this)));
                }
                leased
            });
        }
        (channel, is_new)
    }

    /// Waits until no publish uses a shared channel or lacks its confirm, and closes these channels.
    pub(in crate::client) async fn close_shared_at_rest(&self) {
        while !self.shared.are_at_rest() {
            sleep(REST_CHECK_INTERVAL).await;
        }
        while self.shared.close_unused() {}
    }

    /// Closes the shared channels, so that the publishes whose confirms wait behind a stall are
    /// sent again. These channels have no deliveries.
    pub(in crate::client) fn leave_after_stall(&self) {
        self.stalled.notify_waiters();
        let state: State = std::mem::take(&mut self.shared.0.lock());
        for shared in state.by_exchange.values().flatten() {
            if let Some(channel) = shared.channel.opened()
                && channel.is_stalled()
            {
                let code: ReplyCode = ReplyCode::RESOURCE_ERROR;
                let close = async move { channel.close_with(code, STALLED).await };
                self.runtime.spawn(close);
            }
        }
    }
}

impl SharedChannels {
    /// A publish holds its channel from before it is sent, so the users are counted first.
    fn are_at_rest(&self) -> bool {
        let state = self.0.lock();
        let mut all = state.by_exchange.values().flatten();
        all.all(|shared| {
            let is_confirmed = |lease: &Lease| lease.status().in_flight == 0;
            shared.channel.is_unused() && shared.channel.value().is_none_or(is_confirmed)
        })
    }

    pub(super) fn opened(&self) -> Vec<Opened<Lease>> {
        let state = self.0.lock();
        let all = state.by_exchange.values().flatten();
        all.filter_map(|shared| shared.channel.opened()).collect()
    }

    /// Returns the channels of an exchange that are usable or still opening, the oldest first.
    pub(super) fn all_for(
        &self,
        exchange: &ShortStr<'static>,
        options: &ConfirmOptions,
        stream: Option<StreamId>,
    ) -> Vec<Opening<Lease>> {
        let state = self.0.lock();
        let all = state.by_exchange.get(exchange).into_iter().flatten();
        all.filter(|shared| shared.is_for(options, stream))
            .filter(|shared| !shared.channel.is_spent(Lease::is_usable))
            .map(|shared| shared.channel.clone())
            .collect()
    }

    /// Retires the next channel that fits, and returns it.
    pub(super) fn retire(&self, fits: impl Fn(&Opening<Lease>) -> bool) -> Option<Opening<Lease>> {
        let retired: Shared = self.0.lock().take(|shared| fits(&shared.channel))?;
        Some(retired.channel)
    }

    /// Closes a channel that nobody uses at the moment. Returns `false` if there is none.
    pub(super) fn close_unused(&self) -> bool {
        let unused: Option<Opening<Lease>> = self.retire(Opening::is_unused);
        if let Some(lease) = unused.as_ref().and_then(Opening::value) {
            lease.discard();
        }
        unused.is_some()
    }

    /// Also returns whether the entry is new, so that the caller has to open its channel.
    fn find_or_add(
        &self,
        exchange: &ShortStr<'static>,
        options: &ConfirmOptions,
        stream: Option<StreamId>,
        count: usize,
    ) -> (Opening<Lease>, bool) {
        // Declared before the guard, and therefore dropped after it.
        let mut spent: Vec<Shared> = Vec::new();
        let mut state = self.0.lock();
        let all: &mut Vec<Shared> = state.by_exchange.entry(exchange.clone()).or_default();
        spent.extend(all.extract_if(.., |shared| shared.channel.is_spent(Lease::is_usable)));
        let present = all.iter().filter(|shared| shared.is_for(options, stream));
        if present.count() >= count
            && let Some(channel) = with_options(all, options, stream)
        {
            return (channel.clone(), false);
        }
        let channel: Opening<Lease> = Opening::new();
        all.push(Shared {
            options: options.clone(),
            stream,
            channel: channel.clone(),
        });
        (channel, true)
    }
}

impl State {
    /// Removes the next channel that fits.
    fn take(&mut self, fits: impl Fn(&Shared) -> bool) -> Option<Shared> {
        let find = |(exchange, all): (&ShortStr<'static>, &Vec<Shared>)| {
            all.iter()
                .position(&fits)
                .map(|index| (exchange.clone(), index))
        };
        let mut later = self
            .by_exchange
            .range::<ShortStr<'static>, _>((Excluded(&self.last_retired), Unbounded));
        let from_start = || self.by_exchange.iter().find_map(find);
        let (exchange, index) = later.find_map(find).or_else(from_start)?;
        let Entry::Occupied(mut all) = self.by_exchange.entry(exchange) else {
            return None;
        };
        let taken: Shared = all.get_mut().remove(index);
        self.last_retired = all.key().clone();
        if all.get().is_empty() {
            all.remove();
        }
        Some(taken)
    }
}

impl Shared {
    #[inline]
    fn is_for(&self, options: &ConfirmOptions, stream: Option<StreamId>) -> bool {
        self.stream == stream && self.options == *options
    }
}

#[inline]
fn with_options<'s>(
    all: &'s [Shared],
    options: &ConfirmOptions,
    stream: Option<StreamId>,
) -> Option<&'s Opening<Lease>> {
    let found: &Shared = all.iter().find(|shared| shared.is_for(options, stream))?;
    Some(&found.channel)
}
