//! Consumers.

mod watch;

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use amqp_codec::{ShortStr, TooLong, basic, short};
use futures_core::Stream;

use super::delivery::OnDrop;
use super::{Canceller, Delivery};
use crate::declare::StreamOffset;
use crate::declare::builder::{FirstError, argument_setters};
use crate::declare::checked::check_finite;
use crate::driver::{
    Bounds, Call, ChannelCore, ConsumerEnd, DeliveryBatch, Gate, Overflow, Patience, View,
    Yielding, process_span,
};
use crate::error::{Error, UsageError};
use crate::proto::{ConsumerId, STREAM_OFFSET};
use crate::when::when;

/// The name of RabbitMQ's pseudo-queue for direct reply-to. Replies go straight to the channel that sent the request.
///
/// Consume from the pseudo-queue with [`Consume::direct_reply_to`]. Then publish requests on the same channel, with
/// this name as [`Message::reply_to`](crate::Message::reply_to). RabbitMQ replaces that property with a generated
/// routing key. The receiver publishes its reply to the default exchange with that key.
/// The requester and the server of the recovering client do all this for you.
pub const DIRECT_REPLY_TO: ShortStr<'static> = short!("amq.rabbitmq.reply-to");

/// The options of a consumer (basic.consume, and basic.qos for the prefetch).
///
/// An invalid value, such as a name that is too long, is reported by the call that starts the consumer.
///
/// ```
/// use amqp_client::{Consume, Overflow};
///
/// // This consumer gets messages before the queue's other consumers, as long as it settles them fast enough.
/// let first = Consume::new("orders").priority(10);
/// // A consumer without acks has no prefetch limit. Only its memory budget limits its buffered deliveries.
/// let ticks = Consume::new("ticks").no_ack().budget(1 << 20, Overflow::StallConnection);
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct Consume {
    pub(crate) method: basic::Consume<'static>,
    first_error: FirstError,
    pub(crate) prefetch: u16,
    /// The memory limit for unread deliveries, in bytes. `None` uses the connection's `Limits::undelivered_bytes`.
    budget: Option<usize>,
    overflow: Overflow,
    pub(crate) requeue_dropped: bool,
}

impl Consume {
    pub(crate) const DEFAULT_PREFETCH: u16 = 100;

