//! The client's side. It waits for the reply to each request, and acts only on what the broker has told it. Therefore
//! its frames are valid whatever the broker's timing is. Only one request is under way at a time, on all
//! connections together.

mod channel;
mod connections;
mod consumers;
mod ending;
mod handshake;
mod mistake;
mod publishing;
mod queues;
mod routes;
mod steps;
mod topology;
mod violations;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use self::channel::Channel;
use self::connections::Interruption;
use self::queues::Queues;
use self::routes::{Name, Topology};
use super::choices::{Choices, mix};
use super::feature::Feature;
use super::network::{ChannelId, Network};
use super::referee::{Checked, Progress, Referee};
use super::violation::{Scope, Violation};
use super::wire::{is_capable, name};
use crate::channel::{CloseOk, FlowOk};
use crate::{
    Content, LongStr, Method, MethodId, ReplyCode, ShortStr, Table, basic, connection, exchange,
    short,
};

const STEPS: usize = 200;
const DEFAULT_PREFIX: &str = "fuzz";

pub(super) struct Client {
    pub(super) login: LongStr<'static>,
    pub(super) user: Option<Name>,
    pub(super) virtual_host: ShortStr<'static>,
    pub(super) prefix: String,
    /// Whether the broker is expected to keep its messages.
    pub(super) has_queues: bool,
    /// What deletes the queues and exchanges that would outlive the connection.
    pub(super) leftovers: Vec<Method<'static>>,
    features: Vec<Feature>,
    /// Whether an extension among the features is used even if the broker does not announce it.
    pub(super) ignores_capabilities: bool,
    /// The choices for all later steps, and those for the present one.
    script: Choices,
    choices: Choices,
    /// Makes names differ between conversations.
    id: u64,
    names: usize,
    published: usize,
    steps: usize,
    restarts: usize,
    phase: Phase,
    server: Table<'static>,
    /// The highest channel number of each open connection.
    connections: BTreeMap<usize, u16>,
    /// The connection that stays until the end, or until a restart.
    main: usize,
    channels: BTreeMap<ChannelId, Channel>,
    topology: Topology,
    queues: Queues,
    /// The queues that are still to be read at the end.
    unread: Vec<Name>,
    /// The methods to send before the next step. The other fields already show their effects.
    plan: VecDeque<(ChannelId, Method<'static>)>,
    /// The request that waits for its reply.
    awaited: Option<(ChannelId, Method<'static>)>,
}

/// ```text
/// Handshake --> Working --> Finishing --> Reading --> Searching --> Closing --> Closed
///  ^  ^          | ^  |
///  |  `----------' `--+-- Pausing, Feeding, Violating, Interrupting
///  `------------------------- Restarting <--------'
/// ```
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The client opens this connection.
    Handshake(usize),
    Working,
    /// The client waits for all that the broker owes.
    Pausing,
    /// The client publishes for the consumers of this channel, and then pauses.
    Feeding(ChannelId),
    /// The violation follows as soon as its preconditions are met.
    Violating,
    /// The client waits as in a pause, and then has the work of this channel interrupted.
    Interrupting(Interruption, ChannelId),
    /// The client waits for the end of all connections. Confirms still count.
    Restarting,
    /// The client waits as in a pause, and closes its channels.
    Finishing,
    /// The client empties its queues, and has sent this many gets to the present one.
    Reading(usize),
    /// The client waits for the messages that it has not found.
    Searching,
    Closing,
    /// The client has sent its last connection.close.
    Closed,
}

impl Client {
    pub(super) fn new(choices: &[u8], features: &[Feature]) -> Self {
        let mut script = Choices::new(choices);
        Self {
            login: "\0guest\0guest".into(),
            user: Some(short!("guest")),
            virtual_host: short!("/"),
            prefix: DEFAULT_PREFIX.into(),
            has_queues: true,
            leftovers: Vec::new(),
            features: features.into(),
            ignores_capabilities: false,
            choices: script.step(),
            script,
            id: choices
                .iter()
                .fold(0, |id, byte| mix(id ^ u64::from(*byte))),
            names: 0,
            published: 0,
            steps: 0,
            restarts: 0,
            phase: Phase::Handshake(0),
            server: Table::default(),
            connections: BTreeMap::new(),
            main: 0,
            channels: BTreeMap::new(),
            topology: Topology::default(),
            queues: Queues::new(features),
            unread: Vec::new(),
            plan: VecDeque::new(),
            awaited: None,
        }
    }

