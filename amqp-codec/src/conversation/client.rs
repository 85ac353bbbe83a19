//! The client's side. It waits for the reply to each request, and acts only on what the broker has told it. Therefore
//! its frames are valid whatever the broker's timing is.

mod steps;
mod topology;
mod violations;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use self::topology::Topology;
use super::choices::{Choices, mix};
use super::referee::{Progress, Referee};
use super::wire::{FRAME_MAX, Wire, is_capable, name};
use crate::frame::FRAME_MIN_SIZE;
use crate::{
    LongStr, Method, MethodId, ReplyCode, ShortStr, Table, basic, channel, connection, short, table,
};

const STEPS: usize = 200;

pub(super) struct Client {
    pub(super) login: LongStr<'static>,
    pub(super) virtual_host: ShortStr<'static>,
    choices: Choices,
    /// Makes names differ between conversations.
    id: u64,
    names: usize,
    steps: usize,
    phase: Phase,
    server: Table<'static>,
    channel_max: u16,
    channels: BTreeMap<u16, Channel>,
    topology: Topology,
    /// The methods to send before the next step. The other fields already show their effects.
    plan: VecDeque<(u16, Method<'static>)>,
    /// The request that waits for its reply.
    awaited: Option<(u16, Method<'static>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Handshake,
    Working,
    /// The violation follows as soon as its preconditions are met.
    Violating,
    Ending,
}

#[derive(Default)]
struct Channel {
    mode: Mode,
    /// The broker has stopped publishes with channel.flow.
    is_paused: bool,
    /// The broker may not have routed all publishes yet.
    is_publishing: bool,
    /// The tag of each consumer, and its flag `no_ack`.
    consumers: BTreeMap<ShortStr<'static>, bool>,
    unsettled: BTreeSet<u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Mode {
    #[default]
    Plain,
    Confirms,
    Transaction,
}

impl Client {
    pub(super) fn new(choices: &[u8]) -> Self {
        Self {
            login: "\0guest\0guest".into(),
            virtual_host: short!("/"),
            choices: Choices::new(choices),
            id: choices
                .iter()
                .fold(0, |id, byte| mix(id ^ u64::from(*byte))),
            names: 0,
            steps: 0,
            phase: Phase::Handshake,
            server: Table::default(),
            channel_max: 1,
            channels: BTreeMap::new(),
            topology: Topology::default(),
            plan: VecDeque::new(),
            awaited: None,
        }
    }

    /// Goes on until the broker owes a reply.
    pub(super) fn speak(&mut self, wire: &mut Wire, referee: &mut Referee) {
        if referee.failure.is_some() {
            return wire.method(0, close());
        }
        while self.awaited.is_none() && self.phase != Phase::Handshake && !wire.is_closing {
            match self.plan.pop_front() {
                Some((number, method)) => {
                    wire.method(number, method.clone());
                    if !method.id().replies().is_empty() && !method.no_wait() {
                        self.awaited = Some((number, method));
                    }
                }
                None if self.phase == Phase::Ending => wire.method(0, close()),
                None => self.decide(wire, referee),
            }
        }
    }

    fn decide(&mut self, wire: &mut Wire, referee: &mut Referee) {
        self.steps += 1;
        let is_done = self.choices.are_used_up() || self.steps > STEPS;
        // A violation may need a few steps of preparation.
        if let Progress::Planned(violation) = referee.progress
            && self.steps < STEPS + 20
            && (self.phase == Phase::Violating || is_done || self.choices.one_in(32))
        {
            self.phase = Phase::Violating;
            if let Some(number) = self.prepare(violation, wire) {
                wire.note("violation", format_args!("{violation:?}"));
                referee.progress = Progress::Committed(violation, number);
                self.commit(violation, number, wire);
                self.phase = Phase::Working;
            }
        } else if is_done {
            self.wind_up();
            self.phase = Phase::Ending;
        } else {
            self.step(wire);
        }
    }

    /// Plans a method. Another channel may rely on its effect, so a request follows if it has no reply of its own.
    fn send(&mut self, number: u16, method: impl Into<Method<'static>>) {
        let method = method.into();
        let no_wait = method.no_wait();
        self.plan.push_back((number, method));
        if no_wait {
            self.synchronise(number);
        }
    }

    /// Plans a request whose reply shows that the broker has handled all earlier frames of the channel.
    fn synchronise(&mut self, number: u16) {
        let prefetch_count = self.choices.of([0, 1, 10]);
        self.send(
            number,
            basic::Qos {
                prefetch_count,
                ..Default::default()
            },
        );
    }

    fn new_name(&mut self) -> ShortStr<'static> {
        self.names += 1;
        name(format_args!("fuzz.{:x}.{}", self.id, self.names))
    }

    fn may_use(&self, extension: &str) -> bool {
        is_capable(&self.server, extension)
    }

    pub(super) fn handle(
        &mut self,
        number: u16,
        method: &Method<'_>,
        wire: &mut Wire,
        referee: &mut Referee,
    ) {
        if self.phase == Phase::Handshake {
            return self.handshake(method, wire, referee);
        }
        let request = self.awaited.take_if(|(on, request)| {
            *on == number && request.id().replies().contains(&method.id())
        });
        if request.is_some() {
            referee.reply(number);
        }
        if let Method::ChannelClose(close) = method {
            self.channels.remove(&number);
            referee.error(number, close.reply_code);
            wire.method(number, channel::CloseOk {});
            self.awaited.take_if(|(on, _)| *on == number);
            return;
        }
        let request = request.map(|(_, request)| request);
        if let (Some(_), Method::QueueDeclareOk(ok)) = (&request, method) {
            self.topology.queues.insert(ok.queue.clone().into_owned());
        }
        if request.is_none() && is_reply(method.id()) && !wire.is_closing {
            return referee.fail(format_args!(
                "the broker sent {} without a request",
                method.id()
            ));
        }
        if let Some(channel) = self.channels.get_mut(&number) {
            channel.handle(number, request, method, wire);
        }
    }

    fn handshake(&mut self, method: &Method<'_>, wire: &mut Wire, referee: &mut Referee) {
        match method {
            Method::ConnectionStart(start) => {
                self.server = start.server_properties.clone().into_owned();
                let capabilities = table! {
                    "authentication_failure_close" => true,
                    "basic.nack" => true,
                    "consumer_cancel_notify" => true,
                };
                let start_ok = connection::StartOk {
                    client_properties: table! { "capabilities" => capabilities },
                    mechanism: short!("PLAIN"),
                    response: self.login.clone(),
                    locale: short!("en_US"),
                };
                wire.method(0, start_ok);
            }
            Method::ConnectionTune(tune) => {
                // RabbitMQ 4.3 refuses less than 8,192 bytes.
                let (frames, channels) = (
                    self.choices.of([8192, 10_000, FRAME_MAX]),
                    self.choices.of([2047, 4]),
                );
                wire.frame_max = match tune.frame_max {
                    0 => frames,
                    proposed => proposed.clamp(FRAME_MIN_SIZE, frames),
                };
                self.channel_max = match tune.channel_max {
                    0 => channels,
                    proposed => proposed.min(channels),
                };
                let tune_ok = connection::TuneOk {
                    channel_max: self.channel_max,
                    frame_max: wire.frame_max,
                    heartbeat: 0,
                };
                wire.method(0, tune_ok);
                let virtual_host = self.virtual_host.clone();
                wire.method(
                    0,
                    connection::Open {
                        virtual_host,
                        ..Default::default()
                    },
                );
            }
            Method::ConnectionOpenOk(_) => self.phase = Phase::Working,
            other => referee.fail(format_args!(
                "the broker sent {} in the handshake",
                other.id()
            )),
        }
    }

    fn numbers(&self, wanted: impl Fn(&Channel) -> bool) -> Vec<u16> {
        let channels = self.channels.iter().filter(|(_, channel)| wanted(channel));
        channels.map(|(number, _)| *number).collect()
    }
}

impl Channel {
    fn handle(
        &mut self,
        number: u16,
        request: Option<Method<'_>>,
        method: &Method<'_>,
        wire: &mut Wire,
    ) {
        if request.is_some() && self.mode != Mode::Transaction {
            self.is_publishing = false;
        }
        match (request, method) {
            (_, Method::TxCommitOk(_) | Method::TxRollbackOk(_)) => self.is_publishing = false,
            (Some(Method::BasicConsume(consume)), Method::BasicConsumeOk(ok)) => {
                self.consumers
                    .insert(ok.consumer_tag.clone().into_owned(), consume.no_ack);
            }
            (Some(Method::BasicGet(get)), Method::BasicGetOk(ok)) if !get.no_ack => {
                self.unsettled.insert(ok.delivery_tag);
            }
            (_, Method::BasicDeliver(deliver))
                if self.consumers.get(deliver.consumer_tag.as_bytes()) == Some(&false) =>
            {
                self.unsettled.insert(deliver.delivery_tag);
            }
            (_, Method::BasicRecoverOk(_)) => self.unsettled.clear(),
            (_, Method::BasicCancel(cancel)) => {
                self.consumers.remove(cancel.consumer_tag.as_bytes());
            }
            (_, Method::ChannelFlow(flow)) => {
                self.is_paused = !flow.active;
                wire.method(
                    number,
                    channel::FlowOk {
                        active: flow.active,
                        ..Default::default()
                    },
                );
            }
            _ => {}
        }
    }
}

fn is_reply(id: MethodId) -> bool {
    MethodId::ALL
        .iter()
        .any(|request| request.replies().contains(&id))
}

fn close() -> connection::Close<'static> {
    connection::Close {
        reply_code: ReplyCode::REPLY_SUCCESS,
        ..Default::default()
    }
}
