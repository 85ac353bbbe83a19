//! What all tasks of one simulation share.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};

use amqp_broker::Broker;
use amqp_client::Message;
use amqp_client::codec::MethodId;
use bytes::Bytes;
use tokio::sync::Semaphore;

use super::ledger::{Entry, Ledger, Told};
use super::plan::Plan;
use crate::journal::Journal;
use crate::network::Ending;

pub(super) struct Stage {
    pub(super) journal: Arc<Journal>,
    pub(super) plan: Plan,
    pub(super) broker: Broker,
    pub(super) ledger: Mutex<Ledger>,
    pub(super) wires: Mutex<Wires>,
    /// Set when the faults have stopped. From then on, users behave well.
    pub(super) calm: Flag,
    /// Each body that was published and still exists holds a clone.
    pub(super) bodies: Arc<()>,
}

/// The connections, as their taps see them.
#[derive(Default)]
pub(super) struct Wires {
    pub(super) all: Vec<Wire>,
    /// The queues that have expired unused, and that no client may bring back.
    pub(super) expired: Vec<String>,
    /// The number of the valid password.
    pub(super) token: u64,
    /// The exchanges that an operator has deleted, until a service declares them.
    pub(super) deleted: BTreeSet<String>,
    /// The exchanges that may have been gone when a service declared them, and whose binding it has not sent yet.
    pub(super) unbound: BTreeSet<(usize, String)>,
    /// What happens to a connection when one of these methods passes.
    pub(super) traps: Vec<(MethodId, Trap)>,
    /// How many traps keep a connection silent now.
    pub(super) silences: usize,
}

#[derive(Default)]
pub(super) struct Wire {
    pub(super) service: usize,
    pub(super) is_open: bool,
    pub(super) channels: Vec<u16>,
    /// How often the client has sent basic.publish.
    pub(super) publishes: u64,
    /// The parked messages that the client has taken with basic.get, and has not acked.
    pub(super) taken: Vec<Taken>,
    /// The faults that last until this connection ends.
    pub(super) faults: Vec<usize>,
}

pub(super) struct Taken {
    pub(super) channel: u16,
    pub(super) tag: u64,
    pub(super) at: u64,
    /// `None` until the body has come.
    pub(super) id: Option<usize>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Trap {
    Break(Ending),
    InternalError,
    /// The broker neither reads nor writes until the deadline of a call has passed.
    Silence,
}

/// Wakes its waiters in the order in which they came.
pub(super) struct Flag(Semaphore);

impl Flag {
    pub(super) fn new() -> Self {
        Flag(Semaphore::new(0))
    }

    pub(super) fn set(&self) {
        self.0.close();
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.is_closed()
    }

    pub(super) async fn wait(&self) {
        let _ = self.0.acquire().await;
    }
}

struct Body {
    text: String,
    _counted: Arc<()>,
}

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// The number of the message with this body.
pub(super) fn id_of(body: &[u8]) -> usize {
    std::str::from_utf8(&body[..6]).unwrap().parse().unwrap()
}

impl Stage {
    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    pub(super) fn wires(&self) -> MutexGuard<'_, Wires> {
        self.wires.lock().unwrap()
    }

    /// Enters a message into the ledger. It is exposed until [`tell`](Self::tell).
    pub(super) fn message(
        &self,
        queue: Option<usize>,
        exchange: &str,
        size: usize,
    ) -> (usize, Message) {
        let mut ledger = self.ledger();
        let id = ledger.messages.len();
        ledger.messages.push(Entry {
            queue,
            exchange: exchange.to_owned(),
            is_mandatory: true,
            began: self.now(),
            is_transient: false,
            told: Told::Unknown,
            handled: Vec::new(),
            exposed: vec![self.now()..=u64::MAX],
            closed_replays: 0,
            found_in: Vec::new(),
            first_place: None,
            sequence: None,
            was_stopped: false,
        });
        let body = Body {
            text: format!("{id:06}{}", " ".repeat(size)),
            _counted: self.bodies.clone(),
        };
        (id, Message::new(Bytes::from_owner(body)))
    }

    pub(super) fn tell(&self, id: usize, told: Told) {
        self.note(format_args!("message {id}: {told:?}"));
        let entry = &mut self.ledger().messages[id];
        (entry.told, entry.exposed[0]) = (told, entry.began..=self.now());
    }

    /// A fault between `since` and now may bring the message back.
    pub(super) fn expose(&self, id: usize, since: u64) {
        self.ledger().messages[id].exposed.push(since..=self.now());
    }

    pub(super) fn handled(&self, id: usize, reader: u64, since: u64) {
        self.note(format_args!("message {id}: handled by reader {reader}"));
        self.expose(id, since);
        self.ledger().messages[id].handled.push(reader);
    }

    /// Begins a fault that may cost each client so many connections. Returns its number.
    pub(super) fn begin_fault(&self, what: &'static str, reconnects: u64) -> usize {
        self.note(format_args!("FAILURE ON PURPOSE: {what}"));
        self.saw(what);
        let mut ledger = self.ledger();
        ledger.reconnects += reconnects;
        ledger.faults.push(self.now()..=u64::MAX);
        let number = ledger.faults.len() - 1;
        if let "bad confirms" | "unavailable queue" | "deleted queue" | "deleted exchange" = what {
            ledger.refusals.push(number);
        }
        match what {
            "bad confirms" => ledger.bad_confirms.push(number),
            "consumer timeout" => ledger.timeouts.push(number),
            _ => {}
        }
        number
    }

    pub(super) fn end_fault(&self, number: usize) {
        let fault = &mut self.ledger().faults[number];
        *fault = *fault.start()..=self.now();
    }

    /// A fault of one moment.
    pub(super) fn strike(&self, what: &'static str, reconnects: u64) {
        self.end_fault(self.begin_fault(what, reconnects));
    }

    pub(super) fn is_faultless(&self) -> bool {
        self.ledger().faults.is_empty()
    }
}

impl Deref for Stage {
    type Target = Arc<Journal>;

    fn deref(&self) -> &Arc<Journal> {
        &self.journal
    }
}
