//! The server side of a connection, between a client and a broker that both do as the fuzzer likes, in virtual time.

mod client;
mod late;
mod steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_broker::protocol::{
    Batch, ChannelId, Config, Connection, ConsumerId, Delivered, Event, Feature, Input, Message,
    PublishId, Redelivered,
};
use amqp_codec::basic::Properties;
use amqp_codec::conversation::{Peer, Violation};
use amqp_codec::{
    Method, MethodFields, ReplyCode, ShortStr, basic, channel, confirm, connection, content,
    exchange, frame, queue, short, tx,
};
use arbitrary::Unstructured;
use bytes::{Buf, Bytes};

use self::client::ServerStream;
use self::late::Owed;
use self::steps::{Act, How, Number, Send, Setup, Step};
use crate::conversation;
use crate::memory::Memory;

/// Whatever client and broker do: each delivery comes back to the broker once, each channel ends once, an ack covers only
/// what the broker has confirmed, the server sends valid frames in a valid order, nothing goes on for ever, and memory
/// stays below what was sent calls for.
///
/// If the input has a generated conversation, that client takes a turn before each step, and finishes after the last.
pub fn server(data: &[u8]) {
    let (data, conversation) = conversation::split(data, Violation::OF_CLIENTS);
    let mut u = Unstructured::new(data);
    let Ok(setup) = u.arbitrary::<Setup>() else {
        return;
    };
    // For whoever looks into what was found.
    let shown = std::env::var_os("FUZZ_SHOW").is_some();
    if shown {
        eprintln!("{setup:?}");
    }
    let mut session = Session::new(&setup);
    session.peer = conversation.map(|it| Peer::client(it.choices).violation(it.violation));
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
    peer: Option<Peer>,
    reads: bool,
    frame_max: u32,
    answers_later: bool,
    owed: Owed,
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
    fn new(setup: &Setup) -> Self {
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
        let (connection, input) = Connection::accept(Arc::new(config), now);
        Session {
            connection,
            input,
            now,
            client: ServerStream::default(),
            peer: None,
            reads: true,
            frame_max: 131_072,
            answers_later: false,
            never_takes_publishes: setup.unconfirmed_max == Some(0),
            owed: Owed::new(setup.start.budget),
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

    fn open(&mut self) {
        self.bytes(b"AMQP\x00\x00\x09\x01");
        self.run();
        let start_ok = connection::StartOk {
            mechanism: short!("PLAIN"),
            response: "\0me\0secret".into(),
            ..Default::default()
        };
        self.method(0, &start_ok);
        self.run();
        self.frame_max = 4096;
        let tune_ok = connection::TuneOk {
            channel_max: 0,
            frame_max: self.frame_max,
            heartbeat: 1,
        };
        self.method(0, &tune_ok);
        self.method(0, &connection::Open::default());
        for number in 1..=3 {
            self.method(number, &channel::Open::default());
        }
        self.method(2, &confirm::Select::default());
        self.method(3, &tx::Select {});
        self.run();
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
            self.input.buffer().extend_from_slice(bytes);
        }
    }

    fn method(&mut self, channel: u16, method: &impl MethodFields) {
        let bytes = crate::encoded(|bytes| frame::encode_method(channel, method, bytes));
        self.bytes(&bytes);
    }

    /// Everything that can happen without another step.
    fn run(&mut self) {
        let mut batch = Batch::new();
        for _ in 0..TURNS {
            while let Some(event) = self.connection.poll(&mut self.input, self.now) {
                assert!(!self.has_closed, "{event:?} after the end");
                self.handle(event);
            }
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

    fn handle(&mut self, event: Event<u32>) {
        match event {
            Event::Login(login) => {
                let _ = format!("{login:?}");
                match login.user_and_password() {
                    Some((user, _)) if user.is_empty() => self.connection.refuse_login("no name"),
                    Some(_) => self.connection.accept_login(),
                    None => self.connection.challenge(b"more"),
                }
            }
            Event::Open { .. } => self.connection.accept_open(),
            Event::Request { channel, method } => {
                self.requests.push_back((channel, method));
                if !self.answers_later {
                    self.answer(0);
                }
            }
            Event::Consume { consumer, consume } => {
                assert!(!consume.consumer_tag.is_empty());
                self.consumers.push(consumer);
                self.channels.insert(consumer.channel());
                match consume.exclusive {
                    true => {
                        self.owed.failed(consumer.channel());
                        let code = ReplyCode::ACCESS_REFUSED;
                        self.connection.fail(consumer.channel(), code, "exclusive");
                    }
                    false if self.answers_later => {}
                    false => self.connection.accept_consumer(consumer),
                }
            }
            Event::Publish(publish) => {
                self.owed.published(&publish);
                let channel = publish.id.channel();
                self.channels.insert(channel);
                if publish.id.number() > 0 {
                    let publishes = self.publishes.entry(channel).or_default();
                    publishes.push(false);
                    assert_eq!(publishes.len() as u64, publish.id.number());
                }
                let _ = publish.message.headers().len();
                self.returnable.push((publish.id, publish.message));
            }
            Event::Settled { deliveries, .. } => {
                assert!(!deliveries.is_empty());
                self.settled(deliveries);
            }
            Event::Room { consumer } => {
                self.owed.room.remove(&consumer);
                self.deliver(consumer, 10);
            }
            Event::Cancelled { consumer } => {
                assert!(self.consumers.contains(&consumer));
                self.owed.cancelled.insert(consumer);
                let delivered =
                    self.connection
                        .deliver(consumer, &message(1), Redelivered(false), 0);
                assert_eq!(delivered, Delivered::Gone(0));
            }
            Event::ChannelClosed {
                channel, unsettled, ..
            } => {
                assert!(self.ended.insert(channel), "it ends once");
                self.settled(unsettled);
            }
            Event::Closed(ended) => {
                assert!(!ended.to_string().is_empty());
                assert!(self.channels.is_subset(&self.ended));
                self.has_closed = true;
            }
        }
    }

    fn settled(&mut self, deliveries: Vec<u32>) {
        assert!(deliveries.is_sorted(), "in the order of the deliveries");
        for delivery in deliveries {
            assert!(self.unsettled.remove(&delivery), "it comes back once");
        }
    }

    /// Answers a request; 0 is the oldest.
    fn answer(&mut self, which: u8) {
        let index: usize = usize::from(which) % self.requests.len().max(1);
        let Some((channel, method)) = self.requests.remove(index) else {
            return;
        };
        if self.owed.budget.is_some() {
            self.take_commit(channel);
        }
        let connection = &mut self.connection;
        match method {
            Method::ConnectionUpdateSecret(_) => {
                connection.reply(channel, connection::UpdateSecretOk {});
            }
            Method::ExchangeDeclare(_) => connection.reply(channel, exchange::DeclareOk {}),
            Method::ExchangeDelete(_) => connection.reply(channel, exchange::DeleteOk {}),
            Method::ExchangeBind(_) => connection.reply(channel, exchange::BindOk {}),
            Method::ExchangeUnbind(_) => connection.reply(channel, exchange::UnbindOk {}),
            Method::QueueDeclare(queue::Declare { queue, .. }) => {
                let queue = if queue.is_empty() {
                    short!("named")
                } else {
                    queue
                };
                let declare_ok = queue::DeclareOk {
                    queue,
                    ..Default::default()
                };
                connection.reply(channel, declare_ok);
            }
            Method::QueueBind(_) => connection.reply(channel, queue::BindOk {}),
            Method::QueueUnbind(_) => connection.reply(channel, queue::UnbindOk {}),
            Method::QueuePurge(_) => connection.reply(channel, queue::PurgeOk::default()),
            Method::QueueDelete(_) => connection.reply(channel, queue::DeleteOk::default()),
            Method::BasicGet(get) if get.queue == "empty" => {
                connection.reply(channel, basic::GetEmpty::default());
            }
            Method::BasicGet(_) => {
                self.last_delivery += 1;
                let keep = self.last_delivery;
                let delivered =
                    connection.reply_get(channel, &message(10), Redelivered(false), 0, keep);
                self.delivered(keep, delivered);
            }
            Method::TxCommit(_) => connection.reply(channel, tx::CommitOk {}),
            Method::TxRollback(_) => connection.reply(channel, tx::RollbackOk {}),
            other => panic!("{other:?} is no request"),
        }
    }

    fn deliver(&mut self, consumer: ConsumerId, size: u16) {
        self.last_delivery += 1;
        let keep = self.last_delivery;
        let delivered = self
            .connection
            .deliver(consumer, &message(size), Redelivered(false), keep);
        if matches!(delivered, Delivered::NoRoom(_)) {
            self.owed.room.insert(consumer);
        }
        self.delivered(keep, delivered);
    }

    fn delivered(&mut self, keep: u32, delivered: Delivered<u32>) {
        match delivered {
            Delivered::Unsettled => assert!(self.unsettled.insert(keep)),
            Delivered::Settled(back) | Delivered::NoRoom(back) | Delivered::Gone(back) => {
                assert_eq!(back, keep);
            }
        }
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

    fn act(&mut self, act: &Act) {
        let publish = |which: &u8| {
            let count = self.returnable.len().max(1);
            self.returnable.get(usize::from(*which) % count).cloned()
        };
        let consumer = |which: &u8| {
            let count = self.consumers.len().max(1);
            self.consumers.get(usize::from(*which) % count).copied()
        };
        match act {
            Act::AnswerLater(later) => self.answers_later = *later,
            Act::Answer { which } => self.answer(*which),
            Act::Accept { which } => {
                if let Some(consumer) = consumer(which) {
                    self.connection.accept_consumer(consumer);
                }
            }
            Act::TakeCommit { which } => {
                if let Some(channel) = self.connection.channel((which % 5).into()) {
                    self.take_commit(channel);
                }
            }
            Act::FailPublish { which } => {
                if let Some((id, _)) = publish(which) {
                    self.owed.failed(id.channel());
                    self.connection
                        .fail_publish(id, ReplyCode::NOT_FOUND, "late");
                }
            }
            Act::AskForRoom { which } => {
                if let Some(consumer) = consumer(which)
                    && !self.connection.has_room(consumer, 0)
                {
                    self.owed.room.insert(consumer);
                }
            }
            Act::Reserve { which, size } => {
                if let Some(consumer) = consumer(which) {
                    self.reserve(consumer, *size);
                }
            }
            Act::UseReservation { which, size } => self.use_reservation(*which, *size),
            Act::Confirm { which } => {
                if let Some((id, _)) = publish(which) {
                    self.settle(id);
                    self.connection.confirm(id);
                }
            }
            Act::ConfirmMany { every } => {
                let every = usize::from(*every % 3 + 1);
                let publishes = std::mem::take(&mut self.returnable);
                for (index, (id, message)) in publishes.into_iter().enumerate() {
                    if index % every == 0 {
                        self.settle(id);
                        self.connection.confirm(id);
                    } else {
                        self.returnable.push((id, message));
                    }
                }
            }
            Act::Reject { which } => {
                if let Some((id, _)) = publish(which) {
                    self.settle(id);
                    self.connection.reject(id);
                }
            }
            Act::Return { which } => {
                if let Some((id, message)) = publish(which) {
                    self.allowed += message.size() * 2;
                    self.owed.answered(id);
                    let code = ReplyCode::NO_ROUTE;
                    self.connection.return_message(id, code, &message);
                }
            }
            Act::Deliver { which, size } => {
                if let Some(consumer) = consumer(which) {
                    self.allowed += usize::from(*size) * 2;
                    self.deliver(consumer, *size);
                }
            }
            Act::Cancel { which } => {
                if let Some(consumer) = consumer(which) {
                    self.owed.cancelled.insert(consumer);
                    self.connection.cancel(consumer);
                }
            }
            Act::FailChannel { which, code } => {
                let mut channels = self.channels.iter();
                let count = self.channels.len().max(1);
                if let Some(&id) = channels.nth(usize::from(*which) % count) {
                    self.owed.failed(id);
                    self.connection
                        .fail(id, ReplyCode(*code), "ä".repeat(200).as_str());
                }
            }
            Act::FailConnection { code } => {
                let connection = ChannelId::CONNECTION;
                self.connection.fail(connection, ReplyCode(*code), "over");
            }
            Act::Block => self.connection.block("no memory"),
            Act::Unblock => self.connection.unblock(),
        }
    }

    fn settle(&mut self, id: PublishId) {
        self.owed.answered(id);
        let publishes = self.publishes.get_mut(&id.channel());
        if let Some(publishes) = publishes
            && let Some(index) = id.number().checked_sub(1)
        {
            publishes[index as usize] = true;
        }
    }

    fn send(&mut self, number: u16, send: Send<'_>) {
        let name = |Number(number)| ShortStr::cut(&number.to_string()).into_owned();
        match send {
            Send::Open => self.method(number, &channel::Open::default()),
            Send::Close => self.method(number, &channel::Close::default()),
            Send::CloseOk => self.method(number, &channel::CloseOk {}),
            Send::SelectConfirms => self.method(number, &confirm::Select::default()),
            Send::SelectTx => self.method(number, &tx::Select {}),
            Send::Commit => self.method(number, &tx::Commit {}),
            Send::Rollback => self.method(number, &tx::Rollback {}),
            Send::Publish { mandatory, size } => {
                let publish = basic::Publish {
                    mandatory,
                    ..Default::default()
                };
                let body = vec![0; size.into()];
                let bytes = crate::encoded(|bytes| {
                    content::encode(number, &publish, &Properties::EMPTY, &body, 4096, bytes)
                });
                self.bytes(&bytes);
            }
            Send::Declare { no_wait } => {
                let declare = queue::Declare {
                    no_wait,
                    ..Default::default()
                };
                self.method(number, &declare);
            }
            Send::Consume {
                tag,
                no_ack,
                no_wait,
            } => {
                let consume = basic::Consume {
                    queue: short!("q"),
                    consumer_tag: tag.map(name).unwrap_or_default(),
                    no_ack,
                    no_wait,
                    ..Default::default()
                };
                self.method(number, &consume);
            }
            Send::Cancel { tag } => {
                let cancel = basic::Cancel {
                    consumer_tag: name(tag),
                    ..Default::default()
                };
                self.method(number, &cancel);
            }
            Send::Get { no_ack } => {
                let get = basic::Get {
                    queue: short!("q"),
                    no_ack,
                    ..Default::default()
                };
                self.method(number, &get);
            }
            Send::Settle { tag, multiple, how } => {
                let delivery_tag = tag.into();
                let nack = |requeue| basic::Nack {
                    delivery_tag,
                    multiple,
                    requeue,
                    ..Default::default()
                };
                match how {
                    How::Ack => {
                        let ack = basic::Ack {
                            delivery_tag,
                            multiple,
                            ..Default::default()
                        };
                        self.method(number, &ack);
                    }
                    How::Requeue => self.method(number, &nack(true)),
                    How::Reject => self.method(number, &nack(false)),
                }
            }
            Send::Recover => {
                let recover = basic::Recover {
                    requeue: true,
                    ..Default::default()
                };
                self.method(number, &recover);
            }
            Send::Prefetch { count, global } => {
                let qos = basic::Qos {
                    prefetch_count: count.into(),
                    global,
                    ..Default::default()
                };
                self.method(number, &qos);
            }
            Send::CloseConnection => self.method(0, &connection::Close::default()),
            Send::Method(method) => {
                let frame = frame::Frame::Method {
                    channel: number,
                    method,
                };
                let bytes = crate::encoded(|bytes| frame.encode(bytes));
                self.bytes(&bytes);
            }
            Send::Raw(raw) => {
                let bytes = crate::encoded(|bytes| raw.encode(bytes));
                self.bytes(&bytes);
            }
            Send::Bytes(bytes) => self.bytes(bytes),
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
