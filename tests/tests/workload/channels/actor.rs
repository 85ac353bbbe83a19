//! A task that uses one channel after another.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::error::UsageError;
use amqp_client::{Channel, ConfirmOptions, Connection, Error};
use fastrand::Rng;
use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};

use super::removals::Removals;
use super::session::Session;
use super::steps::Mix;
use crate::ledger::LARGEST_BODY;
use crate::queues::{Kind, Queue};
use crate::seed::Seed;
use crate::verdict::PATIENCE;

/// A seed is a fixed amount of work, so that it checks as much on a slow machine.
const CHANNELS: usize = 5;

pub(super) struct Actor {
    pub(super) seed: Arc<Seed>,
    pub(super) removals: Arc<Removals>,
    pub(super) mix: Mix,
    pub(super) rng: Rng,
    pub(super) private: Queue,
    /// The bytes that are left for large bodies.
    pub(super) allowance: usize,
    connection: Connection,
}

impl Actor {
    pub(super) fn new(
        seed: &Arc<Seed>,
        connection: &Connection,
        removals: &Arc<Removals>,
        mix: &Mix,
        mut rng: Rng,
    ) -> Self {
        let kind = match rng.u8(..5) {
            0 => Kind::Quorum,
            _ => Kind::Classic,
        };
        Actor {
            seed: seed.clone(),
            removals: removals.clone(),
            mix: mix.clone(),
            private: Queue::private(kind),
            allowance: rng
                .choice([1 << 18, 1 << 18, 1 << 20, LARGEST_BODY])
                .unwrap(),
            rng,
            connection: connection.clone(),
        }
    }

    pub(super) async fn run(mut self) {
        let declare = self.seed.operator.declare(&self.private);
        self.seed.verdict.require(0, "a declaration", declare).await;
        for _ in 0..CHANNELS {
            self.use_channel().await;
        }
    }

    async fn use_channel(&mut self) -> Option<()> {
        let (verdict, connection) = (self.seed.verdict.clone(), self.connection.clone());
        let open = self.may_drop(open_channel(&connection));
        let channel = verdict.require(0, "opening a channel", open).await??;
        let number = channel.id().number;
        match self.rng.u8(..4) {
            0 => Session::new(self, channel).run().await,
            1 => {
                let select = self.may_drop(channel.tx_select());
                let channel = verdict.require(number, "tx.select", select).await??;
                Session::new(self, channel).run().await
            }
            _ => {
                let options = ConfirmOptions::default().timeout(None).wait(2 * PATIENCE);
                let options = options.max_in_flight(self.rng.choice([16, 1024]).unwrap());
                let select = self.may_drop(channel.confirm_select_with(options));
                let channel = verdict.require(number, "confirm.select", select).await??;
                Session::new(self, channel).run().await
            }
        }
    }

    /// Awaits a call, or drops it after one poll or a moment. `None` means that it was dropped.
    pub(super) async fn may_drop<T, E>(
        &mut self,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<Option<T>, E> {
        match self.rng.u8(..100) < self.mix.dropped {
            true => self.drop_soon(call).await.transpose(),
            false => call.await.map(Some),
        }
    }

    pub(super) async fn drop_soon<T>(&mut self, call: impl Future<Output = T>) -> Option<T> {
        match self.rng.u64(..3) {
            0 => call.now_or_never(),
            millis => timeout(Duration::from_millis(millis - 1), call).await.ok(),
        }
    }

    /// Waits for up to two milliseconds, or not at all.
    pub(super) async fn pause(&mut self) {
        self.drop_soon(std::future::pending::<()>()).await;
    }

    pub(super) fn pick_queue(&mut self) -> Queue {
        match self.rng.u8(..4) {
            0 => self.private.clone(),
            _ => self.seed.queues.pick(&mut self.rng),
        }
    }
}

/// Opens a channel as soon as a number is free.
pub(super) async fn open_channel(connection: &Connection) -> Result<Channel, Error> {
    loop {
        match connection.open_channel().await {
            Err(error)
                if matches!(
                    usage_error(&error),
                    Some(UsageError::TooManyChannels { .. })
                ) =>
            {
                sleep(Duration::from_millis(1)).await;
            }
            opened => return opened,
        }
    }
}

pub(super) fn usage_error(error: &Error) -> Option<&UsageError> {
    std::error::Error::source(error)?.downcast_ref()
}
