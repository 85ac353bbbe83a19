//! Starts a new consumer after the last one has ended without a successor.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Task, end};
use crate::client::backoff::pause;
use crate::client::broker_errors::{ErrorClass, is_down_or_silent};
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::shared_state::{Interruption, Source};
use crate::client::consume::state::{
    DeliveryLimit, Event, PrefetchEvent, SHORTEST_TIMEOUT, SubscriptionState, WhoAcks,
};
use crate::client::event::ClientEvent;
use crate::client::session::connections::Route;
use crate::client::session::links::Session;
use crate::client::session::quarantine::Suspect;
use crate::client::topology::key::Key;
use crate::config::NEVER;
use crate::error::{Error, ErrorKind};

/// How the last consumer has ended.
#[derive(Clone, Copy)]
struct Ended {
    has_acked: bool,
    /// Whether a quorum queue counts that against the messages.
    has_counted: bool,
    may_have_timed_out: bool,
}

impl Task {
    /// Gives up a consumer that has run since `started`, and returns the next one. Fails once the
    /// broker has refused new consumers for too long.
    pub(super) async fn resume(
        &mut self,
        source: Arc<Source>,
        interruption: Option<Interruption>,
        started: Instant,
    ) -> Result<Arc<Source>, Error> {
        let ended = self.give_up(source, interruption.as_ref());
        let may_be_replaced = matches!(
            interruption,
            Some(Interruption::Cancelled | Interruption::Channel(_))
        );
        // A stream that turns out to be a new one is ready, so the time since the last start
        // counts towards the delay.
        let waited = match interruption {
            None if self.shared.is_stream() => started.elapsed(),
            None | Some(_) => Duration::ZERO,
        };
        if let Some(interruption) = interruption {
            self.shared.tell_reader(interruption);
        }

        // Each restart redelivers messages, so fast restarts without progress would soon reach the
        // delivery limit of a quorum queue. In an outage, long delays could let the queue expire.
        let has_sat_out_timeout =
            ended.may_have_timed_out && started.elapsed() >= SHORTEST_TIMEOUT && self.has_outage();
        match ended.has_acked || has_sat_out_timeout {
            true => self.backoff.reset(),
            false => self.backoff.reset_if_lasted(started.elapsed()),
        }
        let source = self.consume_again(waited, ended).await?;

        // If somebody else has declared the queue again, it lacks this client's bindings.
        if may_be_replaced {
            let queue = Key::Queue(self.shared.queue().clone());
            self.client.topology.check_with_bindings(&queue);
        }
        Ok(source)
    }

    fn give_up(&mut self, source: Arc<Source>, interruption: Option<&Interruption>) -> Ended {
        self.shared.take_source();
        self.abort_change();
        self.bookmark.rewind();
        let has_acked = source.ask(SubscriptionState::has_acked);
        if interruption.is_some() {
            self.shared.handle(Event::Interrupted(source.key));
        }
        self.lower_prefetch_after(&source);
        self.shared.handle(Event::AnswersOutdated);

        let ended = Ended {
            has_acked,
            has_counted: interruption.is_some() && source.counts_returns(),
            may_have_timed_out: source.is_revoked() && source.may_have_timed_out(),
        };
        end::end_in_background(&self.client, source, self.facts);
        if let Some(Interruption::Cancelled) = interruption {
            self.stream_seeker().note_cancel();
        }
        ended
    }

    fn has_outage(&self) -> bool {
        self.shared.read(SubscriptionState::has_outage)
    }

    /// Prepares the next consumer of a worker that is in an outage, or whose batches may be slow.
    async fn prepare_worker(&self, last: Ended) {
        if last.may_have_timed_out {
            self.shared.handle(PrefetchEvent::TimedOut);
        }
        let is_at_risk = self.has_outage() && last.has_counted && !self.shared.is_stream();
        if is_at_risk || (last.may_have_timed_out && self.shared.acks == WhoAcks::InBatches) {
            Box::pin(self.ask_type()).await;
        }

        if is_at_risk && self.client.can_replace(&self.shared) {
            let limit = DeliveryLimit {
                facts: self.shared.facts(self.stated()),
                broker: self.connection().broker(),
            };
            self.shared.handle(Event::FailedInOutage(&limit));
        }
    }

