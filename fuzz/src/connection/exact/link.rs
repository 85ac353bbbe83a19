//! The client under test: its bytes, its time and its events.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::rc::Rc;
use std::time::{Duration, Instant};

use amqp_client::proto::{
    Authenticator, Batch, ChannelId, ChannelView, Connection, Delivery, DeliveryTag, Event, Input,
    PublishId, PublishState, Reply,
};
use amqp_client::{ConnectOptions, FollowedBy, Limits};
use amqp_codec::basic::Properties;
use amqp_codec::{Frame, Method, MethodFields, RawFrame, connection};

use super::seen::{Seen, SeenOutcome};
use super::steps::{Setup, pick};
use crate::connection::TURNS;
use crate::connection::accounts::Kept;
use crate::connection::server::{message, method};
use crate::connection::wire::{self, ClientStream, Received};

/// The largest body that the client accepts.
pub(super) const BODY_MAX: usize = 2000;
/// The routing key of the deliveries that need no ack.
pub(super) const NO_ACK: &str = "no-ack";

/// A method that the client has written on a channel.
pub(super) struct Written {
    pub(super) channel: u16,
    /// The offset of its first byte in the client's stream.
    pub(super) start: u64,
    pub(super) method: Method<'static>,
    pub(super) message: Option<Received>,
}

/// What the user has got for a delivery. Of one that is too large, that is only the tag.
pub(super) struct Handle {
    pub(super) tag: DeliveryTag,
    pub(super) delivery: Option<Rc<Delivery>>,
    pub(super) needs_ack: bool,
}

pub(super) struct Link {
    pub(super) setup: Setup,
    pub(super) conn: Connection<Kept>,
    pub(super) now: Instant,
    pub(super) bytes_written: u64,
    /// The user keeps all handles, by the channel's incarnation, the tag, and `needs_ack`.
    pub(super) handles: BTreeMap<(u64, u64, bool), Handle>,
    input: Input,
    authenticator: Authenticator,
    stream: ClientStream,
    expected: Vec<Seen>,
    /// The outcomes without an event that the user has not taken yet.
    untaken: Vec<(PublishId, SeenOutcome)>,
    is_shown: bool,
}

impl Link {
    pub(super) fn connect(setup: Setup) -> Self {
        let limits: Limits = Limits::default()
            .message_bytes(BODY_MAX as u64)
            .outgoing_bytes(1 << 30);
        let mut options: ConnectOptions = ConnectOptions::new()
            .broker(setup.broker)
            .limits(limits)
            .heartbeat(0)
            .rpc_deadline(Duration::from_secs(3600));
        if !setup.joins_acks {
            options = options.without_joined_acks();
        }
        let now = Instant::now();
        let mut link = Link {
            setup,
            authenticator: Authenticator::new(&options),
            conn: Connection::new(1, options, now),
            now,
            bytes_written: 0,
            handles: BTreeMap::new(),
            input: Input::new(&limits),
            stream: ClientStream::default(),
            expected: Vec::new(),
            untaken: Vec::new(),
            is_shown: std::env::var_os("FUZZ_SHOW").is_some(),
        };
        link.show(&setup);
        link.shake_hands();
        link
    }

    fn shake_hands(&mut self) {
        // With only two numbers, a new channel gets that of the one that has ended.
        let tune = connection::Tune {
            channel_max: 2,
            frame_max: 4096,
            heartbeat: 0,
        };
        self.write();
        self.send(0, &connection::Start::default());
        self.write();
        self.send(0, &tune);
        self.write();
        self.send(0, &connection::OpenOk::default());
        self.expect(Seen::Opened);
        self.compare();
    }

    pub(super) fn show(&self, what: &impl Debug) {
        if self.is_shown {
            eprintln!("{what:?}");
        }
    }

