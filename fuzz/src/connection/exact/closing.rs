//! How channels and the connection end, and what becomes of all that is open.

use std::time::Duration;

use amqp_client::error::CloseCause;
use amqp_client::{BrokerKind, Publication};
use amqp_codec::{MethodId, ReplyCode, ShortStr, channel, short, tx};

use super::Model;
use super::channel::{Asked, Channel, Life};
use super::link::Link;
use super::seen::{Reason, Seen, SeenReply};
use super::steps::pick;
use crate::bit;

/// Longer than the wait for returns, and than the pause of a graceful close.
const WAIT: Duration = Duration::from_millis(500);

/// An error of the broker, and the publishes that it must be blamed on. No other may be.
struct Refusal {
    code: ReplyCode,
    text: &'static str,
    holds_for: fn(&Publication) -> bool,
}

const VAGUE: Refusal = Refusal {
    code: ReplyCode::PRECONDITION_FAILED,
    text: "PRECONDITION_FAILED",
    holds_for: |_| false,
};

const TELLING: [Refusal; 3] = [
    Refusal {
        code: ReplyCode::NOT_FOUND,
        text: "NOT_FOUND - no exchange 'y' in vhost '/'",
        holds_for: |publication| publication.exchange == "y",
    },
    Refusal {
        code: ReplyCode::PRECONDITION_FAILED,
        text: "PRECONDITION_FAILED - message size 13 is larger than configured max size 1",
        holds_for: |publication| publication.message.body().len() == 13,
    },
    Refusal {
        code: ReplyCode::PRECONDITION_FAILED,
        text: "PRECONDITION_FAILED - user_id property set to 'me' 2' but authenticated user was 'me'",
        holds_for: |publication| {
            let user = publication.message.properties().user_id;
            user.is_some_and(|user| user != "me")
        },
    },
];

impl Model {
    /// Ends a channel in one of several ways, and opens the next one with its number.
    pub(super) fn close_channel(&mut self, index: usize, which: u8) {
        let is_by_broker: bool = which % 8 < 4;
        match which % 8 {
            ..4 => self.close_by_broker(index, which),
            4..7 => self.close_at_once(index, which % 8 == 6),
            _ => self.close_when_settled(index),
        }
        let ended: &Channel = &self.channels[index];
        assert_eq!(ended.life, Life::Closed);
        if !is_by_broker {
            self.link.send(ended.id.number, &channel::CloseOk {});
        }
        let mut next = Channel::open(&mut self.link, ended.mode);
        assert_eq!(next.id.number, ended.id.number);
        let is_rabbitmq: bool = matches!(self.link.setup.broker, BrokerKind::RabbitMq { .. });
        next.has_late_deliveries = ended.has_late_deliveries || is_by_broker && is_rabbitmq;
        self.channels[index] = next;
    }

    fn close_by_broker(&mut self, index: usize, which: u8) {
        let (link, channel) = (&mut self.link, &mut self.channels[index]);
        let blames_publish = which % 4 >= 1;
        let method: MethodId = if blames_publish {
            MethodId::BASIC_PUBLISH
        } else {
            MethodId::BASIC_ACK
        };
        let refusal = match which % 4 {
            ..2 => &VAGUE,
            _ => &TELLING[usize::from(which / 8) % TELLING.len()],
        };
        let close = channel::Close {
            reply_code: refusal.code,
            reply_text: ShortStr::cut(refusal.text),
            class_id: method.class,
            method_id: method.method,
        };
        link.send(channel.id.number, &close);
        let is_alone: bool = channel.confirms.in_flight() == 1;
        channel.end(link, |_, publication| {
            match blames_publish && (is_alone || (refusal.holds_for)(publication)) {
                true => Reason::Refused,
                false => Reason::ChannelClosed,
            }
        });
        channel.life = Life::ClosedByBroker;
        self.write();
    }

