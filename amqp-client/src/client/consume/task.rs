//! The task that starts, replaces and ends the consumers of a subscription, whether or not the
//! application polls. That task is their only *owner*.

mod bookmark;
pub(super) mod cancel;
pub(super) mod end;
mod exclusive_ignored;
pub(super) mod give_back;
mod open;
mod peek;
mod questions;
mod replace;
pub(in crate::client) mod save;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{MethodId, ShortStr};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use self::bookmark::Bookmark;
use self::replace::Step;
use super::client_context::ClientContext;
use super::shared_state::{Interruption, SharedState, Source};
use super::state::{
    DeliveryLimit, Event, PrefetchEvent, Reason, SHORTEST_TIMEOUT, SubscriptionState, Trigger,
    WhoAcks, replacement_plan,
};
use crate::api::Connection;
use crate::client::backoff::{Backoff, pause};
use crate::client::broker_errors::{ErrorClass, is_down_or_silent};
use crate::client::event::ClientEvent;
use crate::client::session::connections::Route;
use crate::client::session::links::Session;
use crate::client::session::pool::Pool;
use crate::client::session::quarantine::{Reading, Suspect};
use crate::client::topology::facts::QueueFacts;
use crate::client::topology::key::Key;
use crate::client::topology::writer::QueueUse;
use crate::config::NEVER;
use crate::driver::ConsumerEnd;
use crate::error::{CloseCause, Closed, Error, ErrorKind};

pub(super) struct Task {
    client: Arc<ClientContext>,
    shared: Arc<SharedState>,
    /// What the topology said at the start. It forgets an auto-delete queue before the consumer ends.
    facts: QueueFacts,
    reading: Reading,
    bookmark: Bookmark,
    /// A consumer that has started, and waits until the deliveries of the current one are read.
    successor: Option<Arc<Source>>,
    /// A consumer that has served a question, and whose message goes back behind the unread ones.
    probe: Option<Arc<Source>>,
    /// The earliest time for another change of the prefetch.
    next_change: Option<Instant>,
    change_backoff: Backoff,
    /// Waits for the channels of replaced consumers of a stream.
    retired: JoinSet<Arc<Closed>>,
    backoff: Backoff,
    _use: QueueUse,
}

/// How the last consumer has ended.
#[derive(Clone, Copy)]
struct Ended {
    /// Whether a quorum queue counts that against the messages.
    has_counted: bool,
    may_have_timed_out: bool,
}

/// Starts the first consumer, and its owner.
pub(super) async fn start(
    client: &Arc<ClientContext>,
    shared: &Arc<SharedState>,
) -> Result<(), Error> {
    end::wait_for_dropped(client, shared.queue()).await;
    if client.can_replace(shared) {
        // The answer to a commit would wait behind the whole backlog.
        if shared.acks == WhoAcks::InTransactions {
            shared.handle(PrefetchEvent::MustNotStall);
        }
        if client.subscriptions.take_near_limit(shared.queue()) {
            shared.handle(Event::DangerInherited);
        }
    }
    let attempt = |pool: Arc<Pool>| async move {
        // A close waits for this consumer, so that its messages do not count as failed.
        let open: watch::Receiver<()> = client.open_consumers.subscribe();
        if client.can_replace(shared) {
            let limit = DeliveryLimit {
                facts: client.topology.facts(shared.queue()),
                broker: pool.connection.broker(),
            };
            shared.handle(Event::Starting(&limit));
        }
        let (bookmark, source) = Bookmark::begin(client, &pool, shared).await?;
        Ok((bookmark, source, open))
    };
    let queue_use = client.topology.use_queue(shared.queue());
    let reading = (MethodId::BASIC_CONSUME, shared.queue().clone());
    let (bookmark, source, open) = client.read_queue(&reading, attempt).await?;
    client.subscriptions.note_consumer(shared.queue());
    shared.handle(Event::Tried(0));
    shared.accept(&source);
    let owner = Task {
        client: client.clone(),
        shared: shared.clone(),
        facts: client.topology.facts(shared.queue()),
        bookmark,
        successor: None,
        probe: None,
        next_change: None,
        change_backoff: Backoff::slow(),
        reading,
        retired: JoinSet::new(),
        backoff: Backoff::steady(),
        _use: queue_use,
    };
    owner.spare_channels();
    owner.warn_unless_exclusive();
    let task = end::delay_close(open, shared.clone(), Box::pin(owner.run(source)));
    client.connections.runtime.spawn(task);
    Ok(())
}

impl Task {
    fn connection(&self) -> &Connection {
        &self.bookmark.pool.connection
    }

    /// What the topology says about the queue now.
    fn stated(&self) -> QueueFacts {
        self.client.topology.facts(self.shared.queue())
    }

