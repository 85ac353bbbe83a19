//! The health of a client.

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use amqp_codec::ShortStr;

use super::channels::Channels;
use super::event::State;
use super::shared::{Shared, Subscribed};
use crate::error::{OneLine, short_text};

/// The health of a client, for example to answer a health check. Returned by [`Client::health`](super::Client::health).
///
/// It includes the connection, its channels, the topology, and whether the broker has blocked the connection. The
/// caller can add further checks, each with a limit:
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
#[must_use = "the health is only returned, and has no other effect"]
pub struct Health {
    causes: Vec<NotReady>,
    in_flight: u64,
    oldest_in_flight: Duration,
    latency: Option<Duration>,
}

/// A part of the client that is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NotReady {
    /// The client is not connected, for this reason.
    Connection(String),
    /// A publisher could not open a channel in the last ten seconds, for this reason.
    Channel(String),
    /// The application has a subscription to this queue, but there is no consumer at present.
    Consumer(ShortStr<'static>),
    /// A part of the topology could not be restored.
    Topology(String),
    /// The broker has blocked the connection, for this reason.
    Blocked(ShortStr<'static>),
    /// This many publishes are in flight, which is above the limit.
    InFlight(u64),
    /// The oldest publish has been in flight for this long, which is above the limit.
    OldestInFlight(Duration),
    /// The mean time to a confirm in the last ten to twenty seconds, which is above the limit.
    ConfirmLatency(Duration),
    /// A backlog of the application is above its limit.
    Backlog {
        /// The name of the backlog.
        name: String,
        /// The length of the backlog.
        waiting: u64,
    },
}

impl Health {
    pub(super) fn new(client: &Shared, channels: &Channels) -> Self {
        let mut causes = Vec::new();
        let state = client.state.borrow().clone();
        match &state {
            State::Ready(connection) => match connection.is_open() {
                true => causes.extend(connection.blocked().map(NotReady::Blocked)),
                false => causes.push(NotReady::Connection("the connection has ended".to_owned())),
            },
            State::Connecting => causes.push(NotReady::Connection("connecting".to_owned())),
            State::Recovering(closed) => causes.push(NotReady::Connection(closed.to_string())),
            State::Closed => causes.push(NotReady::Connection("the client is closed".to_owned())),
        }
        let refused = channels.refused();
        causes.extend(refused.map(|error| NotReady::Channel(format!("{error:#}"))));
        let subscriptions = client.subscriptions.lock().clone();
        let has_ended = |it: &Subscribed| {
            let consumer = *it.consumer.lock();
            matches!((&state, consumer), (State::Ready(connection), Some(consumer)) if !connection.delivers_to(consumer))
        };
        let idle = subscriptions
            .iter()
            .filter(|it| !it.consumes.load(Ordering::Relaxed) || has_ended(it));
        causes.extend(idle.map(|it| NotReady::Consumer(it.queue.clone())));
        causes.extend(
            client
                .declared
                .not_restored()
                .into_iter()
                .map(NotReady::Topology),
        );
        let metrics = client.recorder.metrics();
        Health {
            causes,
            in_flight: metrics.in_flight,
            oldest_in_flight: metrics.oldest_in_flight,
            latency: client.recorder.recent_latency(),
        }
    }

    /// Sets limits for the publishes in flight: their number, and the age of the oldest.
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

    /// Sets a limit for the mean time to a confirm in the last ten to twenty seconds.
    pub fn confirm_latency(mut self, limit: Duration) -> Self {
        let slow = self.latency.filter(|latency| *latency > limit);
        self.causes.extend(slow.map(NotReady::ConfirmLatency));
        self
    }

    /// Adds a backlog of the application, such as an outbox, with its length and a limit.
    pub fn backlog(mut self, name: impl Into<String>, waiting: u64, limit: u64) -> Self {
        if waiting > limit {
            let name = name.into();
            self.causes.push(NotReady::Backlog { name, waiting });
        }
        self
    }

    /// Whether all parts are ready.
    pub fn is_ready(&self) -> bool {
        self.causes.is_empty()
    }

    /// The parts that are not ready.
    pub fn not_ready(&self) -> &[NotReady] {
        &self.causes
    }
}

/// On one line: `ready`, or the parts that are not ready.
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
            NotReady::Topology(what) => write!(f, "not restored: {what}"),
            NotReady::Blocked(reason) => {
                write!(f, "the broker blocks publishers ({})", OneLine(reason))
            }
            NotReady::InFlight(publishes) => write!(f, "{publishes} publishes in flight"),
            NotReady::OldestInFlight(age) => write!(f, "a publish in flight for {age:.1?}"),
            NotReady::ConfirmLatency(latency) => write!(f, "confirms take {latency:.1?}"),
            NotReady::Backlog { name, waiting } => write!(
                f,
                "{waiting} in the backlog '{}'",
                OneLine(&short_text(name))
            ),
        }
    }
}
