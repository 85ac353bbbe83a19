//! What the model keeps, how channels and the connection end, and the comparison.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use amqp_codec::server::{ChannelEnded, Outcome, Reservation};
use amqp_codec::{Method, MethodId, ReplyCode, ShortStr, channel, connection};

use super::reading::Sent;
use super::seen::{Heard, Published, Seen, Translator, by_server, sorted_events, sorted_frames};
use super::setup::Setup;
use super::wire::{FRAME_MAX, Wire};
use crate::model::Mode;

pub(super) struct Model {
    pub(super) setup: Setup,
    pub(super) wire: Wire,
    pub(super) ids: Translator,
    /// The client's frames that were not handled, and those that wait for their channel.
    pub(super) input: VecDeque<Sent>,
    pub(super) set_aside: Vec<Sent>,
    pub(super) channels: BTreeMap<u16, Channel>,
    /// The channels whose close the client has not answered.
    pub(super) closing: BTreeSet<u16>,
    /// All consumers and publishes that the broker has heard of, in that order.
    pub(super) consumers: Vec<Consumer>,
    pub(super) publishes: Vec<Publish>,
    /// Each with the index of its consumer.
    pub(super) reservations: Vec<(usize, Reservation)>,
    /// The last number given to a channel or a delivery.
    pub(super) last_serial: u32,
    /// While the broker blocks the connection: whether a publish has met the block.
    pub(super) blocked: Option<bool>,
    pub(super) has_ended: bool,
    /// The client's connection.close has gone to the broker.
    pub(super) is_close_asked: bool,
    pub(super) expected_events: Vec<Seen>,
    pub(super) expected_frames: Vec<(u16, Heard)>,
}

#[derive(Default)]
pub(super) struct Channel {
    pub(super) serial: u32,
    pub(super) mode: Mode,
    pub(super) request: Option<Method<'static>>,
    pub(super) last_method: MethodId,
    pub(super) last_queue: ShortStr<'static>,
    pub(super) last_number: u64,
    pub(super) unconfirmed: BTreeSet<u64>,
    /// The confirms that are not in the output yet, and whether each is an ack.
    pub(super) gathered: BTreeMap<u64, bool>,
    pub(super) prefetch: u16,
    pub(super) channel_prefetch: u16,
    pub(super) is_paused: bool,
    pub(super) last_tag: u64,
    /// In the order of their tags.
    pub(super) deliveries: Vec<Delivery>,
    pub(super) uncommitted: Vec<Published>,
    pub(super) settlements: Vec<(Outcome, MethodId)>,
    /// The bytes of a commit that the broker has taken, and not answered.
    pub(super) committing: usize,
}

pub(super) struct Delivery {
    pub(super) tag: u64,
    pub(super) kept: u32,
    pub(super) consumer: Option<usize>,
    /// An index into the settlements of its channel, once the client has settled it.
    pub(super) settlement: Option<usize>,
}

pub(super) struct Consumer {
    pub(super) channel: u16,
    pub(super) tag: ShortStr<'static>,
    pub(super) no_ack: bool,
    pub(super) prefetch: u16,
    pub(super) is_accepted: bool,
    pub(super) has_ended: bool,
    pub(super) awaits_room: bool,
}

pub(super) struct Publish {
    pub(super) published: Published,
    /// The serial number of its channel.
    pub(super) serial: u32,
    pub(super) is_answered: bool,
}

impl Model {
    pub(super) fn new(setup: Setup) -> Self {
        let wire = Wire::open(setup.config.clone(), FRAME_MAX, setup.takes_notices);
        wire.show(format_args!("{setup:?}"));
        Model {
            setup,
            wire,
            ids: Translator::default(),
            input: VecDeque::new(),
            set_aside: Vec::new(),
            channels: BTreeMap::new(),
            closing: BTreeSet::new(),
            consumers: Vec::new(),
            publishes: Vec::new(),
            reservations: Vec::new(),
            last_serial: 0,
            blocked: None,
            has_ended: false,
            is_close_asked: false,
            expected_events: Vec::new(),
            expected_frames: Vec::new(),
        }
    }

    pub(super) fn channel(&mut self, number: u16) -> &mut Channel {
        self.channels.get_mut(&number).expect("an open channel")
    }

