//! What a check is given: connections, names of its own, and the promise that nothing of it stays behind.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use amqp_codec::ShortStr;

use crate::broker::control::Control;
use crate::broker::size::Size;
use crate::wire::connection::{Connection, Login};
use crate::wire::event::Event;
use crate::wire::failure::Failure;
use crate::wire::forwarding::Overrides;
use crate::wire::target::Target;
use crate::wire::transport::record::{Leftover, Record};
use crate::wire::transport::{Chop, Wire};

/// What a check is given.
#[derive(Debug)]
pub struct Context {
    target: Rc<Target>,
    control: Option<Control>,
    record: Rc<Record>,
    /// What all names of this check begin with.
    prefix: String,
    names: Cell<u32>,
    common_exchange: OnceCell<ShortStr<'static>>,
    chop: Chop,
    factor: f64,
    may_hurt: bool,
    size: Size,
}

/// What the names of all queues and exchanges begin with, in the suite and in the fuzzer.
pub(crate) const PREFIX: &str = "amqp-conformance";

/// Takes the place of the user's password in all but a well-formed login, because a broker may log
/// what it does not understand. It is RabbitMQ's default and so no secret. On a test broker it is
/// often the right one, and a check then also sees whether the broker lets the client in.
pub(crate) const STAND_IN_PASSWORD: &str = "guest";

/// How long a thing that is expected may take.
const PATIENCE: Duration = Duration::from_secs(4);

impl Context {
    pub(crate) fn new(
        target: Rc<Target>,
        control: Option<Control>,
        record: Rc<Record>,
        prefix: String,
        chop: Chop,
        factor: f64,
    ) -> Self {
        Self {
            target,
            control,
            record,
            prefix,
            names: Cell::new(0),
            common_exchange: OnceCell::new(),
            chop,
            factor,
            may_hurt: false,
            size: Size::Small,
        }
    }

    /// Its declarations get [`Overrides`], whose exchange has a name that begins with `prefix`.
    pub(crate) fn without_forwarding(self, prefix: &str) -> Self {
        self.record.overrides.get_or_init(|| Overrides::new(prefix));
        self
    }

    pub(crate) fn hurting(self, may_hurt: bool) -> Self {
        Self { may_hurt, ..self }
    }

    /// Whether the user accepts that others on the broker notice the run (`--hurt`).
    pub(crate) fn may_hurt(&self) -> bool {
        self.may_hurt
    }

    pub(crate) fn sized(self, size: Size) -> Self {
        Self { size, ..self }
    }

    /// How much a heavy check may ask of the broker.
    pub(crate) fn size(&self) -> Size {
        self.size
    }

    /// A TCP connection on which nothing has been said yet.
    ///
    /// # Errors
    /// The broker does not accept it.
    pub async fn connect(&self) -> Result<Connection, Failure> {
        let patience = self.scaled(PATIENCE);
        let record = Rc::clone(&self.record);
        let wire = Wire::connect(&self.target, patience, self.chop, record).await?;
        Ok(Connection::new(wire, Rc::clone(&self.record)))
    }

    /// A connection after the whole handshake, on the virtual host under test.
    ///
    /// # Errors
    /// The broker does not play its part.
    pub async fn open(&self) -> Result<Connection, Failure> {
        self.open_as(&self.login()).await
    }

    /// A connection after the whole handshake, with what this login says.
    ///
    /// # Errors
    /// The broker does not play its part.
    pub async fn open_as(&self, login: &Login) -> Result<Connection, Failure> {
        let mut connection = self.connect().await?;
        connection.handshake(login).await?;
        Ok(connection)
    }

    /// A connection with the channel 1 open: what most checks begin with.
    ///
    /// # Errors
    /// The broker does not play its part.
    pub async fn open_channel(&self) -> Result<Connection, Failure> {
        let mut connection = self.open().await?;
        connection.open_channel(1).await?;
        Ok(connection)
    }

