//! What both sides share: the public calls, decoding, and the end of the connection.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::{fmt, mem};

use super::client::Client;
use super::feature::Feature;
use super::network::{ChannelId, Network};
use super::referee::{Checked, Failure, Progress, Referee};
use super::server::Server;
use super::violation::Violation;
use super::wire::{Wire, described};
use crate::content::{ReceiveError, Received};
use crate::observer::Event;
use crate::{
    Assembler, Frame, Limits, Method, MethodId, ProtocolHeader, RawFrame, ShortStr, connection,
};

/// Everything that a peer stores is limited by its input.
const INPUT_MAX: usize = 64 << 20;
const PREFIX_MAX: usize = 100;

/// One end of a generated conversation. It performs no I/O and reads no clock. The [module](super) shows its use.
pub struct Peer {
    side: Side,
    network: Network,
    referee: Referee,
    awaits_header: bool,
    is_over: bool,
}

enum Side {
    Client(Box<Client>),
    Server(Server),
}

impl Peer {
    /// A client, to test a broker. It takes up to 200 steps, reads its queues, deletes what it has
    /// declared, and closes the connection. It uses RabbitMQ's extensions only if the broker announces
    /// them.
    ///
    /// The names of its queues and exchanges begin with `fuzz.` and depend on `choices`. They stay
    /// behind after a failure or an error that closes the connection. So use a virtual host that you
    /// can throw away, or delete the [`leftovers`](Self::leftovers).
    pub fn client(choices: &[u8]) -> Self {
        Self::client_with(choices, &[Feature::BASIC, &[Feature::Expiration]].concat())
    }

    pub(super) fn client_with(choices: &[u8], features: &[Feature]) -> Self {
        let client = Client::new(choices, features);
        Self::new(Side::Client(Box::new(client)), Network::of_client())
    }

    /// A server, to test a client. It answers each request, and makes up messages for consumers. Now and then it
    /// cancels a consumer, or closes a channel or the connection. Once `choices` are used up, it only answers.
    ///
    /// After a violation, it sends channel.flow, and answers nothing but a close on that channel. A client that ignores
    /// the violation fails when it answers the channel.flow, or else it waits in vain.
    pub fn server(choices: &[u8]) -> Self {
        Self::new(Side::Server(Server::new(choices)), Network::of_server())
    }

    fn new(side: Side, network: Network) -> Self {
        Self {
            awaits_header: matches!(side, Side::Server(_)),
            side,
            network,
            referee: Referee::default(),
            is_over: false,
        }
    }

    /// Sets the login for the mechanism PLAIN. A client sends it, and a server reports any other as a failure. By
    /// default, a client is `guest` with the password `guest`, and a server accepts everybody.
    #[must_use]
    pub fn login(mut self, user: &str, password: &str) -> Self {
        let response = format!("\0{user}\0{password}").into();
        match &mut self.side {
            Side::Client(client) => {
                client.login = response;
                client.user = ShortStr::try_from(String::from(user)).ok();
            }
            Side::Server(server) => server.login = Some(response),
        }
        self
    }

    /// Sets the virtual host. A client opens it, and a server reports any other as a failure. By default, a client opens
    /// `/`, and a server accepts any. A name of more than 255 bytes ends the conversation with a failure.
    #[must_use]
    pub fn virtual_host(mut self, name: &str) -> Self {
        match (ShortStr::try_from(String::from(name)), &mut self.side) {
            (Ok(name), Side::Client(client)) => client.virtual_host = name,
            (Ok(name), Side::Server(server)) => server.virtual_host = Some(name),
            (Err(_), _) => self.give_up("the name of the virtual host has more than 255 bytes"),
        }
        self
    }

    /// Sets what a client's names begin with, in place of `fuzz`. Two clients with the same choices
    /// need different prefixes to use one virtual host at the same time. A prefix of more than 100
    /// bytes ends the conversation with a failure.
    ///
    /// With a prefix of its own, the client reaches no queue of anybody else. With `fuzz` it also
    /// publishes to the default exchange with keys such as `a`.
    #[must_use]
    pub fn name_prefix(mut self, prefix: &str) -> Self {
        match &mut self.side {
            _ if prefix.len() > PREFIX_MAX => {
                self.give_up("the prefix of the names has more than 100 bytes")
            }
            Side::Client(client) => client.prefix = prefix.into(),
            Side::Server(_) => {}
        }
        self
    }

    pub(super) fn ignore_capabilities(mut self) -> Self {
        if let Side::Client(client) = &mut self.side {
            client.ignores_capabilities = true;
        }
        self
    }

    /// Tells a client that the broker is a stub, which drops messages or makes them up. The client
    /// then judges only its frames, and waits for no confirm, return or delivery.
    #[must_use]
    pub fn without_queues(mut self) -> Self {
        if let Side::Client(client) = &mut self.side {
            client.has_queues = false;
        }
        self
    }

