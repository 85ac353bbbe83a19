//! What both sides share: the public calls, decoding, and the end of the connection.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::{fmt, mem};

use super::client::Client;
use super::referee::{Failure, Progress, Referee};
use super::server::Server;
use super::violation::Violation;
use super::wire::Wire;
use crate::content::{ReceiveError, Received};
use crate::observer::{self, Event};
use crate::{
    Assembler, Frame, Limits, Method, MethodId, ProtocolHeader, RawFrame, ShortStr, connection,
};

/// Everything that a peer stores is limited by its input.
const INPUT_MAX: usize = 64 << 20;
const PREFIX_MAX: usize = 100;

/// One end of a generated conversation. It performs no I/O and reads no clock. The [module](super) shows its use.
pub struct Peer {
    side: Side,
    wire: Wire,
    referee: Referee,
    /// An incomplete frame.
    input: Vec<u8>,
    received: usize,
    awaits_header: bool,
    contents: BTreeMap<u16, Assembler<Method<'static>>>,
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
        let mut wire = Wire::new(observer::Side::Client);
        wire.bytes(&ProtocolHeader::AMQP_0_9_1.to_bytes(), "protocol header");
        Self::new(Side::Client(Box::new(Client::new(choices))), wire)
    }

    /// A server, to test a client. It answers each request, and makes up messages for consumers. Now and then it
    /// cancels a consumer, or closes a channel or the connection. Once `choices` are used up, it only answers.
    ///
    /// After a violation, it sends channel.flow, and answers nothing but a close on that channel. A client that ignores
    /// the violation fails when it answers the channel.flow, or else it waits in vain.
    pub fn server(choices: &[u8]) -> Self {
        Self::new(
            Side::Server(Server::new(choices)),
            Wire::new(observer::Side::Server),
        )
    }

    fn new(side: Side, wire: Wire) -> Self {
        Self {
            awaits_header: matches!(side, Side::Server(_)),
            side,
            wire,
            referee: Referee::default(),
            input: Vec::new(),
            received: 0,
            contents: BTreeMap::new(),
            is_over: false,
        }
    }

    /// Sets the login for the mechanism PLAIN. A client sends it, and a server reports any other as a failure. By
    /// default, a client is `guest` with the password `guest`, and a server accepts everybody.
    #[must_use]
    pub fn login(mut self, user: &str, password: &str) -> Self {
        let response = format!("\0{user}\0{password}").into();
        match &mut self.side {
            Side::Client(client) => client.login = response,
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
            Some(it) => self.give_up(format!("a {} cannot commit {it:?}", self.wire.side)),
        }
        self
    }

    /// Returns all that the peer has to send. After that, the peer waits for input, or the conversation is over.
    pub fn take_output(&mut self) -> Vec<u8> {
        match &mut self.side {
            _ if self.is_over => {}
            Side::Client(client) => client.speak(&mut self.wire, &mut self.referee),
            Side::Server(server) => server.flush(&mut self.wire),
        }
        mem::take(&mut self.wire.output)
    }

    /// Handles bytes from the other side, in pieces of any size. Malformed frames, or more than 64 MiB in all, end the
    /// conversation with a failure.
    pub fn handle_input(&mut self, bytes: &[u8]) {
        if self.is_over {
            return;
        }
        self.received = self.received.saturating_add(bytes.len());
        if self.received > INPUT_MAX {
            return self.give_up("the other side sent more than 64 MiB");
        }
        let mut input = mem::take(&mut self.input);
        input.extend_from_slice(bytes);
        let mut used = 0;
        while !self.is_over {
            match self.read(input.get(used..).unwrap_or_default()) {
                Ok(0) => break,
                Ok(len) => used += len,
                Err(error) => self.give_up(format_args!(
                    "the other side sent an invalid frame: {error}"
                )),
            }
        }
        input.drain(..used);
        self.input = input;
    }

    /// Tells the peer that the other side has ended the stream. This ends the conversation.
    pub fn handle_end_of_stream(&mut self) {
        if !mem::replace(&mut self.is_over, true) {
            self.wire.heard("end of stream");
            if let Side::Client(client) = &self.side
                && let Some(mistake) = client.missing(&self.wire.observer)
            {
                self.referee.fail(mistake);
            }
            self.referee.end_of_stream();
        }
        self.wire.output.clear();
    }

    /// Whether the conversation has ended, and all output has been taken.
    pub fn is_over(&self) -> bool {
        self.is_over && self.wire.output.is_empty()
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
        self.wire.transcript()
    }

    /// The methods that delete what a client may have left in the broker. Send them on another
    /// connection. Some of their queues and exchanges may not exist.
    pub fn leftovers(&self) -> Vec<Method<'static>> {
        match &self.side {
            Side::Client(client) => client.leftovers.clone(),
            Side::Server(_) => Vec::new(),
        }
    }

    fn give_up(&mut self, reason: impl fmt::Display) {
        self.referee.fail(reason);
        self.wire.output.clear();
        self.is_over = true;
    }

    /// Handles the first frame of `input` and returns its length, or 0 if it is incomplete.
    fn read(&mut self, input: &[u8]) -> Result<usize, ReceiveError> {
        if self.awaits_header {
            return Ok(self.read_header(input));
        }
        let limits = Limits::client(self.wire.frame_max);
        let Some((raw, len)) = RawFrame::parse(input, &limits)? else {
            return Ok(0);
        };
        let frame = raw.decode(&limits)?;
        self.wire.heard(format_args!("{frame:#}"));
        if let Some(MethodId::CHANNEL_CLOSE | MethodId::CHANNEL_CLOSE_OK) = raw.method_id() {
            // A close may cut a message short.
            self.contents.remove(&raw.channel);
        }
        let content: &mut Assembler<Method<'static>> =
            self.contents.entry(raw.channel).or_default();
        let received: Option<Received<'_>> = content.receive(&raw, &limits)?;
        self.wire.observe(self.wire.other_side(), &frame);
        self.judge();
        match received {
            Some(received) => self.handle(raw.channel, received),
            // The peer has no clock, so it shows that it is alive by answering.
            None if frame == Frame::Heartbeat && self.answers_heartbeats() => {
                self.wire.frame(&frame)
            }
            None => {}
        }
        Ok(len)
    }

    fn judge(&mut self) {
        for event in &self.wire.events {
            if let Event::Broken(breach) = event
                && breach.side != self.wire.side
                && self.referee.is_judging()
            {
                self.referee.fail(breach);
            }
        }
        match &mut self.side {
            Side::Client(client) => client.follow(&mut self.wire, &mut self.referee),
            Side::Server(_) => self.wire.events.clear(),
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
                self.wire.heard("protocol header");
                server.start(&mut self.wire);
            }
            _ => self.give_up("the client did not begin with the header of AMQP 0-9-1"),
        }
        header.len()
    }

    fn handle(&mut self, channel: u16, received: Received<'_>) {
        let (wire, referee) = (&mut self.wire, &mut self.referee);
        match (received, &mut self.side) {
            (Received::Method(Method::ConnectionClose(close)), side) => {
                match side {
                    Side::Client(_) => referee.error(0, close.reply_code),
                    Side::Server(server) => {
                        server.flush(wire);
                        referee.client_closes(0, close.reply_code);
                    }
                }
                wire.method(0, connection::CloseOk {});
                self.is_over = true;
            }
            (Received::Method(Method::ConnectionCloseOk(_)), _) => {
                if !wire.is_closing {
                    referee.fail("the other side sent connection.close-ok without a close");
                }
                self.is_over = true;
            }
            (Received::Method(method), Side::Client(client)) => {
                client.handle(channel, &method, wire, referee)
            }
            (Received::Content(content), Side::Client(client)) => {
                client.compare(&content, referee);
                client.handle(channel, &content.method, wire, referee)
            }
            (received, Side::Server(server)) => server.handle(channel, received, wire, referee),
        }
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer")
            .field("side", &self.wire.side)
            .field("progress", &self.referee.progress)
            .finish_non_exhaustive()
    }
}