    /// Creates the options for consuming from `queue`. By default the consumer uses acks and is not exclusive. An empty
    /// name refers to the queue that was last declared on the channel.
    pub fn new<'a>(queue: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        let mut first_error = FirstError::default();
        let method = basic::Consume {
            queue: first_error.name("queue", queue),
            ..Default::default()
        };
        Consume {
            method,
            first_error,
            prefetch: Consume::DEFAULT_PREFETCH,
            budget: None,
            overflow: Overflow::default(),
            requeue_dropped: false,
        }
    }

    /// Consumes the replies to requests that are published on the same channel (see [`DIRECT_REPLY_TO`]). Acks are
    /// turned off, as RabbitMQ requires.
    pub fn direct_reply_to() -> Self {
        Consume::new(DIRECT_REPLY_TO).no_ack()
    }

    /// Sets the consumer tag, which must be unique on the channel. By default the server chooses the tag.
    pub fn tag<'a>(mut self, tag: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>) -> Self {
        self.method.consumer_tag = self.first_error.name("consumer tag", tag);
        self
    }

    /// Turns acks off, so the server removes each message as soon as it is sent. Messages can be lost if the connection
    /// fails. With a stream, RabbitMQ closes the connection (540).
    pub fn no_ack(mut self) -> Self {
        self.method.no_ack = true;
        self
    }

    /// Limits the unsettled deliveries of this consumer (basic.qos). The broker sends more when some of them are acked,
    /// requeued or rejected. Default: 100. A value of 0 means no limit. Consumers without acks have no limit.
    /// A stream refuses 0 (406).
    ///
    /// The client buffers deliveries up to this limit, regardless of their size. Choose a small limit for a slow
    /// consumer of large messages. If you ack in batches, keep each batch within the limit, or the
    /// consumer [stalls without an error](crate::guide::consuming#prefetch).
    ///
    /// **On LavinMQ, the consumers of one `Channel` share the limit that was set last.** A second
    /// consumer with a limit of 0 can silently stall the first. Give each consumer its own channel,
    /// as `Client` does. See the [guide](crate::guide::brokers#other-differences-of-lavinmq).
    pub fn prefetch(mut self, deliveries: u16) -> Self {
        self.prefetch = deliveries;
        self
    }

    /// Requests exclusive access to the queue. Starting the consumer fails if the queue already has a consumer. While
    /// this consumer exists, the broker refuses other consumers.
    ///
    /// **Only classic queues do that.** Quorum queues and streams ignore the flag, and report no error. For a quorum
    /// queue, use a [single active consumer](crate::QueueDeclare::single_active_consumer). `Client::consume` logs a
    /// warning if it knows the queue to be a stream, or finds that it already has a consumer.
    ///
    /// LavinMQ refuses later consumers, but accepts an exclusive one beside earlier consumers.
    pub fn exclusive(mut self) -> Self {
        self.method.exclusive = true;
        self
    }

    /// Excludes messages that were published on the same connection. RabbitMQ ignores this flag.
    pub fn no_local(mut self) -> Self {
        self.method.no_local = true;
        self
    }

    /// Sets the priority of the consumer (RabbitMQ: `x-priority`). Lower-priority consumers get messages only while all
    /// higher-priority consumers are at their prefetch limit. The priority may be negative. Default: 0. A stream
    /// refuses a consumer with a priority (406).
    pub fn priority(self, priority: i32) -> Self {
        self.argument(short!("x-priority"), priority)
    }

    /// Sets where the consumer starts reading a stream queue (RabbitMQ: `x-stream-offset`). A consumer of a stream
    /// needs acks and a prefetch limit.
    pub fn stream_offset(mut self, offset: StreamOffset) -> Self {
        self.first_error.set_checked(
            &mut self.method.arguments,
            short!(STREAM_OFFSET),
            offset.value(),
        );
        self
    }

    argument_setters!();
    when!();

    /// Sets the budget, which is the memory limit for this consumer's unread deliveries. `overflow` sets what happens
    /// when the budget is exceeded. Memory use may briefly reach twice the budget. The defaults are
    /// [`Limits::undelivered_bytes`](crate::Limits::undelivered_bytes) and [`Overflow::StallConnection`].
    ///
    /// Deliveries within the [prefetch limit](Self::prefetch) are always buffered, even beyond the budget. The budget
    /// therefore only matters for consumers without acks or without a prefetch limit, and for a broker that ignores the
    /// prefetch limit.
    pub fn budget(mut self, bytes: usize, overflow: Overflow) -> Self {
        self.budget = Some(bytes);
        self.overflow = overflow;
        self
    }

    /// Requeues a [`Delivery`] that is dropped without being settled, for example when its task panics. By default such
    /// a delivery stays unsettled until the channel closes, and the first such drop on each channel is logged.
    ///
    /// Avoid this option if you use [`Delivery::ack_multiple`], because a delivery that is dropped before that call is
    /// requeued. On a [`TxChannel`](crate::TxChannel), the requeue waits for the next commit.
    ///
    /// A stream's messages are not requeued. A `Channel` can take any message with the header
    /// `x-stream-offset` for one, unless its connection has declared the queues with their types.
    pub fn requeue_dropped(mut self) -> Self {
        self.requeue_dropped = true;
        self
    }

    /// Returns the action to take when an unsettled delivery is dropped.
    fn on_drop(&self) -> OnDrop {
        match (self.method.no_ack, self.requeue_dropped) {
            (true, _) => OnDrop::Nothing,
            (false, true) => OnDrop::Requeue,
            (false, false) => OnDrop::Log,
        }
    }

    fn bounds(&self) -> Bounds {
        Bounds {
            // Consumers without acks have no prefetch limit.
            prefetch: (!self.method.no_ack).then_some(self.prefetch),
            budget: self.budget,
            overflow: self.overflow,
            gate: None,
        }
    }

    /// Returns the basic.consume method, or an error if the options are invalid.
    pub(crate) fn method(&self) -> Result<&basic::Consume<'static>, UsageError> {
        self.first_error.check()?;
        if self.method.queue == DIRECT_REPLY_TO && !self.method.no_ack {
            return Err(UsageError::ReplyToWithAcks);
        }
        check_finite(&self.method.arguments)?;
        Ok(&self.method)
    }
}

