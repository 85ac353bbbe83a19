//! The task of a subscription, which carries out what its [state](super::state) decides, whether or
//! not the application polls. This file has its loop:
//!
//! ```text
//!  start --> serve --> resume --+        any --stop--> end
//!             ^  |  ^-----------+
//!             +--+ replace
//! ```
//!
//! | file | does |
//! |---|---|
//! | [`start`] | starts the first consumer and each later one, through [`open`] |
//! | [`replace`] | replaces a running consumer, as its plan says |
//! | [`reserve`] | adds consumers while the handlers of a worker are quick, and ends them |
//! | [`resume`] | starts a consumer after an interruption, with backoff |
//! | [`end`] | ends a consumer, in the one order that loses nothing |
//! | [`questions`] | asks the broker what the topology does not say |
//! | [`stream_seeker`] | finds the place in a stream, with the help of [`peek`] |
//! | [`cancel`] | sends each cancel |
//! | [`give_back`] | requeues unread messages, or has them saved |
//! | [`save`] | replaces messages by copies |
//!
//! The last three need no `Task`. A delivery or a worker calls them when it cannot wait for the task.

pub(super) mod cancel;
pub(super) mod end;
mod exclusive_ignored;
pub(super) mod give_back;
mod open;
mod peek;
mod questions;
mod replace;
mod reserve;
mod resume;
pub(in crate::client) mod save;
pub(super) mod start;
mod stream_seeker;

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use self::replace::Step;
use self::reserve::{Advice, Keeper};
use self::stream_seeker::StreamSeeker;
use super::client_context::ClientContext;
use super::shared_state::{Interruption, SharedState, Source};
use super::state::{Event, Reason, SubscriptionState, Trigger, replacement_plan};
use super::stream::Bookmark;
use crate::api::Connection;
use crate::client::backoff::Backoff;
use crate::client::session::connections::Handle;
use crate::client::session::pool::Pool;
use crate::client::session::quarantine::Reading;
use crate::client::topology::facts::QueueFacts;
use crate::client::topology::writer::QueueUse;
use crate::driver::ConsumerEnd;
use crate::error::{CloseCause, Closed, Error};

struct Task {
    client: Arc<ClientContext>,
    shared: Arc<SharedState>,
    /// What the topology said at the start. It forgets an auto-delete queue before the consumer ends.
    facts: QueueFacts,
    reading: Reading,
    /// The pool of the last attempt to consume.
    pool: Arc<Pool>,
    bookmark: Bookmark,
    /// A consumer that has started, and waits until the deliveries of the current one are read.
    successor: Option<Arc<Source>>,
    /// A consumer that has served a question, and whose message goes back behind the unread ones.
    probe: Option<Arc<Source>>,
    advice: Advice,
    /// The earliest time for another change of the prefetch.
    next_change: Option<Instant>,
    change_backoff: Backoff,
    /// Waits for the channels of replaced consumers of a stream.
    retired: JoinSet<Arc<Closed>>,
    backoff: Backoff,
    _use: QueueUse,
}

impl Task {
    fn connection(&self) -> &Connection {
        &self.pool.connection
    }

    /// What the topology says about the queue now.
    fn stated(&self) -> QueueFacts {
        self.client.topology.facts(self.shared.queue())
    }

    fn stream_seeker(&mut self) -> StreamSeeker<'_> {
        StreamSeeker {
            client: &self.client,
            shared: &self.shared,
            pool: &self.pool,
            bookmark: &mut self.bookmark,
        }
    }

    async fn run(mut self, first: Arc<Source>, handle: Arc<Handle>) {
        let (client, shared) = (self.client.clone(), self.shared.clone());
        tokio::select! {
            biased;
            () = shared.wait_for(SubscriptionState::has_stopped) => {}
            () = client.connections.stopped_consuming() => {}
            result = self.keep_consuming(first) => result.unwrap_or_else(|error| shared.fail(error)),
            never = time_probations(&shared) => match never {},
        }
        shared.stop();
        let reserve = shared.take_reserve();
        self.abort_change();
        let end_unread = |source| end::end_unread(&client, source, self.facts);
        let end_first = async {
            if let Some(source) = shared.source() {
                end::end(&client, handle, &source, self.facts).await;
            }
        };
        tokio::join!(biased; join_all(reserve.iter().map(Arc::as_ref).map(end_unread)), end_first);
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

            source = self.resume(source, interruption, started).await?;
        }
    }

    /// Like [`serve`](Self::serve). If the client is about to close the connection, which would
    /// count against the unread messages, gives these back first.
    async fn serve_until_retired(&mut self, source: &mut Arc<Source>) -> Option<Interruption> {
        let pool = self.pool.clone();
        let has_unread_to_keep = source.needs_acks() && !self.shared.is_stream();
        let delay = has_unread_to_keep.then(|| pool.retirement.delay());
        tokio::select! {
            biased;
            interruption = self.serve(source) => return interruption,
            () = pool.retirement.due(), if delay.is_some() => {}
        }
        Box::pin(reserve::requeue(&self.client, &self.shared, self.facts)).await;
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
        while questions::can_find_type(&self.shared, &self.pool) {
            tokio::select! {
                biased;
                _ = consumer.wait_for_unread(1) => break,
                () = replace::due(&self.shared, self.next_change) => {}
            }
            if let Err(error) = self.ask_if_stream().await {
                self.postpone_change(&error);
            }
        }
        self.stream_seeker().check(consumer).await.ok()?;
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
            let mut seeker = StreamSeeker {
                client: &self.client,
                shared: &self.shared,
                pool: &self.pool,
                bookmark: &mut self.bookmark,
            };
            let keeper = Keeper {
                client: &self.client,
                pool: &self.pool,
                first: source,
                facts: self.facts,
                advice: &mut self.advice,
            };
            let reason = tokio::select! {
                biased;
                reason = replace::demanded(&self.shared) => reason,
                end = consumer.ended() => return Step::Ended(end),
                closed = replace::lost(&mut self.retired) => return Step::Ended(ConsumerEnd::ChannelClosed(closed)),
                () = replace::due(&self.shared, self.next_change) => Reason::Prefetch,
                () = replace::stalled(consumer, can_end_stall) => Reason::Stall,
                never = seeker.watch() => match never {},
                never = keeper.run() => match never {},
            };
            // An isolation must leave nothing else in the process.
            Box::pin(reserve::requeue(&self.client, &self.shared, self.facts)).await;
            if let Some(step) = Box::pin(self.replace(reason, source)).await {
                return step;
            }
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
        self.shared.take_reserve();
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
