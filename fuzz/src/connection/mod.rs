//! The client's connection as a state machine, between a user and a server whose actions the fuzzer chooses, in virtual
//! time.

mod accounts;
mod exact;
mod server;
mod steps;
mod user;
mod wire;

use std::time::{Duration, Instant};

use amqp_client::error::CloseCause;
use amqp_client::proto::{Authenticator, Batch, ChannelId, Connection, Event, Input, PublishState};
use amqp_client::{BrokerKind, ConnectOptions, Limits};
use amqp_codec::basic::{self, Properties};
use amqp_codec::conversation::{Peer, Violation};
use amqp_codec::observer::{Breach, Side};
use amqp_codec::{ContentHeader, Frame, ReplyCode, ShortStr, channel, connection, frame, short};
use arbitrary::Unstructured;

use self::accounts::{Accounts, Kept};
use self::server::{Server, message, method};
use self::steps::{Ask, Begin, FrameMax, Number, Say, Setup, Step};
use self::wire::ClientStream;
use crate::conversation;
use crate::memory::Memory;
use crate::watch::Watch;

/// Whatever user and server do, each publish has one outcome, each request its own answer, and each channel one end.
/// Frames are in a valid order, nothing loops forever, and memory is limited by the bytes that were sent.
/// If nothing disturbs a generated conversation, the client accepts it, or answers its violation with the right code.
///
/// An input that begins with `<model>` has tamer steps, whose exact results a model knows.
pub fn connection(data: &[u8]) {
    if let Some(data) = data.strip_prefix(exact::PREFIX) {
        return exact::session(data);
    }
    let closes_crossed: bool = play(data, PROMPT_BROKER);
    // With RabbitMQ, crossing closes take a channel through further states.
    if closes_crossed {
        play(data, BrokerKind::RabbitMq { major: 4, minor: 0 });
    }
}

/// With this broker each outcome comes with its confirm, and a close needs no pause.
const PROMPT_BROKER: BrokerKind = BrokerKind::LavinMq;

/// Returns whether two closes of a channel have crossed.
fn play(data: &[u8], broker: BrokerKind) -> bool {
    let (data, conversation) = conversation::split(data, Violation::OF_SERVERS);
    let mut u = Unstructured::new(data);
    let Ok(setup) = u.arbitrary::<Setup>() else {
        return false;
    };
    // Prints the steps of a session, to examine a finding.
    let shown = std::env::var_os("FUZZ_SHOW").is_some();
    if shown {
        eprintln!("{broker:?} {setup:?}");
    }
    let violation = conversation.as_ref().and_then(|it| it.violation);
    let peer = conversation.map(|it| Peer::server(it.choices));
    let mut session = Session::new(&setup, broker, peer, violation);
    // A user who closes during the handshake sends no connection.close.
    let mut is_undisturbed = session.server.converses
        && broker == PROMPT_BROKER
        && setup.begin != Begin::Nothing
        && setup.limits() == Limits::default();
    session.begin(setup.begin);
    while !u.is_empty() {
        let Ok(step) = u.arbitrary::<Step<'_>>() else {
            break;
        };
        if shown {
            eprintln!("{step:?}");
        }
        is_undisturbed &= !step.disturbs();
        session.take(step);
        session.check_memory();
    }
    if is_undisturbed {
        session.close();
        session.server.peer.verdict().unwrap();
    }
    if shown {
        eprintln!("{}", session.server.peer.transcript());
    }
    session.end();
    session.accounts.closes_crossed
}

/// Like [`connection()`], but nothing disturbs the conversation. The bytes of `user` choose the calls on four channels.
/// Returns the server, for its verdict.
pub fn connection_with(server: Peer, violation: Option<Violation>, user: &[u8]) -> Peer {
    let setup = Setup {
        begin: Begin::Channels,
        channel_max: 0,
        frame_max: FrameMax::Usual,
        heartbeat: 0,
        message_bytes: None,
        assembly_bytes: None,
        outgoing_bytes: None,
        control_frame_bytes: None,
        held_reply_bytes: None,
    };
    let mut session = Session::new(&setup, PROMPT_BROKER, Some(server), violation);
    session.begin(setup.begin);
    let mut u = Unstructured::new(user);
    while let (false, Ok((number, ask, dice))) = (u.is_empty(), u.arbitrary::<(Number, Ask, u8)>())
    {
        // Closes are rare, and a publish follows each call, so that the conversation gets deep.
        let steps = match ask {
            Ask::CloseConnection | Ask::CloseForOverflow => continue,
            Ask::Close | Ask::CloseWhenSettled if dice > 32 => continue,
            ask => [
                ask,
                Ask::Publish {
                    mandatory: dice % 2 == 0,
                    size: dice.into(),
                    alike: false,
                    headers: dice > 200,
                    quiet: false,
                },
            ],
        };
        for ask in steps {
            session.take(Step::Ask(number, ask));
        }
        session.take(if dice % 3 == 0 {
            Step::Answer
        } else {
            Step::AnswerAll
        });
    }
    session.close();
    session.end();
    session.server.peer
}

