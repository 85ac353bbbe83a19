//! A server that is attacked: the protocol layer, with a broker that answers everything and keeps nothing.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use amqp_codec::basic::Properties;
use amqp_codec::server::{
    Batch, Config, Connection, ConsumerId, Ended, Event, Input, Message, Redelivered,
};
use amqp_codec::{
    Method, MethodFields, ReplyCode, basic, channel, connection, frame, queue, short,
};
use peak_alloc::PeakAlloc;

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// Waits until no other test runs: memory is counted for the whole process.
pub(crate) fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Checks that an attack takes no more than so much memory.
#[track_caller]
pub(crate) fn bounded(kib: usize, attack: impl FnOnce()) {
    let used = memory_of(attack);
    assert!(used <= kib, "{used} KiB instead of {kib}");
}

/// The KiB that the process takes meanwhile.
fn memory_of(attack: impl FnOnce()) -> usize {
    let before = MEMORY.current_usage();
    MEMORY.reset_peak_usage();
    attack();
    MEMORY.peak_usage().saturating_sub(before) / 1024
}

pub(crate) struct Victim {
    pub(crate) connection: Connection<u64>,
    pub(crate) consumers: Vec<ConsumerId>,
    pub(crate) ended: Option<Ended>,
    /// Whether the attacker reads what the server sends.
    pub(crate) reads: bool,
    /// How many events the broker was told.
    pub(crate) events: usize,
    input: Input,
    now: Instant,
    batch: Batch,
}

/// Lets an attacker do as it likes, and checks that the server needs no more than so much memory for it. The test harness
/// allocates now and then, too. Therefore an attack that takes more gets a second and a third try, in which the server itself
/// needs the same again.
#[track_caller]
pub(crate) fn attack(kib: usize, config: Config, mut attacker: impl FnMut(&mut Victim)) {
    let config = Arc::new(config);
    let mut used = Vec::new();
    while used.iter().all(|used| *used > kib) {
        assert!(used.len() < 3, "{used:?} KiB instead of {kib}");
        used.push(attack_once(config.clone(), &mut attacker));
    }
}

/// Returns the KiB that the attack took.
fn attack_once(config: Arc<Config>, attacker: impl FnOnce(&mut Victim)) -> usize {
    let now = Instant::now();
    let (connection, input) = Connection::accept(config, now);
    let mut victim = Victim {
        connection,
        consumers: Vec::new(),
        ended: None,
        reads: true,
        events: 0,
        input,
        now,
        batch: Batch::new(),
    };
    let used = memory_of(|| attacker(&mut victim));
    victim.connection.disconnected();
    victim.run();
    assert!(victim.ended.is_some());
    used
}

impl Victim {
    /// Sends bytes in pieces, as a socket delivers them. False if the server does not read any more.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> bool {
        for piece in bytes.chunks(16 << 10) {
            if !self.connection.wants_input() {
                return false;
            }
            self.input.reserve(piece.len());
            self.input.buffer().extend_from_slice(piece);
            self.run();
        }
        true
    }

    pub(crate) fn method(&mut self, channel: u16, method: &impl MethodFields) -> bool {
        self.send(&encoded(channel, method))
    }

    /// Opens the connection and this channel.
    pub(crate) fn open(&mut self, number: u16) {
        self.send(b"AMQP\x00\x00\x09\x01");
        let start_ok = connection::StartOk {
            mechanism: short!("PLAIN"),
            ..Default::default()
        };
        self.method(0, &start_ok);
        let tune_ok = connection::TuneOk {
            channel_max: 2047,
            frame_max: 131_072,
            heartbeat: 0,
        };
        self.method(0, &tune_ok);
        self.method(0, &connection::Open::default());
        assert!(self.method(number, &channel::Open::default()));
    }

    pub(crate) fn run(&mut self) {
        loop {
            while let Some(event) = self.connection.poll(&mut self.input, self.now) {
                self.events += 1;
                self.handle(event);
            }
            if !self.reads {
                return;
            }
            self.connection.take_output(&mut self.batch, self.now);
            if self.batch.is_empty() {
                return;
            }
            self.batch = Batch::new();
        }
    }

    fn handle(&mut self, event: Event<u64>) {
        let connection = &mut self.connection;
        match event {
            Event::Login(_) => connection.accept_login(),
            Event::Open { .. } => connection.accept_open(),
            Event::Request { channel, method } => match method {
                Method::QueueDeclare(queue::Declare { queue, .. }) => {
                    let declare_ok = queue::DeclareOk {
                        queue,
                        ..Default::default()
                    };
                    connection.reply(channel, declare_ok);
                }
                Method::BasicGet(_) => {
                    let _ = connection.reply_get(channel, &message(1000), Redelivered(false), 0, 0);
                }
                other => connection.fail(channel, ReplyCode::NOT_FOUND, &other.id().to_string()),
            },
            Event::Consume { consumer, .. } => {
                self.consumers.push(consumer);
                connection.accept_consumer(consumer);
            }
            Event::Publish(publish) => {
                let code = ReplyCode::NO_ROUTE;
                connection.return_message(publish.id, code, &publish.message);
                connection.confirm(publish.id);
            }
            Event::Closed(ended) => self.ended = Some(ended),
            Event::Settled { .. }
            | Event::Room { .. }
            | Event::Cancelled { .. }
            | Event::ChannelClosed { .. } => {}
        }
    }
}

pub(crate) fn encoded(channel: u16, method: &impl MethodFields) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::encode_method(channel, method, &mut bytes).expect("a vector has room");
    bytes
}

pub(crate) fn message(len: usize) -> Message {
    let none = Properties::EMPTY;
    Message::new(&short!(""), &short!("q"), &none, vec![0; len].into())
}

/// A publish whose body does not follow.
pub(crate) fn announced(channel: u16, body_size: u64) -> Vec<u8> {
    let mut bytes = encoded(channel, &basic::Publish::default());
    let header = amqp_codec::ContentHeader {
        class_id: 60,
        body_size,
        properties: Properties::EMPTY,
    };
    frame::encode_header(channel, &header, &mut bytes).expect("a vector has room");
    bytes
}
