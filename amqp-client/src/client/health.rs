//! The health of a client.

use std::fmt;
use std::time::Duration;

use amqp_codec::ShortStr;

use super::event::State;
use super::parts::Parts;
use super::publish::publisher::Publisher;
use super::publish::silence::Silence;
use super::session::connections::Connections;
use super::session::links::Session;
use crate::error::{NoControls, OneLine, short_text};

/// The health of a client, for example to answer a health check. Returned by [`Client::health`](crate::client::Client::health).
///
/// The built-in checks cover the connection, the publishers' channels, the consumers, the topology, and whether the
/// broker has blocked the connection or has [stopped confirming](NotReady::NoConfirms). They do not
/// poll the broker, so a queue that is down counts only once the client has failed to use or
/// restore it.
///
/// The caller can add further checks, each with a limit:
///
/// ```no_run
/// use std::time::Duration;
///
/// # fn example(client: amqp_client::Client, waiting_in_outbox: u64) {
/// let health = client
///     .health()
///     .in_flight(10_000, Duration::from_secs(10))
///     .confirm_latency(Duration::from_secs(1))
///     .backlog("outbox", waiting_in_outbox, 1_000);
/// let status = if health.is_ready() { 200 } else { 503 };
/// println!("{status} {health}");
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "call `is_ready` to get the result of the checks"]
pub struct Health {
    causes: Vec<NotReady>,
    in_flight: u64,
    oldest_in_flight: Duration,
    latency: Option<Duration>,
    oldest_call: Duration,
}

