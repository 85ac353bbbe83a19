//! What all tasks of one simulation share.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};

use amqp_broker::Broker;
use amqp_client::Message;
use amqp_client::codec::basic::Properties;
use amqp_client::codec::{MethodId, ShortStr};
use bytes::Bytes;
use tokio::sync::Semaphore;

use super::excuses::{Excuse, Excuses};
use super::incident::{Cause, Incident, OPEN, Target};
use super::ledger::{Circumstance, Entry, Ledger, Told};
use super::plan::Plan;
use super::worker_results::ResultId;
use crate::journal::Journal;
use crate::network::Ending;

/// The text of a channel error that is a fault.
pub(super) const BY_OPERATOR: &str = "by an operator";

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
    /// Whether the first service has subscribed to the queue that expires.
    pub(super) has_read_expiring: bool,
    /// The number of the valid password.
    pub(super) token: u64,
    /// The exchanges that an operator has deleted, until a service declares them.
    pub(super) deleted: BTreeSet<String>,
    /// The exchanges that may have been gone when a service declared them, and whose binding it has not sent yet.
    /// Each has the connection of the first declaration.
    pub(super) unbound: BTreeMap<(usize, String), usize>,
    /// What happens to a connection when one of these methods passes.
    pub(super) traps: Vec<(MethodId, Trap)>,
    /// How many traps keep a connection silent now.
    pub(super) silences: usize,
    /// How many connections of one client the faults may cost.
    pub(super) reconnects: u64,
    /// The names that the broker has chosen for queues of the plan.
    pub(super) server_names: BTreeMap<String, usize>,
}

#[derive(Default)]
pub(super) struct Wire {
    pub(super) service: usize,
    pub(super) is_open: bool,
    pub(super) channels: Vec<u16>,
    /// How often the client has sent basic.publish.
    pub(super) publishes: u64,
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

struct Counted {
    text: String,
    _counted: Arc<()>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// What a body frame begins.
pub(super) enum Body {
    Message(usize),
    Result { commit: usize },
    WorkerResult(ResultId),
    Other,
}

impl Body {
    pub(super) fn of(payload: &[u8]) -> Body {
        match payload
            .iter()
            .take_while(|byte| byte.is_ascii_digit())
            .count()
        {
            6 => Body::Message(id_of(payload)),
            12 => Body::Result {
                commit: id_of(payload),
            },
            _ => ResultId::of(payload).map_or(Body::Other, Body::WorkerResult),
        }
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

    /// Enters a message into the ledger.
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
            size: 6 + size,
            ..Entry::default()
        });
        let body = Counted {
            text: format!("{id:06}{}", " ".repeat(size)),
            _counted: self.bodies.clone(),
        };
        (id, Message::new(Bytes::from_owner(body)))
    }

    pub(super) fn tell(&self, id: usize, told: Told) {
        self.note(format_args!("message {id}: {told:?}"));
        self.ledger().messages[id].told = told;
    }

    /// Puts a new message into a queue, without a client. Returns its number.
    pub(super) fn feed(&self, queue: usize, size: usize) -> usize {
        let name: &str = &self.plan.queues[queue].name;
        let key = ShortStr::try_from(name).unwrap();
        let properties = Properties {
            delivery_mode: Some(2),
            ..Default::default()
        };
        let (id, message) = self.message(Some(queue), "", size);
        let body = message.body().to_vec().into();
        let message = amqp_codec::server::Message::new(&ShortStr::EMPTY, &key, &properties, body);
        match self.broker.queue(name).put_message(message) {
            true => self.tell(id, Told::Confirmed),
            false => self.tell(id, Told::InNoQueue),
        }
        id
    }

    pub(super) fn handled(&self, id: usize, reader: u64) {
        self.note(format_args!("message {id}: handled by reader {reader}"));
        self.ledger().messages[id].handled.push(reader);
    }

    /// The program gives a delivery back as failed, or drops it.
    pub(super) fn fails(&self, id: usize) {
        self.note(format_args!("message {id}: failed by the program"));
        self.ledger().messages[id].failed_by_program += 1;
    }

    pub(super) fn requeues(&self, id: usize) {
        if self.plan.counts_requeues() {
            self.fails(id);
        }
    }

    /// The queue of the plan that has this name at the broker.
    pub(super) fn queue_named(&self, name: &str) -> Option<usize> {
        let planned = self.plan.queues.iter().position(|queue| queue.name == name);
        planned.or_else(|| self.wires().server_names.get(name).copied())
    }

    /// Begins an incident, and returns its number.
    pub(super) fn begin(&self, cause: Cause, target: Target) -> usize {
        self.note(format_args!("INCIDENT: {} at {target:?}", cause.name()));
        self.saw(cause.name());
        let incidents = &mut self.ledger().incidents;
        incidents.push(Incident {
            cause,
            target,
            span: self.now()..=OPEN,
        });
        incidents.len() - 1
    }

    pub(super) fn end(&self, incident: usize) {
        let span = &mut self.ledger().incidents[incident].span;
        *span = *span.start()..=self.now();
    }

    /// An incident of one moment.
    pub(super) fn strike(&self, cause: Cause, target: Target) {
        self.end(self.begin(cause, target));
    }

    /// Begins an incident for each binding of a queue.
    pub(super) fn unbind(&self, cause: Cause, queue: usize) {
        for exchange in self.plan.queues[queue].exchanges() {
            if !exchange.is_empty() {
                self.begin(cause, Target::Binding(queue, exchange));
            }
        }
    }

    /// Notes that a circumstance holds for so many more milliseconds.
    pub(super) fn holds(&self, service: usize, circumstance: Circumstance, millis: u64) {
        let circumstances = &mut self.ledger().circumstances;
        let until: &mut u64 = circumstances.entry((service, circumstance)).or_default();
        *until = (self.now() + millis).max(*until);
    }

    /// Whether there is an excuse. The journal counts it.
    pub(super) fn accepts(&self, excuse: Option<Excuse>) -> bool {
        excuse.inspect(|excuse| self.saw(excuse)).is_some()
    }

    pub(super) fn excuses(&self, find: impl FnOnce(Excuses<'_>) -> Option<Excuse>) -> bool {
        self.accepts(find(Excuses::new(&self.plan, &self.ledger())))
    }
}

impl Deref for Stage {
    type Target = Arc<Journal>;

    fn deref(&self) -> &Arc<Journal> {
        &self.journal
    }
}
