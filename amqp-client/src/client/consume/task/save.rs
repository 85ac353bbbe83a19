//! Replaces messages that a requeue would drop by copies at the end of their queue.
//!
//! A quorum queue drops a message even at a requeue in two cases. Before RabbitMQ 4.3, a requeue
//! counts as a failure, which can be one too many. Since 4.3, a dead letter keeps its count, so it
//! can arrive above the limit of its new queue. The client *saves* such a message instead: it
//! publishes a copy, and acks the original after the confirm.
//!
//! [`Save::run`] is the only save. Its callers differ in how their [`Copies`] travel: those of a
//! subscription or a get on an [`own_channel`], those of a replay with the replay's publisher.

pub(in crate::client::consume) mod own_channel;
mod temporary_exchange;

use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::time::timeout;

use self::temporary_exchange::TemporaryExchange;
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::saved_copy::SavedCopy;
use crate::client::consume::state::DeliveryLimit;

/// Messages that need their copies.
pub(in crate::client) trait Copies {
    type Error;

    /// The copies that may still be sent by another route.
    fn unsent(&self) -> impl Iterator<Item = &SavedCopy>;

    /// Sends those through an exchange, or else through the default exchange. Acks each message
    /// whose copy is confirmed.
    fn publish(
        &mut self,
        exchange: Option<&ShortStr<'static>>,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Saves messages of one queue. Its runs share a temporary exchange.
pub(in crate::client) struct Save<'a> {
    client: &'a ClientContext,
    queue: ShortStr<'static>,
    limit: DeliveryLimit,
    /// How long the exchange may take to open. Copies that are only slow get no deadline here,
    /// because they are stored whether or not we wait.
    time_to_open: Duration,
    route: CopyRoute,
}

/// How the copies reach their queue.
enum CopyRoute {
    /// No copy has needed its routing keys yet.
    Undecided,
    Through(TemporaryExchange),
    /// The temporary exchange has failed, and a copy without its keys is better than none.
    ByName,
}

impl<'a> Save<'a> {
    pub(in crate::client) fn new(
        client: &'a ClientContext,
        queue: ShortStr<'static>,
        limit: DeliveryLimit,
        time_to_open: Duration,
    ) -> Self {
        Save {
            client,
            queue,
            limit,
            time_to_open,
            route: CopyRoute::Undecided,
        }
    }

    pub(in crate::client) async fn run<C: Copies>(
        &mut self,
        copies: &mut C,
    ) -> Result<(), C::Error> {
        if matches!(self.route, CopyRoute::Undecided)
            && TemporaryExchange::is_needed(copies.unsent(), &self.limit)
        {
            let open = TemporaryExchange::open(self.client, &self.queue);
            self.route = match timeout(self.time_to_open, open).await {
                Ok(Ok(exchange)) => CopyRoute::Through(exchange),
                Ok(Err(_)) | Err(_) => CopyRoute::ByName,
            };
        }

        if let CopyRoute::Through(exchange) = &self.route {
            let _ = copies.publish(Some(exchange.name())).await;
            if copies.unsent().next().is_none() {
                return Ok(());
            }
            self.route = CopyRoute::ByName;
        }
        copies.publish(None).await
    }

    /// Waits until the temporary exchange is deleted. After a drop, a task deletes it.
    pub(in crate::client) async fn close(self) {
        if let CopyRoute::Through(exchange) = self.route {
            exchange.close().await;
        }
    }
}