    /// Makes the peer commit this violation once, at a point that the choices decide. A violation that this side cannot
    /// commit ends the conversation with a failure.
    #[must_use]
    pub fn violation(mut self, violation: impl Into<Option<Violation>>) -> Self {
        let possible = match self.side {
            Side::Client(_) => Violation::OF_CLIENTS,
            Side::Server(_) => Violation::OF_SERVERS,
        };
        match violation.into() {
            None => self.referee.progress = Progress::Valid,
            Some(it) if possible.contains(&it) => self.referee.progress = Progress::Planned(it),
            Some(it) => self.give_up(format!("a {} cannot commit {it:?}", self.network.side())),
        }
        self
    }

    /// Returns all that the peer has to send. After that, the peer waits for input, or the conversation is over.
    pub fn take_output(&mut self) -> Vec<u8> {
        mem::take(&mut self.speak().wire(0).output)
    }

    /// Handles bytes from the other side, in pieces of any size. Malformed frames, or more than 64 MiB in all, end the
    /// conversation with a failure.
    pub fn handle_input(&mut self, bytes: &[u8]) {
        self.handle_input_on(0, bytes);
    }

    /// Tells the peer that the other side has ended the stream. This ends the conversation.
    pub fn handle_end_of_stream(&mut self) {
        // The owner of a peer reports silence in this way too.
        self.report_missing();
        self.handle_end_of(0);
    }

    /// Whether the conversation has ended, and all output has been taken.
    pub fn is_over(&self) -> bool {
        self.is_over && !self.network.has_output()
    }

    /// Returns the violation that the peer committed and the other side answered correctly, or `None` if there was none
    /// to answer. A server can only commit a violation if the client gives it the chance, for example by consuming. And a
    /// client's ordinary close may cross it. So count the results with `Some`, to see that your test reaches them all.
    ///
    /// # Errors
    /// The other side closed with an error that it had no reason for, answered the violation wrongly or not at all, or
    /// failed [another check](super#what-is-checked). It is also an error if the conversation has not ended.
    pub fn verdict(&self) -> Result<Option<Violation>, Failure> {
        let mut referee = self.referee.clone();
        if !self.is_over || matches!(referee.progress, Progress::Committed(..)) {
            referee.fail("the other side did not send the close that ends the conversation");
        }
        match (referee.failure, referee.progress) {
            (Some(mut failure), _) => {
                failure.transcript = self.transcript();
                Err(failure)
            }
            (None, Progress::Answered(violation)) => Ok(Some(violation)),
            (None, _) => Ok(None),
        }
    }

    /// The last 4,096 frames of both sides, one on each line, without passwords and bodies.
    pub fn transcript(&self) -> String {
        self.network.transcript()
    }

    /// The methods that delete what a client may have left in the broker. Send them on another
    /// connection. Some of their queues and exchanges may not exist.
    pub fn leftovers(&self) -> Vec<Method<'static>> {
        match &self.side {
            Side::Client(client) => client.leftovers.clone(),
            Side::Server(_) => Vec::new(),
        }
    }
}

/// The same for any number of connections.
impl Peer {
    pub(super) fn speak(&mut self) -> &mut Network {
        match &mut self.side {
            _ if self.is_over => {}
            Side::Client(client) => client.speak(&mut self.network, &mut self.referee),
            Side::Server(server) => server.flush(self.network.wire(0)),
        }
        &mut self.network
    }

    pub(super) fn handle_input_on(&mut self, connection: usize, bytes: &[u8]) {
        if !self.listens_to(connection) {
            return;
        }
        let wire: &mut Wire = self.network.wire(connection);
        wire.received = wire.received.saturating_add(bytes.len());
        if wire.received > INPUT_MAX {
            return self.give_up("the other side sent more than 64 MiB");
        }
        let mut input = mem::take(&mut wire.input);
        input.extend_from_slice(bytes);
        let mut used = 0;
        while self.listens_to(connection) {
            match self.read(connection, input.get(used..).unwrap_or_default()) {
                Ok(0) => break,
                Ok(len) => used += len,
                Err(error) => self.give_up(format_args!(
                    "the other side sent an invalid frame: {error}"
                )),
            }
        }
        input.drain(..used);
        self.network.wire(connection).input = input;
    }

    pub(super) fn handle_end_of(&mut self, connection: usize) {
        if !self.network.is_open(connection) {
            return;
        }
        let wire: &mut Wire = self.network.wire(connection);
        wire.output.clear();
        if self.is_over {
            return;
        }
        wire.heard("end of stream");
        match &self.side {
            Side::Client(client) if client.is_restarting() => return self.end(connection),
            Side::Client(client) => self.referee.end_of_stream(client.request()),
            Side::Server(_) => self.referee.end_of_stream(None),
        }
        self.is_over = true;
    }

    pub(super) fn handle_silence(&mut self) {
        self.report_missing();
        if let (Side::Client(client), false) = (&self.side, self.is_over) {
            match client.request() {
                Some(request) => self.give_up(format_args!("the broker never answered {request}")),
                None => self.give_up("the broker fell silent"),
            }
        }
    }

