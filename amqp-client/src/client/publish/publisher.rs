//! Publishing with automatic retries.

mod batch;
mod call;
mod rounds;
mod sequence;
mod sink;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::content::Property;
use amqp_codec::{ShortStr, TooLong, Value};
use tokio::time::{Instant, timeout_at};

pub use self::batch::Batch;
use self::call::Call;
pub use self::call::POSSIBLE_DUPLICATE;
use self::sequence::Sequence;
pub use self::sink::PublishSink;
use super::failure::{
    FailureReason, Invalid, NotSentReason, PublishFailure, Published, needs_new_channel,
    publication,
};
use super::outcomes::PublishRecord;
use super::prepare::Defaults;
use super::state::PublishState;
use crate::api::Confirm;
use crate::client::session::connections::Route;
use crate::client::session::lazy::Opened;
use crate::client::session::pool::{Lease, Pool};
use crate::config::{ConfirmOptions, NEVER};
use crate::error::{NotSent, UsageError};
use crate::message::{Message, Publication, Unsent};
use crate::names::{owned, placeholder_error};
use crate::outcome::Outcome;

/// Publishes messages. Retries after temporary failures, until a queue has the message or the deadline passes.
///
/// Publishers of a client share their channels if they have the same deadline, limits and options for returned
/// messages. Clones are cheap.
///
/// By default, messages are published as mandatory. They are persistent unless they are marked as
/// [transient](Message::transient).
///
/// # Many messages
/// To publish many messages, map a stream of messages to a stream of outcomes. With a limit on the messages in flight,
/// a million messages take no more memory than a thousand:
///
/// ```no_run
/// use amqp_client::{Client, Message};
/// use futures_util::{StreamExt, stream};
///
/// # async fn example(client: Client) {
/// let publisher = client.publisher();
/// let numbers = stream::iter(0..1_000_000);
/// let publishes = numbers.map(|number| publisher.publish("", "numbers", Message::new(number.to_string())));
/// let mut outcomes = publishes.buffer_unordered(1000);
/// while let Some(outcome) = outcomes.next().await {
///     if let Err(failure) = outcome {
///         println!("{failure}");
///     }
/// }
/// # }
/// ```
///
/// Alternatively, send the messages into the [`Sink`](futures_sink::Sink) that [`sink`](Self::sink) returns.
///
/// # Order
/// While nothing fails, the publishes to one exchange go out in the order in which their futures are first polled. A
/// message that is retried arrives after later ones, unless you await each publish before the next, or use an
/// [`ordered`](Self::ordered) publisher. After an unknown outcome a message may arrive twice, and the duplicate may
/// arrive at any later time.
#[derive(Clone)]
pub struct Publisher {
    pub(in crate::client) client: Arc<PublishState>,
    pub(in crate::client) options: Arc<Options>,
}

#[derive(Clone)]
pub(in crate::client) struct Options {
    pub(in crate::client) deadline: Duration,
    pub(in crate::client) confirm: ConfirmOptions,
    route: Route<'static>,
    attempts: u32,
    pub(in crate::client) wait_for_connection: bool,
    pub(in crate::client) report_unknown: bool,
    pub(in crate::client) mark_duplicates: bool,
    pub(in crate::client) new_channel_after_nack: bool,
    pub(in crate::client) on_unroutable: Option<Arc<OnUnroutable>>,
    defaults: Defaults,
    sequence: Option<Arc<Sequence>>,
}

impl Options {
    /// Returns a key that is the same for the publishes that share a channel, and wait for it in the same way.
    #[cold]
    fn backlog_key(&self, exchange: &ShortStr<'_>) -> u64 {
        let ConfirmOptions {
            max_in_flight,
            max_bytes,
            adds_return_number,
            return_wait,
            ..
        } = self.confirm;
        let channel = (max_in_flight, max_bytes, adds_return_number, return_wait);
        let waiting = (self.deadline, self.wait_for_connection);
        BuildHasherDefault::<DefaultHasher>::new().hash_one((exchange, channel, waiting))
    }
}

type OnUnroutable = dyn Fn(&Publication) -> Unroutable + Send + Sync;

/// What to do with a message that the broker returns as unroutable.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Unroutable {
    /// The publish fails with [`FailureReason::Unroutable`](crate::client::FailureReason::Unroutable).
    Fail,
    /// The message is published with this exchange and routing key instead. If the message is still unroutable, the
    /// publish fails.
    Reroute {
        /// The exchange.
        exchange: ShortStr<'static>,
        /// The routing key.
        routing_key: ShortStr<'static>,
    },
    /// The new exchange name or routing key is invalid. The publish fails with
    /// [`FailureReason::Invalid`](crate::client::FailureReason::Invalid).
    Invalid(UsageError),
}

