//! Sends requests, and waits for their replies.

use std::collections::HashMap;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{MethodId, ShortStr, TooLong, Value};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::accepted::Accepted;
use crate::api::{self, ConfirmChannel, Consume, Consumer, DIRECT_REPLY_TO};
use crate::client::backoff::{Backoff, pause};
use crate::client::publish::failure::{FailureReason, NotSentReason, needs_new_channel};
use crate::client::publish::outcomes::PublishRecord;
use crate::client::publish::prepare::Defaults;
use crate::client::publish::state::PublishState;
use crate::client::session::connections::Route;
use crate::client::session::lazy::{Opened, Slot};
use crate::client::session::pool::{Pool, Seat};
use crate::declare::QueueDeclare;
use crate::error::{Chain, Closed, Error, OneLine, Operation, UsageError, short_text};
use crate::message::{MAX_TTL, Message, Publication};
use crate::names::owned;
use crate::outcome::{Outcome, UnknownReason};

/// The name of the header that marks an error reply. If the header is true, the body of the reply is the error text.
/// See [`RequestFailure::Failed`].
pub const REQUEST_FAILED: &str = "x-request-failed";

/// Sends requests to the queue of a [`Server`](crate::client::Server), and waits for their replies. Returned by
/// [`Client::requester`](crate::client::Client::requester).
///
/// Clones share a channel. Replies arrive on that channel through [`DIRECT_REPLY_TO`], so no reply queue is needed.
/// If the broker lacks that, the requester declares a temporary queue. After a reconnect, requests wait until replies can be received again.
///
/// A request that the broker refuses closes its channel. A request therefore gets a channel of its own if it is larger
/// than 16 KiB and than all that the broker has accepted, or if it has a new `user_id` or exchange. It then fails
/// alone.
///
/// ```no_run
/// use amqp_client::{Client, Message};
///
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let reply = client.requester().request("square", Message::new("12")).await?;
/// println!("{}", String::from_utf8_lossy(reply.body()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Requester {
    client: Arc<PublishState>,
    deadline: Duration,
    exchange: String,
    request_channel: Arc<Slot<RequestChannel>>,
}

/// Why a request failed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum RequestFailure {
    /// The request was not published. [`FailureReason::Unroutable`] means that the server's queue does not exist.
    NotPublished(FailureReason),
    /// The server's handler failed with this error.
    Failed(String),
    /// No reply came before the deadline (`None`), or before the channel or connection ended (`Some`). It is unknown
    /// whether a server has handled the request.
    NoReply(Option<Arc<Closed>>),
}

impl Requester {
    pub(in crate::client) fn new(client: Arc<PublishState>) -> Self {
        Requester {
            client,
            deadline: Duration::from_secs(30),
            exchange: String::new(),
            request_channel: Arc::default(),
        }
    }

