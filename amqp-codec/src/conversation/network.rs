//! All connections of a peer, and what its owner has to do with them.

#![expect(
    clippy::indexing_slicing,
    reason = "no wire is ever removed, and `is_open` checks the numbers that come from outside"
)]

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::{fmt, mem};

use super::wire::Wire;
use crate::ProtocolHeader;
use crate::observer::{Delivery, Event, Publish, Side};
use crate::redacted::Length;

/// What a [`Workload`](super::Workload) asks you to do. Connections are numbered from 0, and no
/// number is used twice.
#[derive(Clone, PartialEq, Eq)]
pub enum Action {
    /// Open this connection to the broker.
    Connect(usize),
    /// Send these bytes on this connection.
    Send(usize, Vec<u8>),
    /// Drop this connection, after the bytes before. The workload ignores what else comes on it.
    Disconnect(usize),
    /// Kill the broker, and start it again with what it has stored. Then report the end of each
    /// stream. Until that end, pass on what the old broker has sent.
    Restart,
}

/// Does not show the bytes, because they contain the password.
impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connect(number) => write!(f, "Connect({number})"),
            Self::Send(number, bytes) => write!(f, "Send({number}, {:?})", Length(bytes.len())),
            Self::Disconnect(number) => write!(f, "Disconnect({number})"),
            Self::Restart => f.write_str("Restart"),
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChannelId {
    pub(super) connection: usize,
    pub(super) number: u16,
}

impl ChannelId {
    pub(super) fn new(connection: usize, number: u16) -> Self {
        Self { connection, number }
    }
}

pub(super) struct Network {
    wires: Vec<Wire>,
    /// The wire that was used last holds the transcript of all.
    last: usize,
    actions: Vec<Action>,
}

impl Network {
    pub(super) fn of_server() -> Self {
        Self {
            wires: vec![Wire::new(Side::Server, 0)],
            last: 0,
            actions: Vec::new(),
        }
    }

    pub(super) fn of_client() -> Self {
        let mut network = Self {
            wires: Vec::new(),
            last: 0,
            actions: Vec::new(),
        };
        network.connect();
        network
    }

    pub(super) fn side(&self) -> Side {
        self.wires[0].side
    }

    pub(super) fn wire(&mut self, connection: usize) -> &mut Wire {
        self.wires[connection].lines = mem::take(&mut self.wires[self.last].lines);
        self.last = connection;
        &mut self.wires[connection]
    }

    pub(super) fn is_open(&self, connection: usize) -> bool {
        self.wires.get(connection).is_some_and(|wire| wire.is_open)
    }

    pub(super) fn connect(&mut self) -> usize {
        let connection: usize = self.wires.len();
        self.act(Action::Connect(connection));
        self.wires.push(Wire::new(Side::Client, connection));
        self.wire(connection)
            .bytes(&ProtocolHeader::AMQP_0_9_1.to_bytes(), "protocol header");
        connection
    }

    pub(super) fn disconnect(&mut self, connection: usize) {
        self.act(Action::Disconnect(connection));
        self.wire(connection).is_open = false;
    }

    /// Adds an action behind all output so far.
    pub(super) fn act(&mut self, action: Action) {
        self.actions = self.take_actions();
        self.actions.push(action);
    }

    pub(super) fn take_actions(&mut self) -> Vec<Action> {
        for (connection, wire) in self.wires.iter_mut().enumerate() {
            let output: Vec<u8> = mem::take(&mut wire.output);
            if wire.is_open && !output.is_empty() {
                self.actions.push(Action::Send(connection, output));
            }
        }
        mem::take(&mut self.actions)
    }

    pub(super) fn has_output(&self) -> bool {
        self.wires.iter().any(|wire| !wire.output.is_empty())
    }

    /// What the observers have reported, each with its connection.
    pub(super) fn take_events(&mut self) -> Vec<(usize, Event)> {
        let mut events: Vec<(usize, Event)> = Vec::new();
        for (connection, wire) in self.wires.iter_mut().enumerate() {
            events.extend(wire.events.drain(..).map(|event| (connection, event)));
        }
        events
    }

    pub(super) fn publishes(&self, on: ChannelId) -> impl Iterator<Item = &Publish> {
        self.wires[on.connection].observer.publishes(on.number)
    }

    pub(super) fn deliveries(&self, on: ChannelId) -> impl Iterator<Item = &Delivery> {
        self.wires[on.connection].observer.deliveries(on.number)
    }

    pub(super) fn transcript(&self) -> String {
        let lines = self.wires[self.last].lines.iter();
        lines.flat_map(|line| [line, "\n"]).collect()
    }
}