    /// Tries to start a consumer until an attempt succeeds or the broker has refused for too long.
    /// The first delay is shorter by `waited`.
    async fn consume_again(
        &mut self,
        mut waited: Duration,
        last: Ended,
    ) -> Result<Arc<Source>, Error> {
        let (client, queue) = (self.client.clone(), self.shared.queue().clone());
        let key = Key::Queue(queue.clone());
        let mut refused_since: Option<Instant> = None;
        loop {
            // No delay goes beyond the time to give up.
            let patience = client.options.give_up_consuming_after().min(NEVER);
            let until = refused_since.map_or_else(|| Instant::now() + NEVER, |at| at + patience);
            let delay: Duration = self
                .backoff
                .next()
                .saturating_sub(std::mem::take(&mut waited));
            let was_declared = tokio::select! {
                biased;
                // Not for the first attempt: the client declares the queue after each cancel.
                () = client.topology.declared(&key), if refused_since.is_some() => true,
                _ = pause(delay, until) => false,
                _ = self.connection().closed() => false,
            };
            let session = self.choose_connection(until).await;
            self.prepare_worker(last).await;
            let name = client.topology.server_named(&queue).flatten();
            let started = self.open_next(None).await;
            if let Ok(source) = &started {
                self.shared.accept(source);
            }
            self.shared.handle(Event::Tried(session.number));
            client.topology.note_consume_attempt(&key);
            let error = match started {
                Ok(source) => return Ok(source),
                Err(error) => error,
            };
            if !self.is_refusal(&error, &session) {
                refused_since = None;
                if !self.connection().is_open() {
                    continue;
                }
            } else if refused_since.get_or_insert_with(Instant::now).elapsed()
                >= client.options.give_up_consuming_after()
            {
                return Err(error);
            }
            // A queue that vanishes as soon as it is declared must not cause a loop without delays.
            if ErrorClass::of(&error) == ErrorClass::Gone && !was_declared {
                client.topology.check(&key);
            } else if let Some(name) = name
                && is_down_or_silent(&error)
                && self.connection().blocked().is_none()
            {
                client.topology.replace(&key, &name);
            }
            client.options.report(ClientEvent::NotConsuming {
                queue: queue.clone(),
                error: Arc::new(error),
            });
        }
    }

    /// Sets the pool for the next attempt. If the queue has cost a connection, waits for the longer backoff first.
    async fn choose_connection(&mut self, until: Instant) -> Arc<Session> {
        loop {
            let mut session = wait_for_session(&self.client).await;
            let quarantine = &self.client.connections.quarantine;
            let suspect = Suspect::reading(&self.reading);
            if quarantine.contains(&suspect) {
                // The client gets ready without this subscription.
                self.shared.handle(Event::Postponed);
                drop(session);
                pause(quarantine.delay(&suspect), until).await;
                session = wait_for_session(&self.client).await;
            }
            let queue = Key::Queue(self.shared.queue().clone());
            self.client.topology.readable(&queue).await;
            let route = Route::Reading(&self.reading);
            if let Some(pool) = self.client.connections.pool_of(&session, route, None).await {
                self.pool = pool;
                return session;
            }
        }
    }

    /// Whether a failed attempt counts towards giving up.
    fn is_refusal(&self, error: &Error, session: &Session) -> bool {
        let is_on_spare = !Arc::ptr_eq(&self.pool, &session.main);
        match error.kind() {
            ErrorKind::ChannelClosed => ErrorClass::of(error) != ErrorClass::Expired,
            // A server-named queue is not restored.
            ErrorKind::Other => true,
            ErrorKind::ConnectionClosed => {
                is_on_spare || self.client.may_be_cause(&self.reading, error)
            }
            // The broker does not reply while it blocks a connection, but it blocks the spare one only if that publishes.
            _ => is_on_spare && self.connection().blocked().is_none(),
        }
    }
}

/// Waits for an open connection on which subscriptions may resume.
async fn wait_for_session(client: &ClientContext) -> Arc<Session> {
    let open = |it: &Option<Arc<Session>>| it.clone().filter(|it| it.main.connection.is_open());
    client.connections.session.find(open).await
}
