//! Gives frames to the observer, and compares its events with the expected ones.

use std::time::Duration;

use amqp_codec::basic::Properties;
use amqp_codec::observer::{
    self, DeliveryState, Event, Message, Observer, PublishState, Rule, Side,
};
use amqp_codec::{ContentHeader, Frame, Method, MethodId, ReplyCode, ShortStr};

pub(super) type Name = ShortStr<'static>;

pub(super) fn name(text: &str) -> Name {
    ShortStr::cut(text).into_owned()
}

/// A message, with two bits for each part. The same bytes can be in different parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Letter(pub(super) u8);

impl Letter {
    fn part(self, index: u8) -> &'static str {
        ["", "a", "b", "ab"][usize::from(self.0 >> (2 * index) & 3)]
    }

    /// Flips a bit of one part, swaps two parts, or mostly leaves all as it is.
    pub(super) fn changed(self, change: u8) -> Self {
        let Letter(bits) = self;
        Letter(match change {
            0..4 => bits ^ 1 << (2 * change),
            4..6 => bits & 0xf0 | bits >> 2 & 3 | (bits & 3) << 2,
            _ => bits,
        })
    }

    pub(super) fn exchange(self) -> Name {
        name(self.part(0))
    }

    pub(super) fn routing_key(self) -> Name {
        name(self.part(1))
    }

    fn message_id(self) -> Option<Name> {
        Some(name(self.part(2))).filter(|id| !id.is_empty())
    }

    pub(super) fn body(self) -> &'static [u8] {
        self.part(3).as_bytes()
    }

    pub(super) fn header(self) -> ContentHeader<'static> {
        let mut properties: Properties<'static> = Properties::EMPTY;
        properties.message_id = self.message_id();
        let body_size: u64 = self.body().len() as u64;
        ContentHeader {
            body_size,
            properties,
            ..Default::default()
        }
    }
}

