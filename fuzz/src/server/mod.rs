//! The server side of a connection, between a client and a broker that both do as the fuzzer likes, in virtual time.

mod acts;
mod client;
mod decisions;
mod events;
mod exact;
mod late;
mod sending;
mod steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_codec::basic::Properties;
use amqp_codec::conversation::{Peer, Violation};
use amqp_codec::observer::Side;
use amqp_codec::server::{
    Batch, ChannelId, Config, Connection, ConsumerId, Decision, Feature, Input, Message, PublishId,
};
use amqp_codec::{Method, ShortStr, basic, short};
use arbitrary::Unstructured;
use bytes::{Buf, Bytes};

use self::client::ServerStream;
use self::decisions::Decisions;
use self::late::Owed;
use self::steps::{Number, Setup, Step};
use crate::conversation;
use crate::memory::Memory;
use crate::watch::Watch;

/// Whatever client and broker do: each delivery comes back to the broker once, each channel ends once, an ack covers only
/// what the broker has confirmed, the server sends valid frames in a valid order, nothing goes on for ever, and memory
/// stays below what was sent calls for.
///
/// If the input has a generated conversation, that client takes a turn before each step, and finishes after the last.
///
/// An input that begins with `<model>` has tamer steps, whose exact results a model knows.
/// Before either kind, `<decide>` and a byte choose the decisions that the broker takes over.
pub fn server(data: &[u8]) {
    let (decisions, data) = decisions::split(data);
    if let Some(steps) = data.strip_prefix(exact::PREFIX) {
        return exact::session(steps, decisions);
    }
    let (data, conversation) = conversation::split(data, Violation::OF_CLIENTS);
    let mut u = Unstructured::new(data);
    let Ok(setup) = u.arbitrary::<Setup>() else {
        return;
    };
    // For whoever looks into what was found.
    let shown = std::env::var_os("FUZZ_SHOW").is_some();
    if shown {
        eprintln!("{setup:?} {decisions:?}");
    }
    let mut session = Session::new(&setup, decisions);
    session.peer = conversation.map(|it| {
        Peer::client(it.choices)
            .without_queues()
            .violation(it.violation)
    });
    if setup.start.open && session.peer.is_none() {
        session.open();
    }
    while !u.is_empty() {
        let Ok(step) = u.arbitrary::<Step<'_>>() else {
            break;
        };
        if shown {
            eprintln!("{step:?}");
        }
        session.converse();
        session.take(step);
        session.run();
        session.check_memory();
    }
    while session.converse() {}
    if let Some(peer) = session.peer.as_ref().filter(|_| shown) {
        eprintln!("{}", peer.transcript());
    }
    // Half of the inputs end while the broker still owes answers.
    if data.len() % 2 == 0 {
        session.catch_up();
    }
    session.connection.disconnected();
    session.reads = true;
    session.run();
    assert!(session.has_closed && session.connection.has_ended());
    assert!(session.unsettled.is_empty(), "{:?}", session.unsettled);
}

/// More events than the bytes of any input make.
const TURNS: usize = 20_000;
/// What a session may use that is not due to its bytes, and for each step and each byte.
const MEMORY: usize = 1 << 20;
const MEMORY_A_STEP: usize = 8 << 10;
const MEMORY_A_BYTE: usize = 64;

struct Session {
    connection: Connection<u32>,
    input: Input,
    now: Instant,
    client: ServerStream,
    watch: Watch,
    peer: Option<Peer>,
    reads: bool,
    frame_max: u32,
    answers_later: bool,
    owed: Owed,
    decisions: Decisions,
    never_takes_publishes: bool,
    requests: VecDeque<(ChannelId, Method<'static>)>,
    /// The publishes of each channel: false, or true once the broker has settled one.
    publishes: BTreeMap<ChannelId, Vec<bool>>,
    returnable: Vec<(PublishId, Message)>,
    consumers: Vec<ConsumerId>,
    channels: BTreeSet<ChannelId>,
    ended: BTreeSet<ChannelId>,
    /// What the client has to settle.
    unsettled: BTreeSet<u32>,
    last_delivery: u32,
    has_closed: bool,
    memory: Memory,
    /// Steps and bytes so far, each with the memory that it may take.
    allowed: usize,
}

impl Session {
    fn new(setup: &Setup, decisions: Vec<Decision>) -> Self {
        let memory = Memory::now();
        let usual = Config::default();
        let config: Config = match setup.start.budget {
            None => Config::default(),
            Some(bytes) => Config::new(&[
                Feature::Transactions,
                Feature::Flow,
                Feature::ExchangeBindings,
            ])
            .unanswered_max(Some(bytes))
            .transaction_max(Some(bytes))
            .read_ahead_max(bytes),
        };
        let config = config
            .decisions(decisions)
            .channel_max(setup.channel_max.into())
            .heartbeat(setup.heartbeat.into())
            .message_max(setup.message_max.map_or(usual.message_max, u64::from))
            .assembly_max(setup.assembly_max.map_or(usual.assembly_max, usize::from))
            .consumer_max(setup.consumer_max.map_or(usual.consumer_max, usize::from))
            .unconfirmed_max(
                setup
                    .unconfirmed_max
                    .map_or(usual.unconfirmed_max, usize::from),
            )
            .output_max(setup.output_max.map_or(usual.output_max, usize::from));
        let now = Instant::now();
        let (connection, input) = Connection::accept(Arc::new(config.clone()), now);
        Session {
            connection,
            input,
            now,
            client: ServerStream::default(),
            watch: Watch::default(),
            peer: None,
            reads: true,
            frame_max: 131_072,
            answers_later: false,
            never_takes_publishes: setup.unconfirmed_max == Some(0),
            owed: Owed::new(setup.start.budget),
            decisions: Decisions::new(config),
            requests: VecDeque::new(),
            publishes: BTreeMap::new(),
            returnable: Vec::new(),
            consumers: Vec::new(),
            channels: BTreeSet::new(),
            ended: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            last_delivery: 0,
            has_closed: false,
            memory,
            allowed: MEMORY,
        }
    }

