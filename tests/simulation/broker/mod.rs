//! A broker that records its actions: the real server side of a connection ([`amqp_codec::server`]), with
//! answers, confirms and messages that depend on the seed.
//!
//! Each connection is a task. The client's requests become jobs on an agenda: answers, confirms, deliveries, the end.
//! The protocol allows all actions of the broker, even unusual ones. If the client does something that the protocol
//! does not allow, the test fails.

mod channel;
mod content;
mod wire;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use amqp_broker::Version;
use amqp_client::codec::{Method, ReplyCode, connection};
use amqp_codec::server::{
    Batch, ChannelEnded, ChannelId, Config, Connection, ConsumerId, Ended, Event, Input,
};
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use self::channel::{Channel, Kept};
use self::wire::Wire;
use super::network::{End, Ending};
use super::plan::{End as HowItEnds, Lie, Stop};
use super::races::Socket;
use super::random::Random;
use super::world::World;

pub(crate) use self::content::{body, finds_no_queue, number_of};

/// How long a broker waits for the client to end the stream.
const PATIENCE: Duration = Duration::from_secs(3);

/// How long the broker waits for the end of the handshake, and for the answer to its connection.close.
const CLOSE: Duration = Duration::from_secs(60);

/// One connection of the broker.
pub(crate) struct Broker {
    end: Socket,
    input: Input,
    batch: Batch,
    /// The part of the last batch that was not written yet.
    output: BytesMut,
    wire: Wire,
    /// The broker reads nothing until this time.
    deaf_until: Option<Instant>,
    is_open: bool,
    channels: BTreeMap<ChannelId, Channel>,
    timer: Pin<Box<Sleep>>,
    desk: Desk,
}

/// The parts of the connection that its channels use.
struct Desk {
    connection: Connection<Kept>,
    world: Arc<World>,
    number: usize,
    random: Random,
    now: Instant,
    agenda: BTreeMap<(Instant, u64), Job>,
    jobs: u64,
}

/// A job for later.
#[derive(Debug)]
enum Job {
    Answer(ChannelId, Method<'static>),
    Accept(ConsumerId),
    Confirm(ChannelId),
    Return(ChannelId),
    Deliver(ConsumerId),
    StartFlow(ChannelId),
    Block,
    Unblock,
    End,
    GiveUp,
}

impl Desk {
    fn later(&mut self, after: Duration, job: Job) {
        self.jobs += 1;
        self.agenda.insert((self.now + after, self.jobs), job);
    }

    /// Whether the broker lies in this way now.
    fn lies(&mut self, lie: Lie) -> bool {
        self.world.plan.broker.lie == Some(lie) && self.random.chance(300)
    }

    fn fault(&self, what: std::fmt::Arguments<'_>) {
        self.world
            .fault(format_args!("connection {}: {what}", self.number));
    }

    fn stop(&self) -> Option<Stop> {
        // Only on the first connection, so that other connections can report that it failed.
        let stop = self.world.plan.broker.handshake;
        stop.filter(|_| self.number == 0)
    }
}

impl Broker {
    pub(crate) fn new(world: Arc<World>, number: usize, end: End, random: Random) -> Self {
        let now = Instant::now();
        let mut config = Config::default()
            .channel_max(world.plan.channel_max)
            .frame_max(world.plan.frame_max)
            .heartbeat(world.plan.heartbeat)
            .handshake_timeout(CLOSE)
            .close_timeout(CLOSE)
            .output_max(32 * 1024);
        if let Some(races) = world.plan.races.filter(|races| !races.hides_its_name) {
            let name: &str = match races.version {
                Version::V4_0 => "RabbitMQ 4.0",
                _ => "RabbitMQ 4.3",
            };
            config
                .server_properties
                .insert("behaves_like", name)
                .unwrap();
        }
        let (connection, input) = Connection::accept(Arc::new(config), now.into_std());
        Broker {
            end: Socket::new(end, world.plan.races, &world, number),
            input,
            batch: Batch::new(),
            output: BytesMut::new(),
            wire: Wire::default(),
            deaf_until: None,
            is_open: false,
            channels: BTreeMap::new(),
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            desk: Desk {
                connection,
                world,
                number,
                random,
                now,
                agenda: BTreeMap::new(),
                jobs: 0,
            },
        }
    }

