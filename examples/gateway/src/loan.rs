//! Follows the frames of one client, to tell whether it leaves anything behind on its connection.

use std::collections::BTreeMap;

use amqp_codec::frame::{HEADER, HEARTBEAT};
use amqp_codec::{Frame, Limits, Method, MethodId, RawFrame, ReplyCode, channel, connection};

use crate::inbox::{Inbox, Next};

pub(crate) struct Loan {
    state: State,
    channels: BTreeMap<u16, Channel>,
}

/// ```text
///   Clean --- connection.close --> Closing --- the last channel.close-ok --> (lent again)
///     |                               |
///     | any doubt                     | any doubt
///     v                               v
///   Last <--- an unreadable frame --- CloseReleased
/// ```
enum State {
    /// All that the client has done ends with its channels.
    Clean,
    /// The gateway holds the client's connection.close, and has closed each channel instead.
    Closing(connection::Close<'static>),
    /// The broker gets that close after all. The client still must not get the channels' close-oks.
    CloseReleased,
    /// The connection ends with this client, so the bytes pass unread.
    Last,
}

#[derive(Clone, Copy, PartialEq)]
enum Channel {
    Open,
    AwaitsHeader,
    /// With the number of bytes that are missing.
    AwaitsBody(u64),
    ClosedByClient,
    ClosedByGateway,
}

impl Loan {
    pub(crate) fn new() -> Self {
        Loan {
            state: State::Clean,
            channels: BTreeMap::new(),
        }
    }

    /// Whether the client has asked for something that the broker has to answer.
    pub(crate) fn is_in_use(&self) -> bool {
        !self.channels.is_empty() || matches!(self.state, State::Last)
    }

    /// Whether the client has closed, and the broker has handled all that came before. The close-ok
    /// of a channel proves that for its publishes and acks.
    pub(crate) fn is_returned(&self) -> bool {
        matches!(self.state, State::Closing(_)) && self.channels.is_empty()
    }

    /// Lets the connection end with this client.
    pub(crate) fn give_up(&mut self, from_client: &mut Inbox) {
        match std::mem::replace(&mut self.state, State::CloseReleased) {
            State::Closing(close) => from_client.insert(0, close),
            State::CloseReleased => {}
            State::Clean | State::Last => self.state = State::Last,
        }
        from_client.pass_all();
    }

    pub(crate) fn follow_client(&mut self, inbox: &mut Inbox) {
        loop {
            let next = inbox.next();
            let len = next.len();
            let is_harmless = match (&self.state, next) {
                (State::CloseReleased | State::Last, _) | (_, Next::Unreadable) => false,
                (_, Next::Incomplete) => return,
                (_, Next::Frame(frame)) if frame.kind == HEARTBEAT => frame.channel == 0,
                (State::Closing(_), _) => false,
                (State::Clean, Next::Body { channel, size }) => self.body(channel, size).is_some(),
                (State::Clean, Next::Frame(frame)) if frame.channel != 0 => {
                    self.channel_frame(frame).is_some()
                }
                (State::Clean, Next::Frame(frame)) => match self.clean_close(frame) {
                    Some(close) => {
                        inbox.remove(len);
                        self.close_channels(close, inbox);
                        continue;
                    }
                    None => false,
                },
            };
            if !is_harmless {
                return self.give_up(inbox);
            }
            inbox.pass(len);
        }
    }

    /// Returns `None` for a frame that may leave something behind, or that breaks the protocol.
    fn channel_frame(&mut self, frame: RawFrame<'_>) -> Option<()> {
        let next = match (self.channels.get(&frame.channel), frame.method_id()) {
            (None, Some(MethodId::CHANNEL_OPEN)) => Channel::Open,
            (Some(Channel::Open), Some(MethodId::CHANNEL_CLOSE)) => Channel::ClosedByClient,
            (Some(Channel::Open), Some(MethodId::CHANNEL_CLOSE_OK)) => return None,
            (Some(Channel::Open), Some(MethodId::QUEUE_DECLARE)) => match method(frame)? {
                // An exclusive queue belongs to the connection.
                Method::QueueDeclare(declare) if !declare.exclusive => Channel::Open,
                _ => return None,
            },
            (Some(Channel::Open), Some(id)) if id.carries_content() => Channel::AwaitsHeader,
            (Some(Channel::Open), Some(_)) => return Some(()),
            (Some(Channel::AwaitsHeader), None) if frame.kind == HEADER => {
                match frame.decode(&Limits::default()) {
                    Ok(Frame::Header { header, .. }) => awaits_body(header.body_size),
                    _ => return None,
                }
            }
            _ => return None,
        };
        self.channels.insert(frame.channel, next);
        Some(())
    }

    /// Returns `None` for a body frame that belongs to no message.
    fn body(&mut self, number: u16, size: u32) -> Option<()> {
        let channel = self.channels.get_mut(&number)?;
        let Channel::AwaitsBody(missing) = *channel else {
            return None;
        };
        *channel = awaits_body(missing.checked_sub(size.into())?);
        Some(())
    }

    /// The frame's connection.close, unless a message is incomplete.
    fn clean_close(&self, frame: RawFrame<'_>) -> Option<connection::Close<'static>> {
        let Method::ConnectionClose(close) = method(frame)? else {
            return None;
        };
        let mut channels = self.channels.values();
        let is_clean =
            channels.all(|channel| matches!(channel, Channel::Open | Channel::ClosedByClient));
        is_clean.then(|| close.into_owned())
    }

    fn close_channels(&mut self, close: connection::Close<'static>, from_client: &mut Inbox) {
        self.state = State::Closing(close);
        for (number, state) in &mut self.channels {
            if *state == Channel::Open {
                *state = Channel::ClosedByGateway;
                from_client.insert(*number, channel::Close::new(ReplyCode::REPLY_SUCCESS, ""));
            }
        }
    }

    pub(crate) fn follow_broker(&mut self, inbox: &mut Inbox, from_client: &mut Inbox) {
        while !matches!(self.state, State::Last) {
            let next = inbox.next();
            let len = next.len();
            match next {
                Next::Incomplete => return,
                Next::Unreadable => {
                    self.give_up(from_client);
                    self.state = State::Last;
                }
                Next::Body { .. } => {}
                Next::Frame(frame) => match (frame.channel, frame.method_id()) {
                    // An error, or an alarm.
                    (0, Some(_)) | (_, Some(MethodId::CHANNEL_CLOSE)) => self.give_up(from_client),
                    (number, Some(MethodId::CHANNEL_CLOSE_OK)) => {
                        let closed = self.channels.remove(&number);
                        if closed == Some(Channel::ClosedByGateway) {
                            inbox.remove(len);
                            continue;
                        }
                    }
                    _ => {}
                },
            }
            inbox.pass(len);
        }
        inbox.pass_all();
    }
}

fn method(frame: RawFrame<'_>) -> Option<Method<'_>> {
    match frame.decode(&Limits::default()) {
        Ok(Frame::Method { method, .. }) => Some(method),
        _ => None,
    }
}

fn awaits_body(missing: u64) -> Channel {
    match missing {
        0 => Channel::Open,
        _ => Channel::AwaitsBody(missing),
    }
}
