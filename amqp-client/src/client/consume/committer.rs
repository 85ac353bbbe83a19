//! Lets the transactions of a consumer's channel run one at a time.
//!
//! On such a channel a requeue needs a commit too. The [`Committer`] sends one when the application
//! drops an unsettled delivery, and when the consumer ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use amqp_codec::ShortStr;

use crate::api::{Acker, Channel, Committed, OpeningChannel, TxChannel};
use crate::client::session::pool::{Pool, PublishChannel};
use crate::error::{CommitError, Error};
use crate::mutex::Mutex;

pub(in crate::client) struct Committer {
    turn: tokio::sync::Mutex<Turn>,
    /// The deliveries that wait for their requeue. Sent at once, it could be rolled back with another transaction.
    dropped: Mutex<Vec<Acker>>,
    /// The consumers that need the channel.
    consumers: AtomicUsize,
    pub(in crate::client) pool: Arc<Pool>,
    /// The local name of the queue that the channel consumes.
    pub(in crate::client) queue: ShortStr<'static>,
}

/// The right to send on the channel.
pub(in crate::client) struct Turn {
    channel: PublishChannel<TxChannel>,
    /// Whether a commit has failed or was dropped, and may have sent a part of its transaction.
    needs_rollback: bool,
}

impl Committer {
    /// Opens a channel in transaction mode. Returns the handle for its consumer too.
    pub(super) async fn open(
        pool: &Arc<Pool>,
        queue: &ShortStr<'static>,
    ) -> Result<(Channel, Arc<Self>), Error> {
        let publishing = pool
            .publishing_channel(OpeningChannel::opened_for_tx)
            .await?;
        let channel: Channel = publishing.share_with_consumer();
        let turn = Turn {
            channel: publishing,
            needs_rollback: false,
        };
        let committer = Committer {
            turn: tokio::sync::Mutex::new(turn),
            dropped: Mutex::default(),
            consumers: AtomicUsize::new(0),
            pool: pool.clone(),
            queue: queue.clone(),
        };
        Ok((channel, Arc::new(committer)))
    }

    pub(super) fn add_consumer(&self) {
        self.consumers.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether that was the last one.
    pub(super) fn remove_consumer(&self) -> bool {
        self.consumers.fetch_sub(1, Ordering::Relaxed) == 1
    }

    /// Waits for the commits before. [`Turn::clear`] must come first in the turn.
    pub(in crate::client) async fn turn(&self) -> tokio::sync::MutexGuard<'_, Turn> {
        self.turn.lock().await
    }

    /// Requeues a delivery in the background. Those that are dropped together share a commit.
    pub(in crate::client) fn requeue(self: &Arc<Self>, delivery: Acker) {
        let is_first: bool = {
            let mut dropped = self.dropped.lock();
            dropped.push(delivery);
            dropped.len() == 1
        };
        if is_first {
            let this: Arc<Self> = self.clone();
            self.pool.runtime.spawn(async move { this.flush().await });
        }
    }

    /// Commits the requeues of the dropped deliveries, and those that the connection has sent for unread ones. Each
    /// failure ends the channel, which requeues them too.
    pub(super) async fn flush(&self) {
        let mut turn = self.turn().await;
        let _ = turn.clear().await;
        let dropped: Vec<Acker> = std::mem::take(&mut self.dropped.lock());
        for delivery in dropped {
            let _ = delivery.requeue();
        }
        drop(turn.channel.commit().await);
    }
}

impl Turn {
    /// Discards what a failed commit has left. After an error, the channel has ended.
    pub(in crate::client) async fn clear(&mut self) -> Result<(), Error> {
        let channel: &mut TxChannel = &mut self.channel;
        if self.needs_rollback && channel.close_reason().is_none() {
            channel.rollback().await?;
        }
        self.needs_rollback = false;
        Ok(())
    }

    /// Returns the channel. The next turn discards what is sent on it, unless it is committed.
    pub(in crate::client) fn begin(&mut self) -> &PublishChannel<TxChannel> {
        self.needs_rollback = true;
        &self.channel
    }

    pub(in crate::client) async fn commit(&mut self) -> Result<Committed, CommitError> {
        let committed = self.channel.commit().await?;
        self.channel.note_success();
        self.needs_rollback = false;
        Ok(committed)
    }
}
