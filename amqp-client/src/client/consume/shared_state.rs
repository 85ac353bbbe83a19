//! Keeps the [state](super::state) of a subscription under one lock, which its task, its reader and
//! its deliveries share. Passes each event to that state, and wakes whom the state names.

mod held_back;
mod lane;
mod registry;
mod source;

use std::sync::Arc;
use std::task::Waker;

use amqp_codec::ShortStr;
use futures_util::task::AtomicWaker;
use tokio::sync::Notify;

pub(super) use self::held_back::Counted;
pub(super) use self::lane::Lane;
pub(in crate::client) use self::registry::Registry;
pub(super) use self::source::{Inlet, Source, Unsaved, counts_returns};
use super::alarm::AlarmPause;
use super::handlers::Handlers;
use super::state::{Arrivals, Cause, Event, SubscriptionState, Trigger, Wake, WhoAcks};
use crate::api::{Consume, Consumer};
use crate::client::metrics::labels::Label;
use crate::client::session::pool::Pool;
use crate::client::topology::facts::{Fact, QueueFacts};
use crate::error::{Closed, Error};
use crate::mutex::Mutex;

/// Why a subscription was interrupted.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Interruption {
    /// The connection ended.
    Connection(Arc<Closed>),
    /// The channel was closed, for example because an ack took too long.
    Channel(Arc<Closed>),
    /// The broker cancelled the consumer, for example because the queue was deleted or moved.
    Cancelled,
}

/// What a subscription shares with its task, its deliveries and the client.
pub(in crate::client) struct SharedState {
    pub(super) consume: Consume,
    pub(super) acks: WhoAcks,
    /// Is set if a worker leaves its prefetch to the subscription.
    pub(super) handlers: Option<Arc<Handlers>>,
    pub(super) label: Label,
    pub(super) alarm: Arc<AlarmPause>,
    /// Is held while a worker requeues messages that the unread ones must not overtake.
    pub(super) requeuing: tokio::sync::Mutex<()>,
    locked: Mutex<Locked>,
    changed: Notify,
    /// The task, while it waits for [traffic](Self::wait_for_traffic).
    traffic_watcher: AtomicWaker,
}

struct Locked {
    state: SubscriptionState,
    /// The consumer that was accepted last. It refers to this state, so the task must take it out in
    /// the end. Its drop takes the lock.
    source: Option<Arc<Source>>,
    /// The further consumers of a worker. The task must take these out too.
    reserve: Vec<Arc<Source>>,
    arrivals: Arrivals,
    /// What the reader has yet to be told.
    interruption: Option<Interruption>,
    error: Option<Arc<Error>>,
    reader: Option<Waker>,
}

impl Locked {
    /// The limits of all present consumers together.
    fn prefetch(&self) -> i64 {
        let sources = self.source.iter().chain(&self.reserve);
        let limits = sources.map(|source| self.state.running_limit(source.key).deliveries);
        limits.map(i64::from).sum()
    }
}

pub(super) enum Next {
    /// The reader may take one delivery. That counts as held before it leaves the buffer, so the
    /// task finds it in one of the two places.
    Take {
        source: Arc<Source>,
        is_stream: Fact,
        /// The tag of a delivery that overtakes the others.
        urgent: Option<u64>,
    },
    Wait,
    Interrupted(Interruption),
    End,
}

impl SharedState {
    pub(super) fn new(
        consume: Consume,
        acks: WhoAcks,
        handlers: Option<Arc<Handlers>>,
        label: Label,
    ) -> Arc<Self> {
        let locked = Locked {
            state: SubscriptionState::new(consume.prefetch, acks),
            source: None,
            reserve: Vec::new(),
            arrivals: Arrivals::default(),
            interruption: None,
            error: None,
            reader: None,
        };
        Arc::new(SharedState {
            consume,
            acks,
            handlers,
            label,
            alarm: Arc::default(),
            requeuing: tokio::sync::Mutex::default(),
            locked: Mutex::new(locked),
            changed: Notify::new(),
            traffic_watcher: AtomicWaker::new(),
        })
    }