    pub(super) fn view(&mut self, id: ChannelId) -> ChannelView<'_, Kept> {
        self.conn.channel(id).expect("the channel is open")
    }

    // ----- bytes and time -----

    /// The broker sends a method.
    pub(super) fn send(&mut self, channel: u16, fields: &(impl MethodFields + Debug)) {
        self.show(&format_args!("  broker {channel}: {fields:?}"));
        self.arrive(&method(channel, fields));
    }

    /// The broker sends a message.
    pub(super) fn send_message(
        &mut self,
        channel: u16,
        fields: &(impl MethodFields + Debug),
        properties: &Properties<'_>,
        body: &[u8],
    ) {
        self.show(&format_args!("  broker {channel}: {fields:?}"));
        let bytes: Vec<u8> = message(channel, fields, properties, body);
        let (first, last) = bytes.split_at(bytes.len() - usize::from(self.setup.splits_reads));
        self.arrive(first);
        self.arrive(last);
    }

    fn arrive(&mut self, bytes: &[u8]) {
        self.input.buffer().extend_from_slice(bytes);
        self.conn
            .handle_input(self.now, &mut self.input, &mut self.authenticator);
    }

    /// The transport accepts all bytes. Returns the methods on the channels.
    pub(super) fn write(&mut self) -> Vec<Written> {
        let (mut batch, mut bytes) = (Batch::new(), Vec::new());
        while self.conn.poll_transmit(self.now, &mut batch) {
            assert!(!batch.is_empty());
            wire::drain(&mut batch, &mut bytes);
        }
        self.stream.take(&bytes, None);
        let mut written: Vec<Written> = Vec::new();
        while let Some(frame) = self.stream.unheard.pop_front() {
            written.extend(self.decode(&frame.bytes));
            self.bytes_written += frame.bytes.len() as u64;
        }
        written
    }

    fn decode(&mut self, frame: &[u8]) -> Option<Written> {
        let limits = amqp_codec::Limits::UNLIMITED;
        let (raw, _) = RawFrame::parse(frame, &limits).ok()??;
        let Ok(Frame::Method {
            channel: channel @ 1..,
            method,
        }) = raw.decode(&limits)
        else {
            return None;
        };
        self.show(&format_args!("  client {channel}: {method:?}"));
        let received: &mut Vec<Received> = &mut self.stream.received;
        let message: Option<Received> = method.id().carries_content().then(|| {
            let index: Option<usize> = received
                .iter()
                .position(|message| message.channel == channel);
            received.remove(index.expect("the message is complete"))
        });
        Some(Written {
            channel,
            start: self.bytes_written,
            method: method.into_owned(),
            message,
        })
    }

    pub(super) fn pass(&mut self, time: Duration) {
        let end: Instant = self.now + time;
        for _ in 0..TURNS {
            let Some(at) = self.conn.poll_timeout().filter(|at| *at <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(at);
            self.conn.handle_timeout(self.now);
        }
        panic!("nothing comes of a deadline");
    }

    // ----- events -----

    pub(super) fn expect(&mut self, event: Seen) {
        self.expected.push(event);
    }

    /// Checks that the client has the expected events and no others, in any order.
    pub(super) fn compare(&mut self) {
        while let Some(event) = self.conn.poll_event() {
            let seen: Seen = self.see(event);
            self.show(&format_args!("  event: {seen:?}"));
            let Some(index) = self.expected.iter().position(|expected| *expected == seen) else {
                panic!("{seen:?} is not among {:?}", self.expected);
            };
            self.expected.remove(index);
        }
        assert!(self.expected.is_empty(), "missing: {:?}", self.expected);
    }

    fn see(&mut self, event: Event<Kept>) -> Seen {
        match event {
            Event::Opened => Seen::Opened,
            Event::Settled(id, kept, outcome) => {
                assert_eq!(kept.index as u64, id.seq.0, "the data of another publish");
                Seen::Settled(id, outcome.into())
            }
            Event::Returned(id, returned) => Seen::Returned(id, (*returned).into()),
            Event::Delivered(consumer, delivery) => {
                let tag: DeliveryTag = delivery.tag();
                self.keep(tag, Some(delivery));
                Seen::Delivered(consumer, tag.into())
            }
            Event::MessageTooLarge(consumer, tag, _) => {
                self.keep(tag, None);
                Seen::TooLarge(consumer, tag.into())
            }
            Event::Recovering(id, tags) => Seen::Recovering(id, tags),
            Event::ConsumerCancelled(id, consumer, _) => Seen::Cancelled(id, consumer),
            Event::Reply(request, result) => {
                let seen = Seen::Reply(request, (&result).into());
                if let Ok(Reply::Got(Some((delivery, _)))) = result {
                    self.keep(delivery.tag(), Some(delivery));
                }
                seen
            }
            Event::ChannelClosed(id, _, counts) => Seen::ChannelClosed(id, counts),
            Event::Closed(_) => Seen::Closed,
            other => panic!("no step leads to {other:?}"),
        }
    }

    fn keep(&mut self, tag: DeliveryTag, delivery: Option<Delivery>) {
        let needs_ack: bool = delivery
            .as_ref()
            .is_none_or(|delivery| delivery.routing_key() != NO_ACK);
        let key: (u64, u64, bool) = (tag.channel().incarnation, tag.number(), needs_ack);
        self.handles.insert(
            key,
            Handle {
                tag,
                delivery: delivery.map(Rc::new),
                needs_ack,
            },
        );
    }

    // ----- outcomes -----

    /// Expects an outcome, as an event or for the user to take.
    pub(super) fn expect_outcome(&mut self, id: PublishId, outcome: SeenOutcome, has_event: bool) {
        match has_event {
            true => self.expect(Seen::Settled(id, nack_wins(outcome))),
            false => self.untaken.push((id, outcome)),
        }
    }

    /// Of an outcome that the user has given up, only a return is reported.
    pub(super) fn expect_forgotten(&mut self, id: PublishId, outcome: SeenOutcome) {
        if let SeenOutcome::Returned(returned) = outcome {
            self.expect(Seen::Returned(id.channel, returned));
        }
    }

    /// The user takes or forgets an outcome without an event, also of a channel that has ended.
    pub(super) fn take_outcome(&mut self, which: u8, flags: u8) {
        let Some(index) = pick(0..self.untaken.len(), which) else {
            return;
        };
        let (id, expected) = self.untaken.remove(index);
        if flags % 4 == 1 {
            self.conn.forget(id);
            self.expect_forgotten(id, expected);
        } else if flags % 4 == 2 && self.conn.take_acked(&id.channel, id.seq) {
            assert_eq!(SeenOutcome::Acked, expected, "{id:?}");
        } else {
            assert_eq!(self.outcome(id), Some(nack_wins(expected)), "{id:?}");
        }
        assert_eq!(self.outcome(id), None, "{id:?} is there twice");
    }

    pub(super) fn take_all_outcomes(&mut self) {
        while !self.untaken.is_empty() {
            self.take_outcome(0, 0);
        }
    }

    fn outcome(&mut self, id: PublishId) -> Option<SeenOutcome> {
        match self.conn.publish_state(&id.channel, id.seq) {
            PublishState::Settled(outcome) => Some(outcome.into()),
            PublishState::Missing => None,
            PublishState::Open(_) => panic!("{id:?} has no outcome"),
        }
    }
}

/// A message that is returned and then nacked counts as nacked.
fn nack_wins(outcome: SeenOutcome) -> SeenOutcome {
    match outcome {
        SeenOutcome::Returned(returned) if returned.followed_by == FollowedBy::Nack => {
            SeenOutcome::Nacked(returned.publication)
        }
        outcome => outcome,
    }
}
