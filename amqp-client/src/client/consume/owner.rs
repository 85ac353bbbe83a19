//! The task that starts, replaces and ends the consumers of a subscription, whether or not the application polls.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::watch;
use tokio::time::Instant;

use super::ending;
use super::feed::{Feed, Interruption};
use super::source::Source;
use super::stream::{self, Bookmark};
use crate::api::Connection;
use crate::client::event::ClientEvent;
use crate::client::session::backoff::Backoff;
use crate::client::session::shared::{Session, Shared};
use crate::client::topology::description::QueueFacts;
use crate::driver::ConsumerEnd;
use crate::error::{CloseCause, Error, ErrorKind};

struct Owner {
    shared: Arc<Shared>,
    feed: Arc<Feed>,
    facts: QueueFacts,
    connection: Connection,
    bookmark: Bookmark,
    backoff: Backoff,
    /// `Client::close` waits until this is dropped.
    _open: watch::Receiver<()>,
}

/// Starts the first consumer, and its owner.
pub(super) async fn start(shared: &Arc<Shared>, feed: &Arc<Feed>) -> Result<(), Error> {
    ending::wait_for_dropped(shared, feed.queue()).await;
    let attempt = |connection: Connection| async move {
        let since = SystemTime::now();
        let source = stream::open(shared, &connection, &feed.consume, None).await?;
        Ok((connection, source, since))
    };
    let (connection, source, since) = shared.on_connection(attempt).await?;
    feed.replace(Some(source.clone()));
    feed.update(|status| {
        (status.started, status.queue_was_used) = (true, true);
        status.tried_session = Some(0);
    });
    let facts = shared.declared.facts(feed.queue());
    let owner = Owner {
        shared: shared.clone(),
        feed: feed.clone(),
        facts,
        bookmark: Bookmark::new(feed.consume.clone(), facts.is_stream, &connection, since),
        connection,
        backoff: Backoff::new(Duration::from_millis(100), Duration::from_secs(10)),
        _open: shared.open_consumers.subscribe(),
    };
    tokio::spawn(owner.run(source));
    Ok(())
}

impl Owner {
    async fn run(mut self, first: Arc<Source>) {
        let (shared, feed) = (self.shared.clone(), self.feed.clone());
        tokio::select! {
            biased;
            () = feed.wait_for(|status| status.stopped) => {}
            () = shared.stopped_consuming() => {}
            error = self.keep_consuming(first) => drop(feed.replace_error(Some(Arc::new(error)))),
        }
        feed.stop();
        if let Some(source) = feed.replace(None) {
            ending::end(&shared, &feed, &source, self.facts).await;
        }
    }

    /// Starts a new consumer whenever the current consumer ends. Returns an error once the broker has refused new
    /// consumers for too long.
    async fn keep_consuming(&mut self, mut source: Arc<Source>) -> Error {
        loop {
            let started = Instant::now();
            let interruption = self.serve(&source).await;
            self.feed.replace(None);
            let has_acked = source.life(|life| life.has_acked);
            ending::end_in_background(&self.shared, source, self.facts);
            if let Some(Interruption::Cancelled) = interruption {
                self.bookmark.cancelled();
            }
            if let Some(interruption) = interruption {
                self.feed.interrupt(interruption);
            }
            // Each restart redelivers messages, so fast restarts without progress would soon reach the delivery limit
            // of a quorum queue.
            if has_acked || started.elapsed() > self.backoff.longest() {
                self.backoff.reset();
            }
            source = match self.consume_again().await {
                Ok(source) => source,
                Err(error) => return error,
            };
        }
    }

    /// Lets the application read from a consumer until it ends. Returns `None` if it has started in the wrong place.
    async fn serve(&mut self, source: &Source) -> Option<Interruption> {
        let consumer = source.consumer.as_ref()?;
        self.bookmark
            .check(&self.shared, &self.connection, source, consumer)
            .await
            .ok()?;
        self.feed.activate(source);
        let end = tokio::select! {
            biased;
            end = consumer.ended() => end,
            never = self.bookmark.watch_gaps(&self.shared, &self.connection) => match never {},
        };
        let interruption = match end {
            ConsumerEnd::Cancelled | ConsumerEnd::CancelledByServer => Interruption::Cancelled,
            ConsumerEnd::ChannelClosed(closed) => match &closed.cause {
                Some(CloseCause::Connection(closed)) => Interruption::Connection(closed.clone()),
                _ => Interruption::Channel(closed),
            },
        };
        if !source.needs_acks() && !source.is_stream() {
            // The client discards the deliveries that follow its own channel.close.
            if matches!(&interruption, Interruption::Channel(closed) if closed.cause.is_some()) {
                self.shared.report_loss(self.feed.queue(), None);
            }
            // The buffer has the only copy of its messages. Until they are read, later ones are safer in the queue.
            if consumer.unread().count > 0 {
                self.feed.update(|status| status.tried_session = None);
                source.drained().await;
            }
        }
        Some(interruption)
    }

    /// Tries to start a consumer until an attempt succeeds or the broker has refused for too long. Waits for the
    /// backoff delay before each attempt, unless the connection has ended.
    async fn consume_again(&mut self) -> Result<Arc<Source>, Error> {
        let give_up_after = self.shared.options.give_up_consuming_after();
        let mut refused_since: Option<Instant> = None;
        loop {
            tokio::select! {
                () = tokio::time::sleep(self.backoff.next()) => {}
                _ = self.connection.closed() => self.backoff.reset(),
            }
            let Session { connection, number } = wait_for_session(&self.shared).await;
            self.connection = connection;
            let started = self.bookmark.resume(&self.shared, &self.connection).await;
            self.feed.replace(started.as_ref().ok().cloned());
            self.feed
                .update(|status| status.tried_session = Some(number));
            let error = match started {
                Ok(source) => return Ok(source),
                Err(error) => error,
            };
            if !self.connection.is_open() {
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
            let queue = self.feed.queue();
            self.shared.declared.repair_if_missing(queue, &error);
            self.shared.options.report(ClientEvent::NotConsuming {
                queue: queue.clone(),
                error: Arc::new(error),
            });
        }
    }
}

/// Ends the subscription even if the runtime drops the task before `run` returns.
impl Drop for Owner {
    fn drop(&mut self) {
        self.feed.stop();
        self.feed.replace(None);
        self.feed
            .update(|status| (status.released, status.finished) = (true, true));
    }
}

/// Waits for an open connection whose topology is restored. A `Session` is such a connection and its sequence number.
async fn wait_for_session(shared: &Shared) -> Session {
    let mut sessions = shared.session.subscribe();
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
