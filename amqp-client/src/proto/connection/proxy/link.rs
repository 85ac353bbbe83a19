//! What a connection remembers of a channel that works for a proxy's client.

use std::collections::VecDeque;

use amqp_codec::{Method, MethodId, ReplyCode, channel, server};

use super::{Client, Refusal};
use crate::error::{Closed, Initiator};
use crate::proto::delivery::DeliveryTag;
use crate::proto::ids::{ChannelId, RequestId};

pub(super) struct Link {
    /// The client's channel.
    pub(super) channel: server::ChannelId,
    pub(super) purpose: Purpose,
    /// `None` until channel.open is sent on the present connection.
    pub(super) upstream: Option<ChannelId>,
    /// The unanswered requests, and the answered ones that would set up a channel like this one.
    pub(super) requests: Vec<Request>,
    /// The deliveries of a [`Purpose::NoAck`] that the client's socket has not taken yet.
    pub(super) unwritten: VecDeque<Unwritten>,
    /// Whether the link has published without confirms since its last reply.
    pub(super) has_unconfirmed: bool,
    /// Whether it has had a consumer that cannot start again without a gap: one of a stream, or of
    /// direct replies, whose address ends with the channel.
    pub(super) would_miss_messages: bool,
    pub(super) has_ended: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose {
    /// All that the client's channel does, apart from the next.
    Main,
    /// Its consumers without acks. On the broker they have acks and a prefetch, which holds back
    /// what the client does not read. Those acks must not join the client's transaction.
    NoAck,
    OwnCall,
}

pub(super) struct Unwritten {
    pub(super) tag: DeliveryTag,
    pub(super) body_len: usize,
}

pub(super) struct Request {
    pub(super) method: Method<'static>,
    pub(super) consumer: Option<Consumer>,
    pub(super) state: State,
    /// Whether it was unanswered when the broker closed an earlier connection, perhaps for it.
    pub(super) is_suspect: bool,
}

/// The client's side of a basic.consume.
#[derive(Clone, Copy)]
pub(super) struct Consumer {
    pub(super) id: server::ConsumerId,
    pub(super) prefetch: u16,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum State {
    Unsent,
    Sent(RequestId),
    Answered(RequestId),
}

impl Request {
    pub(super) fn has_id(&self, id: RequestId) -> bool {
        matches!(self.state, State::Sent(own) | State::Answered(own) if own == id)
    }

    /// The id of the request, if the broker may have closed the connection because of it.
    pub(super) fn suspected_by(&self, closed: &Closed) -> Option<RequestId> {
        let is_error =
            closed.initiator == Initiator::Server && closed.code != ReplyCode::CONNECTION_FORCED;
        let is_named = (closed.method).is_none_or(|named| named == self.method.id());
        match self.state {
            State::Sent(id) if is_error && is_named => Some(id),
            State::Unsent | State::Sent(_) | State::Answered(_) => None,
        }
    }

    pub(super) fn starts_consumer(&self, tag: &[u8]) -> bool {
        matches!(&self.method, Method::BasicConsume(it) if it.consumer_tag.as_bytes() == tag)
    }
}

impl Link {
    pub(super) fn new(channel: server::ChannelId, purpose: Purpose) -> Self {
        let mut link = Link {
            channel,
            purpose,
            upstream: None,
            requests: Vec::new(),
            unwritten: VecDeque::new(),
            has_unconfirmed: false,
            would_miss_messages: false,
            has_ended: false,
        };
        link.ask(channel::Open::default().into(), None);
        link
    }

    pub(super) fn ask(&mut self, method: Method<'static>, consumer: Option<Consumer>) {
        if !self.is_closing() {
            self.requests.push(Request {
                method,
                consumer,
                state: State::Unsent,
                is_suspect: false,
            });
        }
    }

    pub(super) fn close(&mut self) {
        self.ask(
            channel::Close::new(ReplyCode::REPLY_SUCCESS, "").into(),
            None,
        );
    }

