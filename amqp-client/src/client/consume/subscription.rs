//! Consuming with automatic recovery.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use amqp_codec::ShortStr;
use bytes::Bytes;
use futures_core::Stream;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::{self, Connection, Consume, Consumer, StreamOffset};
use crate::client::event::ClientEvent;
use crate::client::session::backoff::Backoff;
use crate::client::session::shared::{Handle, Session, Shared, SubscriptionRecord};
use crate::driver::{process_span, settle_span};
use crate::error::{CloseCause, Closed, Error, ErrorKind, UsageError};
use crate::proto::{self, STREAM_OFFSET};

/// A stream of deliveries that continues after a reconnect, a cancel by the server, or an error on its channel. It
/// always consumes with the same tag, arguments and prefetch limit.
///
/// On a stream queue, a consumer with a [`stream_offset`](Consume::stream_offset) resumes at the first unsettled
/// message. If the consumer has no offset, or has had no delivery yet, it may miss the messages that are published
/// during the interruption.
///
/// With [`no_ack`](Consume::no_ack), the broker never redelivers a message. A lost connection can therefore lose
/// messages, including messages that the client has received but the application has not read.
///
/// The subscription ends when the client closes, or when the broker has refused the consumer for
/// [too long](crate::client::ClientOptions::give_up_consuming). [`error`](Self::error) returns the reason.
///
/// Dropping the subscription cancels the consumer, and requeues the deliveries that the application has not read.
pub struct Subscription {
    entry: Entry,
    feed: Arc<Feed>,
    current: Option<NumberedConsumer>,
    /// Tells the background task which consumer has ended.
    lost: watch::Sender<Option<u64>>,
}

/// An item of [`Subscription::next_item`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Item {
    /// A message.
    Delivery(Delivery),
    /// The subscription was interrupted, and resumes after this item. The broker redelivers all unsettled messages,
    /// possibly to other consumers and in a different order.
    Interrupted(Interruption),
}

/// Why a subscription was interrupted.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Interruption {
    /// The connection ended.
    Connection(Arc<Closed>),
    /// The broker closed the channel, for example because an ack took too long.
    Channel(Arc<Closed>),
    /// The broker cancelled the consumer, for example because the queue was deleted or moved.
    Cancelled,
}

/// The state that the subscription shares with its background task.
struct Feed {
    consume: Consume,
    slot: Mutex<Slot>,
    /// The position in a stream queue. `None` if the consumer has no `x-stream-offset`.
    position: Option<Mutex<Position>>,
}

/// The position at which to resume in a stream queue. The client tracks the position because a stream queue does not
/// redeliver unsettled messages.
#[derive(Default)]
struct Position {
    /// The offsets that the application has not settled.
    unsettled: BTreeSet<u64>,
    /// The offset after the last delivery.
    next: Option<u64>,
}

impl Position {
    fn first(&self) -> Option<u64> {
        self.unsettled.first().copied().or(self.next)
    }
}

/// The place where the background task leaves new consumers, interruptions and errors for the subscription to take.
#[derive(Default)]
struct Slot {
    /// A new consumer that the subscription has not switched to yet.
    next: Option<NumberedConsumer>,
    interrupted: Option<Interruption>,
    ended: bool,
    error: Option<Arc<Error>>,
    waker: Option<Waker>,
}

/// A consumer and its sequence number. A subscription numbers its successive consumers from 0.
struct NumberedConsumer(u64, Consumer);

impl Feed {
    fn new(consume: Consume) -> Self {
        let arguments = &consume.method.arguments;
        let is_stream = arguments.get(STREAM_OFFSET).is_some();
        Feed {
            consume,
            slot: Mutex::default(),
            position: is_stream.then(Mutex::default),
        }
    }

    /// Returns the options for the next consumer.
    fn next_consume(&self) -> Consume {
        let consume = self.consume.clone();
        let position = self.position.as_ref();
        match position.and_then(|position| position.lock().first()) {
            Some(offset) => consume.stream_offset(StreamOffset::Offset(offset)),
            None => consume,
        }
    }

    /// Whether the next consumer receives the messages that the application has not read. The broker redelivers unacked
    /// messages, and a stream is read again from its position.
    fn unread_messages_arrive_again(&self) -> bool {
        let position = self.position.as_ref();
        !self.consume.method.no_ack
            || position.is_some_and(|position| position.lock().first().is_some())
    }

    /// Rewinds the position to the first unsettled offset. Called when the subscription switches to a new consumer.
    fn rewind(&self) {
        if let Some(position) = &self.position {
            let mut position = position.lock();
            position.next = position.first();
            position.unsettled.clear();
        }
    }