    /// Serves the client until the connection has ended.
    pub(crate) async fn serve(mut self) {
        if let Some((after, _)) = self.desk.world.plan.broker.end
            && self.desk.random.chance(700)
        {
            self.desk.later(Duration::from_millis(after), Job::End);
        }
        poll_fn(|cx| self.poll(cx)).await;
        self.desk
            .world
            .note(format_args!("{}: broker: done", self.desk.number));
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            self.desk.now = Instant::now();
            let now = self.desk.now.into_std();
            while let Some(event) = self.desk.connection.poll(&mut self.input, now) {
                self.handle(event);
            }
            if let Some(entry) = self.desk.agenda.first_entry()
                && entry.key().0 <= self.desk.now
            {
                let job = entry.remove();
                match self.run(job) {
                    Continue(()) => continue,
                    Break(()) => return Poll::Ready(()),
                }
            }
            if self.output.is_empty() {
                self.desk.connection.take_output(&mut self.batch, now);
                if !self.batch.is_empty() {
                    self.wire
                        .send(&mut self.batch, &mut self.output, &mut self.desk);
                    continue;
                }
            }
            // Frames that arrive after the stream broke have no effect.
            let wrote = match self.poll_write(cx) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(())) => return Poll::Ready(()),
                Poll::Pending => false,
            };
            let has_ended = self.desk.connection.has_ended() && self.output.is_empty();
            if has_ended {
                let _ = Pin::new(&mut self.end).poll_shutdown(cx);
            }
            let read = match self.poll_read(cx, has_ended) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(())) => return Poll::Ready(()),
                Poll::Pending => false,
            };
            if wrote || read {
                continue;
            }
            let job = self.desk.agenda.keys().next().map(|(at, _)| *at);
            let deadline = self.desk.connection.deadline();
            let deadline = deadline.filter(|_| !has_ended).map(Instant::from_std);
            let next = [job, self.deaf_until, deadline];
            let Some(next) = next.into_iter().flatten().min() else {
                return Poll::Pending;
            };
            self.timer.as_mut().reset(next);
            ready!(self.timer.as_mut().poll(cx));
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ()>> {
        if self.output.is_empty() {
            return Poll::Pending;
        }
        let written = ready!(Pin::new(&mut self.end).poll_write(cx, &self.output));
        Poll::Ready(match written {
            Ok(count) => {
                self.output.advance(count);
                Ok(())
            }
            Err(_) => Err(()),
        })
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, has_ended: bool) -> Poll<Result<(), ()>> {
        if let Some(until) = self.deaf_until {
            if until > self.desk.now {
                return Poll::Pending;
            }
            self.deaf_until = None;
        }
        if !self.desk.connection.wants_input() && !has_ended {
            return Poll::Pending;
        }
        let mut bytes = [0; 4096];
        let mut buffer = ReadBuf::new(&mut bytes);
        let result = ready!(Pin::new(&mut self.end).poll_read(cx, &mut buffer));
        if result.is_err() || buffer.filled().is_empty() {
            return Poll::Ready(Err(()));
        }
        self.wire
            .receive(buffer.filled(), &mut self.channels, &mut self.desk);
        self.input.buffer().extend_from_slice(buffer.filled());
        Poll::Ready(Ok(()))
    }

    // ----- events -----

    fn handle(&mut self, event: Event<Kept>) {
        let desk = &mut self.desk;
        match event {
            Event::Login(_) => match desk.stop() {
                Some(Stop::Refused) => {
                    self.closes(ReplyCode::ACCESS_REFUSED);
                    self.desk.connection.refuse_login("simulated");
                }
                Some(Stop::GoneAtStart) => desk.later(Duration::ZERO, Job::End),
                Some(Stop::GoneAtOpen | Stop::SilentAtTune) | None => {
                    desk.connection.accept_login()
                }
            },
            Event::Open { .. } => match desk.stop() {
                Some(Stop::GoneAtOpen) => desk.later(Duration::ZERO, Job::End),
                Some(Stop::SilentAtTune) => {}
                Some(Stop::Refused | Stop::GoneAtStart) | None => self.open(),
            },
            Event::Request { channel, .. } if channel == ChannelId::CONNECTION => {
                desk.connection
                    .reply(channel, connection::UpdateSecretOk {});
            }
            Event::Request { channel, method } => {
                let after = desk.random.millis(desk.world.plan.broker.work);
                desk.later(after, Job::Answer(channel, method));
            }
            Event::Consume { consumer, consume } => {
                self.channel(consumer.channel(), |channel, desk| {
                    channel.consume(consumer, &consume, desk);
                });
            }
            Event::Publish(publish) => {
                self.channel(publish.id.channel(), |channel, desk| {
                    channel.publish(publish, desk);
                });
            }
            Event::Settled {
                channel,
                outcome,
                deliveries,
                ..
            } => self.channel(channel, |channel, desk| {
                channel.settled(outcome, deliveries, desk);
            }),
            Event::Room { consumer } => desk.later(Duration::ZERO, Job::Deliver(consumer)),
            Event::Cancelled { consumer } => self.channel(consumer.channel(), |channel, desk| {
                channel.cancelled(consumer, desk);
            }),
            Event::ChannelClosed {
                channel,
                ended,
                unsettled,
                ..
            } => {
                let known = self.channels.remove(&channel);
                match ended {
                    ChannelEnded::ByClient { .. } => {
                        if let Some(known) = known {
                            known.closed_by_client(&unsettled, &self.desk);
                        }
                    }
                    ChannelEnded::ByServer { code, text } => {
                        if !known.is_some_and(|known| known.is_closing) {
                            self.desk
                                .fault(format_args!("{channel:?} was closed: {code} {text}"));
                        }
                    }
                    ChannelEnded::WithConnection => {}
                }
            }
            Event::Closed(ended) => self.closed(&ended),
        }
    }

    fn open(&mut self) {
        self.is_open = true;
        self.desk.connection.accept_open();
        for _ in 0..self.desk.world.plan.broker.blocks {
            let after = self.desk.random.millis(400);
            self.desk.later(after, Job::Block);
        }
    }

    /// Does something on a channel, or closes the channel instead.
    fn channel(&mut self, id: ChannelId, act: impl FnOnce(&mut Channel, &mut Desk)) {
        let desk = &mut self.desk;
        if desk.connection.channel(id.number()) != Some(id) {
            return;
        }
        let open = || Channel::new(id, desk);
        let channel = self.channels.entry(id).or_insert_with(open);
        match desk.random.chance(desk.world.plan.broker.close_channel) {
            true => channel.close_at_random(desk),
            false => act(channel, desk),
        }
    }

    /// The broker is about to close the connection.
    fn closes(&mut self, code: ReplyCode) {
        self.desk.world.truth().connections[self.desk.number].closed = Some(code.0);
        self.desk.world.saw("connection closed by the broker");
        self.desk.agenda.clear();
    }

    fn closed(&mut self, ended: &Ended) {
        let (world, number) = (self.desk.world.clone(), self.desk.number);
        let mut truth = world.truth();
        let connection = &mut truth.connections[number];
        let expected = match ended {
            Ended::ByClient { .. } => {
                connection.close_came = true;
                true
            }
            Ended::ByServer { .. } | Ended::LoginRefused(_) => connection.closed.is_some(),
            Ended::HeartbeatTimeout(_) => {
                connection.broken = true;
                world.plan.roads.stall > 0
            }
            Ended::HandshakeTimeout(_) => !world.plan.calm,
            _ => false,
        };
        drop(truth);
        if !expected {
            self.desk.fault(format_args!("{ended}"));
        }
        self.desk.agenda.clear();
        self.desk.later(PATIENCE, Job::GiveUp);
    }

    // ----- jobs -----

    fn run(&mut self, job: Job) -> ControlFlow<()> {
        let desk = &mut self.desk;
        match job {
            Job::Answer(id, method) => {
                self.channel(id, |channel, desk| channel.answer(method, desk));
            }
            Job::Accept(consumer) => {
                if let Some(channel) = self.channels.get_mut(&consumer.channel()) {
                    channel.accept(consumer, &mut self.wire, desk);
                }
            }
            Job::Confirm(id) => {
                if let Some(channel) = self.channels.get_mut(&id) {
                    channel.confirm(desk);
                }
            }
            Job::Return(id) => {
                if let Some(channel) = self.channels.get_mut(&id) {
                    channel.return_acked(desk);
                }
            }
            Job::Deliver(consumer) => {
                if let Some(channel) = self.channels.get_mut(&consumer.channel()) {
                    channel.deliver(consumer, desk);
                }
            }
            Job::StartFlow(id) => {
                if let Some(channel) = self.channels.get_mut(&id) {
                    channel.set_flow(true, desk);
                }
            }
            Job::Block => {
                desk.world.saw("blocked");
                desk.connection.block("simulated");
                let after = desk.random.millis(900);
                if desk.random.chance(500) {
                    self.deaf_until = Some(desk.now + after);
                }
                desk.later(after, Job::Unblock);
            }
            Job::Unblock => {
                // Another alarm may last longer.
                if !desk.agenda.values().any(|job| matches!(job, Job::Unblock)) {
                    desk.connection.unblock();
                }
            }
            Job::End => {
                let how = desk.world.plan.broker.end.map(|(_, how)| how);
                match how {
                    Some(HowItEnds::Close) if self.is_open => {
                        self.closes(ReplyCode::CONNECTION_FORCED);
                        let (id, code) = (ChannelId::CONNECTION, ReplyCode::CONNECTION_FORCED);
                        self.desk.connection.fail(id, code, "simulated");
                    }
                    Some(HowItEnds::Silence) => return self.leave(Ending::Silence),
                    Some(HowItEnds::Close | HowItEnds::Gone) | None => {
                        let how = desk.random.pick(&[Ending::Closed, Ending::Reset]);
                        return self.leave(how);
                    }
                }
            }
            Job::GiveUp => {
                // In a calm simulation the client ends the stream.
                if desk.world.plan.calm {
                    desk.fault(format_args!(
                        "the client neither answers the close nor ends the stream"
                    ));
                }
                return Break(());
            }
        }
        Continue(())
    }

    /// The broker ends, whatever the client does at that moment.
    fn leave(&mut self, how: Ending) -> ControlFlow<()> {
        let Desk { world, number, .. } = &self.desk;
        world.saw("the broker went");
        world.note(format_args!("{number}: broker: gone, {how:?}"));
        world.truth().connections[*number].broken = true;
        self.end.break_off(how);
        Break(())
    }
}