/// An [`Event`], which only the codec can construct.
#[derive(Debug, PartialEq)]
pub(super) enum Seen {
    PublishEnded(Publish),
    Returned(Message, Option<u64>, ReplyCode),
    UnmatchedNack {
        channel: u16,
        number: u64,
        multiple: bool,
    },
    Delivered(Delivery),
    DeliveryEnded(Delivery),
    Closed(u16, Side, ReplyCode, Name, Option<MethodId>),
    InDoubt {
        channel: u16,
        publishes: u64,
        settlements: u64,
    },
    Broken(u16, Side, Rule),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Publish {
    pub(super) message: Message,
    pub(super) number: Option<u64>,
    pub(super) returned: Option<ReplyCode>,
    pub(super) state: PublishState,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Delivery {
    pub(super) message: Message,
    pub(super) tag: u64,
    pub(super) consumer: Option<Name>,
    pub(super) queue: Option<Name>,
    pub(super) redelivered: bool,
    pub(super) state: DeliveryState,
}

impl From<observer::Publish> for Publish {
    fn from(publish: observer::Publish) -> Self {
        let observer::Publish {
            message,
            number,
            returned,
            state,
            ..
        } = publish;
        Publish {
            message,
            number,
            returned,
            state,
        }
    }
}

impl From<observer::Delivery> for Delivery {
    fn from(delivery: observer::Delivery) -> Self {
        Delivery {
            message: delivery.message,
            tag: delivery.tag,
            consumer: delivery.consumer,
            queue: delivery.queue,
            redelivered: delivery.redelivered,
            state: delivery.state,
        }
    }
}

impl From<Event> for Seen {
    fn from(event: Event) -> Self {
        match event {
            Event::PublishEnded(publish) => Seen::PublishEnded(publish.into()),
            Event::Returned(back) => Seen::Returned(back.message, back.number, back.reply_code),
            Event::UnmatchedNack {
                channel,
                number,
                multiple,
                ..
            } => Seen::UnmatchedNack {
                channel,
                number,
                multiple,
            },
            Event::Delivered(delivery) => Seen::Delivered(delivery.into()),
            Event::DeliveryEnded(delivery) => Seen::DeliveryEnded(delivery.into()),
            Event::Closed(close) => Seen::Closed(
                close.channel,
                close.side,
                close.reply_code,
                close.reply_text,
                close.method,
            ),
            Event::InDoubt {
                channel,
                publishes,
                settlements,
                ..
            } => Seen::InDoubt {
                channel,
                publishes,
                settlements,
            },
            Event::Broken(breach) => Seen::Broken(breach.channel, breach.side, breach.rule),
            other => panic!("{other:?} is never expected"),
        }
    }
}

pub(super) struct Wire {
    pub(super) observer: Observer,
    /// A second observer and its low limit, until it reaches that.
    limited: Option<(Observer, usize)>,
    /// The channel of the next frames.
    pub(super) channel: u16,
    frames: u64,
    seen: Vec<Seen>,
    expected: Vec<Seen>,
    is_shown: bool,
}

impl Wire {
    pub(super) fn new(limit: usize, is_shown: bool) -> Self {
        Wire {
            observer: Observer::new(),
            limited: (limit < 32).then(|| (Observer::new().limit(limit), limit)),
            channel: 0,
            frames: 0,
            seen: Vec::new(),
            expected: Vec::new(),
            is_shown,
        }
    }

    fn frame(&mut self, side: Side, frame: &Frame<'_>) {
        let time = Duration::from_millis(self.frames);
        let events: Vec<Event> = self.observer.observe(side, frame, time);
        if self.is_shown {
            eprintln!("{side}: {frame:?}\n    {events:?}");
        }
        if let Some((limited, limit)) = &mut self.limited {
            let mut expected: Vec<Event> = events.clone();
            let is_over: bool = self.observer.entries() > *limit;
            if is_over {
                expected.push(Event::LimitReached);
                expected.extend(self.observer.clone().gap());
            }
            assert_eq!(limited.observe(side, frame, time), expected);
            self.limited.take_if(|_| is_over);
        }
        self.frames += 1;
        self.seen.extend(events.into_iter().map(Seen::from));
    }

    pub(super) fn method(&mut self, side: Side, method: impl Into<Method<'static>>) {
        let (channel, method): (u16, Method<'_>) = (self.channel, method.into());
        self.frame(side, &Frame::Method { channel, method });
    }

    pub(super) fn header(&mut self, side: Side, header: ContentHeader<'_>) {
        let channel: u16 = self.channel;
        self.frame(side, &Frame::Header { channel, header });
    }

    pub(super) fn body(&mut self, side: Side, payload: &[u8]) {
        let channel: u16 = self.channel;
        self.frame(side, &Frame::Body { channel, payload });
    }

    /// Sends the header and the body. Now and then, each byte or an empty body has its own frame.
    pub(super) fn content(&mut self, side: Side, header: ContentHeader<'_>, body: &[u8]) {
        self.header(side, header);
        match self.frames % 3 {
            0 => self.body(side, body),
            _ => body.chunks(1).for_each(|byte| self.body(side, byte)),
        }
    }

    /// How the observer must describe the message that begins with the next frame.
    pub(super) fn next_message(&self, letter: Letter) -> Message {
        let mut message = Message::default();
        message.channel = self.channel;
        message.frame = self.frames;
        message.time = Duration::from_millis(self.frames);
        message.exchange = letter.exchange();
        message.routing_key = letter.routing_key();
        message.message_id = letter.message_id();
        message.body_size = letter.body().len() as u64;
        message
    }

    /// Calls [`Observer::gap`] or [`Observer::end`].
    pub(super) fn interrupt(&mut self, call: fn(&mut Observer) -> Vec<Event>) {
        self.limited = None;
        self.seen
            .extend(call(&mut self.observer).into_iter().map(Seen::from));
    }

    pub(super) fn expect(&mut self, event: Seen) {
        self.expected.push(event);
    }

    /// The order of the events of one step is not documented.
    pub(super) fn compare(&mut self) {
        for event in self.expected.drain(..) {
            let Some(index) = self.seen.iter().position(|seen| *seen == event) else {
                panic!("{event:?} is not among {:?}", self.seen);
            };
            self.seen.remove(index);
        }
        assert_eq!(self.seen, [], "nothing more is expected");
    }

    /// Compares only the breaches, after a flaw whose other effects the model does not know.
    pub(super) fn compare_breaches(&mut self) {
        self.seen.retain(|event| matches!(event, Seen::Broken(..)));
        self.expected
            .retain(|event| matches!(event, Seen::Broken(..)));
        self.compare();
    }
}