    /// Advances the stream position past the message, and returns the offset of the message. Returns `None` if no
    /// offset is tracked for the message.
    fn deliver(&self, message: &proto::Delivery) -> Option<u64> {
        let position = self.position.as_ref()?;
        let offset = message.header(STREAM_OFFSET)?.as_i64()?;
        let offset = u64::try_from(offset).ok()?;
        let mut position = position.lock();
        position.next = Some(offset + 1);
        if !self.consume.method.no_ack {
            position.unsettled.insert(offset);
        }
        Some(offset)
    }

    fn settled(&self, offset: Option<u64>) {
        if let (Some(position), Some(offset)) = (&self.position, offset) {
            position.lock().unsettled.remove(&offset);
        }
    }

    /// Applies `change` to the slot and wakes the subscription. The value that `change` returns is dropped after the
    /// slot is unlocked.
    fn change<T>(&self, change: impl FnOnce(&mut Slot) -> T) {
        let (old, waker) = {
            let mut slot = self.slot.lock();
            (change(&mut slot), slot.waker.take())
        };
        drop(old);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Ends the subscription. Only the first call sets the error. Also drops the consumer in `Slot::next`, which
    /// cancels it. Otherwise the consumer would live until the last delivery is dropped, because each delivery keeps
    /// the `Feed` alive.
    fn end(&self, error: Option<Arc<Error>>) {
        self.change(|slot| {
            if !std::mem::replace(&mut slot.ended, true) {
                slot.error = error;
            }
            slot.next.take()
        });
    }
}

/// Keeps a subscription in `Shared::subscriptions` until dropped. Created before the first consumer starts.
struct Entry {
    client: Arc<Handle>,
    subscribed: Arc<SubscriptionRecord>,
}

impl Entry {
    fn new(client: Arc<Handle>, queue: ShortStr<'static>) -> Self {
        let subscribed = Arc::new(SubscriptionRecord {
            queue,
            last_tried_session: watch::Sender::new(u64::MAX),
            consumes: AtomicBool::new(true),
            consumer: Mutex::default(),
            was_used: AtomicBool::new(false),
        });
        client.subscriptions.lock().push(subscribed.clone());
        Entry { client, subscribed }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let SubscriptionRecord {
            queue, was_used, ..
        } = &*self.subscribed;
        let was_used = was_used.load(Ordering::Relaxed);
        let is_last = {
            let mut subscriptions = self.client.subscriptions.lock();
            subscriptions.retain(|other| !Arc::ptr_eq(other, &self.subscribed));
            let others = subscriptions.iter().filter(|other| other.queue == *queue);
            let others =
                others.inspect(|other| _ = other.was_used.fetch_or(was_used, Ordering::Relaxed));
            others.count() == 0
        };
        if is_last && was_used {
            self.client.declared.forget_if_auto_delete(queue);
        }
    }
}

impl Subscription {
    /// Starts the consumer.
    ///
    /// # Errors
    /// Fails if the broker refuses the consumer, if the client is closed, or if the client does not connect in time.
    pub(in crate::client) async fn start(
        client: Arc<Handle>,
        consume: Consume,
    ) -> Result<Self, Error> {
        let consume = match consume.method.consumer_tag.is_empty() {
            // The client chooses the tag, so that later consumers of this subscription can use the same tag.
            true => consume.tag(client.ids.next()),
            false => consume,
        };
        // Registers the subscription first. Otherwise, dropping another subscription to the same auto-delete queue
        // could remove the queue from the topology that the client restores.
        let entry = Entry::new(client, consume.method.queue.clone());
        let Entry { client, subscribed } = &entry;
        let wanted = &consume;
        let attempt = move |connection: Connection| async move {
            let consumer = start_consumer(client, wanted, &connection).await?;
            Ok((connection, consumer))
        };
        let (connection, consumer) = client.on_connection(attempt).await?;
        *subscribed.consumer.lock() = Some(consumer.id());
        subscribed.was_used.store(true, Ordering::Relaxed);
        subscribed.last_tried_session.send_replace(0);
        let feed = Arc::new(Feed::new(consume));
        let (lost, lost_rx) = watch::channel(None);
        let task = RestartTask {
            shared: client.0.clone(),
            feed: feed.clone(),
            subscribed: subscribed.clone(),
            lost: lost_rx,
        };
        tokio::spawn(task.run(connection));
        Ok(Subscription {
            entry,
            feed,
            current: Some(NumberedConsumer(0, consumer)),
            lost,
        })
    }

