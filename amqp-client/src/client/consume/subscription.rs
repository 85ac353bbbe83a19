//! Consuming with automatic recovery.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use amqp_codec::ShortStr;
use futures_core::Stream;
use tokio::time::timeout;

use super::client_context::ClientContext;
use super::delivery::Delivery;
use super::handlers::Handlers;
use super::reader::{Item, Reader};
use super::shared_state::SharedState;
use super::state::{Cause, Event, PrefetchEvent, SubscriptionState, Trigger, WhoAcks};
use super::task::start;
use crate::api::{Canceller, Consume};
use crate::boxed::SyncBoxed;
use crate::client::session::connections::Handle;
use crate::error::{Error, OneLine};

/// A stream of deliveries that continues after a reconnect, a cancel by the server, or an error on its channel. It
/// always consumes with the same tag and arguments, and keeps its prefetch limit until you
/// [change](Self::set_prefetch) it. It prefetches less only to [protect messages](crate::guide::losses).
///
/// A delivery that the broker has taken back is not handed out. On a stream, the subscription resumes with the messages
/// that the application has not acked. The [guide](crate::guide::consuming) describes each type of queue.
///
/// With [`no_ack`](Consume::no_ack), the broker never redelivers a message, so a lost connection loses those that are
/// on their way. The subscription resumes when the application has read those that have arrived. If the client itself
/// discards messages, it reports [`MessagesLost`](crate::client::ClientEvent::MessagesLost).
///
/// The subscription ends when the client closes, or when the broker has refused the consumer for
/// [too long](crate::client::ClientOptions::give_up_consuming). [`error`](Self::error) returns the reason.
///
/// After the subscription is dropped, the client [waits](crate::guide::consuming#how-a-consumer-ends)
/// for the deliveries that the application holds, usually for up to a second. Then it cancels the
/// consumer, and requeues the unread deliveries. The held ones can still be settled after that.
/// Before RabbitMQ 4.3 the requeue counts against their delivery limit, so do not drop a
/// subscription to [pause](crate::guide::consuming#pausing).
///
/// # A long pause
/// While you pause, the prefetched messages stay unacked. If the pause may outlast the broker's
/// consumer timeout, end the subscription in these steps, so that few unread messages can
/// [count as failed](crate::guide::consuming#quorum-queues):
///
/// 1. Call [`set_prefetch`](Self::set_prefetch) with a limit of 1.
/// 2. Handle the messages that have already arrived.
/// 3. Drop the subscription.
///
/// # Where a stream continues
/// In these cases, a subscription can repeat or skip messages of a stream, or resume late:
///
/// | Case | Where the subscription continues |
/// |---|---|
/// | It was interrupted before its first delivery. | At its original offset or time. `Next` can bring a few seconds of older messages, and `Last` becomes `First`. If the client's wall clock has jumped forward meanwhile, `Next` or an interval reaches that much further back on RabbitMQ, so older messages arrive again. |
/// | Retention has removed unread messages. | At the oldest message, with the event `MessagesLost`. |
/// | The stream was deleted and declared again. | At the beginning, with the event `StreamReplaced`. |
/// | After a partition, RabbitMQ has [delivered messages that the stream has replaced](crate::guide::clusters#a-stream-after-a-partition). | At the next offset, so it misses their replacements. If it is interrupted while such a message is unacked, or is its last delivery, it starts at the beginning with `StreamReplaced`. |
/// | A replica lags behind. | When the replica has caught up. Until then, health is not ready. |
///
/// # Messages that are too large
/// To get past a message that is [too large](crate::guide::losses#messages-that-are-too-large),
/// the subscription replaces its consumer, and keeps the old channel open. It keeps up to 64 such
/// channels, and at most a quarter of `channel_max`. It cannot do that for a single active
/// consumer, or for an exclusive one whose queue may be auto-delete.
///
/// # Messages that have failed repeatedly
/// While messages
/// [near their delivery limit](crate::guide::losses#messages-near-their-delivery-limit) are at the
/// head of a quorum queue, the subscription prefetches less. That limit doubles whenever you hold
/// all its deliveries and ask for more, so a loop that collects a batch never waits for it in vain.
/// Your own prefetch returns with the first message that is not a redelivery.
///
/// The client judges each message by its header `x-delivery-count`. The
/// [counts at which it acts](crate::guide::losses#a-message-that-crashes-the-process) are lower
/// with a lower limit. The rules are the same for `consume_tx` and for workers:
///
/// - A [single active consumer](crate::guide::consuming#how-a-consumer-ends) would lose its turn at
///   a change of the prefetch, so there the client waits until half of the limit. If your topology
///   does not say whether the queue has one, the client asks the broker.
/// - Before RabbitMQ 4.3, a requeue counts as a failed delivery too, so the client waits for a
///   count of 6. If your topology has a limit from 3 to 19, a consumer therefore *starts* with a
///   prefetch of 1, which rises when you read a message that has never failed. `run_batches` starts
///   like that on every quorum queue of your topology. Until you have settled that first message,
///   the broker can deliver one more than your prefetch limit.
/// - At the last delivery, the client requeues the other unread messages, or saves those that a
///   requeue would drop. It neither parks nor saves if your topology gives the queue a dead-letter
///   exchange. A worker with `dead_letter_failures` parks nothing.
/// - Once your program has requeued a message in a way that counts, its subscription no longer
///   takes counts for a sign of crashes.
///
/// # Without a prefetch limit
/// If a subscription with acks [stalls its
/// connection](crate::guide::losses#a-slow-consumer-without-a-prefetch-limit) while other work
/// needs it, the client gives it a limit, and requeues what it cannot buffer. The limit usually
/// begins at 100, and doubles whenever you hold all its deliveries and ask for more. The stall can
/// go on in these cases, so set a limit yourself:
///
/// - The queue has a single active consumer.
/// - The consumer is exclusive, and the topology does not rule out that its queue is auto-delete.
/// - The broker is not RabbitMQ 4.3 or later, and the topology does not declare the queue as
///   classic.
///
/// After the first stall, publishers move to a second connection. Their messages in flight can then
/// change places, arrive twice or time out.
/// [`separate_connections`](crate::ClientOptions::separate_connections) avoids that.
pub struct Subscription {
    _handle: Arc<Handle>,
    reader: Reader,
}

