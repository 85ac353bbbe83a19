//! Finds out when a broker that is [low on disk space](LowDisk) takes publishes again. The application's own publishes
//! cannot show that: they may get no confirm, and a service that is not ready may have nothing to publish.

use amqp_codec::ShortStr;
use tokio::time::sleep;

use crate::client::backoff::Backoff;
use crate::client::broker_errors::is_low_on_disk;
use crate::client::expiry::SHORT_QUEUE;
use crate::client::session::low_disk::{LowDisk, Refusal};
use crate::client::session::pool::Pool;
use crate::error::{Error, OneLine};
use crate::message::Message;

/// Releases the waiting publishes when nobody looks after their connection any more.
struct Release<'p>(&'p LowDisk);

impl Drop for Release<'_> {
    fn drop(&mut self) {
        self.0.set(None);
    }
}

/// Calls `report` whenever publishes begin or cease to wait.
pub(super) async fn watch_disk(pool: &Pool, report: impl Fn()) -> ! {
    loop {
        let release = Release(&pool.low_disk);
        let Refusal { reason, exchange } = pool.low_disk.begun().await;
        tracing::warn!(reason = %OneLine(&reason), "the broker refuses all publishes: they wait");
        report();
        let mut backoff = Backoff::quick();
        loop {
            sleep(backoff.next()).await;
            // After any other answer, the next publish finds out.
            let answer: Result<(), Error> = probe(pool, &exchange).await;
            if !answer.is_err_and(|error| error.closed().is_some_and(is_low_on_disk)) {
                break;
            }
        }
        tracing::info!("publishes no longer wait for the broker's disk");
        drop(release);
        report();
    }
}

/// Publishes a message that reaches no queue.
async fn probe(pool: &Pool, exchange: &ShortStr<'static>) -> Result<(), Error> {
    let exchange: ShortStr<'static> = match pool.connection.broker().rolls_back {
        true => exchange.clone(),
        false => ShortStr::EMPTY,
    };
    let mut channel = pool.opening_channel().await?.opened_for_tx().await?;
    (channel.publish(exchange, SHORT_QUEUE, Message::new(""))).await?;
    channel.rollback().await.map(drop)
}