    fn has_outage(&self) -> bool {
        self.shared.read(SubscriptionState::has_outage)
    }

    async fn run(mut self, first: Arc<Source>) {
        let (client, shared) = (self.client.clone(), self.shared.clone());
        tokio::select! {
            biased;
            () = shared.wait_for(SubscriptionState::has_stopped) => {}
            () = client.connections.stopped_consuming() => {}
            result = self.keep_consuming(first) => result.unwrap_or_else(|error| shared.fail(error)),
            never = time_probations(&shared) => match never {},
        }
        shared.stop();
        self.abort_change();
        if let Some(source) = shared.source() {
            end::end(&client, &shared, &source, self.facts).await;
        }
    }

    /// Starts a new consumer whenever the current consumer ends, unless the subscription has
    /// stopped. Fails once the broker has refused new consumers for too long.
    async fn keep_consuming(&mut self, mut source: Arc<Source>) -> Result<(), Error> {
        loop {
            let started = Instant::now();
            let interruption = self.serve_until_retired(&mut source).await;
            // After a stop, a settlement can cancel the consumer before this task is told to stop.
            if self.shared.read(SubscriptionState::has_stopped) {
                return Ok(());
            }

            self.shared.take_source();
            self.abort_change();
            self.bookmark.rewind();
            let has_acked: bool = source.ask(SubscriptionState::has_acked);
            if interruption.is_some() {
                self.shared.handle(Event::Interrupted(source.key));
            }
            self.lower_prefetch_after(&source);

            self.shared.handle(Event::AnswersOutdated);
            let ended = Ended {
                has_counted: interruption.is_some() && source.counts_returns(),
                may_have_timed_out: source.is_revoked() && source.may_have_timed_out(),
            };
            end::end_in_background(&self.client, source, self.facts);
            if matches!(interruption, Some(Interruption::Cancelled)) {
                self.bookmark.note_cancel();
            }
            let may_be_replaced: bool = matches!(
                interruption,
                Some(Interruption::Cancelled | Interruption::Channel(_))
            );
            // A stream that turns out to be a new one is ready, so the time since the last start
            // counts towards the delay.
            let waited: Duration = match interruption {
                None if self.shared.is_stream() => started.elapsed(),
                None | Some(_) => Duration::ZERO,
            };
            if let Some(interruption) = interruption {
                self.shared.tell_reader(interruption);
            }
            // Each restart redelivers messages, so fast restarts without progress would soon reach the delivery limit
            // of a quorum queue. In an outage, long delays could let the queue expire instead.
            let has_sat_out_timeout = ended.may_have_timed_out
                && started.elapsed() >= SHORTEST_TIMEOUT
                && self.has_outage();
            match has_acked || has_sat_out_timeout {
                true => self.backoff.reset(),
                false => self.backoff.reset_if_lasted(started.elapsed()),
            }
            source = self.consume_again(waited, ended).await?;
            // If somebody else has declared the queue again, it lacks this client's bindings.
            if may_be_replaced {
                self.client
                    .topology
                    .check_with_bindings(&Key::Queue(self.shared.queue().clone()));
            }
        }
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

    /// Like [`serve`](Self::serve). If the client is about to close the connection, which would
    /// count against the unread messages, gives these back first.
    async fn serve_until_retired(&mut self, source: &mut Arc<Source>) -> Option<Interruption> {
        let pool = self.bookmark.pool.clone();
        let has_unread_to_keep = source.needs_acks() && !self.shared.is_stream();
        let delay = has_unread_to_keep.then(|| pool.retirement.delay());
        tokio::select! {
            biased;
            interruption = self.serve(source) => return interruption,
            () = pool.retirement.due(), if delay.is_some() => {}
        }
        for source in [&*source]
            .into_iter()
            .chain(&self.successor)
            .chain(&self.probe)
        {
            Box::pin(end::retire(&self.client, source, self.facts)).await;
        }
        drop(delay);
        Some(Interruption::Connection(pool.connection.closed().await))
    }

    /// Lets the application read from a consumer, and from its successors with another prefetch, until one of them
    /// ends. Returns `None` if a new consumer is needed although nothing was interrupted.
    async fn serve(&mut self, source: &mut Arc<Source>) -> Option<Interruption> {
        self.activate(source).await?;
        let end = loop {
            match self.watch(source).await {
                Step::Ended(end) => break end,
                Step::Successor(next) => self.hand_over(source, next),
                Step::Restart => return None,
            }
            match self.activate(source).await {
                Some(()) => {}
                // The successor has found another stream, ahead of the broker's cancel.
                None if self.shared.is_stream() => break ConsumerEnd::CancelledByServer,
                // In any other queue, offsets can come from a shovel, and prove nothing.
                None => return None,
            }
        };
        let interruption = match end {
            // A graceful close of the connection cancels its consumers first.
            ConsumerEnd::Cancelled if !self.connection().is_open() => {
                Interruption::Connection(self.connection().closed().await)
            }
            ConsumerEnd::Cancelled | ConsumerEnd::CancelledByServer => Interruption::Cancelled,
            ConsumerEnd::ChannelClosed(closed) => match &closed.cause {
                Some(CloseCause::Connection(closed)) => Interruption::Connection(closed.clone()),
                _ => Interruption::Channel(closed),
            },
        };
        if !source.needs_acks() && !self.shared.is_stream() {
            self.empty_buffer(source, &interruption).await;
        }
        Some(interruption)
    }

    /// Lets the application read what a consumer without acks has left.
    async fn empty_buffer(&self, source: &Source, interruption: &Interruption) {
        let unread = source.consumer.unread();
        let has_lost_messages: bool = match interruption {
            // The client discards the deliveries that follow its own channel.close.
            Interruption::Channel(closed) => closed.cause.is_some(),
            // Messages have waited in the socket, and the stall may be why the connection has ended.
            Interruption::Connection(_) => unread.stalled_at.is_some(),
            Interruption::Cancelled => false,
        };
        if has_lost_messages {
            self.client.report_loss(self.shared.queue(), None);
        }
        // The buffer has the only copy of its messages. Until they are read, later ones are safer in the queue.
        if unread.count > 0 {
            self.shared.handle(Trigger::ConsumerEnded);
            self.shared.handle(Event::Postponed);
            source.drained().await;
        }
    }

    /// Checks where a consumer has started, and activates it. Returns `None` if that is the wrong place.
    async fn activate(&mut self, source: &Source) -> Option<()> {
        let consumer = &source.consumer;
        // The check waits for a delivery, but the prefetch of an empty queue must change before that.
        while self.bookmark.can_find_type() {
            tokio::select! {
                biased;
                _ = consumer.wait_for_unread(1) => break,
                () = replace::due(&self.shared, self.next_change) => {}
            }
            if let Err(error) = self.bookmark.find_type().await {
                self.postpone_change(&error);
            }
        }
        self.bookmark.check(consumer).await.ok()?;
        self.shared.handle(Trigger::Checked);
        Some(())
    }

    /// Waits until an active consumer has ended, or has a successor.
    async fn watch(&mut self, source: &Source) -> Step {
        let consumer = &source.consumer;
        let client = self.client.clone();
        // The topology can change meanwhile, and a stall that `replace` leaves would be found at once.
        let can_end_stall = || {
            let situation = source.situation(client.topology.facts(source.queue()));
            replacement_plan::plan(Reason::Stall, &situation).is_some()
        };
        loop {
            let reason = tokio::select! {
                biased;
                reason = replace::demanded(&self.shared) => reason,
                end = consumer.ended() => return Step::Ended(end),
                closed = replace::lost(&mut self.retired) => return Step::Ended(ConsumerEnd::ChannelClosed(closed)),
                () = replace::due(&self.shared, self.next_change) => Reason::Prefetch,
                () = replace::stalled(consumer, can_end_stall) => Reason::Stall,
                never = self.bookmark.watch() => match never {},
            };
            if let Some(step) = Box::pin(self.replace(reason, source)).await {
                return step;
            }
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
            let name: Option<ShortStr<'static>> = client.topology.server_named(&queue).flatten();
            let started = self.bookmark.resume(None).await;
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
            if let Some(pool) = self.client.connections.pool_of(&session, route).await {
                self.bookmark.pool = pool;
                return session;
            }
        }
    }

    /// Whether a failed attempt counts towards giving up.
    fn is_refusal(&self, error: &Error, session: &Session) -> bool {
        let is_on_spare = !Arc::ptr_eq(&self.bookmark.pool, &session.main);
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

/// Ends the subscription even if the runtime drops the task before `run` returns.
impl Drop for Task {
    fn drop(&mut self) {
        if !self.shared.read(SubscriptionState::has_stopped) && !std::thread::panicking() {
            self.client.connections.abandon();
        }
        self.shared.stop();
        self.shared.take_source();
        self.shared.handle(Trigger::Closed);
    }
}

/// Tells the guard when the probation of a suspect is over.
async fn time_probations(shared: &SharedState) -> Infallible {
    loop {
        shared
            .wait_for(|state| state.probation_end().is_some())
            .await;
        if let Some(end) = shared.read(SubscriptionState::probation_end) {
            sleep_until(end).await;
            shared.handle(Event::ProbationDue(Instant::now()));
        }
    }
}

/// Waits for an open connection on which subscriptions may resume.
async fn wait_for_session(client: &ClientContext) -> Arc<Session> {
    let open = |it: &Option<Arc<Session>>| it.clone().filter(|it| it.main.connection.is_open());
    client.connections.session.find(open).await
}
