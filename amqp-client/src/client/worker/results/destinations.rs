//! The exchanges and keys whose results the broker has nacked or returned of late.
//!
//! The results for such a *destination* wait in a line, whose head acts on the [`Window`]. The log
//! and health speak of destinations, because any number of results may wait for one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use amqp_codec::ShortStr;
use slab::Slab;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::name;
use super::room::{self, Answer};
use super::window::{Next, Reach, Room, Round, Window};
use crate::client::consume::client_context::ClientContext;
use crate::client::publish::failure::{FailureReason, PublishFailure};
use crate::client::worker::handlers::stop::StopSignal;
use crate::client::worker::health_problems::LONG_WAIT;
use crate::error::{Chain, OneLine};
use crate::message::Publication;
use crate::mutex::Mutex;

/// A destination is forgotten after this time without a refusal. A slow subscriber is full again
/// sooner, and so keeps its window and its one line in the log.
const QUIET: Duration = Duration::from_secs(10);

/// A question that has failed may have cost a channel, so the next one waits for this long.
const PAUSE_AFTER_FAILED_QUESTION: Duration = Duration::from_secs(60);

/// Beyond so many destinations, those without a waiting result are forgotten at once.
const MAX_IDLE: usize = 1024;

/// Health names at most so many destinations of a worker.
const MAX_NAMED: usize = 8;

type ExchangeAndKey = (ShortStr<'static>, ShortStr<'static>);

pub(super) struct Destinations {
    client: Arc<ClientContext>,
    /// The queue of the worker.
    queue: Arc<str>,
    /// Spares the results of a worker without refusals the lock.
    has_any: AtomicBool,
    table: Mutex<Table>,
    /// Allows one question at a time, because each takes a channel.
    asking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Table {
    all: BTreeMap<ExchangeAndKey, Arc<Destination>>,
    /// How many were left when the idle ones were last forgotten.
    busy: usize,
}

struct Destination {
    /// Names a result for this destination.
    name: String,
    queue: Arc<str>,
    /// Whether the topology shows that the results reach the queue of the worker.
    reaches_own_queue: bool,
    line: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    has_answer: Notify,
}

struct State {
    window: Window,
    /// Since when each result has waited, or has been under way.
    places: Slab<Instant>,
    refusal: FailureReason,
    refused_at: Instant,
    /// Whether no confirm has followed.
    is_refusing: bool,
    /// The queue that the last question has found full.
    full_queue: Option<ShortStr<'static>>,
    may_ask_from: Instant,
}

/// Counts one attempt of a result, from its wait until its answer.
pub(super) struct Place {
    destination: Arc<Destination>,
    key: usize,
    /// Is set once the result has its turn.
    round: Option<Round>,
}

impl Destinations {
    pub(super) fn new(client: Arc<ClientContext>, queue: &str) -> Self {
        Destinations {
            client,
            queue: queue.into(),
            has_any: AtomicBool::new(false),
            table: Mutex::default(),
            asking: tokio::sync::Mutex::default(),
        }
    }

    #[inline]
    pub(super) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    pub(super) fn count(&self) -> usize {
        self.table.lock().all.len()
    }

    /// Returns `None` if the destination of the result does not refuse. Its delivery has waited
    /// `since` then.
    pub(super) fn place(&self, result: &Publication, since: Instant) -> Option<Place> {
        let destination = self.has_any().then(|| self.find(result))??;
        let key = destination.state.lock().places.insert(since);
        Some(Place {
            destination,
            key,
            round: None,
        })
    }

    fn find(&self, result: &Publication) -> Option<Arc<Destination>> {
        self.table.lock().all.get(&key_of(result)).cloned()
    }

    /// Notes a nack or a return. `place` is that of the attempt.
    pub(super) fn refused(&self, failure: &PublishFailure, place: Option<&Place>) {
        let known = self.find(&failure.publication);
        let destination = known.unwrap_or_else(|| self.add(failure));

        let now = Instant::now();
        let mut state = destination.state.lock();
        state.refusal = failure.reason.clone();
        state.note_refusal(now);
        state.full_queue = None;
        if matches!(failure.reason, FailureReason::Rejected) {
            let round = place.and_then(|place| place.round);
            state.window.nacked(round.unwrap_or_default(), now);
        }
    }

    fn add(&self, failure: &PublishFailure) -> Arc<Destination> {
        let result = &*failure.publication;
        let now = Instant::now();
        let topology = &self.client.topology;
        let route = topology.route_of_key(&result.exchange, &result.routing_key);
        let reach = if route.depends_on_headers {
            Reach::ByHeaders
        } else if result.exchange.is_empty() && topology.has_one_queue(result) {
            Reach::OneQueue
        } else {
            Reach::Subscribers
        };
        let state = State {
            window: Window::new(reach, now),
            places: Slab::new(),
            refusal: failure.reason.clone(),
            refused_at: now,
            is_refusing: true,
            full_queue: None,
            may_ask_from: now,
        };
        let new = Arc::new(Destination {
            name: name(result),
            queue: self.queue.clone(),
            reaches_own_queue: route.queues.iter().any(|(queue, _)| *queue == *self.queue),
            line: tokio::sync::Mutex::default(),
            state: Mutex::new(state),
            has_answer: Notify::new(),
        });

        let mut table = self.table.lock();
        let is_crowded = table.all.len() >= table.busy + MAX_IDLE;
        let destination = table.all.entry(key_of(result)).or_insert(new.clone());
        let destination = destination.clone();
        self.has_any.store(true, Ordering::Relaxed);
        drop(table);

        if Arc::ptr_eq(&destination, &new) {
            tracing::warn!(
                queue = ?self.queue,
                cause = %Chain(&failure.reason),
                "the broker refuses {}, so the worker waits and repeats it", new.name
            );
        }
        if is_crowded {
            // Somebody else holds each destination that is in use.
            let busy = self.forget(|other| Arc::strong_count(other) == 1);
            self.table.lock().busy = busy;
        }
        destination
    }

