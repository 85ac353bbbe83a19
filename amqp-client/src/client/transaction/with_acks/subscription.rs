//! A subscription that hands out deliveries for transactions.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use super::delivery::TxDelivery;
use super::memory::Memory;
use crate::api::{Canceller, Consume};
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::state::WhoAcks;
use crate::client::consume::subscription::Subscription;
use crate::client::publish::publisher::Publisher;
use crate::client::session::connections::Handle;
use crate::client::topology::facts::Fact;
use crate::error::Error;

const NO_STREAM: &str =
    "a stream cannot be consumed in transactions, because an ack does not remove its message";
const NEEDS_ACKS: &str =
    "a consumer with no_ack cannot use transactions, because it has no ack to commit";

/// A subscription whose acks commit together with publishes. Returned by
/// [`Client::consume_tx`](crate::Client::consume_tx). The [guide](crate::guide::consuming#transactions) has an example.
///
/// It continues after a reconnect, and ends, as a [`Subscription`] does. The deliveries that you hold when it is dropped
/// can still be committed.
///
/// A refused publish closes the channel, which counts against the delivery limit of each prefetched
/// message. After the first refusal, the subscription therefore tries out such publishes on another
/// channel, at the cost of a round trip each. To try out the size and properties of a message, it
/// needs the write permission on the default exchange. A delivery that fails this check stays in
/// the client, and its consumer timeout keeps running.
pub struct TxSubscription {
    subscription: Subscription,
    publisher: Publisher,
    memory: Memory,
}

impl TxSubscription {
    pub(in crate::client) async fn start(
        handle: Arc<Handle>,
        consuming: Arc<ClientContext>,
        publisher: Publisher,
        consume: Consume,
    ) -> Result<Self, Error> {
        if consume.method.no_ack {
            return Err(Error::other(NEEDS_ACKS));
        }
        if publisher.client.topology.states_stream(&consume) == Fact::Yes {
            return Err(Error::other(NO_STREAM));
        }
        let subscription =
            Subscription::start_with(handle, consuming, consume, WhoAcks::InTransactions, None)
                .await?;
        Ok(TxSubscription {
            subscription,
            publisher,
            memory: Memory::new(),
        })
    }

    /// Waits for the next delivery. Returns `None` once the subscription has ended.
    ///
    /// `TxSubscription` also implements [`Stream`], which yields the same deliveries.
    ///
    /// # Cancel safety
    /// Safe: no delivery is lost.
    #[expect(
        clippy::should_implement_trait,
        reason = "this method mirrors `StreamExt::next`, not `Iterator::next`"
    )]
    pub fn next(&mut self) -> impl Future<Output = Option<TxDelivery>> + Send + Unpin {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx))
    }

    /// Returns a handle with which another task can end the subscription, as
    /// [`Subscription::canceller`] does.
    pub fn canceller(&self) -> Canceller {
        self.subscription.canceller()
    }

    /// Returns the error that ended the subscription, as [`Subscription::error`] does. The subscription also ends with an
    /// error if a delivery shows that its queue is a stream.
    pub fn error(&self) -> Option<Arc<Error>> {
        self.subscription.error()
    }
}

impl Stream for TxSubscription {
    type Item = TxDelivery;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<TxDelivery>> {
        let Some(delivery) = ready!(Pin::new(&mut self.subscription).poll_next(cx)) else {
            return Poll::Ready(None);
        };
        let this = &mut *self;
        let delivery = TxDelivery::new(delivery, &this.publisher, &mut this.memory);
        if delivery.is_none() {
            self.subscription.fail(Error::other(NO_STREAM));
        }
        Poll::Ready(delivery)
    }
}

impl fmt::Debug for TxSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_tuple("TxSubscription").field(&self.subscription)).finish()
    }
}
