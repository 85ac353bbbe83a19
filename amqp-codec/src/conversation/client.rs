//! The client's side. It waits for the reply to each request, and acts only on what the broker has told it. Therefore
//! its frames are valid whatever the broker's timing is.

mod channel;
mod ending;
mod handshake;
mod mistake;
mod queues;
mod routes;
mod steps;
mod topology;
mod violations;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;

use self::channel::Channel;
use self::queues::Queues;
use self::routes::{Name, Topology};
use super::choices::{Choices, mix};
use super::referee::{Progress, Referee};
use super::violation::{Scope, Violation};
use super::wire::{Wire, is_capable, name};
use crate::channel::{CloseOk, FlowOk};
use crate::{
    Content, LongStr, Method, MethodId, ReplyCode, ShortStr, Table, basic, connection, short,
};

const STEPS: usize = 200;

pub(super) struct Client {
    pub(super) login: LongStr<'static>,
    pub(super) virtual_host: ShortStr<'static>,
    pub(super) prefix: String,
    /// Whether the broker is expected to keep its messages.
    pub(super) has_queues: bool,
    /// What deletes the queues and exchanges that would outlive the connection.
    pub(super) leftovers: Vec<Method<'static>>,
    /// The choices for all later steps, and those for the present one.
    script: Choices,
    choices: Choices,
    /// Makes names differ between conversations.
    id: u64,
    names: usize,
    published: usize,
    steps: usize,
    phase: Phase,
    server: Table<'static>,
    channel_max: u16,
    channels: BTreeMap<u16, Channel>,
    topology: Topology,
    queues: Queues,
    /// The queues that are still to be read at the end.
    unread: Vec<Name>,
    /// The methods to send before the next step. The other fields already show their effects.
    plan: VecDeque<(u16, Method<'static>)>,
    /// The request that waits for its reply.
    awaited: Option<(u16, Method<'static>)>,
}

/// ```text
/// Handshake --> Working --> Finishing --> Reading --> Searching --> Closing
///                 ^  |
///                 `--+-- Pausing, Violating
/// ```
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Handshake,
    Working,
    /// The client waits for all that the broker owes.
    Pausing,
    /// The violation follows as soon as its preconditions are met.
    Violating,
    /// The client waits as in a pause, and closes its channels.
    Finishing,
    /// The client empties its queues, and has sent this many gets to the present one.
    Reading(usize),
    /// The client waits for the messages that it has not found.
    Searching,
    Closing,
}

impl Client {
    pub(super) fn new(choices: &[u8]) -> Self {
        let mut script = Choices::new(choices);
        Self {
            login: "\0guest\0guest".into(),
            virtual_host: short!("/"),
            prefix: "fuzz".into(),
            has_queues: true,
            leftovers: Vec::new(),
            choices: script.step(),
            script,
            id: choices
                .iter()
                .fold(0, |id, byte| mix(id ^ u64::from(*byte))),
            names: 0,
            published: 0,
            steps: 0,
            phase: Phase::Handshake,
            server: Table::default(),
            channel_max: 1,
            channels: BTreeMap::new(),
            topology: Topology::default(),
            queues: Queues::default(),
            unread: Vec::new(),
            plan: VecDeque::new(),
            awaited: None,
        }
    }

    /// Goes on until the broker owes something.
    pub(super) fn speak(&mut self, wire: &mut Wire, referee: &mut Referee) {
        while referee.failure.is_none() && self.awaited.is_none() && !wire.is_closing {
            if let Some((number, method)) = self.plan.pop_front() {
                wire.method(number, method.clone());
                if !method.id().replies().is_empty() && !method.no_wait() {
                    self.awaited = Some((number, method));
                }
            } else if !referee.is_judging() || self.missing(&wire.observer).is_some() {
                return;
            } else {
                match self.phase {
                    Phase::Handshake => return,
                    Phase::Working | Phase::Violating => self.decide(wire, referee),
                    Phase::Pausing => self.phase = Phase::Working,
                    Phase::Finishing => self.finish(),
                    Phase::Reading(count) => self.read(count, referee),
                    Phase::Searching => self.clean_up(),
                    Phase::Closing => {
                        self.leftovers.clear();
                        wire.method(0, close());
                    }
                }
            }
            self.follow(wire, referee);
        }
        if referee.failure.is_some() {
            wire.method(0, close());
        }
    }

