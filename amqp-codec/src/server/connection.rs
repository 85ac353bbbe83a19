//! The connection: the functions that drive it, its end, and the state that its parts share.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::string::{String, ToString};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use bytes::Buf;

use super::channel::{Channel, Request, Slot, put};
use super::fault::Fault;
use super::ledger::Ledger;
use super::pending_replies::{LastBatch, reading_limit};
use super::read_ahead::ReadAhead;
use super::{ChannelEnded, ChannelId, Config, ConsumerId, Ended, Event, Quirk};
use crate::link::handshake::ServerHandshake;
use crate::link::{Batch, Heartbeat, Input, Outgoing};
use crate::{MethodId, channel, connection, frame};

mod commands;
mod consuming;
mod contents;
mod deliveries;
mod handshake;
mod imitation;
mod methods;
mod outcomes;
mod reading;
mod sending;
mod transactions;

/// The server side of one connection. `D` is what the broker keeps for a delivery until the client settles it.
///
/// ```
/// use std::{sync::Arc, time::Instant};
/// use amqp_codec::server::{Batch, Config, Connection};
///
/// let now = Instant::now();
/// let (mut connection, mut input) = Connection::<()>::accept(Arc::new(Config::new(&[])), now);
///
/// // A client sends its protocol header. The connection answers without the broker.
/// input.buffer().extend_from_slice(b"AMQP\x00\x00\x09\x01");
/// assert!(connection.poll(&mut input, now).is_none());
/// let mut batch = Batch::new();
/// connection.take_output(&mut batch, now);
/// assert!(!batch.is_empty());
/// ```
#[derive(Debug)]
pub struct Connection<D> {
    /// A part of each [`ChannelId`], and so of the ids of consumers and publishes.
    id: u64,
    config: Arc<Config>,
    phase: Phase,
    /// The phase when the connection was last told the time.
    polled_phase: Phase,
    /// When the current phase must have ended.
    deadline: Option<Instant>,
    /// The reason for the end, if the connection is closing.
    ending: Option<Ended>,
    heartbeat: Heartbeat,
    /// The time of the last poll.
    now: Instant,
    /// The number of bytes received until the last poll.
    received: u64,
    handshake: ServerHandshake,
    /// connection.tune has been sent.
    has_proposed_tune: bool,
    /// The client has sent connection.open, so the handshake has all its values.
    has_negotiated: bool,
    channels: BTreeMap<u16, Slot<D>>,
    /// The last number given to a channel or consumer, to tell it from earlier ones.
    last_serial: u64,
    /// Counts the turns of consumers, to tell which has waited longest.
    last_turn: u64,
    /// The connection's own request that the broker has to answer.
    request: Option<Request>,
    blocked: Option<Blocked>,
    counts: Counts,
    outgoing: Outgoing,
    last_batch: LastBatch,
    /// Channels with confirms that were not sent yet.
    confirming: BTreeSet<u16>,
    /// A consumer waits for room in the output. Atomic, because [`has_room`](Self::has_room) sets
    /// it through a shared reference.
    is_starved: AtomicBool,
    /// The room in the output that is promised to deliveries.
    reserved: Ledger<ConsumerId>,
    /// The publishes and commits that the broker works on, also those of ended channels.
    unanswered: Ledger<ChannelId>,
    /// The channels whose basic.get waits for the broker.
    getting: BTreeSet<u16>,
    read_ahead: ReadAhead,
    events: VecDeque<Event<D>>,
    stalled: Option<Stall>,
    /// A command has left work for the next poll.
    to_poll: bool,
    /// The task that drives the connection has been woken for the output.
    told_of_output: bool,
}

/// What the connection waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    ProtocolHeader,
    /// The client's next method, up to connection.tune-ok.
    Handshake,
    /// The broker must accept or refuse the login.
    LoginDecision,
    ConnectionOpen,
    /// The broker must accept or refuse the virtual host.
    OpenDecision,
    Running,
    /// The broker must answer the client's connection.close.
    CloseDecision,
    /// connection.close was sent.
    Closing,
    Ended,
}

#[derive(Debug)]
struct Blocked {
    reason: String,
    /// The client has published since, and has received connection.blocked.
    told: bool,
}

/// The totals of all channels.
#[derive(Debug, Default)]
struct Counts {
    channels: usize,
    consumers: usize,
    unconfirmed: usize,
    /// Bytes of incomplete messages.
    assembling: usize,
    /// Bytes of the publishes that open transactions keep.
    uncommitted: usize,
}

/// Why nothing more is read from the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stall {
    /// The broker has to answer, confirm or unblock.
    Broker,
    /// The client has to read.
    Client,
}

