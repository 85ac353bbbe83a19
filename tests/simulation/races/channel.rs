//! The races on one channel number. Names of functions are those of `rabbit_channel.erl` and
//! `rabbit_reader.erl`.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::DIRECT_REPLY_TO;
use amqp_client::codec::frame::OwnedFrame;
use amqp_client::codec::{Method, MethodId, ReplyCode, ShortStr, channel};
use bytes::BytesMut;
use tokio::time::Instant;

use super::command::{Command, Expected};
use crate::journal::Journal;
use crate::races::{self, Races};
use crate::random::Random;

/// How often RabbitMQ looks for consumers that have timed out.
const TICK: Duration = Duration::from_secs(60);

/// What the channels of a connection share.
pub(super) struct Shared {
    pub(super) races: Races,
    pub(super) journal: Arc<Journal>,
    pub(super) connection: usize,
    pub(super) random: Random,
    pub(super) to_client: BytesMut,
    pub(super) to_broker: BytesMut,
}

impl Shared {
    fn chance(&mut self) -> bool {
        self.random.chance(self.races.rate)
    }
}

/// Why RabbitMQ closes the connection.
pub(super) type Violation = (ReplyCode, &'static str);

/// ```text
/// Open --client's close--> ClientClosed --close for a commit or a timeout--> Forgotten
///  | broker's close               | any other close of the broker
///  v                              v
/// BrokerClosed --client's close--> Crossed --broker's close-ok--> BrokerClosed
/// ```
/// The client's next channel.open leads back to `Open`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    ClientClosed,
    BrokerClosed,
    /// Both have closed, and the broker's close-ok is not written yet.
    Crossed,
    /// The reader has dropped the number for the client's close, and expects channel.open.
    Forgotten,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Consumer {
    Acks,
    NoAck,
    DirectReplies,
}

#[derive(Default)]
pub(super) struct Channel {
    number: u16,
    state: State,
    from_client: Expected,
    from_broker: Expected,
    incomplete: Option<Command>,
    /// What waits to be overtaken, and until when.
    held: Vec<Command>,
    held_until: Option<Instant>,
    /// The close for a consumer timeout, which comes at each tick until it is answered.
    repeat: Option<(Instant, Command)>,
    /// The writer has ended with the broker's close-ok in its buffer.
    loses_close_ok: bool,
    consumers: BTreeMap<ShortStr<'static>, Consumer>,
    /// The broker's tags of the direct replies that the client's tags do not count.
    replies: Vec<u64>,
    last_tag: u64,
    has_published: bool,
    /// The last delivery to a running consumer. Its copies are what a queue sends too late.
    last_delivery: Option<Command>,
}

impl Channel {
    pub(super) fn new(number: u16) -> Self {
        Channel {
            number,
            ..Channel::default()
        }
    }

    pub(super) fn client_sends(
        &mut self,
        frame: &OwnedFrame,
        shared: &mut Shared,
    ) -> Result<(), Violation> {
        let expected: Expected = self.from_client;
        self.from_client = expected.after(frame);
        let Some(mut method) = frame.method() else {
            if self.state == State::BrokerClosed && matches!(self.from_client, Expected::Body(_)) {
                self.saw(races::CLOSE_IN_BODY, shared);
            }
            frame.as_raw().encode(&mut shared.to_broker).unwrap();
            return Ok(());
        };
        // `process_frame` assembles messages whether or not the channel is closing.
        if expected != Expected::Method {
            return Err((ReplyCode::UNEXPECTED_FRAME, "a method within a message"));
        }
        match (&mut method, self.state) {
            (Method::ChannelOpen(_), _) => self.reopen(shared),
            (_, State::Forgotten) => {
                return Err((ReplyCode::CHANNEL_ERROR, "a method before channel.open"));
            }
            (Method::ChannelClose(_), State::Open) => self.state = State::ClientClosed,
            (Method::ChannelClose(_), State::BrokerClosed) => self.state = State::Crossed,
            (Method::ChannelCloseOk(_), state) => {
                self.loses_close_ok = state == State::Crossed && shared.chance();
                self.repeat = None;
            }
            (Method::BasicPublish(_), _) => self.has_published = true,
            (Method::BasicConsume(consume), _) => {
                let consumer: Consumer = match consume.no_ack {
                    true if consume.queue == DIRECT_REPLY_TO => Consumer::DirectReplies,
                    true => Consumer::NoAck,
                    false => Consumer::Acks,
                };
                self.consumers
                    .insert(consume.consumer_tag.clone(), consumer);
            }
            (Method::BasicAck(ack), _) => self.restore_tag(&mut ack.delivery_tag),
            (Method::BasicNack(nack), _) => self.restore_tag(&mut nack.delivery_tag),
            (Method::BasicReject(reject), _) => self.restore_tag(&mut reject.delivery_tag),
            _ => {}
        }
        Command::new(method).encode(self.number, &mut shared.to_broker);
        Ok(())
    }

    fn reopen(&mut self, shared: &mut Shared) {
        self.release(shared);
        match self.state {
            // The tidy broker still waits for an answer to its close.
            State::Forgotten => {
                Command::new(channel::CloseOk {}).encode(self.number, &mut shared.to_broker);
            }
            // The old channel's writer can still be at work, unless it has dropped its buffer.
            State::BrokerClosed => self.deliver_late(races::BEFORE_OPEN_OK, shared),
            State::Open | State::ClientClosed | State::Crossed => {}
        }
        *self = Channel {
            loses_close_ok: self.loses_close_ok,
            ..Channel::new(self.number)
        };
    }

    pub(super) fn broker_sends(&mut self, frame: OwnedFrame, shared: &mut Shared) {
        self.from_broker = self.from_broker.after(&frame);
        match frame.method() {
            Some(method) => self.incomplete = Some(Command::new(method)),
            None => self.incomplete.as_mut().unwrap().content.push(frame),
        }
        if self.from_broker == Expected::Method
            && let Some(mut command) = self.incomplete.take()
        {
            self.follow_consumers(&mut command, shared);
            self.schedule(command, shared);
        }
    }

    fn follow_consumers(&mut self, command: &mut Command, shared: &Shared) {
        match &mut command.method {
            Method::BasicConsumeOk(ok) => {
                if let Some(unnamed) = self.consumers.remove(&ShortStr::EMPTY) {
                    self.consumers
                        .entry(ok.consumer_tag.clone())
                        .or_insert(unnamed);
                }
            }
            Method::BasicGetOk(ok) => self.renumber(&mut ok.delivery_tag, shared),
            Method::BasicDeliver(deliver) => {
                let tag: u64 = deliver.delivery_tag;
                self.renumber(&mut deliver.delivery_tag, shared);
                if self.consumers.get(&deliver.consumer_tag) != Some(&Consumer::DirectReplies) {
                    self.last_delivery = Some(command.clone());
                } else if shared.races.shares_reply_tags() {
                    self.replies.push(tag);
                }
            }
            Method::BasicCancel(_) | Method::BasicCancelOk(_) => self.last_delivery = None,
            _ => {}
        }
    }

    /// Turns the broker's tag into the client's: `deliver_reply` does not advance the count.
    fn renumber(&mut self, tag: &mut u64, shared: &Shared) {
        *tag -= self.replies.len() as u64;
        if *tag == self.last_tag {
            self.saw(races::SHARED_TAG, shared);
        }
        self.last_tag = *tag;
    }

    fn restore_tag(&self, tag: &mut u64) {
        for reply in &self.replies {
            *tag += u64::from(*reply <= *tag);
        }
    }

    /// Writes a command before those that are held, or after them, or holds it too.
    fn schedule(&mut self, command: Command, shared: &mut Shared) {
        if let Some(order) = self.overtakes(&command, shared.races) {
            self.saw(order, shared);
            return self.write(command, shared);
        }
        let is_delivery = |command: &Command| command.method.id() == MethodId::BASIC_DELIVER;
        if !(is_delivery(&command) && self.held.iter().all(is_delivery)) {
            self.release(shared);
        }
        let delay: Duration = shared.races.delay;
        match &command.method {
            _ if !self.held.is_empty() => self.held.push(command),
            _ if !shared.chance() => self.write(command, shared),
            Method::ChannelClose(close) if is_406_for(close, MethodId::TX_COMMIT) => {
                self.hold(command, shared.races.commit_delay);
            }
            Method::ChannelCloseOk(_) if self.state == State::Crossed => self.hold(command, delay),
            Method::ChannelClose(_)
            | Method::BasicDeliver(_)
            | Method::BasicConsumeOk(_)
            | Method::BasicRecoverOk(_) => self.hold(command, delay),
            // The answer for a quorum queue is queued first. If the cancel then fails, one more goes out.
            Method::BasicCancelOk(ok)
                if shared.races.version == Version::V4_0
                    && self.consumers.get(&ok.consumer_tag) != Some(&Consumer::DirectReplies) =>
            {
                self.saw(races::SECOND_CANCEL_OK, shared);
                self.write(command.clone(), shared);
                self.hold(command, delay);
            }
            _ => self.write(command, shared),
        }
    }

    /// The order that arises if this command may pass those that are held.
    fn overtakes(&self, command: &Command, races: Races) -> Option<&'static str> {
        let held: &Command = self.held.first()?;
        match (&command.method, &held.method) {
            // The channel reads a stream itself, and can do so before it answers.
            (Method::BasicDeliver(deliver), Method::BasicConsumeOk(ok))
                if deliver.consumer_tag == ok.consumer_tag && command.has_stream_offset() =>
            {
                Some(races::BEFORE_CONSUME_OK)
            }
            (Method::BasicDeliver(_), Method::BasicRecoverOk(_)) if command.has_stream_offset() => {
                Some(races::BEFORE_RECOVER_OK)
            }
            // The channel answers for a queue that is gone, with its deliveries in the mailbox.
            (Method::BasicCancelOk(ok), Method::BasicDeliver(deliver))
                if deliver.consumer_tag == ok.consumer_tag && !held.has_stream_offset() =>
            {
                match self.consumers.get(&ok.consumer_tag)? {
                    Consumer::Acks => Some(races::AFTER_CANCEL_OK),
                    Consumer::NoAck if races.deletes_queues => Some(races::NO_ACK_AFTER_CANCEL_OK),
                    Consumer::NoAck | Consumer::DirectReplies => None,
                }
            }
            _ => None,
        }
    }

    fn hold(&mut self, command: Command, delay: Duration) {
        self.held.push(command);
        self.held_until = Some(Instant::now() + delay);
    }

    pub(super) fn release(&mut self, shared: &mut Shared) {
        self.held_until = None;
        for command in take(&mut self.held) {
            self.write(command, shared);
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.held_until.or(self.repeat.as_ref().map(|(at, _)| *at))
    }

    pub(super) fn time_passes(&mut self, now: Instant, shared: &mut Shared) {
        if self.held_until.is_some_and(|until| until <= now) {
            self.release(shared);
        }
        if let Some((at, close)) = self.repeat.take_if(|(at, _)| *at <= now) {
            self.saw(races::REPEATED_CLOSE, shared);
            close.encode(self.number, &mut shared.to_client);
            self.repeat = Some((at + TICK, close));
        }
    }

    fn write(&mut self, command: Command, shared: &mut Shared) {
        if command.method.id() == MethodId::CHANNEL_CLOSE_OK && take(&mut self.loses_close_ok) {
            return self.saw(races::LOST_CLOSE_OK, shared);
        }
        command.encode(self.number, &mut shared.to_client);
        match (command.method, self.state) {
            (Method::ChannelClose(close), _) => self.broker_closed(close, shared),
            (Method::ChannelCloseOk(_), State::Crossed) => self.state = State::BrokerClosed,
            _ => {}
        }
    }

    fn broker_closed(&mut self, close: channel::Close<'static>, shared: &mut Shared) {
        // A closing channel ignores methods, but not its tick or a queue's answer to a commit.
        let is_timeout: bool =
            shared.races.version == Version::V4_0 && is_406_for(&close, MethodId::default());
        // On a channel that only publishes, no delivery can time out.
        let only_publishes = self.has_published && self.last_tag == 0;
        let can_be_late: bool =
            (is_timeout && !only_publishes) || is_406_for(&close, MethodId::TX_COMMIT);
        self.state = match self.state {
            State::ClientClosed if can_be_late && !shared.races.hides_its_name => State::Forgotten,
            State::ClientClosed => State::Crossed,
            _ => State::BrokerClosed,
        };
        if self.state == State::Forgotten {
            self.saw(races::LATE_CLOSE, shared);
        } else if is_timeout {
            self.repeat = Some((Instant::now() + TICK, Command::new(close)));
        }
        self.deliver_late(races::AFTER_CLOSE, shared);
    }

    /// `handle_deliver0` writes to the client in any state of the channel.
    fn deliver_late(&mut self, order: &'static str, shared: &mut Shared) {
        if let Some(command) = &mut self.last_delivery
            && let Method::BasicDeliver(deliver) = &mut command.method
            && shared.chance()
        {
            self.last_tag += 1;
            deliver.delivery_tag = self.last_tag;
            command.encode(self.number, &mut shared.to_client);
            self.saw(order, shared);
        }
    }

    fn saw(&self, order: &'static str, shared: &Shared) {
        let (connection, number) = (shared.connection, self.number);
        shared
            .journal
            .note(format_args!("{connection}.{number} {order}"));
        shared.journal.saw(order);
    }
}

fn is_406_for(close: &channel::Close<'_>, method: MethodId) -> bool {
    close.reply_code == ReplyCode::PRECONDITION_FAILED
        && (close.class_id, close.method_id) == (method.class, method.method)
}