/// A stream of the deliveries of one consumer. The stream ends after [`cancel`](Self::cancel), or when the server
/// cancels the consumer. If the channel closes, the stream ends with an error.
///
/// Buffered deliveries are returned before the stream ends, but their acks fail if the channel has closed. Those that
/// need an ack are not returned if [`Channel::close`](crate::Channel::close) has requeued them, or if they may have
/// timed out: after the channel error 406, and after a cancel by RabbitMQ 4.3 or later. That broker ignores the ack for
/// a delivery that has timed out.
///
/// Dropping a `Consumer` cancels it in the background, and requeues its unread deliveries. Without acks, the unread
/// deliveries are lost. Deliveries that the program has already read can still be settled.
///
/// On a [`TxChannel`](crate::TxChannel), those requeues are part of the transaction. The messages go
/// back to their queue at the next commit, or when the channel closes. A rollback leaves them waiting
/// for that.
///
/// The stream passes over a message that is [too large](crate::error::MessageTooLarge), with a warning in the log and an
/// [`Event::MessageTooLarge`](crate::Event::MessageTooLarge). Such a message keeps its place in the prefetch limit. The
/// one that fills the limit is also returned as an error, because no more deliveries can arrive.
/// [`Delivery::ack_multiple`] and its like leave such a message unsettled.
///
/// Deliveries from a RabbitMQ stream queue can only be acked, because RabbitMQ before 3.13 ends the connection if such a
/// delivery is requeued or rejected.
pub struct Consumer {
    core: Arc<ChannelCore>,
    id: ConsumerId,
    tag: ShortStr<'static>,
    queue: ShortStr<'static>,
    /// Deliveries that were moved out of the connection's shared state, and that `poll_next` has not returned yet.
    taken: DeliveryBatch,
    cancelled_by_server: bool,
    on_drop: OnDrop,
    /// What the messages that were too large have left of the prefetch limit. 0 without a limit.
    prefetch_left: u16,
    yielding: Yielding,
}

impl Consumer {
    pub(super) async fn start(
        core: &Arc<ChannelCore>,
        consume: Consume,
        gate: Option<Arc<dyn Gate>>,
    ) -> Result<Self, Error> {
        let method = consume.method()?;
        let bounds = Bounds {
            gate,
            ..consume.bounds()
        };
        let send = |view: &mut View<'_>, request| view.consume(request, method, bounds.prefetch);
        let taken = DeliveryBatch::default();
        let (id, call) = core.start_consumer(send, &bounds, &taken)?;
        let mut consumer = Consumer::new(core, id, taken, &consume);
        // If the call fails or this future is dropped, `Consumer::drop` cancels the consumer on the server.
        let ok = call.reply::<basic::Consume>().await?;
        consumer.tag = ok.consumer_tag;
        Ok(consumer)
    }

    pub(super) fn start_no_wait(
        core: &Arc<ChannelCore>,
        consume: Consume,
    ) -> Result<Self, UsageError> {
        let method = consume.method()?;
        let bounds = consume.bounds();
        let send = |view: &mut View<'_>, id| view.consume_no_wait(id, method, bounds.prefetch);
        let taken = DeliveryBatch::default();
        let id = core.start_consumer_no_wait(send, &bounds, &taken)?;
        Ok(Consumer::new(core, id, taken, &consume))
    }

    fn new(
        core: &Arc<ChannelCore>,
        id: ConsumerId,
        taken: DeliveryBatch,
        consume: &Consume,
    ) -> Self {
        Consumer {
            core: core.clone(),
            id,
            tag: consume.method.consumer_tag.clone(),
            queue: consume.method.queue.clone(),
            taken,
            cancelled_by_server: false,
            on_drop: consume.on_drop(),
            prefetch_left: consume.bounds().prefetch.unwrap_or(0),
            yielding: Yielding::default(),
        }
    }