/// More rounds than any number of steps needs.
const TURNS: usize = 20_000;

/// The memory of a session that does not depend on its bytes.
const MEMORY: usize = 1 << 20;
/// The memory for each request of the user, and for each byte of the server.
const MEMORY_A_STEP: usize = 8 << 10;
const MEMORY_A_BYTE: usize = 64;

struct Session {
    conn: Connection<Kept>,
    input: Input,
    authenticator: Authenticator,
    now: Instant,
    /// The transport has ended.
    cut_off: bool,
    /// The bytes that the client has handed to its transport.
    written: u64,
    client: ClientStream,
    watch: Watch,
    server: Server,
    /// The server's bytes that have not arrived yet.
    on_the_way: Vec<u8>,
    /// How many of the next bytes are held back.
    hold_back: usize,
    accounts: Accounts,
    memory: Memory,
    steps: usize,
    received: usize,
    published: usize,
}

impl Session {
    fn new(
        setup: &Setup,
        broker: BrokerKind,
        peer: Option<Peer>,
        violation: Option<Violation>,
    ) -> Self {
        let memory = Memory::now();
        let limits = setup.limits();
        let options = ConnectOptions::new().broker(broker);
        let options = options.limits(limits);
        assert_eq!(options.validate(), Ok(()));
        let now = Instant::now();
        let mut accounts = Accounts::new();
        accounts.honest = violation.is_none();
        Session {
            input: Input::new(&limits),
            authenticator: Authenticator::new(&options),
            conn: Connection::new(1, options, now),
            now,
            cut_off: false,
            written: 0,
            client: ClientStream::default(),
            watch: Watch::default(),
            server: Server::new(setup, peer.map(|peer| peer.violation(violation))),
            on_the_way: Vec::new(),
            hold_back: 0,
            accounts,
            memory,
            steps: 0,
            received: 0,
            published: 0,
        }
    }

    fn begin(&mut self, begin: Begin) {
        if begin == Begin::Nothing {
            return;
        }
        self.answer_all();
        if begin == Begin::Channels {
            let confirms = |numbered| Ask::SelectConfirms {
                max_in_flight: u8::MAX,
                timeout: Some(u16::MAX),
                numbered,
            };
            let modes = [
                None,
                Some(confirms(false)),
                Some(confirms(true)),
                Some(Ask::SelectTx),
            ];
            for (number, mode) in (1..).map(Number).zip(modes) {
                self.ask(number, Ask::OpenChannel);
                self.answer_all();
                if let Some(select) = mode {
                    self.ask(number, select);
                    self.answer_all();
                }
            }
        }
    }

    fn take(&mut self, step: Step<'_>) {
        self.steps += 1;
        match step {
            Step::Ask(number, ask) | Step::AskAgain(number, ask) => self.ask(number, ask),
            Step::Answer => {
                self.transmit();
                self.answer();
            }
            Step::AnswerAll => self.answer_all(),
            Step::Say(number, say) | Step::SayAgain(number, say) => self.say(number, &say),
            Step::Cut(bytes) => self.hold_back = bytes.into(),
            Step::Transmit => self.transmit(),
            Step::Pass(millis) => self.pass(Duration::from_millis(millis.into())),
            Step::EndOfStream { unsent } => self.end_of_stream(unsent.into()),
        }
        self.drain();
    }

    // ----- the server -----

    fn answer_all(&mut self) {
        for _ in 0..TURNS {
            self.transmit();
            if !self.answer() {
                return;
            }
        }
        panic!("the client asks without end");
    }

    fn answer(&mut self) -> bool {
        let mut heard = Vec::new();
        while let Some(frame) = self.client.unheard.pop_front() {
            if frame.is_request || self.server.converses {
                heard.extend(frame.bytes);
            }
            if frame.is_request {
                break;
            }
        }
        if heard.is_empty() {
            return false;
        }
        let answer = self.server.answer(&heard);
        self.arrive(&answer);
        true
    }