/// Driving the connection.
impl<D> Connection<D> {
    /// Returns the connection for a transport that was accepted, and the buffer for received bytes.
    ///
    /// Such connections all have the id 0, so one takes the channels, consumers and publishes of
    /// another for its own. [`accept_with_id`](Self::accept_with_id) prevents that.
    pub fn accept(config: Arc<Config>, now: Instant) -> (Self, Input) {
        Self::accept_with_id(config, 0, now)
    }

    /// Like [`accept`](Self::accept), for a connection that refuses the channels, consumers,
    /// publishes and reservations of others. Give each connection a different `id`, for example
    /// from a counter. Only its low 48 bits are used.
    ///
    /// A command for an item of another connection changes nothing and sends nothing, and a
    /// delivery returns [`Delivered::Gone`](super::Delivered::Gone). To tell such a mistake from an
    /// item that has ended, ask [`owns`](Self::owns).
    pub fn accept_with_id(config: Arc<Config>, id: u64, now: Instant) -> (Self, Input) {
        let input = Input::new(config.handshake_limits(), MethodId::BASIC_PUBLISH);
        let connection = Connection {
            id,
            phase: Phase::ProtocolHeader,
            deadline: now.checked_add(config.handshake_timeout),
            ending: None,
            heartbeat: Heartbeat::off(now),
            now,
            received: 0,
            handshake: config.handshake(),
            has_proposed_tune: false,
            has_negotiated: false,
            channels: BTreeMap::new(),
            last_serial: 0,
            last_turn: 0,
            request: None,
            blocked: None,
            counts: Counts::default(),
            outgoing: Outgoing::new(config.output_max, reading_limit(&config)),
            last_batch: LastBatch::Written,
            confirming: BTreeSet::new(),
            is_starved: AtomicBool::new(false),
            reserved: Ledger::new(),
            unanswered: Ledger::new(),
            getting: BTreeSet::new(),
            read_ahead: ReadAhead::default(),
            polled_phase: Phase::ProtocolHeader,
            events: VecDeque::new(),
            stalled: None,
            to_poll: false,
            told_of_output: false,
            config,
        };
        (connection, input)
    }

    /// Whether the channel, open or ended, has this connection's [id](Self::accept_with_id). Always
    /// true for [`ChannelId::CONNECTION`]. For a consumer or a publish, pass its `channel()`.
    pub fn owns(&self, channel: ChannelId) -> bool {
        channel.belongs_to(self.id)
    }

    /// Handles received bytes, deadlines and heartbeats, and returns the next event for the broker. After each read,
    /// write, wake and deadline, call it until it returns `None`.
    ///
    /// An event may be answered later. The frames of a channel wait until its request is answered.
    pub fn poll(&mut self, input: &mut Input, now: Instant) -> Option<Event<D>> {
        self.now = now;
        self.to_poll = false;
        self.time_late_close(now);
        self.watch_clock(input);
        let event: Option<Event<D>> = self.next_event(input);
        self.polled_phase = self.phase;
        event
    }

    /// Starts the time for a close that a command has begun. Commands are not told the time, and
    /// the last poll may be long ago.
    fn time_late_close(&mut self, now: Instant) {
        if self.phase == Phase::Closing && self.polled_phase != Phase::Closing {
            self.deadline = now.checked_add(self.config.close_timeout);
        }
        self.polled_phase = self.phase;
    }