    fn decide(&mut self, wire: &mut Wire, referee: &mut Referee) {
        self.steps += 1;
        let is_done = self.script.are_used_up() || self.steps > STEPS;
        self.choices = self.script.step();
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
                self.has_queues &= violation.scope() == Scope::Channel;
                self.follow(wire, referee);
                self.queues.fail(number);
                self.leave(number);
                self.phase = Phase::Working;
            }
        } else if is_done {
            self.phase = Phase::Finishing;
        } else {
            self.step(wire);
        }
    }

    /// Moves the messages as the observer's events say.
    pub(super) fn follow(&mut self, wire: &mut Wire, referee: &mut Referee) {
        for event in mem::take(&mut wire.events) {
            if self.has_queues
                && let Err(mistake) = self.queues.judge(&event)
            {
                referee.fail(mistake);
            }
        }
    }

    pub(super) fn compare(&self, content: &Content<Method<'static>>, referee: &mut Referee) {
        if self.has_queues
            && let Some(id) = content.properties().message_id
            && let Err(mistake) = self.queues.compare(id.into_owned(), content.body())
        {
            referee.fail(mistake);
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
        let channel: Option<&Channel> = self.channels.get(&number);
        let prefetch_count: u16 = channel
            .and_then(|channel| channel.limits.last().copied())
            .unwrap_or(0);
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
        name(format_args!("{}.{:x}.{}", self.prefix, self.id, self.names))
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
        match (request, method) {
            (Some((_, request)), _) => {
                referee.reply(number);
                self.answered(number, request, method);
            }
            (None, Method::ChannelClose(close)) => {
                self.channels.remove(&number);
                referee.error(number, close.reply_code);
                wire.method(number, CloseOk {});
                self.queues.closed(number);
                self.awaited.take_if(|(on, _)| *on == number);
            }
            // The broker has acked all that it got, and so also the publish to a missing exchange.
            (None, Method::BasicAck(_))
                if referee.progress == Progress::Committed(Violation::MissingExchange, number)
                    && wire.observer.publishes(number).next().is_none() =>
            {
                referee.reply(number);
            }
            (None, Method::BasicCancel(cancel)) => {
                if let Some(channel) = self.channels.get_mut(&number) {
                    channel.consumers.remove(cancel.consumer_tag.as_bytes());
                }
            }
            (None, Method::ChannelFlow(flow)) => {
                if let Some(channel) = self.channels.get_mut(&number) {
                    channel.is_paused = !flow.active;
                    wire.method(
                        number,
                        FlowOk {
                            active: flow.active,
                            ..Default::default()
                        },
                    );
                }
            }
            (None, _) if is_reply(method.id()) && !wire.is_closing => {
                referee.fail(format_args!(
                    "the broker sent {} without a request",
                    method.id()
                ));
            }
            (None, _) => {}
        }
        self.follow(wire, referee);
    }

    fn answered(&mut self, number: u16, request: Method<'static>, reply: &Method<'_>) {
        match (request, reply) {
            (_, Method::QueueDeclareOk(ok)) => {
                self.topology.queues.insert(ok.queue.clone().into_owned());
            }
            (Method::BasicConsume(consume), Method::BasicConsumeOk(ok)) => {
                if let Some(channel) = self.channels.get_mut(&number) {
                    channel.add_consumer(ok.consumer_tag.clone().into_owned(), &consume);
                }
            }
            (_, Method::BasicGetEmpty(_)) if matches!(self.phase, Phase::Reading(_)) => {
                self.unread.pop();
                self.phase = Phase::Reading(0);
            }
            (_, Method::ChannelCloseOk(_)) => self.queues.closed(number),
            _ => {}
        }
    }

    fn numbers(&self, wanted: impl Fn(&Channel) -> bool) -> Vec<u16> {
        let channels = self.channels.iter().filter(|(_, channel)| wanted(channel));
        channels.map(|(number, _)| *number).collect()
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