    /// Sets how long [`request`](Self::request) may take, including the wait for a connection. Default: 30 seconds.
    ///
    /// The client sets the time to live of each request to the time that remains until the deadline. The time to live
    /// starts only when the request reaches the queue. If sending is delayed, the request therefore expires after the
    /// deadline.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline.min(MAX_TTL);
        self
    }

    /// Sends the requests to this exchange, in place of the default exchange. The `queue` of a
    /// [`request`](Self::request) is then its routing key. If several servers answer, the first reply counts.
    #[must_use]
    pub fn exchange(mut self, exchange: &str) -> Self {
        exchange.clone_into(&mut self.exchange);
        self
    }

    /// Sends a request to this queue, and waits for the reply. The reply needs no ack.
    ///
    /// The client sets a unique correlation id and a time to live on the request. Despite the time to live, a server
    /// may receive the request after the [deadline](Self::deadline). The request is sent only once. If the connection
    /// is lost before the reply arrives, the caller must decide whether to repeat the request.
    ///
    /// # Errors
    /// See [`RequestFailure`].
    ///
    /// # Cancel safety
    /// The request may be sent as soon as the future is first polled. Dropping the future discards the reply.
    pub async fn request<'q, Q>(
        &self,
        queue: Q,
        message: Message,
    ) -> Result<api::Delivery, RequestFailure>
    where
        Q: TryInto<ShortStr<'q>>,
        TooLong: From<Q::Error>,
    {
        let id = self.client.ids.next();
        let message = message.reply_to(DIRECT_REPLY_TO).correlation_id(&id);
        let mut invalid = None;
        let mut request = Publication {
            exchange: owned("exchange", self.exchange.as_str(), &mut invalid),
            routing_key: owned("queue", queue, &mut invalid),
            message,
        };
        Defaults::REQUEST.prepare(&self.client, &mut request);
        let mut record = PublishRecord::new(&self.client.recorder, &request);
        let reply = match invalid {
            None => self.ask(&id, &request, &mut record).await,
            Some(error) => Err(FailureReason::Invalid(*error).into()),
        };
        if let Err(failure) = &reply {
            record.failed(&failure.publish_failure(), &request);
        }
        reply
    }

    async fn ask(
        &self,
        id: &ShortStr<'static>,
        request: &Publication,
        record: &mut PublishRecord<'_>,
    ) -> Result<api::Delivery, RequestFailure> {
        let until = record.began() + self.deadline;
        let mut backoff = Backoff::quick();
        loop {
            let channel = timeout_at(until, self.channel_for(request)).await;
            let operation = Operation::Reply(MethodId::CHANNEL_OPEN);
            let channel = channel.unwrap_or_else(|_| Err(Error::timeout(operation, self.deadline)));
            let channel = match channel.map_err(|error| self.client.why_no_channel(error)) {
                Ok(channel) => channel,
                Err(NotSentReason::Disconnected | NotSentReason::CannotConnect(_))
                    if Instant::now() < until =>
                {
                    continue;
                }
                Err(reason) => return Err(not_sent(reason)),
            };
            match channel.ask(&self.client, id, request, until, record).await {
                Ok(reply) => return Ok(reply),
                Err(AskError::Failed(failure)) => return Err(failure),
                Err(AskError::NotSent) => self.request_channel.discard(&channel),
            }
            let error = channel.why_unusable();
            drop(channel);
            // The broker may end each new channel as soon as it is open.
            if !pause(backoff.next(), until).await {
                return Err(not_sent(self.client.why_no_channel(error)));
            }
        }
    }

    /// Returns the shared channel, or a new one if the broker may refuse the request.
    async fn channel_for(&self, request: &Publication) -> Result<Opened<RequestChannel>, Error> {
        let open = |route: Route<'static>, accepted: Arc<Accepted>| {
            let (connections, ids) = (self.client.connections.clone(), self.client.ids.clone());
            let open = move |pool| RequestChannel::open(pool, accepted.clone(), ids.next());
            async move { connections.on_connection(route, open).await }
        };
        if self.client.is_suspect(request) {
            return open(Route::SpareConnection, Arc::default())
                .await
                .map(Opened::new);
        }
        let open = |accepted| open(Route::Publishing, accepted);
        let is_usable =
            |it: &RequestChannel| it.channel.close_reason().is_none() && !it.channel.is_stalled();
        // What the broker accepts may have changed since the last channel ended.
        let runtime = &self.client.connections.runtime;
        let shared = (self
            .request_channel
            .get(runtime, is_usable, || open(Arc::default())))
        .await?;
        match shared.accepted.covers(request) {
            true => Ok(shared),
            false => open(shared.accepted.clone()).await.map(Opened::new),
        }
    }
}

impl fmt::Debug for Requester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Requester")
            .field("deadline", &self.deadline)
            .field("exchange", &self.exchange)
            .finish_non_exhaustive()
    }
}

/// A channel for requests and their replies.
struct RequestChannel {
    channel: ConfirmChannel,
    seat: Seat,
    /// `None` with direct reply-to.
    reply_queue: Option<ShortStr<'static>>,
    accepted: Arc<Accepted>,
    waiting: Arc<PendingRequests>,
    /// The task that receives the replies. Dropping the `JoinSet` aborts the task.
    _reader: JoinSet<()>,
}

/// The requests that wait for a reply, keyed by correlation id. `None` once the consumer of the replies has ended.
type PendingRequests = Mutex<Option<HashMap<ShortStr<'static>, oneshot::Sender<api::Delivery>>>>;