impl Unroutable {
    /// Reroutes the message to `queue`, where it can be inspected manually.
    pub fn park<'q, Q>(queue: Q) -> Self
    where
        Q: TryInto<ShortStr<'q>>,
        TooLong: From<Q::Error>,
    {
        let mut invalid = None;
        let routing_key = owned("queue", queue, &mut invalid);
        Unroutable::reroute_if_valid(ShortStr::EMPTY, routing_key, invalid)
    }

    /// Publishes the message with this exchange and routing key instead.
    pub fn reroute<'e, 'k, E, K>(exchange: E, routing_key: K) -> Self
    where
        E: TryInto<ShortStr<'e>>,
        K: TryInto<ShortStr<'k>>,
        TooLong: From<E::Error> + From<K::Error>,
    {
        let mut invalid = None;
        let exchange = owned("exchange", exchange, &mut invalid);
        let routing_key = owned("routing key", routing_key, &mut invalid);
        Unroutable::reroute_if_valid(exchange, routing_key, invalid)
    }

    fn reroute_if_valid(
        exchange: ShortStr<'static>,
        routing_key: ShortStr<'static>,
        invalid: Invalid,
    ) -> Self {
        match invalid {
            None => Unroutable::Reroute {
                exchange,
                routing_key,
            },
            Some(error) => Unroutable::Invalid(*error),
        }
    }
}

impl Publisher {
    pub(in crate::client) fn new(client: Arc<PublishState>) -> Self {
        let deadline = Duration::from_secs(30);
        Publisher {
            client,
            options: Arc::new(Options {
                deadline,
                confirm: ConfirmOptions::default().timeout(deadline).wait(deadline),
                route: Route::Publishing,
                attempts: u32::MAX,
                wait_for_connection: true,
                report_unknown: false,
                mark_duplicates: false,
                new_channel_after_nack: false,
                on_unroutable: None,
                defaults: Defaults::CONFIRMED,
                sequence: None,
            }),
        }
    }

    fn with(mut self, change: impl FnOnce(&mut Options)) -> Self {
        change(Arc::make_mut(&mut self.options));
        self
    }

    /// Publishes on the second connection, so that an alarm does not block the consumers.
    pub(in crate::client) fn on_second_connection(self) -> Self {
        self.with(|options| options.route = Route::SecondConnection)
    }

    /// Keeps the order of the messages, also through retries and across exchanges, while many are in flight. The order
    /// is that in which the futures of [`publish`](Self::publish) are first polled, or in which the messages enter a
    /// [sink](Self::sink) or a [batch](Self::batch). Clones share it.
    ///
    /// After a lost connection or channel, the unconfirmed messages are sent again in their order, before any new one.
    /// Some may then arrive twice. Ignoring duplicates, each queue gets the messages in order, unless one is rejected or
    /// unroutable.
    ///
    /// **The first call that returns an error stops the publisher for good**, and so does a call that is
    /// dropped after its first poll. The messages that were already sent get their own outcomes, and the others fail with
    /// [`EarlierFailed`](crate::client::NotSentReason::EarlierFailed). To continue, call `ordered` again, which returns a
    /// new publisher, and publish from the first failure on. [The guide](crate::guide::publishing#order) has an example, and the
    /// [limits for queues that reject messages](crate::guide::symptoms#an-ordered-publisher-stops).
    #[must_use]
    pub fn ordered(self) -> Self {
        self.with(|options| options.sequence = Some(Arc::default()))
    }