    /// The consumer tag.
    pub fn tag(&self) -> &ShortStr<'static> {
        &self.feed.consume.method.consumer_tag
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
        std::future::poll_fn(|cx| self.poll_item(cx))
    }

    /// Returns the error that ended the subscription. Returns `None` if the subscription is still running, or if it
    /// ended because the client was closed.
    pub fn error(&self) -> Option<Arc<Error>> {
        self.feed.slot.lock().error.clone()
    }

    /// Drops the subscription, and returns the error that ended it.
    pub(in crate::client) fn into_error(self) -> Option<Error> {
        let error = self.feed.slot.lock().error.take()?;
        // The application never saw this `Arc`, so `try_unwrap` is expected to succeed.
        Some(Arc::try_unwrap(error).unwrap_or_else(Error::other))
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        if let Some(item) = self.check_slot(cx) {
            return Poll::Ready(item);
        }
        let Some(NumberedConsumer(number, consumer)) = &mut self.current else {
            return Poll::Pending;
        };
        let number = *number;
        let interruption = match std::task::ready!(Pin::new(consumer).poll_next(cx)) {
            Some(Ok(message)) => {
                return Poll::Ready(Some(Item::Delivery(self.wrap_delivery(message))));
            }
            None => Interruption::Cancelled,
            Some(Err(error)) => match error.closed() {
                Some(closed) if !matches!(closed.cause, Some(CloseCause::Connection(_))) => {
                    Interruption::Channel(Arc::new(closed.clone()))
                }
                Some(_) | None => {
                    self.current = None;
                    // The background task also notices the end of the connection, and then wakes this task.
                    return self.poll_item(cx);
                }
            },
        };
        self.current = None;
        self.lost.send_replace(Some(number));
        Poll::Ready(Some(Item::Interrupted(interruption)))
    }

    /// Returns `Some(Some(_))` if the background task has reported an interruption, and `Some(None)` if the
    /// subscription has ended. Otherwise switches to the next consumer if needed, stores the waker and returns `None`.
    fn check_slot(&mut self, cx: &Context<'_>) -> Option<Option<Item>> {
        let mut slot = self.feed.slot.lock();
        if slot.ended {
            drop(slot);
            self.current = None;
            return Some(None);
        }
        if let Some(interruption) = slot.interrupted.take() {
            drop(slot);
            // If the buffered messages will not arrive again, the old consumer is kept until its buffer is empty.
            if self.feed.unread_messages_arrive_again() {
                self.current = None;
            }
            return Some(Some(Item::Interrupted(interruption)));
        }
        if self.current.is_none() {
            self.current = slot.next.take();
            if self.current.is_some() {
                self.feed.rewind();
            }
        }
        let has_same_waker = slot
            .waker
            .as_ref()
            .is_some_and(|waker| waker.will_wake(cx.waker()));
        if !has_same_waker {
            let old = slot.waker.replace(cx.waker().clone());
            drop(slot);
            drop(old);
        }
        None
    }

    fn wrap_delivery(&self, message: api::Delivery) -> Delivery {
        let needs_ack = !self.feed.consume.method.no_ack;
        let client = &self.entry.client.0;
        client.recorder.deliver(message.redelivered(), needs_ack);
        Delivery {
            offset: self.feed.deliver(&message),
            message,
            tracker: HoldTracker {
                client: client.clone(),
                since: Instant::now(),
                unsettled_deliveries: Mutex::new(
                    needs_ack.then(|| client.unsettled_deliveries.subscribe()),
                ),
            },
            feed: self.feed.clone(),
        }
    }
}

impl Stream for Subscription {
    type Item = Delivery;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Delivery>> {
        let this = self.get_mut();
        loop {
            match std::task::ready!(this.poll_item(cx)) {
                Some(Item::Delivery(delivery)) => return Poll::Ready(Some(delivery)),
                Some(Item::Interrupted(_)) => {}
                None => return Poll::Ready(None),
            }
        }
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("queue", &self.entry.subscribed.queue)
            .field("tag", self.tag())
            .finish_non_exhaustive()
    }
}

/// Starts a consumer on a new channel.
async fn start_consumer(
    shared: &Shared,
    consume: &Consume,
    connection: &Connection,
) -> Result<Consumer, Error> {
    let mut consume = consume.clone();
    consume.method.queue = shared.declared.name(&consume.method.queue)?;
    connection.open_channel().await?.consume(consume).await
}

