//! The public calls of a client with several connections.

use alloc::string::String;
use alloc::vec::Vec;

use super::feature::Feature;
use super::network::Action;
use super::peer::Peer;
use super::referee::{Checked, Failure};
use super::violation::Violation;
use crate::Method;

/// A [`Peer::client`] with the [`Feature`]s of your choice, which may need several connections. It
/// performs no I/O and reads no clock, but tells you what to do.
///
/// ```no_run
/// # macro_rules! fuzz_target { (|$input:ident: $type:ty| $body:block) => { let _ = |$input: $type| $body; } }
/// # #[derive(Default)] struct MyBroker;
/// # impl MyBroker {
/// #     fn accept(&mut self, _: usize) {}
/// #     fn receive(&mut self, _: usize, _: &[u8]) {}
/// #     fn lose(&mut self, _: usize) {}
/// #     fn crash(&mut self) -> Vec<usize> { Vec::new() }
/// #     fn next_output(&mut self) -> Option<(usize, Vec<u8>)> { None }
/// # }
/// use amqp_codec::conversation::{Action, Feature, Workload};
///
/// fuzz_target!(|choices: &[u8]| {
///     let mut workload = Workload::new(choices, Feature::ALL);
///     let mut broker = MyBroker::default();
///     while !workload.is_over() {
///         let actions = workload.take_actions();
///         if actions.is_empty() {
///             match broker.next_output() {
///                 Some((connection, bytes)) => workload.handle_input(connection, &bytes),
///                 None => workload.handle_silence(),
///             }
///         }
///         for action in actions {
///             match action {
///                 Action::Connect(connection) => broker.accept(connection),
///                 Action::Send(connection, bytes) => broker.receive(connection, &bytes),
///                 Action::Disconnect(connection) => broker.lose(connection),
///                 Action::Restart => {
///                     for connection in broker.crash() {
///                         workload.handle_end_of_stream(connection);
///                     }
///                 }
///             }
///         }
///     }
///     workload.verdict().unwrap();
/// });
/// ```
#[derive(Debug)]
pub struct Workload(Peer);

impl Workload {
    /// A workload with these features and [`Feature::Expiration`]. With [`Feature::BASIC`], the
    /// conversation is that of [`Peer::client`] with these choices.
    pub fn new(choices: &[u8], features: &[Feature]) -> Self {
        Self::with_only(choices, &[features, &[Feature::Expiration]].concat())
    }

    /// A workload with these features and no other.
    pub fn with_only(choices: &[u8], features: &[Feature]) -> Self {
        Self(Peer::client_with(choices, features))
    }

    /// See [`Peer::login`].
    #[must_use]
    pub fn login(self, user: &str, password: &str) -> Self {
        Self(self.0.login(user, password))
    }

    /// See [`Peer::virtual_host`].
    #[must_use]
    pub fn virtual_host(self, name: &str) -> Self {
        Self(self.0.virtual_host(name))
    }

    /// See [`Peer::name_prefix`].
    #[must_use]
    pub fn name_prefix(self, prefix: &str) -> Self {
        Self(self.0.name_prefix(prefix))
    }

    /// Uses each of the chosen features even if the broker does not announce its
    /// [capability](Feature::capability). Some brokers have confirms, but announce nothing.
    #[must_use]
    pub fn ignore_capabilities(self) -> Self {
        Self(self.0.ignore_capabilities())
    }

    /// See [`Peer::violation`]. A workload with a violation keeps to one connection, and asks for
    /// no restart. It does not commit a violation that needs a feature which it lacks.
    #[must_use]
    pub fn violation(self, violation: impl Into<Option<Violation>>) -> Self {
        Self(self.0.violation(violation))
    }

    /// Returns all that you have to do, in order. After that, the workload waits for input, or it
    /// is over.
    pub fn take_actions(&mut self) -> Vec<Action> {
        self.0.speak().take_actions()
    }

    /// Handles bytes from the broker, in pieces of any size. Malformed frames, or more than 64 MiB
    /// on one connection, end the conversation with a failure.
    pub fn handle_input(&mut self, connection: usize, bytes: &[u8]) {
        self.0.handle_input_on(connection, bytes);
    }

    /// Tells the workload that the broker has ended this stream.
    pub fn handle_end_of_stream(&mut self, connection: usize) {
        self.0.handle_end_of(connection);
    }

    /// Tells the workload that the broker sends no more. This ends the conversation with a failure
    /// that names what is missing.
    pub fn handle_silence(&mut self) {
        self.0.handle_silence();
    }

    /// Whether the conversation has ended, and all output has been taken. Drop the connections that
    /// are left.
    pub fn is_over(&self) -> bool {
        self.0.is_over()
    }

    /// See [`Peer::verdict`].
    ///
    /// # Errors
    /// The broker has failed a check, or the conversation has not ended.
    pub fn verdict(&self) -> Result<Option<Violation>, Failure> {
        self.0.verdict()
    }

    /// How much it has checked so far.
    pub fn checked(&self) -> Checked {
        self.0.checked()
    }

    /// See [`Peer::transcript`]. The lines of connection 1 begin with `client 1` or `server 1`, and
    /// so on.
    pub fn transcript(&self) -> String {
        self.0.transcript()
    }

    /// See [`Peer::leftovers`].
    pub fn leftovers(&self) -> Vec<Method<'static>> {
        self.0.leftovers()
    }
}