    fn say(&mut self, number: Number, say: &Say<'_>) {
        self.accounts.honest = false;
        let number = u16::from(number.0);
        let bytes = match say {
            Say::Ack { tag, multiple } => {
                let ack = basic::Ack {
                    delivery_tag: (*tag).into(),
                    multiple: *multiple,
                    ..Default::default()
                };
                method(number, &ack)
            }
            Say::Nack { tag, multiple } => {
                let nack = basic::Nack {
                    delivery_tag: (*tag).into(),
                    multiple: *multiple,
                    ..Default::default()
                };
                method(number, &nack)
            }
            Say::Return { which } => self.returned(number, *which),
            Say::Deliver {
                consumer,
                tag,
                size,
            } => {
                let delivery_tag = match tag {
                    0 => self.server.next_delivery(),
                    tag => (*tag).into(),
                };
                let deliver = basic::Deliver {
                    consumer_tag: name(*consumer),
                    delivery_tag,
                    routing_key: short!("q"),
                    ..Default::default()
                };
                let body = vec![*tag; (*size).into()];
                message(number, &deliver, &Properties::EMPTY, &body)
            }
            Say::Cancel { consumer, no_wait } => {
                let cancel = basic::Cancel {
                    consumer_tag: name(*consumer),
                    no_wait: *no_wait,
                    ..Default::default()
                };
                method(number, &cancel)
            }
            Say::Flow { active } => {
                let flow = channel::Flow {
                    active: *active,
                    ..Default::default()
                };
                method(number, &flow)
            }
            Say::CloseChannel { code } => {
                let close = channel::Close {
                    reply_code: ReplyCode(*code),
                    ..Default::default()
                };
                method(number, &close)
            }
            Say::ChannelCloseOk => method(number, &channel::CloseOk {}),
            Say::CloseConnection { code } => {
                let close = connection::Close {
                    reply_code: ReplyCode(*code),
                    ..Default::default()
                };
                method(0, &close)
            }
            Say::Blocked => method(0, &connection::Blocked::default()),
            Say::Unblocked => method(0, &connection::Unblocked {}),
            Say::Heartbeat => crate::encoded(frame::encode_heartbeat),
            Say::Method(method) => {
                let method = Frame::Method {
                    channel: number,
                    method: method.clone(),
                };
                crate::encoded(|bytes| method.encode(bytes))
            }
            Say::Header { size } => {
                let header = ContentHeader {
                    class_id: 60,
                    body_size: (*size).into(),
                    ..Default::default()
                };
                crate::encoded(|bytes| frame::encode_header(number, &header, bytes))
            }
            Say::Body { len } => {
                let body = vec![b'b'; (*len).into()];
                crate::encoded(|bytes| frame::encode_body(number, &body, bytes))
            }
            Say::Frame(frame) => crate::encoded(|bytes| frame.encode(bytes)),
            Say::Raw(raw) => crate::encoded(|bytes| raw.encode(bytes)),
            Say::Bytes(bytes) => bytes.to_vec(),
        };
        self.arrive(&bytes);
    }

    /// Returns one of the messages that were received on the channel. Does nothing if there is none.
    fn returned(&self, number: u16, which: u8) -> Vec<u8> {
        let received = self.client.received.iter().rev();
        let mut on_channel = received.filter(|message| message.channel == number);
        let Some(message) = on_channel.nth(usize::from(which % 8)) else {
            return Vec::new();
        };
        let returned = basic::Return {
            reply_code: ReplyCode::NO_ROUTE,
            reply_text: short!("NO_ROUTE"),
            exchange: message.publish.exchange.as_borrowed(),
            routing_key: message.publish.routing_key.as_borrowed(),
        };
        self::message(number, &returned, &message.properties, &message.body)
    }

    // ----- the transport -----

    /// The server's bytes arrive, after the earlier ones.
    fn arrive(&mut self, bytes: &[u8]) {
        self.on_the_way.extend_from_slice(bytes);
        let held_back = std::mem::take(&mut self.hold_back);
        let len = self.on_the_way.len().saturating_sub(held_back);
        if self.cut_off || len == 0 {
            return;
        }
        // Then the owner of the connection must not read.
        if self.conn.has_too_many_replies() {
            self.transmit();
        }
        let rest = self.on_the_way.split_off(len);
        let arrived = std::mem::replace(&mut self.on_the_way, rest);
        self.received += arrived.len();
        self.watch.see(Side::Server, &arrived);
        self.accounts.words.hear(&arrived);
        self.input.buffer().extend_from_slice(&arrived);
        let memory = Memory::now();
        self.conn
            .handle_input(self.now, &mut self.input, &mut self.authenticator);
        let most = MEMORY + MEMORY_A_BYTE * self.received + self.published;
        assert!(
            memory.asked_for() <= most,
            "{} for {arrived:?}",
            memory.asked_for()
        );
        self.drain();
        self.accounts.words_before = self.accounts.words.len();
    }