impl RequestChannel {
    /// `id` names the reply queue, if the broker needs one.
    async fn open(
        pool: Arc<Pool>,
        accepted: Arc<Accepted>,
        id: ShortStr<'static>,
    ) -> Result<RequestChannel, Error> {
        let (channel, seat) = pool.publishing_channel().await?;
        let channel = channel.confirm_select().await?;
        // The consumer must exist before the first request is sent.
        let connection = &pool.connection;
        let reply_queue: Option<ShortStr<'static>> = if connection.broker().replies_directly
            || connection.server().has_capability("direct_reply_to")
        {
            None
        } else {
            let queue = QueueDeclare::new(format!("replies.{}", id.to_string_lossy()));
            let queue = queue.exclusive().auto_delete();
            Some(channel.queue_declare(queue).await?.name)
        };
        let consume = (reply_queue.as_ref())
            .map_or_else(Consume::direct_reply_to, |it| Consume::new(it).no_ack());
        let replies = channel.consume(consume).await?;
        let waiting = Arc::new(Mutex::new(Some(HashMap::new())));
        let mut reader = JoinSet::new();
        reader.spawn_on(
            dispatch_replies(replies, Dispatch(waiting.clone())),
            &pool.runtime,
        );
        Ok(RequestChannel {
            channel,
            seat,
            reply_queue,
            accepted,
            waiting,
            _reader: reader,
        })
    }

    fn why_unusable(&self) -> Error {
        match self.channel.close_reason() {
            Some(closed) => UsageError::ChannelClosed(closed).into(),
            None => Error::other("the consumer of the replies has ended"),
        }
    }

    /// Sends a request, and waits for the reply.
    async fn ask(
        &self,
        client: &PublishState,
        id: &ShortStr<'static>,
        request: &Publication,
        until: Instant,
        record: &mut PublishRecord<'_>,
    ) -> Result<api::Delivery, AskError> {
        let (sender, mut reply) = oneshot::channel();
        match &mut *self.waiting.lock() {
            Some(waiting) => waiting.insert(id.clone(), sender),
            None => return Err(AskError::NotSent),
        };
        let _guard = WaitingGuard {
            request_channel: self,
            id,
        };
        let copy = client
            .ready_to_send(&self.seat, request.clone(), Some(until))
            .await;
        let mut copy = copy.map_err(|reason| AskError::Failed(not_sent(reason)))?;
        let time_left = until.saturating_duration_since(Instant::now());
        copy.message = copy.message.ttl(time_left);
        if let Some(queue) = &self.reply_queue {
            copy.message = copy.message.reply_to(queue);
        }
        let confirm = timeout_at(until, self.channel.publish_again(copy)).await;
        let confirm = confirm.map_err(|_| {
            let blocked = client
                .connections
                .pool_now()
                .and_then(|pool| pool.connection.blocked());
            let reason = blocked.map_or(NotSentReason::Full, |_| NotSentReason::Blocked);
            AskError::Failed(not_sent(reason))
        })?;
        let confirm = confirm.map_err(|error| match needs_new_channel(&error.reason) {
            true => AskError::NotSent,
            false => AskError::Failed(FailureReason::from(error.reason).into()),
        })?;
        let replied = async {
            let mut confirmed = pin!(async {
                let outcome = confirm.await;
                client.accuse(request, &outcome);
                if outcome.is_acked() {
                    record.confirmed();
                    self.accepted.add(request);
                }
                check_outcome(&outcome)
            });
            let reply = tokio::select! {
                // The reply may arrive before the confirm.
                biased;
                reply = &mut reply => {
                    if reply.is_err() {
                        // The consumer of the replies has ended. The outcome of the publish tells whether the request
                        // was sent.
                        confirmed.await?;
                    }
                    reply
                }
                confirmed = &mut confirmed => {
                    confirmed?;
                    reply.await
                }
            };
            let lost = |_| AskError::Failed(RequestFailure::NoReply(self.channel.close_reason()));
            reply.map_err(lost)
        };
        let replied = timeout_at(until, replied).await;
        let reply = replied.map_err(|_| AskError::Failed(RequestFailure::NoReply(None)))??;
        // A reply proves that the request was delivered, even if the confirm has not arrived yet.
        record.confirmed();
        self.accepted.add(request);
        self.seat.note_success();
        let headers = reply.headers().unwrap_or_default();
        // RobustMQ turns each value into a text.
        let as_bool = |it: Value<'_>| it.as_bool().or_else(|| it.as_str()?.parse().ok());
        match headers.get(REQUEST_FAILED).and_then(as_bool) {
            Some(true) => {
                let error = String::from_utf8_lossy(reply.body()).into_owned();
                Err(AskError::Failed(RequestFailure::Failed(error)))
            }
            _ => Ok(reply),
        }
    }
}

