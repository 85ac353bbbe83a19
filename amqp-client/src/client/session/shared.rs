//! The state that all handles of a client share.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use amqp_codec::{ReplyCode, ShortStr};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::random::Ids;
use crate::api::Connection;
use crate::client::consume::feed::Feeds;
use crate::client::event::{ClientEvent, State};
use crate::client::observe::recorder::Recorder;
use crate::client::options::ClientOptions;
use crate::client::publish::failure::NotSentReason;
use crate::client::topology::declare::RecordedTopology;
use crate::error::{Closed, Error, Initiator, Operation, UsageError};

pub(in crate::client) struct Shared {
    pub(in crate::client) options: ClientOptions,
    pub(in crate::client) state: watch::Sender<State>,
    /// The current connection, set once its topology is restored. Subscriptions restart their consumers on this
    /// connection before the client becomes ready.
    pub(in crate::client) session: watch::Sender<Option<Session>>,
    /// The topology to declare on each new connection.
    pub(in crate::client) declared: RecordedTopology,
    pub(in crate::client) subscriptions: Feeds,
    /// Set to `false` to end all subscriptions.
    pub(in crate::client) consuming: watch::Sender<bool>,
    /// The connection that [`Client::close`](crate::client::Client::close) closes.
    pub(in crate::client) closing: tokio::sync::Mutex<Option<Connection>>,
    /// Each task that owns a consumer holds a receiver, until the consumer has ended and its deliveries are settled or
    /// dropped.
    pub(in crate::client) open_consumers: watch::Sender<()>,
    pub(in crate::client) ids: Ids,
    /// The number of deliveries that were settled after the broker had taken them back.
    pub(in crate::client) late_settlements: AtomicU64,
    pub(in crate::client) recorder: Recorder,
}

/// A connection of the client and its sequence number. Each reconnect starts a session with a higher number.
#[derive(Clone)]
pub(in crate::client) struct Session {
    pub(in crate::client) connection: Connection,
    pub(in crate::client) number: u64,
}

impl Shared {
    pub(in crate::client) fn new(options: ClientOptions, state: State) -> Self {
        Shared {
            options,
            state: watch::Sender::new(state),
            session: watch::Sender::new(None),
            declared: RecordedTopology::default(),
            subscriptions: Feeds::default(),
            consuming: watch::Sender::new(true),
            closing: tokio::sync::Mutex::default(),
            open_consumers: watch::Sender::new(()),
            ids: Ids::new(),
            late_settlements: AtomicU64::new(0),
            recorder: Recorder::new(),
        }
    }

    /// Changes the state, unless the client is closed. Returns whether the state was changed.
    pub(in crate::client) fn set_state(&self, new: State) -> bool {
        let mut old = Some(new);
        let changed = self.state.send_if_modified(|state| {
            let is_open = !state.is_closed();
            if is_open && let Some(new) = old.take() {
                old = Some(std::mem::replace(state, new));
            }
            is_open
        });
        // Dropping the old state may drop a connection, which must happen outside of the lock.
        drop(old);
        changed
    }

    /// Closes the client. Returns the connection if there is one.
    pub(in crate::client) fn close(&self) -> Option<Connection> {
        let old = self.state.send_replace(State::Closed);
        if !old.is_closed() {
            self.options.report(ClientEvent::Closed);
        }
        drop(self.session.send_replace(None));
        self.consuming.send_replace(false);
        match old {
            State::Ready(connection) => Some(connection),
            State::Connecting | State::Recovering(_) | State::Closed => None,
        }
    }

    pub(in crate::client) async fn closed(&self) {
        let mut state = self.state.subscribe();
        // `wait_for` cannot fail, because `self` owns the sender.
        let _ = state.wait_for(State::is_closed).await;
    }

    pub(in crate::client) async fn stopped_consuming(&self) {
        let mut consuming = self.consuming.subscribe();
        // `wait_for` cannot fail, because `self` owns the sender.
        let _ = consuming.wait_for(|consuming| !consuming).await;
    }

