//! Checks the client's bytes: frames in an order that every server accepts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use amqp_client::Publication;
use amqp_client::proto;
use amqp_codec::frame::FRAME_MIN_SIZE;
use amqp_codec::{
    Assembler, Direction, Frame, Limits, Method, MethodId, ProtocolHeader, RawFrame, basic,
};
use bytes::Bytes;

/// The client's bytes as a server reads them.
#[derive(Default)]
pub(super) struct ClientStream {
    /// An incomplete frame.
    rest: Vec<u8>,
    header_seen: bool,
    /// connection.close, and connection.close-ok.
    closing: bool,
    closed: bool,
    channels: BTreeMap<u16, WireChannel>,
    /// What the server has not heard yet.
    pub(super) unheard: VecDeque<Unheard>,
    /// Complete messages.
    pub(super) received: Vec<Received>,
}

/// The protocol header or a frame.
#[derive(Debug)]
pub(super) struct Unheard {
    pub(super) bytes: Vec<u8>,
    /// The server must answer it, or it belongs to the connection.
    pub(super) is_request: bool,
    channel: u16,
    method: Option<MethodId>,
}

/// A message that came whole.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) channel: u16,
    /// How often the channel's number had been opened.
    pub(super) opening: usize,
    pub(super) publish: basic::Publish<'static>,
    pub(super) properties: basic::Properties<'static>,
    pub(super) body: Bytes,
}

impl Received {
    pub(super) fn assert_is(&self, publication: &Publication) {
        assert_eq!(self.publish.exchange, publication.exchange);
        assert_eq!(self.publish.routing_key, publication.routing_key);
        assert_eq!(self.publish.mandatory, publication.message.is_mandatory());
        assert_eq!(self.body, publication.message.body());
    }
}

#[derive(Default)]
struct WireChannel {
    state: State,
    openings: usize,
    content: Assembler<basic::Publish<'static>>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Closed,
    Open,
    /// The client has closed it.
    Closing,
}

impl ClientStream {
    pub(super) fn take(&mut self, bytes: &[u8], frame_max: Option<u32>) {
        let mut input = std::mem::take(&mut self.rest);
        input.extend_from_slice(bytes);
        let mut rest = &input[..];
        if !self.header_seen {
            let Some(header) = ProtocolHeader::parse(rest) else {
                assert!(ProtocolHeader::is_prefix(rest));
                self.rest = input;
                return;
            };
            assert_eq!(header, ProtocolHeader::AMQP_0_9_1);
            self.header_seen = true;
            self.unheard.push_back(Unheard {
                bytes: rest[..8].to_vec(),
                is_request: true,
                channel: 0,
                method: None,
            });
            rest = &rest[8..];
        }
        // All frames fit the negotiated size, headers and methods included.
        let limits = Limits::default()
            .frame_max(frame_max.unwrap_or(FRAME_MIN_SIZE))
            .method_frame_max(0);
        while let Some((raw, len)) =
            RawFrame::parse(rest, &limits).expect("the client sends frames")
        {
            let frame = raw.decode(&limits).expect("that are valid");
            self.take_frame(&frame, raw.payload, &limits);
            let is_request = matches!(&frame, Frame::Method { channel, method }
                if *channel == 0 || !(method.id().replies().is_empty() || method.no_wait()));
            self.unheard.push_back(Unheard {
                bytes: rest[..len].to_vec(),
                is_request,
                channel: raw.channel,
                method: raw.method_id(),
            });
            rest = &rest[len..];
        }
        self.rest = rest.to_vec();
    }

    /// RabbitMQ may answer requests on one channel in another order. Therefore only one request waits for its answer,
    /// besides a close. basic.qos is answered at once, and is sent together with the consume that it is for.
    pub(super) fn check_turns(&self) {
        let mut waiting = BTreeSet::new();
        for frame in self.unheard.iter().filter(|frame| frame.channel != 0) {
            match frame.method {
                // The server has closed the channel, and answers none of its requests.
                Some(MethodId::CHANNEL_CLOSE_OK) => drop(waiting.remove(&frame.channel)),
                None | Some(MethodId::CHANNEL_CLOSE | MethodId::BASIC_QOS) => {}
                Some(id) => assert!(
                    !frame.is_request || waiting.insert(frame.channel),
                    "{id} out of turn"
                ),
            }
        }
    }