    pub(in crate::client) fn queue(&self) -> &ShortStr<'static> {
        &self.consume.method.queue
    }

    #[cfg_attr(amqp_pauses, track_caller)]
    pub(super) fn read<T>(&self, read: impl FnOnce(&SubscriptionState) -> T) -> T {
        read(&self.locked.lock().state)
    }

    /// The prefetch limit for the next consumer, or 0 for none.
    pub(super) fn prefetch(&self) -> u16 {
        self.read(SubscriptionState::prefetch)
    }

    /// Adds the broker's answers to what the topology states about the queue.
    pub(super) fn facts(&self, stated: QueueFacts) -> QueueFacts {
        stated.with(self.read(SubscriptionState::answers))
    }

    /// Whether the queue is known to be a stream.
    pub(super) fn is_stream(&self) -> bool {
        self.read(SubscriptionState::is_stream) == Fact::Yes
    }

    pub(super) async fn wait_for(&self, holds: impl Fn(&SubscriptionState) -> bool) {
        self.wait_until(|| self.read(&holds)).await;
    }

    /// Checks a condition after each change of the state, outside of the lock.
    pub(super) async fn wait_until(&self, holds: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds() {
                return;
            }
            changed.await;
        }
    }

    /// Returns what the reader does next. `waker` is woken when that changes.
    #[inline]
    pub(super) fn next(&self, waker: &Waker) -> Next {
        // Cloning and dropping a waker run the executor's code, so both happen outside of the lock.
        let mut spare: Option<Waker>;
        let mut locked = self.locked.lock();
        if !locked
            .reader
            .as_ref()
            .is_some_and(|old| old.will_wake(waker))
        {
            drop(locked);
            spare = Some(waker.clone());
            locked = self.locked.lock();
            std::mem::swap(&mut locked.reader, &mut spare);
        }
        let Locked {
            state,
            source,
            reserve,
            arrivals,
            interruption,
            ..
        } = &mut *locked;
        if state.has_stopped() {
            return Next::End;
        }
        if let Some(interruption) = interruption.take() {
            return Next::Interrupted(interruption);
        }
        if self.alarm.is_on() {
            return Next::Wait;
        }

        let mut source = source.as_ref();
        let mut urgent = None;
        if !reserve.is_empty()
            && let Some(turn) = arrivals.next()
        {
            let has_turn = |source: &&Arc<Source>| {
                source
                    .lane
                    .as_ref()
                    .is_some_and(|lane| lane.key == turn.lane)
            };
            // A consumer that is still starting has no source yet, and its start wakes the reader.
            source = reserve.iter().chain(source).find(has_turn);
            urgent = turn.urgent;
        }
        match source {
            Some(source) if state.hold(source.key) => Next::Take {
                source: source.clone(),
                is_stream: state.is_stream(),
                urgent,
            },
            Some(_) | None => Next::Wait,
        }
    }

    #[cfg_attr(amqp_pauses, track_caller)]
    pub(super) fn handle<'a>(&self, event: impl Into<Event<'a>>) {
        let wake = self.locked.lock().state.handle(event.into());
        self.wake(wake);
    }

    /// Makes a change, and then wakes everybody.
    #[cfg_attr(amqp_pauses, track_caller)]
    fn change<T>(&self, change: impl FnOnce(&mut Locked) -> T) -> T {
        let mut locked = self.locked.lock();
        let before = locked.prefetch();
        let result = change(&mut locked);
        self.label.add_prefetch(locked.prefetch() - before);
        drop(locked);

        self.wake(Wake::Everybody);
        result
    }

    #[inline]
    fn wake(&self, wake: Wake) {
        if wake != Wake::Nobody {
            self.wake_somebody(wake);
        }
    }

    fn wake_somebody(&self, wake: Wake) {
        let reader: Option<Waker> = self.locked.lock().reader.take();
        if let Some(reader) = reader {
            reader.wake();
        }
        if wake == Wake::Everybody {
            self.changed.notify_waiters();
        }
    }

    /// Hands out no deliveries while the broker blocks `pool`.
    pub(super) fn pause_in_alarm(self: &Arc<Self>, pool: &Arc<Pool>) {
        let shared = Arc::downgrade(self);
        self.alarm.begin(pool, move || {
            if let Some(shared) = shared.upgrade() {
                shared.wake(Wake::Everybody);
            }
        });
    }

    /// Makes `source` the current consumer.
    pub(super) fn accept(&self, source: &Arc<Source>) {
        self.change(|locked| {
            let _ = locked.state.handle(Trigger::Accepted(source.key).into());
            locked.source.replace(source.clone())
        });
    }

    /// The consumer that was accepted last.
    pub(super) fn source(&self) -> Option<Arc<Source>> {
        self.locked.lock().source.clone()
    }

    /// Gives up the consumer that was accepted last, and returns it.
    pub(super) fn take_source(&self) -> Option<Arc<Source>> {
        self.change(|locked| {
            let _ = locked.state.handle(Trigger::Interrupted.into());
            locked.source.take()
        })
    }

    pub(super) fn tell_reader(&self, interruption: Interruption) {
        self.change(|locked| locked.interruption.replace(interruption));
    }

    /// Hands out no more deliveries, and makes the task end the consumer.
    pub(in crate::client) fn stop(&self) {
        self.handle(Trigger::Stop(Cause::Asked));
    }

    /// Like [`stop`](Self::stop), with an error for the application.
    pub(super) fn fail(&self, error: Error) {
        self.change(|locked| {
            let _ = locked.state.handle(Trigger::Stop(Cause::Failed).into());
            locked.error.replace(Arc::new(error))
        });
    }

    pub(super) fn error(&self) -> Option<Arc<Error>> {
        self.locked.lock().error.clone()
    }

    pub(super) fn take_error(&self) -> Option<Arc<Error>> {
        self.locked.lock().error.take()
    }

    // ----- the client's questions -----

    /// Waits until the subscription has tried to consume on this session, or will not try soon.
    pub(in crate::client) async fn tried(&self, session: u64) {
        self.wait_for(|state| state.has_tried(session)).await;
    }

    /// Whether the application expects deliveries, but has no consumer that can get them.
    pub(in crate::client) fn lacks_consumer(&self) -> bool {
        // The phase is read last. A consumer never starts again, and before the client cancels one,
        // it changes the phase.
        let has_ended = |source: &Arc<Source>| !source.consumer.is_active();
        let ended = self.source().filter(has_ended).map(|source| source.key);
        self.read(|state| state.lacks_consumer(ended))
    }

    pub(in crate::client) fn has_consumer(&self) -> bool {
        self.ask_consumer(Consumer::is_active)
    }

    /// Whether the unread deliveries keep the connection from being read.
    pub(in crate::client) fn has_full_buffer(&self) -> bool {
        self.ask_consumer(Consumer::stalls)
    }

    fn ask_consumer(&self, ask: fn(&Consumer) -> bool) -> bool {
        self.source().is_some_and(|source| ask(&source.consumer))
    }

    /// Whether a worker leaves a failed message unacked, because the broker refuses its copy.
    pub(in crate::client) fn holds_uncopied(&self) -> bool {
        self.read(SubscriptionState::holds_uncopied)
    }

    /// Whether deliveries that nobody will settle fill the prefetch limit, so that the broker sends
    /// no more.
    pub(in crate::client) fn is_stalled(&self) -> bool {
        self.read(SubscriptionState::is_stalled)
    }
}
