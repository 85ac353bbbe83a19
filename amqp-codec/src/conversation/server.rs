//! The server's side. It has no queues: it agrees to each request, and makes up the messages.

mod channel;

use alloc::collections::BTreeMap;
use core::mem;

use self::channel::Channel;
use super::choices::Choices;
use super::referee::{Progress, Referee};
use super::wire::{FRAME_MAX, NO_QUEUES, Wire, is_capable};
use crate::channel::{Close, CloseOk, OpenOk};
use crate::content::Received;
use crate::frame::FRAME_MIN_SIZE;
use crate::{Frame, LongStr, Method, ReplyCode, ShortStr, Table, connection, short, table};

pub(super) struct Server {
    pub(super) login: Option<LongStr<'static>>,
    pub(super) virtual_host: Option<ShortStr<'static>>,
    choices: Choices,
    client: Table<'static>,
    /// The open channels, without those that the server is closing.
    channels: BTreeMap<u16, Channel>,
    is_blocked: bool,
}

impl Server {
    pub(super) fn new(choices: &[u8]) -> Self {
        Self {
            login: None,
            virtual_host: None,
            choices: Choices::new(choices),
            client: Table::default(),
            channels: BTreeMap::new(),
            is_blocked: false,
        }
    }

    pub(super) fn start(&mut self, wire: &mut Wire) {
        let capabilities = table! {
            "basic.nack" => true,
            "connection.blocked" => true,
            "consumer_cancel_notify" => true,
            "exchange_exchange_bindings" => true,
            "publisher_confirms" => true,
            NO_QUEUES => true,
        };
        let server_properties = table! { "capabilities" => capabilities };
        wire.method(
            0,
            connection::Start {
                server_properties,
                ..Default::default()
            },
        );
    }

    /// Sends all that the client may be waiting for.
    pub(super) fn flush(&mut self, wire: &mut Wire) {
        for channel in self.channels.values_mut() {
            channel.confirm(wire, &mut self.choices);
        }
        if mem::take(&mut self.is_blocked) {
            wire.method(0, connection::Unblocked {});
        }
    }

    pub(super) fn handle(
        &mut self,
        number: u16,
        received: Received<'_>,
        wire: &mut Wire,
        referee: &mut Referee,
    ) {
        match received {
            Received::Method(method) if number == 0 => {
                return self.handle_connection(&method, wire, referee);
            }
            Received::Method(Method::ChannelOpen(_)) => {
                self.channels.insert(number, Channel::new(number));
                wire.method(number, OpenOk::default());
            }
            Received::Method(Method::ChannelClose(close)) => {
                referee.client_closes(number, close.reply_code);
                self.channels.remove(&number);
                wire.method(number, CloseOk {});
            }
            Received::Method(Method::ChannelCloseOk(_)) => {
                self.channels.remove(&number);
            }
            Received::Method(Method::ChannelFlowOk(_)) => referee.reply(number),
            received => {
                // A client that waits for a reply is unlikely to close before it sees the violation.
                self.violate(wire, referee);
                match self.channels.get_mut(&number) {
                    // Without a reply, a client that ignores the violation cannot get to an ordinary close.
                    _ if matches!(referee.progress, Progress::Committed(_, on) if on == number) => {
                    }
                    Some(channel) => channel.handle(received, wire, &mut self.choices),
                    None => {}
                }
            }
        }
        self.violate(wire, referee);
        for _ in 0..self.choices.below(4) {
            self.act(wire, referee.progress);
        }
    }

    fn handle_connection(&mut self, method: &Method<'_>, wire: &mut Wire, referee: &mut Referee) {
        match method {
            Method::ConnectionStartOk(ok) => {
                if self.login.as_ref().is_some_and(|it| *it != ok.response) {
                    referee.fail("the client sent another login");
                }
                self.client = ok.client_properties.clone().into_owned();
                let tune = connection::Tune {
                    channel_max: self.choices.of([2047, 100]),
                    // The protocol allows 4096, but some clients refuse less than 8192, as RabbitMQ does.
                    frame_max: self.choices.of([FRAME_MAX, 8192, 10_000]),
                    heartbeat: self.choices.of([0, 60]),
                };
                wire.method(0, tune);
            }
            Method::ConnectionTuneOk(ok) => {
                wire.frame_max = match ok.frame_max {
                    0 => u32::MAX,
                    chosen => chosen.max(FRAME_MIN_SIZE),
                };
            }
            Method::ConnectionOpen(open) => {
                if self
                    .virtual_host
                    .as_ref()
                    .is_some_and(|it| *it != open.virtual_host)
                {
                    referee.fail("the client opened another virtual host");
                }
                wire.method(0, connection::OpenOk::default());
            }
            Method::ConnectionUpdateSecret(_) => wire.method(0, connection::UpdateSecretOk {}),
            other => referee.fail(format_args!("the client sent {} on channel 0", other.id())),
        }
    }

    /// Does something that the client has not asked for.
    fn act(&mut self, wire: &mut Wire, progress: Progress) {
        let choices = &mut self.choices;
        let is_valid = matches!(progress, Progress::Valid | Progress::Answered(_));
        let Some(channel) = choices.pick(self.channels.values_mut()) else {
            return;
        };
        match choices.byte() {
            _ if matches!(progress, Progress::Committed(..)) => {}
            0..200 => channel.deliver(wire, choices),
            200..230 => channel.confirm(wire, choices),
            230..240 => wire.frame(&Frame::Heartbeat),
            240..246 if is_capable(&self.client, "consumer_cancel_notify") => channel.cancel(wire),
            246..252 if is_capable(&self.client, "connection.blocked") && !self.is_blocked => {
                self.is_blocked = true;
                wire.method(
                    0,
                    connection::Blocked {
                        reason: short!("low on memory"),
                    },
                );
            }
            252..255 if is_valid => {
                let (number, reply_code) = (channel.number, ReplyCode::PRECONDITION_FAILED);
                self.channels.remove(&number);
                wire.method(number, Close::new(reply_code, ""));
            }
            255 if is_valid && choices.one_in(3) => {
                let reply_code = ReplyCode::CONNECTION_FORCED;
                wire.method(0, connection::Close::new(reply_code, ""));
            }
            _ => {}
        }
    }

    fn violate(&mut self, wire: &mut Wire, referee: &mut Referee) {
        if let Progress::Planned(violation) = referee.progress
            && (self.choices.are_used_up() || self.choices.one_in(16))
            && let Some(channel) = self
                .channels
                .values_mut()
                .find(|it| it.allows(violation, wire))
        {
            wire.note("violation", format_args!("{violation:?}"));
            referee.progress = Progress::Committed(violation, channel.number);
            channel.commit(violation, wire, &mut self.choices);
        }
    }
}
