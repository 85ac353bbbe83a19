//! The connections of a client at one time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::pool::Pool;
use super::publishers::{DEADLINE_PARTS, Place, Publishers};
use super::watched::Watched;
use crate::api::Connection;

/// A main connection, and the connections that live beside it. They end with it, so that nothing is published before
/// the topology is restored.
pub(in crate::client) struct Session {
    /// Starts at 1, and grows with each reconnect.
    pub(in crate::client) number: u64,
    /// For the topology and the consumers, and for the publishers of a client without consumers.
    pub(in crate::client) main: Arc<Pool>,
    /// For the publishes that must not block the consumers.
    pub(in crate::client) second: Side,
    /// For the calls that have cost a connection before.
    pub(in crate::client) spare: Side,
    pub(in crate::client) publishers: Publishers,
    has_stalled: AtomicBool,
    /// Set when the application's calls may use the session, which can be before it is ready.
    pub(super) takes_calls: AtomicBool,
}

/// A connection that is opened when somebody wants it.
#[derive(Default)]
pub(in crate::client) struct Side(Watched<SideState>);

#[derive(Clone, Default)]
pub(in crate::client) enum SideState {
    #[default]
    Unused,
    /// With the time at which the first caller asked.
    Wanted(Instant),
    Open(Arc<Pool>),
    /// The last attempt has failed, and the next one is not due.
    Failed,
    Ended,
}

impl Session {
    pub(in crate::client) fn new(number: u64, main: Arc<Pool>) -> Arc<Self> {
        Arc::new(Session {
            number,
            main,
            second: Side::default(),
            spare: Side::default(),
            publishers: Publishers::default(),
            has_stalled: AtomicBool::new(false),
            takes_calls: AtomicBool::new(false),
        })
    }

    /// Whether a consumer has stalled the main connection. Publishes then prefer the second one,
    /// because the handler that would end the stall may be waiting for a confirm.
    #[inline]
    pub(super) fn has_stalled(&self) -> bool {
        self.has_stalled.load(Ordering::Relaxed)
    }

    pub(in crate::client) fn note_stall(&self) {
        self.has_stalled.store(true, Ordering::Relaxed);
    }

    /// Waits for the end of a move, and returns the second connection if the publishers are there.
    /// Gives the move up after a quarter of the time until `deadline`.
    pub(super) async fn moved_to(&self, deadline: Option<Instant>) -> Option<Arc<Pool>> {
        loop {
            let changed = self.publishers.place.changed();
            let place = *self.publishers.place.borrow();
            let second = self.second.pool().filter(|pool| pool.connection.is_open());
            match (place, deadline) {
                (Place::OnMain | Place::Nowhere, _) => return None,
                (Place::OnSecond, _) if second.is_some() => {
                    self.publishers.note_use_of_second();
                    return second;
                }
                (Place::Moving, Some(deadline)) => {
                    let limit = deadline.saturating_duration_since(Instant::now()) / DEADLINE_PARTS;
                    if timeout(limit, changed).await.is_err() {
                        self.publishers.end_move(Place::OnMain);
                    }
                }
                (Place::OnSecond | Place::Moving, _) => changed.await,
            }
        }
    }

    /// The pools on which messages may be published.
    pub(in crate::client) fn publishing_pools(&self) -> impl Iterator<Item = Arc<Pool>> + use<> {
        std::iter::once(self.main.clone()).chain(self.second.pool())
    }

    /// Opens no more connections. Returns the second and the spare one.
    pub(in crate::client) fn end(&self) -> [Option<Connection>; 2] {
        self.publishers.enter(Place::Nowhere);
        [&self.second, &self.spare].map(|side| match side.0.replace(SideState::Ended) {
            SideState::Open(pool) => Some(pool.connection.clone()).filter(Connection::is_open),
            SideState::Unused | SideState::Wanted(_) | SideState::Failed | SideState::Ended => None,
        })
    }
}

impl Side {
    #[inline]
    pub(in crate::client) fn pool(&self) -> Option<Arc<Pool>> {
        match &*self.0.borrow() {
            SideState::Open(pool) => Some(pool.clone()),
            SideState::Unused | SideState::Wanted(_) | SideState::Failed | SideState::Ended => None,
        }
    }

    pub(in crate::client) fn is_opening(&self) -> bool {
        matches!(*self.0.borrow(), SideState::Wanted(_))
    }

    /// Opens the connection if necessary. Returns `None` if that fails, or if the session ends.
    pub(in crate::client) async fn get(&self) -> Option<Arc<Pool>> {
        self.wait(|state| matches!(state, SideState::Failed | SideState::Ended))
            .await
    }

    /// Like [`get`](Self::get), but gives up when the connection has been wanted for this long. The
    /// publishes of a queue would otherwise wait for it one after the other.
    pub(super) async fn get_within(&self, limit: Duration) -> Option<Arc<Pool>> {
        let since: Instant = match *self.0.borrow() {
            SideState::Wanted(since) => since,
            SideState::Unused | SideState::Open(_) | SideState::Failed | SideState::Ended => {
                Instant::now()
            }
        };
        timeout_at(since + limit, self.get()).await.ok().flatten()
    }

    /// Like [`get`](Self::get), but waits through failed attempts.
    pub(super) async fn insist(&self) -> Option<Arc<Pool>> {
        self.wait(|state| matches!(state, SideState::Ended)).await
    }

    async fn wait(&self, gives_up: fn(&SideState) -> bool) -> Option<Arc<Pool>> {
        loop {
            self.0.replace_if(
                |state| matches!(state, SideState::Unused),
                SideState::Wanted(Instant::now()),
            );
            let changed = self.0.changed();
            let state: SideState = self.0.borrow().clone();
            match state {
                SideState::Open(pool) if pool.connection.is_open() => return Some(pool),
                state if gives_up(&state) => return None,
                SideState::Unused => continue,
                SideState::Open(_)
                | SideState::Wanted(_)
                | SideState::Failed
                | SideState::Ended => {}
            }
            changed.await;
        }
    }

    pub(in crate::client) async fn wanted(&self) {
        self.0
            .wait_for(|state| matches!(state, SideState::Wanted(_)))
            .await;
    }

    pub(in crate::client) fn set(&self, state: SideState) {
        self.0
            .replace_if(|state| !matches!(state, SideState::Ended), state);
    }
}
