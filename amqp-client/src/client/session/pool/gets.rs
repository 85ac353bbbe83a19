//! The channels for basic.get.
//!
//! Each queue has its own, because a get that fails closes its channel. Gets do not wait for each
//! other's replies, but the broker's channel handles one at a time, and a quorum queue writes each
//! to disk. Many concurrent gets therefore spread over a few channels.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use amqp_codec::ShortStr;

use super::Pool;
use super::idle::Idle;
use crate::api::Channel;
use crate::client::session::lazy::Slot;
use crate::error::Error;
use crate::mutex::Mutex;
use crate::proto::Gets;

/// When each channel of a queue has so many calls under way, the queue gets another one.
const CALLS_PER_CHANNEL: usize = 8;

const MAX_CHANNELS_PER_QUEUE: usize = 8;

#[derive(Default)]
pub(super) struct GetChannels(Mutex<BTreeMap<ShortStr<'static>, Vec<Weak<GetChannel>>>>);

/// A channel that later gets can use for as long as somebody holds this. It then becomes idle.
pub(in crate::client) struct GetChannel {
    pool: Weak<Pool>,
    queue: ShortStr<'static>,
    slot: Slot<Channel>,
    /// Each call that is under way holds a weak reference.
    calls: Arc<()>,
}

/// The channel for one call. The call counts as under way until this is dropped.
pub(in crate::client) struct GetCall {
    pub(in crate::client) share: Arc<GetChannel>,
    pub(in crate::client) channel: Channel,
    _under_way: Weak<()>,
}

impl Pool {
    pub(in crate::client) async fn channel_for_get(
        self: &Arc<Self>,
        queue: &ShortStr<'static>,
    ) -> Result<GetCall, Error> {
        let can_spare: bool = self.channels_for_speed() > MAX_CHANNELS_PER_QUEUE;
        let max_channels: usize = if can_spare { MAX_CHANNELS_PER_QUEUE } else { 1 };
        let share: Arc<GetChannel> = self.gets.choose(self, queue, max_channels);
        let _under_way: Weak<()> = Arc::downgrade(&share.calls);
        let pool: Arc<Pool> = self.clone();
        let is_open = |channel: &Channel| channel.close_reason().is_none();
        let queue = queue.clone();
        let open = || async move { pool.idle_or_new_for_gets(&queue).await };
        let channel: Channel = share.slot.get(&self.runtime, is_open, open).await?.share();
        Ok(GetCall {
            share,
            channel,
            _under_way,
        })
    }

    async fn idle_or_new_for_gets(&self, queue: &ShortStr<'static>) -> Result<Channel, Error> {
        let fits = |idle: &Idle| matches!(idle, Idle::Gets(own, _) if own == queue);
        if let Some(Idle::Gets(_, channel)) = self.idle.take(fits) {
            return Ok(channel);
        }
        self.channel()
            .await?
            .with_pipelined_gets(Gets::OfManyCallers)
    }
}

impl GetChannels {
    fn choose(
        &self,
        pool: &Arc<Pool>,
        queue: &ShortStr<'static>,
        max_channels: usize,
    ) -> Arc<GetChannel> {
        // Dropping a channel wakes tasks, so these outlive the lock.
        let mut open: Vec<Arc<GetChannel>> = Vec::new();
        let mut queues = self.0.lock();
        if let Some(channels) = queues.get(queue) {
            open.extend(channels.iter().filter_map(Weak::upgrade));
        }
        if let Some(least_busy) = open.iter().min_by_key(|channel| channel.calls())
            && (least_busy.calls() < CALLS_PER_CHANNEL || open.len() >= max_channels)
        {
            return least_busy.clone();
        }
        let new = Arc::new(GetChannel {
            pool: Arc::downgrade(pool),
            queue: queue.clone(),
            slot: Slot::default(),
            calls: Arc::default(),
        });
        queues.retain(|_, channels| channels.iter().any(|channel| channel.strong_count() > 0));
        queues.insert(
            queue.clone(),
            open.iter().chain([&new]).map(Arc::downgrade).collect(),
        );
        new
    }
}

impl GetChannel {
    fn calls(&self) -> usize {
        Arc::weak_count(&self.calls)
    }
}

impl Drop for GetChannel {
    fn drop(&mut self) {
        let Some(pool) = self.pool.upgrade() else {
            return;
        };
        let Some(channel) = self.slot.opened() else {
            return;
        };
        match channel.is_at_rest() {
            true => pool.keep(Idle::Gets(self.queue.clone(), channel.share())),
            false => channel.start_close(),
        }
    }
}