    pub(super) fn checked(&self) -> Checked {
        match &self.side {
            Side::Client(client) => client.checked(),
            Side::Server(_) => Checked::default(),
        }
    }

    fn listens_to(&self, connection: usize) -> bool {
        !self.is_over && self.network.is_open(connection)
    }

    fn report_missing(&mut self) {
        if let (Side::Client(client), false) = (&self.side, self.is_over)
            && let Some(mistake) = client.missing(&self.network)
        {
            mistake.report(&mut self.referee);
        }
    }

    /// The conversation ends with this connection, unless a client means to go on without it.
    fn end(&mut self, connection: usize) {
        match &mut self.side {
            Side::Client(client)
                if client.outlives(connection) && self.referee.failure.is_none() =>
            {
                client.disconnect(connection, &mut self.network);
            }
            _ => self.is_over = true,
        }
    }

    fn give_up(&mut self, reason: impl fmt::Display) {
        self.referee.fail(reason);
        self.network.take_actions();
        self.is_over = true;
    }

    /// Handles the first frame of `input` and returns its length, or 0 if it is incomplete.
    fn read(&mut self, connection: usize, input: &[u8]) -> Result<usize, ReceiveError> {
        if self.awaits_header {
            return Ok(self.read_header(input));
        }
        let wire: &mut Wire = self.network.wire(connection);
        let limits = Limits::client(wire.frame_max);
        let Some((raw, len)) = RawFrame::parse(input, &limits)? else {
            return Ok(0);
        };
        let frame = raw.decode(&limits)?;
        wire.heard(described(&frame));
        if let Some(MethodId::CHANNEL_CLOSE | MethodId::CHANNEL_CLOSE_OK) = raw.method_id() {
            // A close may cut a message short.
            wire.contents.remove(&raw.channel);
        }
        let content: &mut Assembler<Method<'static>> =
            wire.contents.entry(raw.channel).or_default();
        let received: Option<Received<'_>> = content.receive(&raw, &limits)?;
        wire.observe(wire.other_side(), &frame);
        self.judge(connection);
        match received {
            Some(received) => self.handle(ChannelId::new(connection, raw.channel), received),
            // The peer has no clock, so it shows that it is alive by answering.
            None if frame == Frame::Heartbeat && self.answers_heartbeats() => {
                self.network.wire(connection).frame(&frame)
            }
            None => {}
        }
        Ok(len)
    }

    fn judge(&mut self, connection: usize) {
        let wire: &mut Wire = self.network.wire(connection);
        for event in &wire.events {
            if let Event::Broken(breach) = event
                && breach.side != wire.side
                && self.referee.is_judging()
            {
                self.referee.fail(breach);
            }
        }
        match &mut self.side {
            Side::Client(client) => client.follow(&mut self.network, &mut self.referee),
            Side::Server(_) => wire.events.clear(),
        }
    }

    fn answers_heartbeats(&self) -> bool {
        matches!(self.side, Side::Server(_))
    }

    fn read_header(&mut self, input: &[u8]) -> usize {
        let Some(header) = input.first_chunk() else {
            return 0;
        };
        self.awaits_header = false;
        match &mut self.side {
            Side::Server(server) if *header == ProtocolHeader::AMQP_0_9_1.to_bytes() => {
                self.network.wire(0).heard("protocol header");
                server.start(self.network.wire(0));
            }
            _ => self.give_up("the client did not begin with the header of AMQP 0-9-1"),
        }
        header.len()
    }

    fn handle(&mut self, on: ChannelId, received: Received<'_>) {
        let (wire, referee) = (self.network.wire(on.connection), &mut self.referee);
        match (received, &mut self.side) {
            (Received::Method(Method::ConnectionClose(close)), side) => {
                match side {
                    Side::Client(client) if client.is_restarting() => {}
                    Side::Client(_) => referee.error(0, close.reply_code),
                    Side::Server(server) => {
                        server.flush(wire);
                        referee.client_closes(0, close.reply_code);
                    }
                }
                wire.method(0, connection::CloseOk {});
                self.end(on.connection);
            }
            (Received::Method(Method::ConnectionCloseOk(_)), _) => {
                if !wire.is_closing {
                    referee.fail("the other side sent connection.close-ok without a close");
                }
                self.end(on.connection);
            }
            (Received::Method(method), Side::Client(client)) => {
                client.handle(on, &method, &mut self.network, referee)
            }
            (Received::Content(content), Side::Client(client)) => {
                client.compare(&content, referee);
                client.handle(on, &content.method, &mut self.network, referee)
            }
            (received, Side::Server(server)) => server.handle(on.number, received, wire, referee),
        }
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer")
            .field("side", &self.network.side())
            .field("progress", &self.referee.progress)
            .finish_non_exhaustive()
    }
}