/// The background task of a subscription, which starts new consumers.
struct RestartTask {
    shared: Arc<Shared>,
    feed: Arc<Feed>,
    subscribed: Arc<SubscriptionRecord>,
    /// The sequence number of the last consumer that ended while its connection was open. Receiving fails after the
    /// subscription was dropped.
    lost: watch::Receiver<Option<u64>>,
}

/// Ends the subscription even if the runtime drops the task before `run` returns.
impl Drop for RestartTask {
    fn drop(&mut self) {
        self.feed.end(None);
        self.subscribed.last_tried_session.send_replace(u64::MAX);
    }
}

impl RestartTask {
    async fn run(self, connection: Connection) {
        let mut dropped = self.lost.clone();
        let error = tokio::select! {
            _ = dropped.wait_for(|_| false) => None,
            () = self.shared.stopped_consuming() => None,
            error = self.keep_consuming(connection) => Some(Arc::new(error)),
        };
        self.feed.end(error);
    }

    /// Starts a new consumer whenever the current consumer ends. Returns an error once the broker has refused new
    /// consumers for too long.
    async fn keep_consuming(&self, mut connection: Connection) -> Error {
        let mut lost = self.lost.clone();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
        for number in 0.. {
            let started = Instant::now();
            tokio::select! {
                closed = connection.closed() => self.feed.change(|slot| {
                    slot.interrupted = Some(Interruption::Connection(closed));
                    // A consumer that still waits in the slot belongs to the closed connection.
                    slot.next.take()
                }),
                // `wait_for` fails only if the subscription was dropped, in which case `run` ends this task.
                _ = lost.wait_for(|lost| *lost == Some(number)) => {}
            }
            // Only a long-lived consumer resets the backoff. Each restart redelivers messages,
            // so fast restarts would soon reach the delivery limit of a quorum queue.
            if started.elapsed() > backoff.longest() {
                backoff.reset();
            }
            self.subscribed.consumes.store(false, Ordering::Relaxed);
            let consumer;
            (connection, consumer) = match self.consume_again(connection, &mut backoff).await {
                Ok(started) => started,
                Err(error) => return error,
            };
            *self.subscribed.consumer.lock() = Some(consumer.id());
            self.subscribed.consumes.store(true, Ordering::Relaxed);
            let next = NumberedConsumer(number + 1, consumer);
            self.feed.change(|slot| slot.next.replace(next));
        }
        crate::client::session::shared::client_closed()
    }

    /// Tries to start a consumer until an attempt succeeds or the broker has refused for too long. Waits for the
    /// backoff delay before each attempt, unless the connection has ended.
    async fn consume_again(
        &self,
        mut connection: Connection,
        backoff: &mut Backoff,
    ) -> Result<(Connection, Consumer), Error> {
        let mut sessions = self.shared.session.subscribe();
        let give_up_after = self.shared.options.give_up_consuming_after();
        let mut refused_since = None;
        loop {
            tokio::select! {
                () = tokio::time::sleep(backoff.next()) => {}
                _ = connection.closed() => backoff.reset(),
            }
            let number;
            Session { connection, number } = wait_for_session(&mut sessions).await;
            let consume = self.feed.next_consume();
            let started = start_consumer(&self.shared, &consume, &connection).await;
            self.subscribed.last_tried_session.send_replace(number);
            let error = match started {
                Ok(consumer) => return Ok((connection, consumer)),
                Err(error) => error,
            };
            if !connection.is_open() {
                refused_since = None;
                continue;
            }
            // A timeout does not count as a refusal, because the broker does not reply while it blocks a connection.
            // A missing queue does count. If the client has not yet restored a server-named queue, the error is
            // `ErrorKind::Other`.
            if !matches!(error.kind(), ErrorKind::ChannelClosed | ErrorKind::Other) {
                refused_since = None;
            } else if refused_since.get_or_insert_with(Instant::now).elapsed() >= give_up_after {
                return Err(error);
            }
            let queue = &self.subscribed.queue;
            self.shared.declared.repair_if_missing(queue, &error);
            self.shared.options.report(ClientEvent::NotConsuming {
                queue: queue.clone(),
                error: Arc::new(error),
            });
        }
    }
}

/// Waits for an open connection whose topology is restored. A `Session` is such a connection and its sequence number.
async fn wait_for_session(sessions: &mut watch::Receiver<Option<Session>>) -> Session {
    let is_open = |session: &Option<Session>| {
        (session.as_ref()).is_some_and(|session| session.connection.is_open())
    };
    let session = sessions
        .wait_for(is_open)
        .await
        .ok()
        .and_then(|session| session.clone());
    match session {
        Some(session) => session,
        // `wait_for` fails only if the client is gone. Closing the client ends this task anyway.
        None => std::future::pending().await,
    }
}