    fn take_frame(&mut self, frame: &Frame<'_>, payload: &[u8], limits: &Limits) {
        assert!(!self.closed, "{frame:?} after connection.close-ok");
        match frame {
            Frame::Heartbeat => {}
            Frame::Method { channel: 0, method } => self.take_method(method),
            frame => {
                assert!(!self.closing, "{frame:?} after connection.close");
                let number = frame.channel();
                let channel = self.channels.entry(number).or_default();
                if let Some(message) = channel.take(number, frame, payload, limits) {
                    self.received.push(message);
                }
            }
        }
    }

    fn take_method(&mut self, method: &Method<'_>) {
        match method {
            Method::ConnectionCloseOk(_) => self.closed = true,
            Method::ConnectionClose(_) => {
                assert!(!self.closing, "a second close");
                self.closing = true;
            }
            method => assert!(!self.closing, "{method:?} after connection.close"),
        }
        assert!(!method.id().carries_content());
    }
}

impl WireChannel {
    /// The rules for a channel: it is opened before it is used, closed once, and contents are complete.
    fn take(
        &mut self,
        number: u16,
        frame: &Frame<'_>,
        payload: &[u8],
        limits: &Limits,
    ) -> Option<Received> {
        let Frame::Method { method, .. } = frame else {
            assert_eq!(self.state, State::Open, "{frame:?}");
            return self.take_content(number, frame, payload, limits);
        };
        // RabbitMQ ends the connection even for a close-ok within a content.
        let whole = self.content.expect_method();
        assert_eq!(whole, Ok(()), "{method:?} within a content");
        self.state = match (self.state, method) {
            (State::Closed | State::Closing, Method::ChannelOpen(_)) => {
                self.openings += 1;
                State::Open
            }
            (State::Open, Method::ChannelClose(_)) => State::Closing,
            (State::Open | State::Closing, Method::ChannelCloseOk(_)) => State::Closed,
            (State::Open, method) => {
                let id = method.id();
                assert_ne!(id.direction(), Some(Direction::ToClient), "{id}");
                assert_ne!(id.class, 10, "{id} on a channel");
                assert_ne!(id, MethodId::CHANNEL_OPEN, "a second one");
                State::Open
            }
            (state, method) => panic!("{method:?} on a channel that is {state:?}"),
        };
        if let Method::BasicPublish(publish) = method {
            let publish = publish.clone().into_owned();
            self.content
                .start(publish, &[])
                .expect("contents are whole");
        }
        None
    }

    fn take_content(
        &mut self,
        number: u16,
        frame: &Frame<'_>,
        payload: &[u8],
        limits: &Limits,
    ) -> Option<Received> {
        let content = match frame {
            Frame::Header { header, .. } => self.content.header(header, payload, limits),
            Frame::Body { payload, .. } => {
                assert!(!payload.is_empty());
                self.content.body(payload, None)
            }
            Frame::Method { .. } | Frame::Heartbeat => return None,
        };
        let (publish, properties, body) = content.expect("in order")?.into_parts();
        Some(Received {
            channel: number,
            opening: self.openings,
            publish,
            properties,
            body,
        })
    }
}

/// Takes a batch apart, in the pieces that it has.
pub(super) fn drain(batch: &mut proto::Batch, taken: &mut Vec<u8>) {
    use bytes::Buf as _;
    while batch.has_remaining() {
        let chunk = batch.chunk();
        assert!(!chunk.is_empty(), "bytes remain");
        taken.extend_from_slice(chunk);
        let len = chunk.len();
        batch.advance(len);
    }
}