/// Why a request got no reply on a channel.
enum AskError {
    /// The request was not sent because the channel is unusable. The caller retries on a new channel.
    NotSent,
    Failed(RequestFailure),
}

/// Checks the outcome of publishing a request. Returns `Ok` if a reply may still arrive.
fn check_outcome(outcome: &Outcome) -> Result<(), AskError> {
    if outcome.is_acked() {
        return Ok(());
    }
    Err(match FailureReason::of(outcome) {
        FailureReason::NotSent(_) => AskError::NotSent,
        FailureReason::Unknown(reason) => match reason.closed() {
            Some(closed) => {
                AskError::Failed(RequestFailure::NoReply(Some(Arc::new(closed.clone()))))
            }
            // The channel is still open, and a server may have received the request.
            None => return Ok(()),
        },
        reason => AskError::Failed(reason.into()),
    })
}

/// Removes a request from the waiting requests when dropped.
struct WaitingGuard<'a> {
    request_channel: &'a RequestChannel,
    id: &'a ShortStr<'static>,
}

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        let sender = self
            .request_channel
            .waiting
            .lock()
            .as_mut()
            .and_then(|waiting| waiting.remove(self.id));
        drop(sender);
    }
}

/// Ends the requests that still wait when it is dropped, even if the runtime drops the task.
struct Dispatch(Arc<PendingRequests>);

impl Drop for Dispatch {
    fn drop(&mut self) {
        let without_reply = self.0.lock().take();
        drop(without_reply);
    }
}

async fn dispatch_replies(mut replies: Consumer, dispatch: Dispatch) {
    let waiting = &dispatch.0;
    while let Some(Ok(reply)) = replies.next().await {
        let id = reply
            .properties()
            .correlation_id
            .unwrap_or_default()
            .into_owned();
        let sender = waiting
            .lock()
            .as_mut()
            .and_then(|waiting| waiting.remove(&id));
        // If the request has timed out or was cancelled, its reply is dropped.
        if let Some(sender) = sender {
            let _ = sender.send(reply);
        }
    }
}

fn not_sent(reason: NotSentReason) -> RequestFailure {
    FailureReason::NotSent(reason).into()
}

impl From<FailureReason> for RequestFailure {
    fn from(reason: FailureReason) -> Self {
        RequestFailure::NotPublished(reason)
    }
}

impl RequestFailure {
    /// Returns the failure reason to record in the metrics and logs for the request's publish. The reason is ignored if
    /// the publish was already confirmed.
    fn publish_failure(&self) -> FailureReason {
        match self {
            RequestFailure::NotPublished(reason) => reason.clone(),
            RequestFailure::NoReply(Some(closed)) => {
                FailureReason::Unknown(UnknownReason::ChannelClosed(closed.clone()))
            }
            RequestFailure::NoReply(None) | RequestFailure::Failed(_) => {
                FailureReason::Unknown(UnknownReason::TimedOut)
            }
        }
    }
}

/// `{:#}` also shows the causes.
impl fmt::Display for RequestFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            _ if f.alternate() => Chain(self).fmt(f),
            RequestFailure::NotPublished(reason @ FailureReason::Unroutable { .. }) => {
                write!(f, "no server has the request: {reason}")
            }
            RequestFailure::NotPublished(reason) => {
                write!(f, "the request was not published: {reason}")
            }
            RequestFailure::Failed(error) => {
                write!(f, "the server failed: {}", OneLine(&short_text(error)))
            }
            RequestFailure::NoReply(None) => f.write_str("no reply came in time"),
            RequestFailure::NoReply(Some(_)) => {
                f.write_str("the channel ended before a reply came")
            }
        }
    }
}

impl std::error::Error for RequestFailure {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            RequestFailure::NotPublished(reason) => reason.source(),
            RequestFailure::NoReply(closed) => closed.as_ref().map(|closed| closed as _),
            RequestFailure::Failed(_) => None,
        }
    }
}

impl From<RequestFailure> for Error {
    fn from(failure: RequestFailure) -> Self {
        Error::other(failure)
    }
}
