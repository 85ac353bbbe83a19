//! What a check leaves to the runner, however it ends: transcripts, endings, names to delete, open connections.

use std::cell::{Cell, OnceCell, RefCell, RefMut};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use amqp_codec::observer::{Breach, Side};
use amqp_codec::{Method, ShortStr, Table};
use amqp_wire::frames;
use bytes::Bytes;

use super::Wire;
use crate::wire::alarm::Alarm;
use crate::wire::basics::Usage;
use crate::wire::damage::Damage;
use crate::wire::ending::{Ended, Ending};
use crate::wire::event::Event;
use crate::wire::extension::Trials;
use crate::wire::failure::{ALARM, Failure, ensure};
use crate::wire::forwarding::Overrides;
use crate::wire::limit::{self, SwitchedOff};
use crate::wire::transcript::Transcript;
use crate::wire::watch::{Watch, broken};

/// How much a broker may send on one connection. The largest check asks for about 45 MiB.
pub(crate) const INPUT_MAX_MIB: u64 = 64;

/// What the context and the connections of one check write down while it runs. The runner has it too, so that it
/// survives a check that fails, panics or runs out of time.
#[derive(Debug)]
pub(crate) struct Record {
    life: Rc<Life>,
    transcript: Transcript,
    /// One for each connection, in the order of their numbers.
    watches: RefCell<Vec<Watch>>,
    /// The broker accepted a connection of the check: it can have done something to the broker.
    reached: Cell<bool>,
    /// A connection was given up at [`INPUT_MAX_MIB`].
    flooded: Cell<bool>,
    /// The first damage to a message that the check has found.
    pub(crate) damage: Cell<Option<Damage>>,
    /// The check has waited in vain for a message that every broker has to keep.
    pub(crate) lost_a_message: Cell<bool>,
    /// The check has asked for something that cannot be done over TLS.
    pub(crate) needs_bare_tcp: Cell<bool>,
    /// The broker's text, if it has refused something because a limit is reached.
    pub(crate) limit: RefCell<Option<String>>,
    /// The broker's text, if it has refused a message as too large.
    pub(crate) size_limit: RefCell<Option<String>>,
    /// The broker has refused a queue because of its type.
    pub(crate) switched_off: RefCell<Option<SwitchedOff>>,
    alarm: Arc<Alarm>,
    /// The numbers of the connections that the broker has blocked unexpectedly.
    blocked: RefCell<BTreeSet<usize>>,
    /// From the properties of the broker.
    pub(crate) capabilities: RefCell<Table<'static>>,
    endings: RefCell<Vec<Ended>>,
    observed: RefCell<Option<String>>,
    /// Without them, declarations go out as the check has made them.
    pub(crate) overrides: OnceCell<Overrides>,
    pub(crate) usage: Usage,
    pub(crate) trials: Trials,
    /// What to delete when the check is over.
    pub(crate) leftovers: RefCell<Vec<Leftover>>,
    /// Connections that the check gave up while they were open.
    pub(crate) open: RefCell<Vec<Wire>>,
}

/// When the broker last gave a sign of life, to whichever check.
#[derive(Debug)]
pub(crate) struct Life {
    /// It sent a frame.
    pub(crate) spoke: Cell<Instant>,
    /// It declared a queue. One that does not do this any more may still talk about channels.
    pub(crate) served: Cell<Instant>,
}

impl Life {
    pub(crate) fn new() -> Rc<Self> {
        let now = Cell::new(Instant::now());
        Rc::new(Self {
            spoke: now.clone(),
            served: now,
        })
    }
}