    /// The user closes the channel. To abandon a commit or a rollback does the same.
    fn close_at_once(&mut self, index: usize, abandons: bool) {
        let (link, channel) = (&mut self.link, &mut self.channels[index]);
        let awaited: Option<Asked> = channel.awaited();
        let is_ending: bool = matches!(awaited, Some(Asked::Commit | Asked::Rollback));
        if abandons
            && is_ending
            && let Some(request) = channel.requests[0].id
        {
            link.view(channel.id).abandon(request);
            channel.requests[0].is_abandoned = true;
        } else {
            link.view(channel.id)
                .close(None, ReplyCode::REPLY_SUCCESS, short!("bye"));
        }
        channel.end(link, |_, _| Reason::ChannelClosed);
        channel.life = Life::Closing;
        self.write();
        // The close waits for the result of a commit.
        if awaited == Some(Asked::Commit) {
            assert_eq!(self.channels[index].life, Life::Closing);
            self.link
                .send(self.channels[index].id.number, &tx::CommitOk {});
            self.write();
        }
    }

    /// Each publish and each request still gets its answer, and only then does the channel end.
    fn close_when_settled(&mut self, index: usize) {
        let channel: &mut Channel = &mut self.channels[index];
        self.link.view(channel.id).close_when_settled(None);
        channel.life = Life::Closing;
        while self.channels[index].is_waiting() {
            self.link.compare();
            self.write();
            let (link, channel) = (&mut self.link, &mut self.channels[index]);
            assert_eq!(channel.life, Life::Closing, "closed too early");
            if channel.owed().is_some() {
                channel.answer(link, 0);
            } else if channel.owes_confirm() {
                channel.confirm(link, 0, 0);
            } else {
                assert!(channel.requests.is_empty(), "the request was not sent");
                self.pass(WAIT);
            }
        }
        // With RabbitMQ, the close also waits for the client's own cancels.
        self.write();
        while self.channels[index].life == Life::Closing && self.channels[index].owed().is_some() {
            self.channels[index].answer(&mut self.link, 0);
            self.write();
        }
        self.pass(WAIT);
        self.channels[index].end(&mut self.link, |_, _| Reason::ChannelClosed);
        self.write();
    }

    /// The stream ends. The transport may have accepted only a part of what the client has written.
    pub(super) fn end_connection(&mut self) {
        let ending: u8 = self.link.setup.ending;
        if bit(ending, 4) {
            self.write();
        }
        let starts = self.channels[0]
            .publishes
            .read
            .iter()
            .map(|read| read.start);
        let written: u64 = match pick(starts, ending) {
            Some(start) if bit(ending, 5) => start + u64::from(bit(ending, 6)),
            Some(_) | None => self.link.bytes_written,
        };
        self.link
            .conn
            .handle_transport_end(written, CloseCause::EndOfStream);
        for channel in &mut self.channels {
            let read = channel.publishes.read.iter();
            let last_written: usize = read.take_while(|read| read.start < written).count();
            channel.end(&mut self.link, |seq, _| Reason::ConnectionClosed {
                written: seq <= last_written as u64,
            });
        }
        self.link.expect(Seen::Closed);
        self.link.compare();
        self.link.take_all_outcomes();
    }
}

impl Channel {
    /// Whether the user waits for an outcome or a reply.
    fn is_waiting(&self) -> bool {
        self.confirms.has_open() || self.requests.iter().any(|request| request.id.is_some())
    }

    /// Expects the events of the channel's end.
    fn end(&mut self, link: &mut Link, reason: impl Fn(u64, &Publication) -> Reason) {
        self.confirms.end_all(link, reason);
        let awaited = self.requests.iter().filter(|request| !request.is_abandoned);
        for request in awaited.filter_map(|request| request.id) {
            link.expect(Seen::Reply(request, SeenReply::Failed));
        }
        for returned in self.publishes.end_transaction() {
            link.expect(Seen::Returned(self.id, returned));
        }
        link.expect(Seen::ChannelClosed(self.id, self.confirms.counts));
    }
}