    pub(super) fn expect(&mut self, number: u16, method: impl Into<Method<'static>>) {
        self.expected_frames
            .push((number, Heard::Method(method.into())));
    }

    pub(super) fn expect_confirms_below(&mut self, channel: u16, end: u64) {
        let gathered: &mut BTreeMap<u64, bool> = &mut self.channel(channel).gathered;
        let later: BTreeMap<u64, bool> = gathered.split_off(&end);
        for (number, is_ack) in std::mem::replace(gathered, later) {
            self.expected_frames
                .push((channel, Heard::Confirm { number, is_ack }));
        }
    }

    /// Lets the connection and the model go as far as they can, and compares them.
    pub(super) fn run(&mut self) {
        self.wire.run();
        let reads_on: bool = self.read();
        for number in Vec::from_iter(self.channels.keys().copied()) {
            self.expect_confirms_below(number, u64::MAX);
        }
        let events = self.wire.events.drain(..);
        let events: Vec<Seen> = events.map(|event| self.ids.event(event)).collect();
        let expected: Vec<Seen> = std::mem::take(&mut self.expected_events);
        assert_eq!(sorted_events(events), sorted_events(expected));

        let mut heard: Vec<(u16, Heard)> = Vec::new();
        for (number, method) in self.wire.methods.drain(..) {
            heard.extend(
                self.ids
                    .method(number, method)
                    .into_iter()
                    .map(|one| (number, one)),
            );
        }
        let expected: Vec<(u16, Heard)> = std::mem::take(&mut self.expected_frames);
        assert_eq!(sorted_frames(heard), sorted_frames(expected));
        if !self.has_ended {
            assert_eq!(
                self.wire.connection.wants_input(),
                reads_on,
                "whether it reads"
            );
        }
    }

    /// The client closes the connection, or its transport ends.
    pub(super) fn finish(mut self, choice: usize) {
        self.run();
        if choice.is_multiple_of(2) && !self.has_ended {
            self.send(0, connection::Close::default(), 0);
            self.run();
        }
        if self.is_close_asked {
            self.decide_close(choice / 6);
        }
        if !self.has_ended {
            self.wire.connection.disconnected();
            self.end_channels();
            self.expected_events.push(Seen::Closed);
            self.run();
        }
    }

    /// The server closes the channel, or with a code from 500 on the connection.
    pub(super) fn refuse(&mut self, number: u16, code: u16, method: MethodId) {
        let reply_code = ReplyCode(code);
        if code >= 500 {
            return self.refuse_connection(reply_code, method);
        }
        let has_crossed = matches!(self.channel(number).request, Some(Method::ChannelClose(_)));
        self.end_channel(number, by_server(reply_code));
        self.closing.insert(number);
        let close = channel::Close {
            reply_code,
            reply_text: ShortStr::EMPTY,
            class_id: method.class,
            method_id: method.method,
        };
        self.expect(number, close);
        if has_crossed {
            self.expect(number, channel::CloseOk {});
        }
    }

    pub(super) fn refuse_connection(&mut self, reply_code: ReplyCode, method: MethodId) {
        self.end_channels();
        let close = connection::Close {
            reply_code,
            reply_text: ShortStr::EMPTY,
            class_id: method.class,
            method_id: method.method,
        };
        self.expect(0, close);
    }

    pub(super) fn end_channels(&mut self) {
        self.has_ended = true;
        while let Some(&number) = self.channels.keys().next() {
            self.end_channel(number, ChannelEnded::WithConnection);
        }
    }

    pub(super) fn end_channel(&mut self, number: u16, ended: ChannelEnded) {
        self.expect_confirms_below(number, u64::MAX);
        let consumers: Vec<usize> = self.consumers_of(number);
        for index in &consumers {
            self.consumers[*index].has_ended = true;
        }
        let channel: Channel = self.channels.remove(&number).expect("an open channel");
        let unsettled: Vec<u32> = channel
            .deliveries
            .iter()
            .map(|delivery| delivery.kept)
            .collect();
        self.expected_events.push(Seen::ChannelClosed {
            number,
            ended,
            consumers,
            unsettled,
        });
    }
}