    /// Waits until the client is ready, and returns its connection. Returns `None` if the client is closed.
    pub(in crate::client) async fn connection(&self) -> Option<Connection> {
        let mut state = self.state.subscribe();
        let open = |state: &State| match state {
            // The state stays `Ready` until the recovery task notices that the connection has ended.
            State::Ready(connection) => connection.is_open(),
            State::Closed => true,
            State::Connecting | State::Recovering(_) => false,
        };
        match &*state.wait_for(open).await.ok()? {
            State::Ready(connection) => Some(connection.clone()),
            _ => None,
        }
    }

    /// Runs `act` on the connection. If `act` fails and the connection has ended, runs `act` again on the next
    /// connection. `call_deadline` limits only the wait for a connection, so `act` must enforce its own deadline.
    ///
    /// An invalid call can make the broker close the connection. The invalid call may come from `act` or from another
    /// task. This method therefore gives up only after the broker has closed three connections in a row because of an
    /// error.
    pub(in crate::client) async fn on_connection<T, F>(
        &self,
        act: impl Fn(Connection) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let within = self.options.call_deadline();
        let until = Instant::now() + within;
        let mut last_error = None;
        let mut refusals = 0;
        loop {
            let connection = match timeout_at(until, self.connection()).await {
                Ok(connection) => connection.ok_or_else(client_closed)?,
                Err(_) => {
                    return Err(
                        last_error.unwrap_or_else(|| Error::timeout(Operation::Connect, within))
                    );
                }
            };
            match act(connection.clone()).await {
                Err(error) if !connection.is_open() => {
                    refusals = if is_refused(&error) { refusals + 1 } else { 0 };
                    if refusals == 3 {
                        return Err(error);
                    }
                    last_error = Some(error);
                }
                done => return done,
            }
        }
    }

    /// Returns why a publish was not sent, after [`on_connection`](Self::on_connection) failed to open a channel.
    pub(in crate::client) fn why_no_channel(&self, error: Error) -> NotSentReason {
        match &*self.state.borrow() {
            State::Closed => NotSentReason::ClientClosed,
            State::Ready(connection) => NotSentReason::no_channel(connection, error),
            State::Connecting | State::Recovering(_) => NotSentReason::Disconnected,
        }
    }

    /// Returns why a publish was not sent, after the publish timed out waiting for its channel to accept more messages.
    pub(in crate::client) fn send_timeout_reason(&self) -> NotSentReason {
        match &*self.state.borrow() {
            State::Ready(connection) if connection.blocked().is_some() => NotSentReason::Blocked,
            _ => NotSentReason::Full,
        }
    }

    pub(in crate::client) fn report_loss(&self, queue: &ShortStr<'static>, count: Option<u64>) {
        self.recorder.loss();
        let queue = queue.clone();
        self.options
            .report(ClientEvent::MessagesLost { queue, count });
    }

    pub(in crate::client) fn count_late_settlement(&self) {
        self.late_settlements.fetch_add(1, Ordering::Relaxed);
    }
}

/// Whether the broker closed the connection because of an error. A shutdown or a close by an operator (320) does not
/// count.
fn is_refused(error: &Error) -> bool {
    (error.closed()).is_some_and(|closed| {
        closed.initiator == Initiator::Server && closed.code != ReplyCode::CONNECTION_FORCED
    })
}

/// Returns the error for a call on a closed client.
pub(in crate::client) fn client_closed() -> Error {
    let closed = Closed::by_client(
        ReplyCode::REPLY_SUCCESS,
        amqp_codec::short!("client closed"),
    );
    UsageError::ConnectionClosed(Arc::new(closed)).into()
}

/// A guard that closes the client on drop. The `Client`, its publishers and its subscriptions share one `Handle`. The
/// recovery task has a second `Handle`.
pub(in crate::client) struct Handle(pub(in crate::client) Arc<Shared>);

impl Deref for Handle {
    type Target = Arc<Shared>;

    fn deref(&self) -> &Arc<Shared> {
        &self.0
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // The connection closes in the background when it is dropped.
        drop(self.0.close());
    }
}