    fn next_event(&mut self, input: &mut Input) -> Option<Event<D>> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            if !self.advance(input) {
                return None;
            }
        }
    }

    /// Exchanges a batch that has been written for the next one, which is empty if there is nothing to write. Does
    /// nothing while the batch still has bytes to write. If the connection has ended and they are not written in time,
    /// drops them.
    pub fn take_output(&mut self, written: &mut Batch, now: Instant) {
        self.time_late_close(now);
        if !written.is_empty() {
            let is_late = self.deadline.is_some_and(|deadline| now >= deadline);
            if self.phase == Phase::Ended && is_late {
                *written = Batch::new();
            } else if written.has_remaining() {
                self.last_batch = LastBatch::Unfinished;
                return;
            }
        }
        for number in std::mem::take(&mut self.confirming) {
            if let Some(channel) = open(&mut self.channels, number) {
                channel.flush_confirms(&mut self.outgoing);
            }
        }
        let mut turn = self.outgoing.first_turn();
        while let Some(number) = turn {
            if let Some(channel) = open(&mut self.channels, number) {
                let before = channel.backlog.bytes();
                self.outgoing.pump(number, &mut channel.backlog, |_, _| {});
                let pumped = before.saturating_sub(channel.backlog.bytes());
                channel.pending_replies.pumped(pumped);
            }
            turn = self.outgoing.next_turn();
        }
        self.outgoing.hand_out(written);
        self.forget_written_replies();
        self.outgoing.bodies_to_drop().clear();
        self.told_of_output = false;
        if written.has_remaining() {
            self.heartbeat.sent(now);
            if self.stalled == Some(Stall::Client) {
                // The connection does not read from the client, but the client has read what was written before.
                self.heartbeat.received(now);
            }
        }
        self.wake_starved();
    }

    fn forget_written_replies(&mut self) {
        self.last_batch = LastBatch::Written;
        if self.config.imitates(Quirk::LimitsPendingReplies) {
            for slot in self.channels.values_mut() {
                if let Slot::Open(channel) = slot {
                    channel.pending_replies.handed_out();
                }
            }
        }
    }

    /// Whether to read from the transport. False while the client is blocked, does not read replies, or sends frames
    /// that must wait for an answer of the broker.
    pub fn wants_input(&self) -> bool {
        self.stalled.is_none() && self.phase != Phase::Ended
    }

    /// Counts the client's silence from now on, for the heartbeat and for the time that the handshake may take. Call it
    /// before each [`poll`](Self::poll) while the broker does not read from the client for a reason of its own.
    pub fn excuse_silence(&mut self, now: Instant) {
        self.heartbeat.received(now);
        if !matches!(
            self.phase,
            Phase::Running | Phase::CloseDecision | Phase::Closing | Phase::Ended
        ) {
            self.deadline = now.checked_add(self.config.handshake_timeout);
        }
    }

    /// When [`poll`](Self::poll) must be called at the latest; `None` for never.
    pub fn deadline(&self) -> Option<Instant> {
        let heartbeat = match self.phase {
            Phase::Ended => None,
            _ => self.heartbeat.next(),
        };
        self.deadline.into_iter().chain(heartbeat).min()
    }

    /// Whether the connection has ended, [`poll`](Self::poll) has returned all events and
    /// [`take_output`](Self::take_output) all output: when the last batch is written, end the transport.
    pub fn has_ended(&self) -> bool {
        self.phase == Phase::Ended && self.events.is_empty() && self.outgoing.is_empty()
    }

    /// The transport has ended, or failed. [`poll`](Self::poll) returns the last events.
    pub fn disconnected(&mut self) {
        self.finish();
        self.outgoing.discard();
        self.deadline = Some(self.now);
    }

    /// Whether commands since the last call have left something to do for the task that drives the connection. Ask after
    /// commands from other tasks, before the connection is unlocked, and wake that task if it is true.
    pub fn take_wake(&mut self) -> bool {
        let output = !self.outgoing.is_empty()
            || !self.outgoing.backlogs_are_empty()
            || !self.confirming.is_empty();
        let tell = output && !self.told_of_output;
        self.told_of_output = output;
        std::mem::take(&mut self.to_poll) || tell
    }

    /// Heartbeats and deadlines.
    fn watch_clock(&mut self, input: &Input) {
        let now = self.now;
        let received = input.received();
        // Without reading, the connection cannot notice that the client is alive.
        if received != self.received || self.stalled == Some(Stall::Broker) {
            self.received = received;
            self.heartbeat.received(now);
        }
        if self.phase == Phase::Ended {
            return;
        }
        if let Some(silence) = self.heartbeat.peer_gone(now) {
            let ended = self.ending.take();
            return self.end(ended.unwrap_or(Ended::HeartbeatTimeout(silence)));
        }
        if self.heartbeat.is_due(now) {
            if self.outgoing.is_empty() {
                #[expect(clippy::expect_used, reason = "does not depend on received bytes")]
                self.outgoing.write_even_if_sealed(|buf| {
                    frame::encode_heartbeat(buf).expect("a vector has room");
                });
            }
            self.heartbeat.sent(now);
        }
        if self.deadline.is_some_and(|deadline| now >= deadline) {
            let ended = self.ending.take();
            let timeout = self.config.handshake_timeout;
            self.end(ended.unwrap_or(Ended::HandshakeTimeout(timeout)));
        }
    }

    /// Closes the channel or the connection, depending on the reply code.
    fn raise(&mut self, number: u16, method: MethodId, fault: &Fault) {
        self.send_close(number, fault.to_close(method));
    }

    /// Sends a close on the channel, or on the connection if its code is hard.
    fn send_close(&mut self, number: u16, close: channel::Close<'_>) {
        let is_soft = !close.reply_code.is_hard();
        let Some(channel) = open(&mut self.channels, number).filter(|_| is_soft) else {
            return self.close_connection(close);
        };
        let has_crossed = channel.closing.is_some();
        let ended = ChannelEnded::ByServer {
            code: close.reply_code,
            text: close.reply_text.to_string(),
        };
        self.end_channel(number, ended);

        self.channels.insert(number, Slot::Closing);
        self.outgoing.write(|buf| put(number, &close, buf));
        if has_crossed {
            self.outgoing
                .write(|buf| put(number, &channel::CloseOk {}, buf));
        }
    }

    /// Closes the connection, whatever the reply code.
    fn close(&mut self, method: MethodId, fault: &Fault) {
        self.close_connection(fault.to_close(method));
    }

    /// Sends connection.close and waits for its answer.
    fn close_connection(&mut self, close: channel::Close<'_>) {
        if matches!(self.phase, Phase::Closing | Phase::Ended) {
            return;
        }
        self.end_channels();
        self.ending.get_or_insert_with(|| Ended::ByServer {
            code: close.reply_code,
            text: close.reply_text.to_string(),
        });
        let close = connection::Close {
            reply_code: close.reply_code,
            reply_text: close.reply_text,
            class_id: close.class_id,
            method_id: close.method_id,
        };
        self.outgoing.write(|buf| put(0, &close, buf));
        if self.phase == Phase::CloseDecision {
            // The closes have crossed, so the client's close stands for its answer.
            return self.finish_close();
        }
        self.outgoing.seal();
        self.phase = Phase::Closing;
        self.deadline = self.now.checked_add(self.config.close_timeout);
    }

    /// Ends a connection after connection.close, or after the client has disconnected.
    fn finish(&mut self) {
        let ended = self.ending.take().unwrap_or(Ended::Disconnected);
        self.end(ended);
    }

    /// Ends the connection, once.
    fn end(&mut self, ended: Ended) {
        if self.phase != Phase::Ended {
            self.end_channels();
            self.phase = Phase::Ended;
            self.deadline = self.now.checked_add(self.config.close_timeout);
            self.events.push_back(Event::Closed(ended));
            self.to_poll = true;
        }
    }

    fn end_channels(&mut self) {
        self.request = None;
        self.read_ahead = ReadAhead::default();
        while let Some((&number, _)) = self.channels.first_key_value() {
            self.end_channel(number, ChannelEnded::WithConnection);
        }
    }

    /// Sends the collected confirms of a channel, removes the channel, and tells the broker.
    fn end_channel(&mut self, number: u16, ended: ChannelEnded) {
        let Some(Slot::Open(mut channel)) = self.channels.remove(&number) else {
            return;
        };
        if !self.config.imitates(Quirk::DropsConfirmsAtClose) {
            channel.flush_confirms(&mut self.outgoing);
        }
        // No method may follow a part of a message.
        while !channel.backlog.is_empty() {
            self.outgoing.pump(number, &mut channel.backlog, |_, _| {});
        }
        self.outgoing.drop_backlog(number, &mut channel.backlog);
        let counts = &mut self.counts;
        counts.channels = counts.channels.saturating_sub(1);
        counts.consumers = counts.consumers.saturating_sub(channel.consumers.len());
        counts.unconfirmed = counts.unconfirmed.saturating_sub(channel.unconfirmed());
        counts.assembling = counts.assembling.saturating_sub(channel.assembling);
        channel.rollback(&mut counts.uncommitted);
        for serial in channel.consumers.serials() {
            let consumer = ConsumerId {
                channel: channel.id,
                serial,
            };
            self.reserved.remove_all(consumer);
        }
        self.events.push_back(channel.ended(ended));
        self.getting.remove(&number);
        self.read_ahead.resume(number);
        self.to_poll = true;
    }

    /// The channel with this id, if it is still open.
    fn find(&self, id: ChannelId) -> Option<&Channel<D>> {
        match self.channels.get(&id.number())? {
            Slot::Open(channel) => (channel.id == id).then_some(channel),
            Slot::Closing => None,
        }
    }

    fn next_serial(&mut self) -> u64 {
        self.last_serial = self.last_serial.saturating_add(1);
        self.last_serial
    }

    /// The largest frame in both directions, in bytes.
    fn frame_max(&self) -> u32 {
        match self.handshake.negotiated().tune.frame_max {
            // Without a limit, a frame can contain the largest message.
            0 => {
                let largest = self.config.message_max;
                let frame = largest.saturating_add(frame::FRAME_OVERHEAD as u64);
                u32::try_from(frame)
                    .unwrap_or(u32::MAX)
                    .max(frame::FRAME_MIN_SIZE)
            }
            frame_max => frame_max,
        }
    }
}

/// The open channel with this number.
fn open<D>(channels: &mut BTreeMap<u16, Slot<D>>, number: u16) -> Option<&mut Channel<D>> {
    match channels.get_mut(&number)? {
        Slot::Open(channel) => Some(channel),
        Slot::Closing => None,
    }
}

/// The channel with this id, if it is still open.
fn by_id<D>(channels: &mut BTreeMap<u16, Slot<D>>, id: ChannelId) -> Option<&mut Channel<D>> {
    open(channels, id.number()).filter(|channel| channel.id == id)
}