impl Subscription {
    /// Starts the consumer.
    ///
    /// # Errors
    /// Fails if the broker refuses the consumer, if the client is closed, or if the client does not connect in time.
    pub(in crate::client) async fn start(
        handle: Arc<Handle>,
        client: Arc<ClientContext>,
        consume: Consume,
    ) -> Result<Self, Error> {
        Subscription::start_with(handle, client, consume, WhoAcks::Plain, None).await
    }

    pub(in crate::client) fn start_with(
        handle: Arc<Handle>,
        client: Arc<ClientContext>,
        consume: Consume,
        acks: WhoAcks,
        handlers: Option<Arc<Handlers>>,
    ) -> SyncBoxed<'static, Result<Self, Error>> {
        Box::pin(async move {
            let consume = match consume.method.consumer_tag.is_empty() {
                // The client chooses the tag, so that later consumers of this subscription can use the same tag.
                true => consume.tag(client.ids.next()),
                false => consume,
            };
            // Registers the subscription first. Otherwise, dropping another subscription to the same auto-delete queue
            // could remove the queue from the topology that the client restores.
            client.connections.note_consumer();
            let label = client.label(&consume.method.queue);
            let shared = SharedState::new(consume, acks, handlers, label);
            client.subscriptions.add(&shared);
            let subscription = Subscription {
                _handle: handle.clone(),
                reader: Reader { client, shared },
            };
            let Reader { client, shared } = &subscription.reader;
            start::start(handle, client, shared).await?;
            Ok(subscription)
        })
    }

    /// The consumer tag.
    pub fn tag(&self) -> &ShortStr<'static> {
        &self.reader.shared.consume.method.consumer_tag
    }

    /// Returns a handle with which another task can end the subscription, with the same effect as
    /// dropping it. The stream ends at once, but the client usually waits for the deliveries that
    /// you hold before it cancels the consumer. Then unread deliveries are requeued, or with
    /// [`no_ack`](Consume::no_ack) they are [lost](crate::client::ClientEvent::MessagesLost).
    pub fn canceller(&self) -> Canceller {
        let client: Weak<ClientContext> = Arc::downgrade(&self.reader.client);
        let shared: Weak<SharedState> = Arc::downgrade(&self.reader.shared);
        Canceller::new(move || {
            if let (Some(client), Some(shared)) = (client.upgrade(), shared.upgrade()) {
                cancel(&client, &shared);
            }
        })
    }

    /// Changes the [prefetch limit](Consume::prefetch), in the background and for all later connections. 0 means no
    /// limit, or 65,535 on a stream. The call does nothing for a consumer without acks.
    ///
    /// RabbitMQ cannot change the limit of a consumer, so the client replaces the consumer. No message is lost or
    /// repeated: those that have arrived come first, and can be settled as before. The new limit applies to them at
    /// once: you get no delivery while you hold that many. A further change waits until you have read them. The
    /// [guide](crate::guide::symptoms#messages-change-places-after-a-change-of-the-prefetch) says what
    /// a change does to the order.
    ///
    /// A change can double the time that deliveries wait in the client, which counts towards the
    /// consumer timeout. A single active consumer loses its turn if another is waiting, and
    /// deliveries that you have dropped go back to the queue. Before RabbitMQ 4.3, a quorum queue
    /// counts the messages that it was just sending as failed. On a stream, the change waits for
    /// the first delivery.
    ///
    /// # Errors
    /// The consumer is [exclusive](Consume::exclusive), and the client's topology does not rule out that the queue is
    /// auto-delete. The broker would delete such a queue between the two consumers. A passive topology rules that out
    /// only for a quorum queue or a stream.
    pub fn set_prefetch(&self, deliveries: u16) -> Result<(), Error> {
        let Reader { client, shared } = &self.reader;
        if shared.consume.method.no_ack {
            return Ok(());
        }
        if !client.can_replace(shared) {
            return Err(Error::other(
                "the prefetch of an exclusive consumer can change only if the client's topology declares its \
                 queue, and that is not auto-delete",
            ));
        }
        shared.handle(PrefetchEvent::Requested(deliveries));
        Ok(())
    }

    /// Waits for the next delivery. Returns `None` once the subscription has ended.
    ///
    /// `Subscription` also implements [`Stream`], which yields the same deliveries.
    ///
    /// # Cancel safety
    /// Safe: no item is lost.
    #[expect(
        clippy::should_implement_trait,
        reason = "this method mirrors `StreamExt::next`, not `Iterator::next`"
    )]
    pub fn next(&mut self) -> impl Future<Output = Option<Delivery>> + Send + Unpin {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx))
    }

    /// Waits for the next delivery or interruption. Returns `None` once the subscription has ended. Use this method if
    /// the program keeps state between deliveries.
    ///
    /// # Cancel safety
    /// Safe: no item is lost.
    pub fn next_item(&mut self) -> impl Future<Output = Option<Item>> + Send + Unpin {
        std::future::poll_fn(|cx| self.reader.poll_item(cx))
    }

    /// Returns the error that ended the subscription. Returns `None` if the subscription is still running, or if it
    /// ended because the application cancelled it or closed the client.
    pub fn error(&self) -> Option<Arc<Error>> {
        let Reader { client, shared } = &self.reader;
        let abandoned = || client.connections.check_runtime().err().map(Arc::new);
        shared.error().or_else(abandoned)
    }

    /// Ends the subscription gracefully: the consumer stays while `settling` settles the held deliveries. Returns when
    /// the channel has closed or at the close deadline, with the error that had ended the subscription, if any.
    pub(in crate::client) async fn stop(
        &self,
        settling: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        self.reader.shared.stop();
        settling.await;
        self.wait_for_end().await
    }

    fn wait_for_end(&self) -> SyncBoxed<'_, Result<(), Error>> {
        Box::pin(async move {
            let Reader { client, shared } = &self.reader;
            let finished = shared.wait_for(SubscriptionState::has_ended);
            let deadline: Duration = client.options.close_deadline();
            if timeout(deadline, finished).await.is_err() {
                // The consumer ends in the background.
                shared.handle(Event::StopOverdue);
                tracing::warn!(
                    queue = %OneLine(shared.queue()),
                    "the consumer has not ended in time, so acked messages may be redelivered"
                );
            }
            match shared.take_error() {
                // The application never saw this `Arc`, so `try_unwrap` is expected to succeed.
                Some(error) => Err(Arc::try_unwrap(error).unwrap_or_else(Error::other)),
                None => client.connections.check_runtime(),
            }
        })
    }

    /// Ends the subscription with an error.
    pub(in crate::client) fn fail(&self, error: Error) {
        self.reader.shared.fail(error);
    }

    /// The deliveries for another task. They end when the subscription is dropped.
    pub(in crate::client) fn reader(&self) -> Reader {
        self.reader.clone()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        cancel(&self.reader.client, &self.reader.shared);
    }
}

fn cancel(client: &ClientContext, shared: &Arc<SharedState>) {
    // The stop comes last, because whoever sees it may declare the queue and subscribe again.
    if client.subscriptions.note_drop(shared) {
        client.topology.forget_if_auto_delete(shared.queue());
    }
    shared.handle(Trigger::Stop(Cause::Dropped));
}

impl Stream for Subscription {
    type Item = Delivery;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Delivery>> {
        self.reader.poll_next(cx)
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("queue", self.reader.shared.queue())
            .field("tag", self.tag())
            .finish_non_exhaustive()
    }
}