/// A message from a queue. Settle it with [`ack`](Self::ack), [`requeue`](Self::requeue) or [`reject`](Self::reject).
/// `Delivery` dereferences to [`proto::Delivery`], which provides the body and the properties.
///
/// Dropping a delivery does not settle it. The broker keeps the message for this consumer, and delivers it again after
/// the channel has closed.
#[must_use = "a delivery stays with this consumer until it is settled"]
pub struct Delivery {
    message: api::Delivery,
    /// The offset, if the message is from a stream.
    offset: Option<u64>,
    feed: Arc<Feed>,
    tracker: HoldTracker,
}

/// Measures how long the application holds a delivery.
struct HoldTracker {
    client: Arc<Shared>,
    since: Instant,
    /// `Client::close` waits for this receiver to be dropped. `None` if the delivery needs no ack any more.
    unsettled_deliveries: Mutex<Option<watch::Receiver<()>>>,
}

impl HoldTracker {
    fn settled(&self) {
        let unsettled_deliveries = self.unsettled_deliveries.lock().take();
        if unsettled_deliveries.is_some() {
            self.client.recorder.settle(Some(self.since.elapsed()));
        }
    }
}

impl Drop for HoldTracker {
    fn drop(&mut self) {
        if self.unsettled_deliveries.get_mut().is_some() {
            self.client.recorder.settle(None);
        }
    }
}

/// The result of an ack, requeue or reject. The program does not need to treat any variant as an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Settled {
    /// The ack or nack is on its way to the broker. If the connection is lost before it arrives, the broker redelivers
    /// the message.
    Sent,
    /// The channel of the delivery has closed, and nothing was sent. The broker delivers the message again, perhaps to
    /// another consumer.
    ComesAgain,
    /// Nothing was sent, because the delivery was already settled or needs no ack.
    NotOutstanding,
}

impl Delivery {
    /// Tells the broker that the message was processed (basic.ack).
    pub fn ack(&self) -> Settled {
        self.settle("ack", api::Delivery::ack)
    }

    /// Acks a message that the application had already processed, and counts it in
    /// [`Metrics::duplicates`](crate::client::Metrics::duplicates).
    pub fn ack_duplicate(&self) -> Settled {
        self.tracker.client.recorder.duplicate();
        self.ack()
    }

    /// Puts the message back into its queue, to be delivered again (basic.nack with `requeue`).
    pub fn requeue(&self) -> Settled {
        self.settle("requeue", api::Delivery::requeue)
    }

    /// Removes the message from its queue (basic.nack without `requeue`). The message is dead-lettered if the queue has
    /// a dead-letter exchange.
    pub fn reject(&self) -> Settled {
        self.settle("reject", api::Delivery::reject)
    }

    /// Returns whether the channel of the delivery has closed, in which case the broker redelivers the message.
    pub(in crate::client) fn will_be_redelivered(&self) -> bool {
        !self.message.is_channel_open()
    }

    /// Creates a span for processing the message. With the feature `opentelemetry`, the span belongs to the trace in
    /// which the message was published.
    pub fn process_span(&self) -> tracing::Span {
        process_span(&self.message, &self.feed.consume.method.queue)
    }

    fn settle(
        &self,
        operation: &'static str,
        send: fn(&api::Delivery) -> Result<(), UsageError>,
    ) -> Settled {
        let Consume { method, .. } = &self.feed.consume;
        let _span = settle_span(&self.message, &method.queue, operation).entered();
        let result = send(&self.message);
        // After this call, `Client::close` no longer waits for the delivery.
        self.tracker.settled();
        match result {
            Ok(()) => {
                self.feed.settled(self.offset);
                Settled::Sent
            }
            Err(UsageError::UnknownDeliveryTag(_)) => Settled::NotOutstanding,
            Err(_) if method.no_ack => Settled::NotOutstanding,
            Err(_) => {
                self.tracker.client.count_late_settlement();
                Settled::ComesAgain
            }
        }
    }

    /// Consumes the delivery and returns its body. The delivery cannot be settled afterwards, so this method is meant
    /// for consumers that do not send acks.
    pub fn into_body(self) -> Bytes {
        self.message.into_parts().0
    }
}

impl Deref for Delivery {
    type Target = proto::Delivery;

    fn deref(&self) -> &proto::Delivery {
        &self.message
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message.fmt(f)
    }
}
