//! A temporary fanout that leads only to one queue, so that a saved copy can keep its routing keys.

use std::sync::Arc;

use amqp_codec::ShortStr;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::client::consume::client_context::ClientContext;
use crate::client::consume::saved_copy::{self, SavedCopy};
use crate::client::consume::state::DeliveryLimit;
use crate::client::session::connections::Route;
use crate::client::session::pool::Pool;
use crate::client::topology::facts::Fact;
use crate::declare::{Binding, ExchangeDeclare, ExchangeDelete, ExchangeKind};
use crate::error::Error;

/// When this is dropped, a task deletes the exchange. `Client::close` waits for that task.
pub(super) struct TemporaryExchange {
    name: ShortStr<'static>,
    in_use: oneshot::Sender<()>,
    deleting: JoinHandle<()>,
}

impl TemporaryExchange {
    /// Whether a dead-letter exchange may route one of these copies by keys that the default
    /// exchange would replace. A policy can give any queue such an exchange.
    pub(super) fn is_needed<'a>(
        mut copies: impl Iterator<Item = &'a SavedCopy>,
        limit: &DeliveryLimit,
    ) -> bool {
        limit.broker.keeps_dead_letters
            && limit.facts.dead_letter_key != Fact::Yes
            && copies.any(SavedCopy::has_own_keys)
    }

    pub(super) async fn open(
        client: &ClientContext,
        queue: &ShortStr<'static>,
    ) -> Result<Self, Error> {
        let name = saved_copy::temporary_exchange_name(queue).map_err(Error::other)?;
        let (in_use, unused) = oneshot::channel();
        let delete = delete_later(client, name.clone(), unused);
        let exchange = TemporaryExchange {
            name,
            in_use,
            deleting: client.connections.runtime.spawn(delete),
        };

        let name = &exchange.name;
        let declare = |pool: Arc<Pool>| async move {
            // As its own alternate exchange it overrides that of a policy, which would confirm a
            // copy whose queue is gone.
            let fanout = ExchangeDeclare::new(name, ExchangeKind::Fanout).auto_delete();
            let channel = pool.channel().await?;
            channel
                .exchange_declare(fanout.alternate_exchange(name))
                .await?;
            channel.bind(Binding::queue(queue).to(name)).await
        };
        let connections = &client.connections;
        connections
            .on_connection(Route::SecondConnection, declare)
            .await?;
        Ok(exchange)
    }

    pub(super) fn name(&self) -> &ShortStr<'static> {
        &self.name
    }

    /// Waits until the exchange is deleted, or the attempt has failed.
    pub(super) async fn close(self) {
        drop(self.in_use);
        let _ = self.deleting.await;
    }
}

fn delete_later(
    client: &ClientContext,
    name: ShortStr<'static>,
    unused: oneshot::Receiver<()>,
) -> impl Future<Output = ()> + use<> {
    let connections = client.connections.clone();
    let open = client.open_consumers.subscribe();
    async move {
        let _ = unused.await;
        let name = &name;
        let delete = |pool: Arc<Pool>| async move {
            pool.channel()
                .await?
                .exchange_delete(ExchangeDelete::new(name))
                .await
        };
        // An exchange that stays behind gets no messages, and goes with its queue.
        let _ = connections
            .on_connection(Route::SecondConnection, delete)
            .await;
        drop(open);
    }
}
