//! The common parts of one simulation of connections: its plan, what the broker knows, and what the client reported.

use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};

use super::journal::Journal;
use super::log::Log;
use super::plan::Plan;
use super::truth::Truth;

/// What some hundred seeds have [seen](Journal::saw).
pub(crate) const REACHED: [&str; 31] = [
    "acked",
    "all channels opened",
    "blocked event",
    "channel closed",
    "channel closed by the broker",
    "channel.flow",
    "committed",
    "connection closed by the broker",
    "consumer cancelled by the broker",
    "delivery",
    "done while the task was at work",
    "future dropped",
    "handshake failed",
    "nacked",
    "not sent: blocked",
    "not sent: full",
    "publish not polled",
    "request forgotten",
    "return without a confirm",
    "returned",
    "returned after its ack",
    "returned with changes",
    "rolled back",
    "unknown: channel closed",
    "unknown: connection closed, unwritten",
    "unknown: timed out",
    "without message: acked",
    "without message: in the stream of returns",
    "without message: nacked",
    "without message: returned",
    "without message: unknown",
];

pub(crate) struct World {
    journal: Arc<Journal>,
    pub(crate) plan: Plan,
    truth: Mutex<Truth>,
    log: Mutex<Log>,
}

impl World {
    pub(crate) fn new(journal: Arc<Journal>, plan: Plan) -> Arc<Self> {
        journal.note(format_args!("seed {}: {plan:?}", journal.seed));
        Arc::new(World {
            journal,
            plan,
            truth: Mutex::default(),
            log: Mutex::default(),
        })
    }

    pub(crate) fn truth(&self) -> MutexGuard<'_, Truth> {
        self.truth.lock().unwrap()
    }

    pub(crate) fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap()
    }
}

impl Deref for World {
    type Target = Arc<Journal>;

    fn deref(&self) -> &Arc<Journal> {
        &self.journal
    }
}