/// A reason why the client is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NotReady {
    /// The client is not connected, for this reason.
    Connection(String),
    /// In the last ten seconds a publisher has got no channel, or the broker has closed one and confirmed nothing on a
    /// new one, for this reason. A close that only refuses a message does not count.
    Channel(String),
    /// The application has a subscription to this queue, but the subscription has no consumer at the broker, or waits at
    /// an offset that its stream does not have.
    Consumer(ShortStr<'static>),
    /// A part of the topology could not be restored.
    Topology(String),
    /// The broker has blocked the connection, or refuses all publishes for lack of disk space, for this reason.
    Blocked(ShortStr<'static>),
    /// The number of publishes in flight exceeds the limit. Contains that number.
    InFlight(u64),
    /// The age of the oldest publish in flight exceeds the limit. Contains that age.
    OldestInFlight(Duration),
    /// The mean confirm latency of the last ten to twenty seconds exceeds the limit. Contains that latency.
    ConfirmLatency(Duration),
    /// The application has more pending work than the limit that it passed to [`Health::backlog`].
    Backlog {
        /// The name of the backlog.
        name: String,
        /// The length of the backlog.
        waiting: u64,
    },
    /// The subscription to this queue gets no more messages, because deliveries that the application has dropped
    /// unsettled, or that are [too large](crate::error::MessageTooLarge), fill its prefetch limit.
    Stalled(ShortStr<'static>),
    /// The handler of a worker is [unavailable](crate::client::HandlerError::unavailable), a worker
    /// holds a failed message that no queue takes, it has waited 5 seconds to publish such a
    /// message or a result, no queue takes a result, or a server may not reply. The text says why.
    Handling(String),
    /// The client is connected, but the broker has just cost it a connection by violating the protocol, and may do so
    /// again. The text names the violation. The report ends after ten seconds without another one.
    Violation(String),
    /// The unread deliveries of the subscription to this queue exceed its
    /// [budget](crate::Consume::budget), so everything else on its connection has to wait.
    BufferFull(ShortStr<'static>),
    /// The age of the oldest running call of a handler exceeds the limit. Contains that age.
    OldestCall(Duration),
    /// Publishes for at least two destinations wait, and their connection has confirmed nothing for
    /// 15 seconds. A destination is an exchange with a routing key. The usual cause is
    /// [one silent queue](crate::guide::clusters#one-queue-stops-a-whole-connection).
    ///
    /// The time of publishes that have just timed out counts too, but idle time does not. The
    /// report ends with the next ack or nack, or when the publishes no longer wait.
    #[non_exhaustive]
    NoConfirms {
        /// The exchange of the oldest publish that waits.
        exchange: ShortStr<'static>,
        /// The routing key of that publish.
        routing_key: ShortStr<'static>,
        /// How long publishes have waited without a confirm.
        time: Duration,
    },
}

impl Health {
    pub(super) fn new(parts: &Parts, publisher: &Publisher) -> Self {
        let client: &Connections = &parts.connections;
        let mut causes = Vec::new();
        let state = client.state.borrow().clone();
        match &state {
            State::Ready(connection) => {
                let session = client.session.borrow().clone();
                let found = session.map(|session| of_connections(client, &session, publisher));
                // This is asked last, because the causes of a connection vanish when it ends.
                match found.filter(|_| connection.is_open()) {
                    Some(found) => causes.extend(found),
                    None => {
                        causes.push(NotReady::Connection("the connection has ended".to_owned()))
                    }
                }
            }
            State::Connecting => causes.push(no_connection(client, "connecting")),
            State::Recovering(closed) if client.open_session().is_some() => {
                let state: String = format!("{closed}; the new one is still being restored");
                causes.push(no_connection(client, state));
            }
            State::Recovering(closed) => causes.push(no_connection(client, closed)),
            State::Closed => causes.push(NotReady::Connection(match client.check_runtime() {
                Ok(()) => "the client is closed".to_owned(),
                Err(_) => "the runtime of the client has ended".to_owned(),
            })),
        }
        for subscription in parts.consume.subscriptions.all() {
            if subscription.lacks_consumer() {
                causes.push(NotReady::Consumer(subscription.queue().clone()));
            } else if subscription.is_stalled() {
                causes.push(NotReady::Stalled(subscription.queue().clone()));
            } else if subscription.has_full_buffer() {
                causes.push(NotReady::BufferFull(subscription.queue().clone()));
            }
            if subscription.holds_uncopied() {
                causes.push(NotReady::Handling(format!(
                    "the worker of '{}' leaves a failed message unacked, because the broker refuses \
                     its copy, and the topology shows no queue for its dead letter",
                    OneLine(subscription.queue())
                )));
            }
        }
        let not_restored = parts.topology.not_restored();
        causes.extend(not_restored.into_iter().map(NotReady::Topology));
        causes.extend(parts.problems.all().into_iter().map(NotReady::Handling));
        let metrics = parts.recorder.metrics();
        Health {
            causes,
            in_flight: metrics.in_flight,
            oldest_in_flight: metrics.oldest_in_flight,
            latency: parts.recorder.recent_latency(),
            oldest_call: metrics.oldest_call,
        }
    }

    /// Adds a check that fails if more than `publishes` publishes are in flight, or if any of them is older than `age`.
    pub fn in_flight(mut self, publishes: u64, age: Duration) -> Self {
        if self.in_flight > publishes {
            self.causes.push(NotReady::InFlight(self.in_flight));
        }
        if self.oldest_in_flight > age {
            self.causes
                .push(NotReady::OldestInFlight(self.oldest_in_flight));
        }
        self
    }

    /// Adds a check that fails if the mean confirm latency of the last ten to twenty seconds exceeds `limit`.
    pub fn confirm_latency(mut self, limit: Duration) -> Self {
        let slow = self.latency.filter(|latency| *latency > limit);
        self.causes.extend(slow.map(NotReady::ConfirmLatency));
        self
    }

    /// Adds a check that fails if a call of the handler of a worker or server has been running for
    /// longer than `age`.
    pub fn oldest_call(mut self, age: Duration) -> Self {
        if self.oldest_call > age {
            self.causes.push(NotReady::OldestCall(self.oldest_call));
        }
        self
    }

    /// Adds a check of the application's own pending work, such as the messages in an outbox. The check fails if
    /// `waiting`, the number of pending entries, exceeds `limit`.
    pub fn backlog(mut self, name: impl Into<String>, waiting: u64, limit: u64) -> Self {
        if waiting > limit {
            let name = name.into();
            self.causes.push(NotReady::Backlog { name, waiting });
        }
        self
    }

    /// Whether all checks have passed.
    pub fn is_ready(&self) -> bool {
        self.causes.is_empty()
    }

    /// Returns the reasons why the client is not ready.
    pub fn not_ready(&self) -> &[NotReady] {
        &self.causes
    }
}

fn no_connection(client: &Connections, state: impl fmt::Display) -> NotReady {
    NotReady::Connection(match client.last_failure() {
        Some(error) => format!(
            "{state}; last attempt: {}",
            NoControls(format!("{error:#}"))
        ),
        None => state.to_string(),
    })
}

fn of_connections(client: &Connections, session: &Session, publisher: &Publisher) -> Vec<NotReady> {
    let mut causes = Vec::new();
    let has_second = (session.second.pool()).is_some_and(|it| it.connection.is_open());
    if client.options.publishes_separately() && !has_second {
        let why: String = client
            .last_failure()
            .map_or_else(|| "connecting".to_owned(), |error| format!("{error:#}"));
        causes.push(NotReady::Connection(format!("for publishing: {why}")));
    }
    let violation = client.recent_violation();
    causes.extend(violation.map(|closed| NotReady::Violation(closed.to_string())));
    let pools = || {
        session
            .publishing_pools()
            .filter(|it| it.connection.is_open())
    };
    let blocked = pools().find_map(|pool| pool.blocked());
    causes.extend(blocked.map(NotReady::Blocked));
    let error = pools().find_map(|pool| pool.recent_error());
    causes.extend(error.map(|error| NotReady::Channel(format!("{error:#}"))));
    let silences = Silence::all(publisher, session).into_iter();
    causes.extend(silences.map(|silence| NotReady::NoConfirms {
        exchange: silence.exchange,
        routing_key: silence.routing_key,
        time: silence.time,
    }));
    causes
}

/// Writes one line: either `ready`, or the reasons why the client is not ready.
impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, rest)) = self.causes.split_first() else {
            return f.write_str("ready");
        };
        write!(f, "not ready: {first}")?;
        rest.iter().try_for_each(|cause| write!(f, "; {cause}"))
    }
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotReady::Connection(why) => write!(f, "no connection ({why})"),
            NotReady::Channel(why) => write!(f, "no channel for a publisher ({why})"),
            NotReady::Consumer(queue) => write!(f, "no consumer on the queue '{}'", OneLine(queue)),
            NotReady::Stalled(queue) => write!(
                f,
                "the subscription to '{}' is stalled by deliveries that were dropped unsettled or are too large",
                OneLine(queue)
            ),
            NotReady::BufferFull(queue) => write!(
                f,
                "unread deliveries from '{}' stall the connection",
                OneLine(queue)
            ),
            NotReady::Handling(why) => f.write_str(why),
            NotReady::Violation(closed) => {
                write!(
                    f,
                    "the broker has violated the protocol (a connection was {closed})"
                )
            }
            NotReady::Topology(what) => write!(f, "not restored: {what}"),
            NotReady::Blocked(reason) => {
                write!(f, "the broker blocks publishers ({})", OneLine(reason))
            }
            NotReady::NoConfirms {
                exchange,
                routing_key,
                time,
            } => write!(
                f,
                "the broker has confirmed nothing for {time:.1?} (the oldest publish is for the \
                 exchange '{}' with the key '{}')",
                OneLine(exchange),
                OneLine(routing_key)
            ),
            NotReady::InFlight(publishes) => write!(f, "{publishes} publishes in flight"),
            NotReady::OldestInFlight(age) => write!(f, "a publish in flight for {age:.1?}"),
            NotReady::OldestCall(age) => write!(f, "a handler has been running for {age:.1?}"),
            NotReady::ConfirmLatency(latency) => write!(f, "confirms take {latency:.1?}"),
            NotReady::Backlog { name, waiting } => write!(
                f,
                "{waiting} in the backlog '{}'",
                OneLine(&short_text(name))
            ),
        }
    }
}