    /// Waits until a result may be sent. Returns `false` if that takes a pause, and the worker
    /// stops. Is cancel safe.
    pub(super) async fn turn(
        &self,
        place: &mut Place,
        result: &Publication,
        stop: &StopSignal,
    ) -> bool {
        let destination = &place.destination;
        let _head = destination.line.lock().await;
        place.round = loop {
            let has_answer = destination.has_answer.notified();
            let next = destination.state.lock().window.next(Instant::now());
            match next {
                Next::Send(round) => break Some(round),
                Next::AwaitAnswer => has_answer.await,
                Next::PauseUntil(end) => {
                    if timeout_at(end, stop.stopped()).await.is_ok() {
                        return false;
                    }
                }
                Next::AskForRoom => Box::pin(self.ask_for_room(destination, result)).await,
            }
        };
        true
    }

    async fn ask_for_room(&self, destination: &Destination, result: &Publication) {
        let may_ask = destination.state.lock().may_ask_from <= Instant::now();
        let mut answer = None;
        if may_ask {
            let _asking = self.asking.lock().await;
            answer = room::ask(&self.client, result).await.ok();
        }

        let now = Instant::now();
        let mut state = destination.state.lock();
        if may_ask && answer.is_none() {
            state.may_ask_from = now + PAUSE_AFTER_FAILED_QUESTION;
        }
        let room = match answer {
            Some(Answer::Full(queue)) => {
                state.full_queue = Some(queue);
                state.note_refusal(now);
                Room::For(0)
            }
            Some(Answer::Room(room)) => room,
            None => Room::Unknown,
        };
        state.window.found_room(room, now);
    }

    /// Forgets the destinations that have recovered. Returns what health has to say of the others.
    pub(super) fn review(&self) -> Vec<String> {
        if !self.has_any() {
            return Vec::new();
        }
        self.forget(|destination| destination.has_recovered());

        let all = Vec::from_iter(self.table.lock().all.values().cloned());
        let mut problems = all.iter().filter_map(|destination| destination.problem());
        let mut named = Vec::from_iter(problems.by_ref().take(MAX_NAMED));
        if let more @ 1.. = problems.count() {
            let queue = &self.queue;
            named.push(format!(
                "the worker of {queue:?} waits to publish with {more} more keys"
            ));
        }
        named
    }

    /// Returns how many destinations are left.
    fn forget(&self, is_over: impl Fn(&Arc<Destination>) -> bool) -> usize {
        let mut table = self.table.lock();
        let over = Vec::from_iter(table.all.extract_if(.., |_, other| is_over(other)));
        let left = table.all.len();
        table.busy = table.busy.min(left);
        self.has_any.store(left > 0, Ordering::Relaxed);
        drop(table);

        over.iter().for_each(|(_, other)| other.end());
        left
    }
}

impl Drop for Destinations {
    fn drop(&mut self) {
        self.forget(|_| true);
    }
}

impl Destination {
    fn has_recovered(&self) -> bool {
        let state = self.state.lock();
        state.refused_at.elapsed() >= QUIET && !state.has_long_wait()
    }

    /// A return is a problem at once, because the worker will soon park its message.
    fn problem(&self) -> Option<String> {
        let Destination { name, queue, .. } = self;
        let state = self.state.lock();
        let is_nacked = matches!(state.refusal, FailureReason::Rejected);
        let is_urgent = !is_nacked && state.is_refusing && !state.places.is_empty();
        if !is_urgent && !state.has_long_wait() {
            return None;
        }

        let (is_own, cause) = match &state.full_queue {
            Some(full) => (
                *full == **queue,
                format!("the queue '{}' is full", OneLine(full)),
            ),
            None => (self.reaches_own_queue, Chain(&state.refusal).to_string()),
        };
        Some(match is_own && is_nacked {
            true => format!(
                "the worker of {queue:?} waits for its own queue, which cannot drain meanwhile \
                 ({name}: {cause})"
            ),
            false => format!("the worker of {queue:?} waits to publish ({name}: {cause})"),
        })
    }

    /// The results that are still in the line need no turn any more.
    fn end(&self) {
        self.state.lock().window.open();
        self.has_answer.notify_waiters();
        tracing::info!(queue = ?self.queue, "the worker no longer waits with {}", self.name);
    }
}

impl State {
    fn note_refusal(&mut self, now: Instant) {
        self.refused_at = now;
        self.is_refusing = true;
    }

    fn has_long_wait(&self) -> bool {
        let mut places = self.places.iter();
        places.any(|(_, since)| since.elapsed() >= LONG_WAIT)
    }
}

impl Place {
    pub(super) fn is_refused(&self) -> bool {
        self.destination.state.lock().is_refusing
    }

    pub(super) fn confirmed(self) {
        let mut state = self.destination.state.lock();
        state.is_refusing = false;
        if let Some(round) = self.round {
            state.window.confirmed(round);
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.destination.state.lock();
        state.places.remove(self.key);
        if self.round.is_some() {
            state.window.ended();
            drop(state);
            self.destination.has_answer.notify_waiters();
        }
    }
}

fn key_of(result: &Publication) -> ExchangeAndKey {
    (result.exchange.clone(), result.routing_key.clone())
}