    pub(super) fn request(&self, id: RequestId) -> Option<&Request> {
        self.requests.iter().find(|request| request.has_id(id))
    }

    pub(super) fn methods(&self) -> impl Iterator<Item = &Method<'static>> {
        self.requests.iter().map(|request| &request.method)
    }

    pub(super) fn unanswered(&self) -> impl Iterator<Item = RequestId> {
        self.requests
            .iter()
            .filter_map(|request| match request.state {
                State::Sent(id) => Some(id),
                State::Unsent | State::Answered(_) => None,
            })
    }

    /// Whether all requests are answered, so that a publish overtakes none.
    pub(super) fn is_set_up(&self) -> bool {
        let last = self.requests.last();
        last.is_some_and(|request| matches!(request.state, State::Answered(_)))
    }

    pub(super) fn is_closing(&self) -> bool {
        let last = self.requests.last();
        last.is_some_and(|request| matches!(request.method, Method::ChannelClose(_)))
    }

    /// Takes the deliveries that cannot be among the last `bytes` of the client's output.
    pub(super) fn take_written(&mut self, bytes: usize) -> impl Iterator<Item = DeliveryTag> {
        let mut left = bytes;
        let newest_first = self.unwritten.iter().rev();
        let waiting = newest_first.take_while(|it| {
            // Counts a byte for the frames, so that empty bodies wait too.
            let after = left.saturating_sub(it.body_len.saturating_add(1));
            std::mem::replace(&mut left, after) > 0
        });
        let written = self.unwritten.len().saturating_sub(waiting.count());
        self.unwritten.drain(..written).map(|it| it.tag)
    }

    /// Records the reply to a request, and keeps the request only if it has a lasting effect.
    pub(super) fn answered(&mut self, id: RequestId) {
        let Some(index) = self.requests.iter().position(|request| request.has_id(id)) else {
            return;
        };
        let mut request = self.requests.remove(index);
        request.state = State::Answered(id);
        request.is_suspect = false;
        self.has_unconfirmed = false;

        match &request.method {
            Method::ChannelClose(_) => self.has_ended = true,
            Method::BasicCancel(cancel) => {
                let tag = cancel.consumer_tag.as_bytes();
                self.requests.retain(|other| !other.starts_consumer(tag));
            }
            Method::BasicConsume(_) => self.requests.insert(index, request),
            // Each consumer has its own prefetch.
            Method::BasicQos(qos) if !qos.global => {}
            Method::ChannelOpen(_)
            | Method::ConfirmSelect(_)
            | Method::TxSelect(_)
            | Method::BasicQos(_) => {
                let mut earlier = self.requests.iter_mut().take(index);
                match earlier.find(|other| other.method.id() == request.method.id()) {
                    Some(other) => *other = request,
                    None => self.requests.insert(index, request),
                }
            }
            _ => {}
        }
    }

    /// Refuses the client's channel. The broker's channel stays until the broker has closed it.
    pub(super) fn fail(&mut self, client: &mut Client, refusal: Refusal) {
        if self.purpose != Purpose::OwnCall {
            client.fail_with(self.channel, refusal.clone());
            // The channel may have ended with a connection.close that waits for its answer.
            if refusal.reply_code.is_hard() {
                client.fail_with(server::ChannelId::CONNECTION, refusal);
            }
        }
        self.has_ended |= self.upstream.is_none();
        self.requests
            .retain(|request| request.state != State::Unsent);
        self.close();
    }

    /// Whether the client need not know that the link's connection has ended.
    pub(super) fn can_be_restored(&self) -> bool {
        let is_transactional = (self.methods()).any(|method| method.id() == MethodId::TX_SELECT);
        !(self.has_unconfirmed || self.would_miss_messages || is_transactional)
    }

    pub(super) fn start_anew(&mut self, closed: Option<&Closed>) {
        self.upstream = None;
        self.unwritten.clear();
        for request in &mut self.requests {
            request.is_suspect |= closed.is_some_and(|it| request.suspected_by(it).is_some());
            request.state = State::Unsent;
        }
    }
}