    /// Sets how long [`publish`](Self::publish) may take, including all attempts and the wait for a connection.
    /// Default: 30 seconds.
    ///
    /// Publishers with different deadlines use separate channels, so use a few fixed deadlines instead of computing a
    /// deadline for each message.
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        let deadline = deadline.min(NEVER);
        self.with(|options| {
            options.deadline = deadline;
            options.confirm = options.confirm.clone().timeout(deadline).wait(deadline);
        })
    }

    /// Limits how often a message is sent to the broker. The lowest limit is 1. By default only the deadline limits the
    /// attempts.
    ///
    /// Each attempt can leave a copy. If one queue of an exchange is full, the broker nacks the message although the
    /// other queues have it. With one attempt, no queue gets the message twice.
    ///
    /// An attempt does not count if the message was not sent, or if it was [rerouted](Self::on_unroutable).
    #[must_use]
    pub fn attempts(self, attempts: u32) -> Self {
        self.with(|options| options.attempts = attempts.max(1))
    }

    /// Limits the number and the total body size of the messages in flight to each exchange. When a limit is reached,
    /// further publishes wait. Default: 1,024 messages and 64 MiB.
    ///
    /// Each exchange has its own channel and its own limits, so that reaching a limit for one exchange does not delay
    /// messages to other exchanges. A publisher that uses three exchanges may have three times as much in flight.
    /// Publishers that share their channels also share the limits. An [`ordered`](Self::ordered) publisher has one
    /// channel of its own, so its limits are for all exchanges together.
    #[must_use]
    pub fn in_flight(self, messages: usize, bytes: usize) -> Self {
        self.with(|options| {
            let confirm = options.confirm.clone();
            options.confirm = confirm.max_in_flight(messages).max_bytes(bytes);
        })
    }

    /// Sets how long to wait for a basic.return after the ack has arrived. Default: no wait. Only a broker that
    /// returns a message even after its reply to a later method needs one; no [known broker](crate::guide::brokers) does.
    /// See [`ConfirmOptions::wait_for_returns`].
    #[must_use]
    pub fn wait_for_returns(self, wait: Duration) -> Self {
        self.with(|options| options.confirm = options.confirm.clone().wait_for_returns(wait))
    }

    /// Omits the [`RETURN_NUMBER`](crate::RETURN_NUMBER) header, which the client uses to match a returned message to
    /// its publish. Without the header, only one mandatory message can be in flight to each exchange at a time. See
    /// [`ConfirmOptions::without_return_numbers`].
    #[must_use]
    pub fn without_return_numbers(self) -> Self {
        self.with(|options| options.confirm = options.confirm.clone().without_return_numbers())
    }

    /// Publishes without the mandatory flag, so the broker drops unroutable messages. You can still set the flag on
    /// individual messages with [`Message::mandatory`].
    #[must_use]
    pub fn not_mandatory(self) -> Self {
        self.with(|options| options.defaults.mandatory = false)
    }

    /// Makes publishes fail immediately with [`NotSentReason::Disconnected`](crate::client::NotSentReason::Disconnected) while
    /// the client is not connected, or with [`CannotConnect`](crate::client::NotSentReason::CannotConnect) if the
    /// broker refuses it. By default a publish waits for a connection until the deadline passes.
    #[must_use]
    pub fn fail_while_disconnected(self) -> Self {
        self.with(|options| options.wait_for_connection = false)
    }

    /// Makes a publish fail immediately if its outcome is unknown. By default the message is published again with the
    /// same id, and may arrive twice. A nacked message is still repeated, unless you limit the
    /// [`attempts`](Self::attempts).
    ///
    /// One invalid message can cause unknown outcomes for other messages. If a message has an invalid property, such as
    /// the `user_id` of another user, the broker closes the channel (reply code 406). All other messages in flight to
    /// the same exchange use that channel, so their confirms never arrive.
    #[must_use]
    pub fn report_unknown(self) -> Self {
        self.with(|options| options.report_unknown = true)
    }

    /// Sets the header [`POSSIBLE_DUPLICATE`](crate::client::POSSIBLE_DUPLICATE) to true when the publisher retries a message
    /// after an unknown outcome or a [nack](FailureReason::Rejected). [`publish_again`](Self::publish_again) does not
    /// know the earlier outcome, so set the header yourself before you call that method.
    #[must_use]
    pub fn mark_duplicates(self) -> Self {
        self.with(|options| options.mark_duplicates = true)
    }

    /// Opens a new channel after each nack. Some brokers nack everything on a channel after an internal error.
    #[must_use]
    pub fn new_channel_after_nack(self) -> Self {
        self.with(|options| options.new_channel_after_nack = true)
    }

    /// Sets a callback that decides what to do with an unroutable message. By default the publish fails.
    ///
    /// ```no_run
    /// use amqp_client::client::{Client, Unroutable};
    ///
    /// # fn example(client: &Client) {
    /// let publisher = client.publisher().on_unroutable(|_| Unroutable::park("unroutable"));
    /// # }
    /// ```
    #[must_use]
    pub fn on_unroutable(
        self,
        decide: impl Fn(&Publication) -> Unroutable + Send + Sync + 'static,
    ) -> Self {
        self.with(|options| options.on_unroutable = Some(Arc::new(decide)))
    }

    /// Sets the default [`app_id`](Message::app_id) of messages.
    #[must_use]
    pub fn app_id(self, app_id: impl Into<String>) -> Self {
        self.with(|options| options.defaults.app_id = Some(app_id.into()))
    }

    /// Sets the default [type](Message::kind) of messages.
    #[must_use]
    pub fn kind(self, kind: impl Into<String>) -> Self {
        self.with(|options| options.defaults.kind = Some(kind.into()))
    }

    /// Sets the default [`content_type`](Message::content_type) of messages.
    #[must_use]
    pub fn content_type(self, content_type: impl Into<String>) -> Self {
        self.with(|options| options.defaults.content_type = Some(content_type.into()))
    }

    /// Adds this header to each message that has no header with this name. If the header is invalid, publishing those
    /// messages fails.
    #[must_use]
    pub fn header<'v>(self, name: impl Into<String>, value: impl Into<Value<'v>>) -> Self {
        let header = (name.into(), value.into().into_owned());
        self.with(|options| options.defaults.headers.push(header))
    }

    /// Uses the time of the publish call as the default [timestamp](Message::timestamp) of messages.
    #[must_use]
    pub fn timestamp(self) -> Self {
        self.with(|options| options.defaults.timestamp = true)
    }

    /// Publishes a message, and waits until a queue has it.
    ///
    /// If the message has no message id, the publisher generates an id. All attempts use the same id.
    ///
    /// # Errors
    /// Returns a [`PublishFailure`], which contains the message and the reason.
    ///
    /// # Cancel safety
    /// The message may be sent as soon as the future is first polled. Dropping the future discards the outcome and
    /// stops the retries. It also stops an [`ordered`](Self::ordered) publisher.
    pub fn publish<'e, 'k, E, K>(
        &self,
        exchange: E,
        routing_key: K,
        message: Message,
    ) -> impl Future<Output = Result<Published, PublishFailure>> + Send
    where
        E: TryInto<ShortStr<'e>>,
        K: TryInto<ShortStr<'k>>,
        TooLong: From<E::Error> + From<K::Error>,
    {
        let (publication, invalid) = publication(exchange, routing_key, message);
        self.run(publication, invalid, false)
    }

    /// Publishes an unconfirmed message again, with the same exchange, routing key and id.
    ///
    /// # Errors
    /// Like [`publish`](Self::publish).
    ///
    /// # Cancel safety
    /// Like [`publish`](Self::publish).
    pub fn publish_again(
        &self,
        publication: Publication,
    ) -> impl Future<Output = Result<Published, PublishFailure>> + Send {
        self.run(publication, None, false)
    }

    /// Returns an empty batch. Its messages are published together, in order.
    pub fn batch(&self) -> Batch {
        Batch::new(self.clone())
    }

    /// Returns a sink that publishes messages, at most `concurrency` at the same time. The sink is also a stream that
    /// yields the outcome of each message.
    pub fn sink(&self, concurrency: usize) -> PublishSink {
        PublishSink::new(self.clone(), concurrency)
    }

    /// `has_new_id` says that the caller has just made the message's id.
    #[inline]
    fn run(
        &self,
        mut publication: Publication,
        invalid: Invalid,
        has_new_id: bool,
    ) -> impl Future<Output = Result<Published, PublishFailure>> + Send {
        let invalid = invalid.or_else(|| placeholder_error(&publication).map(Box::new));
        let had_id: bool = (publication.message.encoded_properties()).has(Property::MessageId);
        let id = (self.options.defaults).prepare(&self.client, &mut publication);
        let mut unsent = Unsent::new(publication);
        unsent.has_new_id = has_new_id || !had_id;
        // `Message` is a large struct, so this code takes care to move it only twice: into the future, then into the
        // channel's list of publishes in flight.
        async move {
            let record = PublishRecord::new(&self.client.recorder, unsent.publication());
            let mut first = None;
            // This is the fast path. Nearly every publish is acked at the first attempt.
            if let Some(channel) = self.cached_channel(unsent.publication(), &invalid) {
                let outcome = channel.send(&mut unsent).await;
                if let Ok(Outcome::Acked) = outcome {
                    return record.end(id, Ok(()));
                }
                first = Some((channel, outcome));
            }
            let call = Call::new(self, record.began(), unsent.has_new_id);
            let result = match &self.options.sequence {
                Some(sequence) => Box::pin(sequence.publish(call, unsent.take(), invalid)).await,
                None => Box::pin(call.finish(unsent, invalid, first)).await,
            };
            record.end(id, result)
        }
    }

    /// Returns the cached channel for the message's exchange. Returns `None` if the publish needs the slow path
    /// (`Call`): if it is invalid, a suspect, not ready to be sent, or behind other publishes.
    #[inline]
    fn cached_channel(
        &self,
        publication: &Publication,
        invalid: &Invalid,
    ) -> Option<Opened<Lease>> {
        let Options { confirm, route, .. } = &*self.options;
        let sendable = invalid.is_none() && self.client.is_ready(publication);
        // With `wait_for_returns`, the outcome may come after the deadline. The fast path has no timer of its own, so
        // such a publish uses `Call`.
        if !sendable || self.client.is_suspect(publication) || confirm.return_wait.is_some() {
            return None;
        }
        let key = || self.options.backlog_key(&publication.exchange);
        if self.options.sequence.is_some() || self.client.backlogs.contains(key) {
            return None;
        }
        let cached = |pool: &Arc<Pool>| pool.cached(&publication.exchange, confirm);
        self.client.connections.with_publishing_pool(*route, cached)
    }

    /// Returns the pool for this route. If the client is disconnected, waits for a connection, unless
    /// [`fail_while_disconnected`](Self::fail_while_disconnected) is set.
    async fn pool(&self, route: Route<'_>, until: Instant) -> Result<Arc<Pool>, NotSentReason> {
        let connections = &self.client.connections;
        let pool = match self.options.wait_for_connection || connections.pool_now().is_some() {
            true => (timeout_at(until, connections.pool(route)).await).unwrap_or(None),
            false => None,
        };
        pool.ok_or_else(|| self.client.why_no_connection())
    }

    /// Returns the shared channel for `exchange`. If `exchange` is `None`, returns a channel for the caller alone.
    async fn channel(
        &self,
        pool: &Arc<Pool>,
        exchange: Option<&ShortStr<'static>>,
        until: Instant,
    ) -> Result<Opened<Lease>, NotSentReason> {
        let Options {
            confirm, deadline, ..
        } = &*self.options;
        let channel = async {
            match exchange {
                Some(exchange) => pool.shared(exchange, confirm).await,
                None => pool.lease(confirm, until).await.map(Opened::new),
            }
        };
        let channel = timeout_at(until, channel).await;
        let channel = channel.unwrap_or_else(|_| Err(pool.late(*deadline)));
        channel.map_err(|error| NotSentReason::no_channel(&pool.connection, error))
    }

    /// Sends a message on `channel`. If the channel cannot accept the message yet, waits up to the deadline `until`.
    async fn send(
        &self,
        channel: &Opened<Lease>,
        publication: Publication,
        has_new_id: bool,
        until: Instant,
    ) -> Result<Confirm, FailureReason> {
        // No confirm could come in time, so the outcome would be unknown.
        if Instant::now() >= until {
            return Err(no_room(channel));
        }
        let ready = (self.client)
            .ready_to_send(&channel.seat, publication, Some(until))
            .await;
        let publication = ready.map_err(FailureReason::NotSent)?;
        let publish = channel.publish_again(publication).with_new_id(has_new_id);
        match timeout_at(until, publish).await {
            Ok(Ok(confirm)) => Ok(confirm.needed()),
            Ok(Err(error)) => Err(not_sent(error.reason, channel, &error.publication)),
            Err(_) => Err(no_room(channel)),
        }
    }
}

/// Leaves out the default headers, whose values can be secrets.
impl std::fmt::Debug for Publisher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Publisher")
            .field("deadline", &self.options.deadline)
            .finish_non_exhaustive()
    }
}

/// Converts the channel's reason for not sending a message. Discards the channel if it is unusable.
fn not_sent(reason: NotSent, channel: &Opened<Lease>, publication: &Publication) -> FailureReason {
    if needs_new_channel(&reason) {
        channel.discard(&publication.exchange);
    }
    reason.into()
}

/// Returns why a channel has not accepted a message by the deadline.
fn no_room(channel: &Opened<Lease>) -> FailureReason {
    FailureReason::NotSent(match channel.is_blocked() {
        true => NotSentReason::Blocked,
        false => NotSentReason::Full,
    })
}
