//! Sends requests, and waits for their replies.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{MethodId, ShortStr, TooLong, Value};
use tokio::time::{Instant, timeout_at};

use super::accepted::Accepted;
use super::channel::{PendingReply, RequestChannel};
use crate::api::{self, Confirm, DIRECT_REPLY_TO};
use crate::client::publish::attempts::{Attempts, Next};
use crate::client::publish::deadline::before;
use crate::client::publish::decision::Policy;
use crate::client::publish::failure::{FailureReason, check_names};
use crate::client::publish::held_up::listing_if_slow;
use crate::client::publish::outcomes::PublishRecord;
use crate::client::publish::prepare::Defaults;
use crate::client::publish::state::PublishState;
use crate::client::session::connections::Route;
use crate::client::session::lazy::{Opened, Slot};
use crate::error::{Chain, Closed, Error, OneLine, Operation, short_text};
use crate::message::{MAX_TTL, Message, Publication};
use crate::names::owned;
use crate::outcome::UnknownReason;

/// The name of the header that marks an error reply. If the header is true, the body of the reply is the error text.
/// See [`RequestFailure::Failed`].
pub const REQUEST_FAILED: &str = "x-request-failed";

/// The documented default of [`Requester::deadline`].
const DEFAULT_DEADLINE: Duration = Duration::from_secs(30);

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
            deadline: DEFAULT_DEADLINE,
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
        let message = message.correlation_id(&id).reply_to(DIRECT_REPLY_TO);
        let mut invalid = None;
        let mut request = Publication {
            exchange: owned("exchange", self.exchange.as_str(), &mut invalid),
            routing_key: owned("queue", queue, &mut invalid),
            message,
        };
        Defaults::REQUEST.prepare(&self.client, &mut request);
        let mut record = PublishRecord::new(&self.client.recorder, &request);
        let reply = match check_names(invalid) {
            Ok(()) => self.ask(&id, &request, &mut record).await,
            Err(reason) => Err(reason.into()),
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
        let client: &PublishState = &self.client;
        let mut attempts: Attempts =
            Attempts::new(Policy::AT_MOST_ONCE, record.began(), self.deadline);
        let until: Instant = attempts.until;
        let began = record.began();
        let list = || {
            client.list_as_held_up(
                request,
                client.route_for(request, Route::BesideConsumers),
                began,
            )
        };
        loop {
            let opened = listing_if_slow(pin!(self.channel(request, until)), list).await;
            let channel = match opened {
                Ok(channel) => channel,
                Err(error) => {
                    attempts.retry_opening(client, request, error).await?;
                    continue;
                }
            };
            let sent = listing_if_slow(pin!(channel.send(client, id, request, until)), list).await;
            let reply = match sent {
                Ok(sent) => self.reply(&channel, request, sent, &mut attempts, record),
                Err(reason) => {
                    attempts.retry_after(client, request, reason).await?;
                    continue;
                }
            };
            let reply = timeout_at(until, reply).await;
            match reply.unwrap_or(Err(RequestFailure::NoReply(None)))? {
                Some(reply) => return check_reply(reply),
                None => attempts.wait().await?,
            }
        }
    }

    /// Waits for the outcome of a request that was sent, and for its reply. Returns `None` if the
    /// broker never got the request, and it has to be sent again.
    async fn reply(
        &self,
        channel: &RequestChannel,
        request: &Publication,
        (mut confirm, reply): (Confirm, PendingReply<'_>),
        attempts: &mut Attempts,
        record: &mut PublishRecord<'_>,
    ) -> Result<Option<api::Delivery>, RequestFailure> {
        let mut later = pin!(reply.wait());
        let (outcome, early): (Result<(), FailureReason>, _) = tokio::select! {
            biased;
            reply = &mut later => match reply {
                // A reply proves that the request has arrived, even before its confirm.
                Some(_) => (Ok(()), Some(reply)),
                None => (FailureReason::check(&confirm.await), Some(reply)),
            },
            outcome = &mut confirm => (FailureReason::check(&outcome), None),
        };
        match attempts.settle(&self.client, request, outcome) {
            Next::SendAgain => return Ok(None),
            Next::End(Ok(())) => {
                record.confirmed();
                channel.accepted.add(request);
                channel.channel.note_success();
            }
            // A server may have got the request. If the channel has ended, so does the wait below.
            Next::End(Err(FailureReason::Unknown(_))) => {}
            Next::End(Err(reason)) => return Err(reason.into()),
        }
        let reply: Option<api::Delivery> = match early {
            Some(reply) => reply,
            None => later.await,
        };
        let reply = reply.ok_or_else(|| RequestFailure::NoReply(channel.channel.close_reason()))?;
        record.confirmed();
        Ok(Some(reply))
    }

    async fn channel(
        &self,
        request: &Publication,
        until: Instant,
    ) -> Result<Opened<RequestChannel>, Error> {
        let operation = Operation::Reply(MethodId::CHANNEL_OPEN);
        before(until, pin!(self.channel_for(request)))
            .await
            .unwrap_or_else(|| Err(Error::timeout(operation, self.deadline)))
    }

    /// Returns the shared channel, or a new one if the broker may refuse the request.
    async fn channel_for(&self, request: &Publication) -> Result<Opened<RequestChannel>, Error> {
        let open = |route: Route<'static>, accepted: Arc<Accepted>| {
            let (connections, ids) = (self.client.connections.clone(), self.client.ids.clone());
            let open = move |pool| RequestChannel::open(pool, accepted.clone(), ids.next());
            // The box keeps the future of each request small.
            Box::pin(async move { connections.on_connection(route, open).await })
        };
        if self.client.route_for(request, Route::BesideConsumers) == Route::SpareConnection {
            return open(Route::SpareConnection, Arc::default())
                .await
                .map(Opened::new);
        }
        let open = |accepted| open(Route::BesideConsumers, accepted);
        // What the broker accepts may have changed since the last channel ended.
        let runtime = &self.client.connections.runtime;
        let shared: Opened<RequestChannel> = self
            .request_channel
            .get(runtime, RequestChannel::is_usable, || open(Arc::default()))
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

/// Fails if the server has marked its reply as an error.
fn check_reply(reply: api::Delivery) -> Result<api::Delivery, RequestFailure> {
    // RobustMQ turns each value into a text.
    let as_bool = |value: Value<'_>| value.as_bool().or_else(|| value.as_str()?.parse().ok());
    if reply.header(REQUEST_FAILED).and_then(as_bool) == Some(true) {
        let error: String = String::from_utf8_lossy(reply.body()).into_owned();
        return Err(RequestFailure::Failed(error));
    }
    Ok(reply)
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
