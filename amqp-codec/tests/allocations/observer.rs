//! The memory of the observer follows its entries, whatever its channels have done before.

use std::time::Duration;

use amqp_codec::observer::Observer;
use amqp_codec::observer::Side::{self, Client, Server};
use amqp_codec::{MethodFields, channel, confirm, frame, tx};

use super::*;

pub(super) fn entries_bound_the_memory() {
    bounded("one confirm", |talk| {
        talk.method(Client, confirm::Select::default());
        talk.message(Client, publish(), b"");
        talk.ack_all(Server);
    });
    bounded("one open publish", |talk| {
        talk.method(Client, confirm::Select::default());
        talk.message(Client, publish(), b"");
    });
    bounded("one open delivery", |talk| talk.deliveries(1));
    bounded("open deliveries", |talk| talk.deliveries(200));
    bounded("settled deliveries", |talk| {
        talk.deliveries(200);
        talk.ack_all(Client);
    });
    bounded("answered gets", |talk| {
        (0..200).for_each(|_| talk.method(Client, basic::Get::default()));
        (1..200).for_each(|_| talk.method(Server, basic::GetEmpty::default()));
    });
    bounded("answered commits", |talk| {
        talk.method(Client, tx::Select {});
        (0..200).for_each(|_| talk.method(Client, tx::Commit {}));
        (0..200).for_each(|_| talk.method(Server, tx::CommitOk {}));
    });
    bounded("an unfinished message", |talk| {
        talk.message(Client, publish(), b"missing")
    });
    bounded("unfinished messages of both sides", |talk| {
        talk.message(Client, publish(), b"missing");
        talk.method(Server, deliver(1));
    });
}

fn bounded(name: &str, play: fn(&mut Talk)) {
    let region = Region::new(ALLOCATOR);
    let mut talk = Talk {
        observer: Observer::new(),
        channel: 0,
    };
    for channel in 1..=5 {
        talk.channel = channel;
        talk.method(Client, channel::Open::default());
        play(&mut talk);
    }
    let stats = region.change();
    let each = (stats.bytes_allocated - stats.bytes_deallocated) / talk.observer.entries();
    assert!(each < 1600, "{name}: {each} bytes for each entry");
}

struct Talk {
    observer: Observer,
    channel: u16,
}

impl Talk {
    fn method(&mut self, side: Side, method: impl MethodFields) {
        let mut wire = Vec::new();
        frame::encode_method(self.channel, &method, &mut wire).unwrap();
        self.first_frame(side, &wire);
    }

    /// The body is only announced.
    fn message(&mut self, side: Side, method: impl MethodFields, body: &[u8]) {
        let properties = Properties {
            message_id: Some(longest()),
            ..Properties::EMPTY
        };
        let mut wire = Vec::new();
        content::encode(self.channel, &method, &properties, body, 4096, &mut wire).unwrap();
        let header = self.first_frame(side, &wire);
        self.first_frame(side, &wire[header..]);
    }

    fn deliveries(&mut self, count: u64) {
        (1..=count).for_each(|tag| self.message(Server, deliver(tag), b""));
    }

    fn ack_all(&mut self, side: Side) {
        self.method(
            side,
            basic::Ack {
                multiple: true,
                ..Default::default()
            },
        );
    }

    fn first_frame(&mut self, side: Side, wire: &[u8]) -> usize {
        let limits = Limits::default();
        let (raw, length) = RawFrame::parse(wire, &limits).unwrap().unwrap();
        let _ = self
            .observer
            .observe(side, &raw.decode(&limits).unwrap(), Duration::ZERO);
        length
    }
}

fn longest() -> ShortStr<'static> {
    ShortStr::try_from(&[b'x'; 255][..]).unwrap()
}

fn publish() -> basic::Publish<'static> {
    basic::Publish {
        exchange: longest(),
        routing_key: longest(),
        mandatory: true,
        ..Default::default()
    }
}

fn deliver(delivery_tag: u64) -> basic::Deliver<'static> {
    basic::Deliver {
        consumer_tag: longest(),
        delivery_tag,
        exchange: longest(),
        routing_key: longest(),
        ..Default::default()
    }
}