    /// The generated client sends what it can. Returns whether there was anything.
    fn converse(&mut self) -> bool {
        let output = self
            .peer
            .as_mut()
            .map(Peer::take_output)
            .unwrap_or_default();
        if output.is_empty() {
            return false;
        }
        self.allowed += MEMORY_A_STEP;
        self.bytes(&output);
        self.run();
        self.check_memory();
        true
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.allowed += bytes.len() * MEMORY_A_BYTE;
        if self.connection.wants_input() {
            self.watch.see(Side::Client, bytes);
            self.input.buffer().extend_from_slice(bytes);
        }
    }

    /// Everything that can happen without another step.
    fn run(&mut self) {
        let mut batch = Batch::new();
        for _ in 0..TURNS {
            while let Some(event) = self.connection.poll(&mut self.input, self.now) {
                assert!(!self.has_closed, "{event:?} after the end");
                self.handle(event);
            }
            assert!(self.has_closed || !self.decisions.is_close_overdue(self.now));
            if !self.reads {
                return;
            }
            self.connection.take_output(&mut batch, self.now);
            if batch.is_empty() {
                let late = self.connection.deadline().filter(|at| *at <= self.now);
                assert!(
                    late.is_none() || self.has_closed,
                    "a deadline that passes by"
                );
                self.check_room();
                return;
            }
            let mut bytes = Vec::new();
            while batch.has_remaining() {
                bytes.extend_from_slice(batch.chunk());
                batch.advance(batch.chunk().len());
            }
            if let Some(peer) = &mut self.peer {
                peer.handle_input(&bytes);
            }
            let breach = self.watch.see(Side::Server, &bytes);
            assert_eq!(
                breach.filter(|breach| !self.decisions.excuses(&breach.rule)),
                None
            );
            let publishes = &self.publishes;
            self.client.take(&bytes, self.frame_max, |number, method| {
                if let Method::BasicAck(ack) = method {
                    let mut of_number = publishes.iter().filter(|(id, _)| id.number() == number);
                    let covered = of_number.any(|(_, publishes)| is_covered(publishes, ack));
                    assert!(covered, "{ack:?} of {publishes:?}");
                }
            });
        }
        panic!("it goes on for ever");
    }

    fn take(&mut self, step: Step<'_>) {
        self.allowed += MEMORY_A_STEP;
        match step {
            Step::Send(Number(number), send) => self.send(number.into(), send),
            Step::Act(act) => self.act(&act),
            Step::Pass(millis) => self.now += Duration::from_millis(millis.into()),
            Step::Reads(reads) => self.reads = reads,
            Step::Disconnect => self.connection.disconnected(),
        }
    }

    fn check_memory(&self) {
        let grown = self.memory.grown();
        assert!(grown <= self.allowed, "{grown} bytes, not {}", self.allowed);
    }
}

/// Whether the broker has settled all that an ack covers.
fn is_covered(publishes: &[bool], ack: &basic::Ack) -> bool {
    let last = ack.delivery_tag as usize;
    let first = if ack.multiple { 1 } else { last };
    let covered = first
        .checked_sub(1)
        .and_then(|start| publishes.get(start..last));
    covered.is_some_and(|covered| covered.iter().all(|settled| *settled))
}

fn message(size: u16) -> Message {
    let body = Bytes::from(vec![7; size.into()]);
    Message::new(&ShortStr::EMPTY, &short!("q"), &Properties::EMPTY, body)
}