    /// What a well-behaved client says in the handshake: the user under test by PLAIN, all capabilities of RabbitMQ's
    /// clients, the server's limits, no heartbeats.
    pub fn login(&self) -> Login {
        Login::of(&self.target)
    }

    /// As [`login`](Self::login), with [`STAND_IN_PASSWORD`]: for a login that is malformed or
    /// out of place.
    pub(crate) fn stand_in_login(&self) -> Login {
        let vhost: ShortStr<'static> = self.target.vhost.clone();
        Login::plain(&self.target.user, STAND_IN_PASSWORD, vhost)
    }

    /// The user's name and password. Send the password only in a well-formed login: a broker may
    /// write anything else into its log.
    pub fn credentials(&self) -> (&str, &str) {
        (&self.target.user, &self.target.password)
    }

    /// A name that nobody else has, for what goes with the connection: exclusive queues, consumers. `what` says what it
    /// is for; it is part of the name.
    pub fn name(&self, what: &str) -> ShortStr<'static> {
        self.names.set(self.names.get() + 1);
        // Names have no spaces: domains exchange-name and queue-name.
        let what = what.replace(' ', "-");
        let name = format!("{}.{}.{what}", self.prefix, self.names.get());
        ShortStr::try_from(name).unwrap_or_default()
    }

    /// A name for a queue that outlives the connection. It is deleted after the check.
    pub fn queue(&self, what: &str) -> ShortStr<'static> {
        let name = self.name(what);
        let leftover = Leftover::Queue(name.clone());
        self.record.leftovers.borrow_mut().push(leftover);
        name
    }

    /// A name for an exchange. It is deleted after the check.
    pub fn exchange(&self, what: &str) -> ShortStr<'static> {
        let name = self.name(what);
        let leftover = Leftover::Exchange(name.clone());
        self.record.leftovers.borrow_mut().push(leftover);
        name
    }

    /// As [`exchange`](Self::exchange), but each call gives the same name. So the rounds of a check
    /// do not pile up exchanges until its end.
    pub(crate) fn common_exchange(&self) -> ShortStr<'static> {
        let name = self.common_exchange.get_or_init(|| self.exchange("common"));
        name.clone()
    }

    /// Where the specification is silent: what the broker does, told in the report. The check counts as informational
    /// then, unless it fails.
    pub fn observe(&self, what: impl std::fmt::Display) {
        self.record.observe(what.to_string());
    }

    /// Where the specification is silent about what comes: anything that a client can read will do, an end included.
    ///
    /// # Errors
    /// Nothing comes, or nothing that makes sense.
    pub fn observe_answer(&self, event: &Event) -> Result<(), Failure> {
        match event {
            Event::Frame(_) | Event::End | Event::Reset(_) => {
                self.observe(event.found());
                Ok(())
            }
            _ => Err(Failure::unexpected("an answer, an error or the end", event)),
        }
    }

    /// A duration, longer where the user asked for more patience with a slow broker (`--timeout-factor`).
    pub fn scaled(&self, duration: Duration) -> Duration {
        duration.mul_f64(self.factor)
    }

    /// Has the operator do something to the broker: `raise-alarm`, `clear-alarm`, `close-connections` (all those on the
    /// virtual host under test, with 320). Only checks that [hurt](crate::check::Builder::hurts) may.
    ///
    /// # Errors
    /// There is no operator (`--control`): unimplemented. Or the operator cannot.
    pub async fn control(&self, what: &str) -> Result<(), Failure> {
        let Some(control) = &self.control else {
            return Err(Failure::unimplemented(
                format_args!("an operator to {what} (--control)"),
                "no operator",
            ));
        };
        let vhost = self.target.vhost.to_string_lossy();
        control.ask(what, &vhost).await.map_err(|error| {
            Failure::new(format_args!("the operator to {what}"), "operator failed").detail(error)
        })
    }
}
