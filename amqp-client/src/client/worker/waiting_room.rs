//! Lets retries wait in a worker without holding up its other messages.
//!
//! A retry in the waiting room does not count towards the concurrency. If the broker can change the prefetch limit, it
//! does not count towards that either. The loop that starts the handlers keeps the door, and lets a retry out before it
//! takes a new message.

use std::collections::VecDeque;
use std::future::pending;

use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::client::consume::delivery::Delivery;
use crate::proto::Behaviour;

/// The most messages that wait, and their total size.
const SEATS: u16 = 1024;
const BYTES: u32 = 64 << 20;

enum Visit {
    Enters,
    Leaves(oneshot::Sender<()>),
}

pub(super) struct WaitingRoom {
    seats: Semaphore,
    bytes: Semaphore,
    changes_prefetch: bool,
    /// The seats limit its length.
    visits: mpsc::UnboundedSender<Visit>,
}

/// The default has no room behind it.
#[derive(Default)]
pub(in crate::client) struct Door {
    visits: Option<mpsc::UnboundedReceiver<Visit>>,
    inside: usize,
    leaving: VecDeque<oneshot::Sender<()>>,
}

impl WaitingRoom {
    pub(super) fn new(broker: Behaviour, prefetch: u16) -> (WaitingRoom, Door) {
        // The retry that fills the prefetch stops the worker. It gets no seat, so that health reports it.
        let seats: u16 = match broker.changes_prefetch {
            true => SEATS,
            false => SEATS.min(prefetch.saturating_sub(1)),
        };
        let (visits, receiver) = mpsc::unbounded_channel();
        let door = Door {
            visits: Some(receiver),
            ..Door::default()
        };
        let room = WaitingRoom {
            seats: Semaphore::new(seats.into()),
            bytes: Semaphore::new(BYTES as usize),
            changes_prefetch: broker.changes_prefetch,
            visits,
        };
        (room, door)
    }

    /// Awaits `delay`, and then a free handler. Returns `false` if the worker has stopped first, or `None` at once if
    /// the room is full.
    pub(super) async fn wait(
        &self,
        delivery: &Delivery,
        delay: impl Future<Output = bool>,
    ) -> Option<bool> {
        let size: u32 = delivery.size().try_into().unwrap_or(BYTES);
        let _seat = self.seats.try_acquire().ok()?;
        let _bytes = self.bytes.try_acquire_many(size.min(BYTES)).ok()?;
        let _ = self.visits.send(Visit::Enters);
        if self.changes_prefetch {
            delivery.add_prefetch(1).await;
        }
        if !delay.await {
            return Some(false);
        }
        let (leaves, is_let_out) = oneshot::channel();
        let _ = self.visits.send(Visit::Leaves(leaves));
        if is_let_out.await.is_err() {
            return Some(false);
        }
        if self.changes_prefetch {
            delivery.add_prefetch(-1).await;
        }
        Some(true)
    }
}

impl Door {
    /// Gives free handlers to the retries that are due. Returns whether one is left for a new message.
    pub(super) fn has_room(&mut self, running: usize, handlers: usize) -> bool {
        while running < handlers + self.inside {
            let Some(leaves) = self.leaving.pop_front() else {
                return true;
            };
            self.inside -= 1;
            let _ = leaves.send(());
        }
        false
    }

    /// Waits until a retry enters the room, or wants to leave it. Cancel safe.
    pub(super) async fn visited(&mut self) {
        let Some(visits) = &mut self.visits else {
            return pending().await;
        };
        match visits.recv().await {
            Some(Visit::Enters) => self.inside += 1,
            Some(Visit::Leaves(leaves)) => self.leaving.push_back(leaves),
            None => pending().await,
        }
    }
}