    /// Goes on until the broker owes something.
    pub(super) fn speak(&mut self, network: &mut Network, referee: &mut Referee) {
        while referee.failure.is_none() && self.awaited.is_none() {
            if let Some((on, method)) = self.plan.pop_front() {
                network
                    .wire(on.connection)
                    .method(on.number, method.clone());
                if !method.id().replies().is_empty() && !method.no_wait() {
                    self.awaited = Some((on, method));
                }
            } else if !referee.is_judging() || self.missing(network).is_some() {
                return;
            } else {
                match self.phase {
                    Phase::Handshake(_) | Phase::Closed => return,
                    Phase::Working | Phase::Violating => self.decide(network, referee),
                    Phase::Pausing => self.phase = Phase::Working,
                    Phase::Feeding(on) => self.feed(on, network),
                    Phase::Interrupting(how, on) => {
                        self.send_last_frames(on, network);
                        self.follow(network, referee);
                        self.interrupt(how, on.connection, network);
                    }
                    Phase::Restarting if self.connections.is_empty() => self.reconnect(network),
                    Phase::Restarting => return,
                    Phase::Finishing => self.finish(),
                    Phase::Reading(count) => self.read(count, referee),
                    Phase::Searching => self.clean_up(),
                    Phase::Closing => {
                        self.leftovers.clear();
                        self.phase = Phase::Closed;
                        network.wire(self.main).method(0, close());
                    }
                }
            }
            self.follow(network, referee);
        }
        if referee.failure.is_some() {
            network.wire(self.main).method(0, close());
        }
    }

    fn decide(&mut self, network: &mut Network, referee: &mut Referee) {
        self.steps += 1;
        let is_done = self.script.are_used_up() || self.steps > STEPS;
        self.choices = self.script.step();
        if referee.progress == Progress::Valid && self.change_connections(is_done, network) {
            return;
        }
        // A violation may need a few steps of preparation.
        if let Progress::Planned(violation) = referee.progress
            && self.steps < STEPS + 20
            && (self.phase == Phase::Violating || is_done || self.choices.one_in(32))
        {
            self.phase = Phase::Violating;
            if let Some(on) = self.prepare(violation, network) {
                network
                    .wire(on.connection)
                    .note("violation", format_args!("{violation:?}"));
                referee.progress = Progress::Committed(violation, on.number);
                self.commit(violation, on, network);
                self.has_queues &= violation.scope() == Scope::Channel;
                self.follow(network, referee);
                self.queues.fail(on);
                self.leave(on);
                self.phase = Phase::Working;
            }
        } else if is_done {
            self.phase = Phase::Finishing;
        } else {
            self.step(network);
        }
    }

    /// Moves the messages as the observer's events say.
    pub(super) fn follow(&mut self, network: &mut Network, referee: &mut Referee) {
        for (connection, event) in network.take_events() {
            if self.has_queues
                && let Err(mistake) = self.queues.judge(connection, &event)
            {
                mistake.report(referee);
            }
        }
    }

    pub(super) fn compare(&self, content: &Content<Method<'static>>, referee: &mut Referee) {
        if self.has_queues
            && let Err(mistake) = self.queues.compare(content)
        {
            mistake.report(referee);
        }
    }

    pub(super) fn checked(&self) -> Checked {
        self.queues.checked
    }

    /// The request that waits for its reply.
    pub(super) fn request(&self) -> Option<MethodId> {
        match self.phase {
            Phase::Closed => Some(MethodId::CONNECTION_CLOSE),
            _ => self.awaited.as_ref().map(|(_, request)| request.id()),
        }
    }

    /// Plans a method. Another channel may rely on its effect, so a request follows if it has no reply of its own.
    fn send(&mut self, on: ChannelId, method: impl Into<Method<'static>>) {
        let method = method.into();
        let no_wait = method.no_wait();
        self.plan.push_back((on, method));
        if no_wait {
            self.synchronise(on);
        }
    }