    /// The consumer tag.
    pub fn tag(&self) -> &ShortStr<'static> {
        &self.tag
    }

    /// Waits for the next delivery. Returns `None` once the stream has ended. `Consumer` also implements [`Stream`].
    ///
    /// # Errors
    /// The channel has closed, and the error is the last item of the stream. Or messages that are too large have filled
    /// the prefetch limit.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future does not lose a delivery.
    #[expect(clippy::should_implement_trait, reason = "the next item of a stream")]
    pub fn next(&mut self) -> impl Future<Output = Option<Result<Delivery, Error>>> + Send + Unpin {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx))
    }

    /// Creates a span for processing a delivery. The span follows OpenTelemetry's messaging conventions.
    pub fn process_span(&self, delivery: &Delivery) -> tracing::Span {
        process_span(delivery, &self.queue)
    }

    /// Whether the server cancelled the consumer, for example because the queue was deleted.
    pub fn is_cancelled_by_server(&self) -> bool {
        self.cancelled_by_server
    }

    /// Cancels the consumer (basic.cancel). The stream still returns the deliveries that arrive before the reply, and
    /// then ends. Does nothing if the consumer was already cancelled by either side.
    ///
    /// # Errors
    /// The channel or connection ended, or there was no reply within the RPC deadline.
    ///
    /// # Cancel safety
    /// After the first poll the consumer is cancelled even if the future is dropped.
    pub async fn cancel(&mut self) -> Result<(), Error> {
        let Some(call) = self.start_cancel()? else {
            return Ok(());
        };
        call.reply::<basic::Cancel>().await?;
        Ok(())
    }

    /// Like [`cancel`](Self::cancel), without waiting for the reply. The stream ends when the reply has arrived.
    ///
    /// basic.cancel is sent after the channel's earlier synchronous calls. The client does not set the no-wait flag,
    /// because without a reply the client would not know which delivery is the last.
    ///
    /// # Errors
    /// The channel is not open.
    pub fn cancel_no_wait(&mut self) -> Result<(), UsageError> {
        // Dropping the `Call` does not stop basic.cancel from being sent.
        self.start_cancel().map(drop)
    }

    /// Returns a handle with which another task can cancel the consumer. As after
    /// [`cancel_no_wait`](Self::cancel_no_wait), the stream returns the deliveries that arrive
    /// before the broker's reply, and then ends.
    pub fn canceller(&self) -> Canceller {
        let core: Weak<ChannelCore> = Arc::downgrade(&self.core);
        let (id, tag) = (self.id, self.tag.clone());
        Canceller::new(move || {
            if let Some(core) = core.upgrade() {
                core.cancel_once(id, tag.clone());
            }
        })
    }

    /// Starts the basic.cancel call. Returns `None` if the consumer was already cancelled.
    fn start_cancel(&self) -> Result<Option<Call>, UsageError> {
        self.core.cancel_consumer(self.id, self.tag.clone())
    }

    /// Returns the next delivery, or why none will come. Only one task may call this at a time.
    #[inline(always)]
    pub(crate) fn poll_delivery(
        &self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Delivery, ConsumerEnd>> {
        let next = match self.taken.pop() {
            Some(next) => next,
            None => std::task::ready!(self.core.poll_deliveries(self.id, cx))?,
        };
        Poll::Ready(Ok(Delivery::new(self.core.clone(), next, self.on_drop)))
    }

    /// Call this before [`poll_delivery`](Self::poll_delivery).
    #[inline(always)]
    pub(crate) fn poll_yield(&self, cx: &Context<'_>) -> Poll<()> {
        self.yielding
            .poll(cx, Patience::Reading, || Some(self.core.shared()))
    }

    /// For work on a delivery that runs in a task of its own. Many such tasks can end their yields
    /// together, so each checks again.
    #[inline]
    pub(crate) fn poll_yield_with(&self, yielding: &Yielding, cx: &Context<'_>) -> Poll<()> {
        let poll = || yielding.poll(cx, Patience::Reading, || Some(self.core.shared()));
        std::task::ready!(poll());
        poll()
    }

    /// Reports a message that is too large. An error would make most programs end the consumer,
    /// which costs the prefetched messages a delivery attempt, so there is one only if none are left.
    #[cold]
    fn pass_over(&mut self, mut delivery: Delivery, cx: &Context<'_>) -> Poll<Error> {
        delivery.disarm();
        self.core.report_too_large(delivery.to_too_large());
        let fills_the_limit: bool = self.prefetch_left == 1;
        self.prefetch_left = self.prefetch_left.saturating_sub(1);
        if fills_the_limit {
            return Poll::Ready(delivery.to_too_large().into());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Stream for Consumer {
    type Item = Result<Delivery, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        std::task::ready!(self.poll_yield(cx));
        Poll::Ready(match std::task::ready!(self.poll_delivery(cx)) {
            Ok(delivery) if delivery.is_too_large() => {
                Some(Err(std::task::ready!(self.pass_over(delivery, cx))))
            }
            Ok(delivery) => Some(Ok(delivery)),
            Err(ConsumerEnd::Cancelled) => None,
            Err(ConsumerEnd::CancelledByServer) => {
                self.cancelled_by_server = true;
                None
            }
            Err(ConsumerEnd::ChannelClosed(closed)) => {
                self.core.forget_consumer(self.id);
                Some(Err(closed.into()))
            }
        })
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.core.drop_consumer(self.id);
    }
}

impl std::fmt::Debug for Consumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consumer")
            .field("queue", &self.queue)
            .field("tag", &self.tag)
            .finish_non_exhaustive()
    }
}
