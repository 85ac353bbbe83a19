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

/// The number of seats, and the bytes of a message that fit on one.
const SEATS: (usize, usize) = (1024, 64 << 10);

enum Visit {
    Enters,
    Leaves(oneshot::Sender<()>),
}

pub(super) struct WaitingRoom {
    seats: Semaphore,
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
    pub(super) fn new(broker: Behaviour) -> (WaitingRoom, Door) {
        let (visits, receiver) = mpsc::unbounded_channel();
        let door = Door {
            visits: Some(receiver),
            ..Door::default()
        };
        let room = WaitingRoom {
            seats: Semaphore::new(SEATS.0),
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
        let seats: u32 = (delivery
            .size()
            .div_ceil(SEATS.1)
            .clamp(1, SEATS.0)
            .try_into())
        .ok()?;
        let _seats = self.seats.try_acquire_many(seats).ok()?;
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