    /// Plans a request whose reply shows that the broker has handled all earlier frames of the channel.
    fn synchronise(&mut self, on: ChannelId) {
        if !self.has(Feature::Prefetch) {
            let declare = exchange::Declare {
                exchange: short!("amq.direct"),
                kind: short!("direct"),
                passive: true,
                ..Default::default()
            };
            return self.send(on, declare);
        }
        let channel: Option<&Channel> = self.channels.get(&on);
        let prefetch_count: u16 = channel
            .and_then(|channel| channel.limits.last().copied())
            .unwrap_or(0);
        self.send(
            on,
            basic::Qos {
                prefetch_count,
                ..Default::default()
            },
        );
    }

    fn new_name(&mut self) -> ShortStr<'static> {
        self.names += 1;
        name(format_args!("{}.{:x}.{}", self.prefix, self.id, self.names))
    }

    fn may_use(&self, extension: &str) -> bool {
        is_capable(&self.server, extension)
    }

    fn has(&self, feature: Feature) -> bool {
        let is_announced = || feature.capability().is_none_or(|name| self.may_use(name));
        self.features.contains(&feature) && (self.ignores_capabilities || is_announced())
    }

    /// Whether to use a feature this time, which is one in `count`.
    fn sometimes(&mut self, feature: Feature, count: usize) -> bool {
        self.has(feature) && self.choices.one_in(count)
    }

    pub(super) fn handle(
        &mut self,
        on: ChannelId,
        method: &Method<'_>,
        network: &mut Network,
        referee: &mut Referee,
    ) {
        if self.phase == Phase::Handshake(on.connection) {
            return self.handshake(on.connection, method, network.wire(on.connection), referee);
        }
        if self.outlives(on.connection) {
            return;
        }
        let request = self.awaited.take_if(|(asked, request)| {
            *asked == on && request.id().replies().contains(&method.id())
        });
        match (request, method) {
            (Some((_, request)), _) => {
                referee.reply(on.number);
                self.answered(on, request, method);
            }
            (None, Method::ChannelClose(close)) => {
                self.channels.remove(&on);
                referee.error(on.number, close.reply_code);
                network.wire(on.connection).method(on.number, CloseOk {});
                self.queues.closed(on);
                self.awaited.take_if(|(asked, _)| *asked == on);
            }
            // The broker has acked all that it got, and so also the publish to a missing exchange.
            (None, Method::BasicAck(_))
                if referee.progress
                    == Progress::Committed(Violation::MissingExchange, on.number)
                    && network.publishes(on).next().is_none() =>
            {
                referee.reply(on.number);
            }
            (None, Method::BasicCancel(cancel)) => self.cancelled_by_broker(on, cancel, referee),
            (None, Method::ChannelFlow(flow)) => {
                if let Some(channel) = self.channels.get_mut(&on) {
                    channel.is_paused = !flow.active;
                    network.wire(on.connection).method(
                        on.number,
                        FlowOk {
                            active: flow.active,
                            ..Default::default()
                        },
                    );
                }
            }
            (None, _) if is_reply(method.id()) && !network.wire(on.connection).is_closing => {
                referee.fail(format_args!(
                    "the broker sent {} without a request",
                    method.id()
                ));
            }
            (None, _) => {}
        }
        self.follow(network, referee);
    }

    fn answered(&mut self, on: ChannelId, request: Method<'static>, reply: &Method<'_>) {
        self.queues.answered(on);
        match (request, reply) {
            (Method::QueueDeclare(declare), Method::QueueDeclareOk(ok)) => {
                if declare.exclusive {
                    self.topology
                        .exclusive
                        .insert(ok.queue.clone().into_owned());
                }
                self.topology.queues.insert(ok.queue.clone().into_owned());
            }
            (Method::BasicConsume(consume), Method::BasicConsumeOk(ok)) => {
                if let Some(channel) = self.channels.get_mut(&on) {
                    channel.add_consumer(ok.consumer_tag.clone().into_owned(), &consume);
                }
            }
            (_, Method::BasicGetEmpty(_)) if matches!(self.phase, Phase::Reading(_)) => {
                self.unread.pop();
                self.phase = Phase::Reading(0);
            }
            (_, Method::ChannelCloseOk(_)) => self.queues.closed(on),
            _ => {}
        }
    }

    fn channel_ids(&self, wanted: impl Fn(&Channel) -> bool) -> Vec<ChannelId> {
        let channels = self.channels.iter().filter(|(_, channel)| wanted(channel));
        channels.map(|(on, _)| *on).collect()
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