    /// The transport accepts all bytes.
    fn transmit(&mut self) {
        let (mut batch, mut sent) = (Batch::new(), Vec::new());
        for _ in 0..TURNS {
            if !self.conn.poll_transmit(self.now, &mut batch) {
                self.sent(&sent);
                return;
            }
            assert!(!batch.is_empty());
            wire::drain(&mut batch, &mut sent);
        }
        panic!("the client sends without end");
    }

    fn sent(&mut self, bytes: &[u8]) {
        if self.cut_off {
            return;
        }
        self.written += bytes.len() as u64;
        let negotiated = self.conn.negotiated();
        let before = self.client.received.len();
        self.client
            .take(bytes, negotiated.map(|negotiated| negotiated.frame_max));
        let breach: Option<Breach> = self.watch.see(Side::Client, bytes);
        if self.accounts.honest {
            assert_eq!(breach, None);
            self.client.check_turns();
        }
        for message in &self.client.received[before..] {
            self.accounts.received(message);
        }
    }

    /// The stream ends. The transport has not accepted this many of the last bytes.
    fn end_of_stream(&mut self, unsent: u64) {
        self.transmit();
        self.cut_off = true;
        self.conn
            .handle_transport_end(self.written.saturating_sub(unsent), CloseCause::EndOfStream);
    }

    // ----- the rest -----

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        self.transmit();
        for _ in 0..TURNS {
            let Some(at) = self.conn.poll_timeout().filter(|at| *at <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(at);
            self.conn.handle_timeout(self.now);
            self.transmit();
            self.drain();
        }
        panic!("nothing comes of a deadline");
    }

    fn drain(&mut self) {
        for _ in 0..TURNS {
            let Some(event) = self.conn.poll_event() else {
                return;
            };
            match &event {
                Event::Settled(id, ..) => {
                    let standing = self.conn.publish_state(&id.channel, id.seq);
                    assert!(
                        matches!(standing, PublishState::Missing),
                        "taken with the event"
                    );
                }
                Event::ChannelClosed(id, ..) => self.settle_quietly(*id),
                _ => {}
            }
            self.accounts.happened(event, self.now);
        }
        panic!("events without end");
    }

    /// At the end of a channel, takes the outcomes without an event.
    fn settle_quietly(&mut self, id: ChannelId) {
        for (index, seq) in self.accounts.quiet(id) {
            match self.conn.publish_state(&id, seq) {
                PublishState::Settled(outcome) => self.accounts.settled(index, outcome, self.now),
                PublishState::Open(_) | PublishState::Missing => panic!("{seq:?} has no outcome"),
            }
        }
    }

    /// Checks that memory is limited by the bytes and the requests.
    fn check_memory(&self) {
        let most = MEMORY
            + MEMORY_A_STEP * self.steps
            + MEMORY_A_BYTE * self.received
            + 4 * self.published;
        let grown = self.memory.grown();
        assert!(grown <= most, "{grown} bytes where {most} are enough");
    }

    /// The user closes the connection when all is answered.
    fn close(&mut self) {
        self.answer_all();
        self.ask(Number(0), Ask::CloseConnection);
        self.answer_all();
    }

    /// Time passes, the stream ends, and the connection is closed.
    fn end(&mut self) {
        self.pass(Duration::from_secs(100));
        self.drain();
        self.end_of_stream(0);
        self.drain();
        assert!(self.accounts.is_over() && self.conn.closed().is_some());
        assert_eq!(self.conn.poll_timeout(), None);
        assert_eq!(self.conn.open_channels(), 0);
        self.transmit();
        self.conn.handle_timeout(self.now);
        assert!(self.conn.poll_event().is_none());
        assert!(!self.conn.poll_transmit(self.now, &mut Batch::new()));
    }

    fn channel_of(&self, number: Number) -> Option<ChannelId> {
        let number = u16::from(number.0);
        let opened = self.accounts.channels.iter().rev();
        let mut on_number = opened.map(|channel| channel.id);
        on_number.find(|id| id.number == number)
    }
}

/// The tag of a consumer.
fn name(number: Number) -> ShortStr<'static> {
    let names = [short!("a"), short!("b"), short!("c"), short!("d")];
    match names.get(usize::from(number.0)) {
        Some(name) => name.clone(),
        // One that the server makes.
        None => short!("amq.ctag-1"),
    }
}