/// Something declared that outlives the connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Leftover {
    Queue(ShortStr<'static>),
    Exchange(ShortStr<'static>),
}

impl Record {
    pub(crate) fn new(life: Rc<Life>, alarm: Arc<Alarm>) -> Self {
        Self {
            life,
            transcript: Transcript::new(),
            watches: RefCell::default(),
            reached: Cell::new(false),
            flooded: Cell::new(false),
            damage: Cell::new(None),
            lost_a_message: Cell::new(false),
            needs_bare_tcp: Cell::new(false),
            limit: RefCell::default(),
            size_limit: RefCell::default(),
            switched_off: RefCell::default(),
            alarm,
            blocked: RefCell::default(),
            capabilities: RefCell::default(),
            endings: RefCell::default(),
            observed: RefCell::default(),
            overrides: OnceCell::new(),
            usage: Usage::default(),
            trials: Trials::default(),
            leftovers: RefCell::default(),
            open: RefCell::default(),
        }
    }

    /// The number of a new connection.
    pub(crate) fn connection(&self) -> usize {
        self.watches.borrow_mut().push(Watch::new(Side::Server));
        self.watches.borrow().len()
    }

    /// The broker accepted a connection. That is no sign of life: a port forwarder does so too.
    pub(crate) fn accepted(&self) {
        self.reached.set(true);
    }

    pub(crate) fn reached(&self) -> bool {
        self.reached.get()
    }

    /// These bytes are about to be sent. Fails if the broker is known not to survive them, or if
    /// they would wait for the end of an alarm.
    pub(crate) fn sent(&self, connection: usize, bytes: &Bytes) -> Result<(), Failure> {
        ensure(!self.is_blocked(connection), "no alarm", ALARM)?;
        for frame in frames(bytes).0 {
            if let Some(method) = frame.method() {
                let is_publish = matches!(method, Method::BasicPublish(_));
                ensure(!(is_publish && self.alarm.is_raised()), "no alarm", ALARM)?;
                self.alarm.sent(&method);
                self.usage.sends(connection, frame.channel, &method)?;
            }
        }
        self.transcript.bytes(&connection, '>', bytes);
        self.watch(connection).sent(bytes);
        Ok(())
    }

    pub(crate) fn received(&self, connection: usize, event: &Event) {
        self.transcript.line(&connection, '<', event);
        if let Event::Frame(frame) = event {
            for breach in broken(&self.watch(connection).received(frame)) {
                self.transcript.line(&connection, '!', breach);
            }
            let now = Instant::now();
            self.life.spoke.set(now);
            let method = frame.method();
            if let Some(method) = &method {
                self.alarm.received(method);
            }
            match method {
                Some(Method::QueueDeclareOk(_)) => self.life.served.set(now),
                Some(Method::ConnectionStart(start)) => {
                    if let Some(overrides) = self.overrides.get() {
                        overrides.greeted(&start);
                    }
                    let announced: Option<Table<'_>> =
                        start.server_properties.get_table("capabilities");
                    self.capabilities
                        .replace(announced.unwrap_or_default().into_owned());
                }
                Some(Method::ConnectionBlocked(_)) if self.alarm.is_raised() => {
                    self.blocked.borrow_mut().insert(connection);
                }
                Some(method) => {
                    if let Some(text) = limit::reached(&method) {
                        self.limit.borrow_mut().get_or_insert(text);
                    }
                    if let Some(text) = limit::message_size(&method) {
                        self.size_limit.replace(Some(text));
                    }
                    if let Some(switched_off) = SwitchedOff::by(&method) {
                        self.switched_off.replace(Some(switched_off));
                    }
                    self.usage.passes(connection, frame.channel, &method);
                }
                None => {}
            }
        }
        if let Event::Reset(ErrorKind::QuotaExceeded) = event {
            self.flooded.set(true);
        }
    }

    /// Whether the broker reads no more from this connection, because of an unexpected alarm.
    pub(crate) fn is_blocked(&self, connection: usize) -> bool {
        self.blocked.borrow().contains(&connection)
    }

    /// A check takes a flood for the end of the stream, which may even be what it expects.
    pub(crate) fn ensure_no_flood(&self) -> Result<(), Failure> {
        ensure(
            !self.flooded.get(),
            format_args!("at most {INPUT_MAX_MIB} MiB on a connection"),
            "a flood of bytes",
        )
    }

    /// What the observer knows of a connection.
    pub(crate) fn watch(&self, connection: usize) -> RefMut<'_, Watch> {
        RefMut::map(self.watches.borrow_mut(), |watches| {
            &mut watches[connection - 1]
        })
    }

    /// The rules that the broker has broken, on any connection.
    pub(crate) fn breaches(&self) -> Vec<Breach> {
        self.watches
            .borrow()
            .iter()
            .flat_map(|watch| &watch.breaches)
            .copied()
            .collect()
    }

    pub(crate) fn note(&self, connection: usize, note: &str) {
        self.transcript.line(&connection, ' ', &note);
    }

    /// The frames of all connections in their order: seconds, connection, `>` sent or `<` received, what.
    pub(crate) fn transcript(&self) -> String {
        self.transcript.to_string()
    }

    /// How a connection, or a channel of it, ended. A channel can end several times, a connection once.
    pub(crate) fn ended(&self, connection: usize, channel: u16, ending: Ending) {
        let mut endings = self.endings.borrow_mut();
        let over = |it: &Ended| it.connection == connection && it.channel == 0;
        if !endings.iter().any(over) {
            endings.push(Ended {
                connection,
                channel,
                ending,
            });
        }
    }

    /// The last ending of a connection or channel was what the check called for.
    pub(crate) fn called_for(&self, connection: usize, channel: u16) {
        let mut endings = self.endings.borrow_mut();
        let last = endings
            .iter_mut()
            .rev()
            .find(|it| it.connection == connection && it.channel == channel);
        if let Some(last) = last {
            last.ending = last.ending.called_for();
        }
    }

    /// The check has passed: it called for all that ended so far, whichever way it read that.
    pub(crate) fn passed(&self) {
        for ended in self.endings.borrow_mut().iter_mut() {
            ended.ending = ended.ending.called_for();
        }
    }

    pub(crate) fn endings(&self) -> Vec<Ended> {
        self.endings.borrow().clone()
    }

    pub(crate) fn observe(&self, what: String) {
        *self.observed.borrow_mut() = Some(what);
    }

    pub(crate) fn observed(&self) -> Option<String> {
        self.observed.borrow().clone()
    }
}
