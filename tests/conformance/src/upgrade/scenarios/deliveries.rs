//! Ordinary messages from a queue to its consumer.

use crate::difference::kind::Class;
use crate::upgrade::argument::Argument::SingleActiveConsumer;
use crate::upgrade::argument::Value::{Integer, Text};
use crate::upgrade::scenario::Condition::{NoAutoDelete, NoStream, Stream, Without};
use crate::upgrade::scenario::On::Copies;
use crate::upgrade::scenario::{Scenario, Title, Topic};
use crate::upgrade::step::Form::*;
use crate::upgrade::step::Observation::Deliveries;
use crate::upgrade::step::Step::*;
use crate::upgrade::step::Way::{Ack, Close};
use crate::upgrade::step::{CONSUME, Consumer, DECLARE};

pub(super) const DELIVERIES: Topic = Topic {
    class: Class::Messages,
    name: "consume",
    title: Some((
        Deliveries,
        Title::Fixed("Ordinary messages are delivered differently"),
    )),
    scenarios: &[
        Scenario {
            when: "Consuming messages",
            on: Copies(&[]),
            steps: &[
                DECLARE,
                Publish(1, Bare),
                Publish(1, Full),
                CONSUME,
                Receive,
                Inspect,
                Receive,
                Inspect,
                Settle(Ack),
            ],
        },
        Scenario {
            when: "Consuming without acks",
            on: Copies(&[NoStream]),
            steps: &[
                DECLARE,
                Consume(Consumer::WithoutAcks),
                Publish(3, Plain),
                Collect,
            ],
        },
        Scenario {
            when: "Getting a message",
            on: Copies(&[NoStream, Without(SingleActiveConsumer)]),
            steps: &[
                DECLARE,
                Publish(2, Plain),
                Get,
                Inspect,
                Settle(Ack),
                CONSUME,
                Collect,
            ],
        },
    ],
};

pub(super) const TRANSACTIONS: Topic = Topic {
    class: Class::Messages,
    name: "transactions",
    title: Some((Deliveries, Title::Fixed("A transaction has another result"))),
    scenarios: &[
        Scenario {
            when: "Publishing in transactions",
            on: Copies(&[]),
            steps: &[
                DECLARE,
                Begin,
                Publish(1, Plain),
                Rollback,
                Publish(2, Plain),
                Commit,
                CONSUME,
                Work(2),
                Collect,
            ],
        },
        Scenario {
            when: "Acking in transactions",
            on: Copies(&[NoStream, NoAutoDelete]),
            steps: &[
                DECLARE,
                Publish(2, Plain),
                Begin,
                Prefetch(1),
                CONSUME,
                Work(1),
                Commit,
                Work(1),
                Rollback,
                Settle(Close),
                Work(1),
            ],
        },
    ],
};

pub(super) const STREAM_OFFSET: Topic = Topic {
    class: Class::Messages,
    name: "stream-offset",
    title: Some((
        Deliveries,
        Title::Fixed("The reader of a stream begins elsewhere"),
    )),
    scenarios: &[
        Scenario {
            when: "Reading a stream from offset 2",
            on: Copies(&[Stream]),
            steps: &[
                DECLARE,
                Publish(4, Plain),
                Consume(Consumer::Offset(Integer(2))),
                Work(2),
            ],
        },
        Scenario {
            when: "Reading a stream from its last message",
            on: Copies(&[Stream]),
            steps: &[
                DECLARE,
                Publish(3, Plain),
                Consume(Consumer::Offset(Text("last"))),
                Work(1),
            ],
        },
        Scenario {
            when: "Reading the next message of a stream",
            on: Copies(&[Stream]),
            steps: &[
                DECLARE,
                Publish(1, Plain),
                Consume(Consumer::Offset(Text("next"))),
                Publish(1, Plain),
                Work(1),
            ],
        },
        Scenario {
            when: "Reading the last hour of a stream",
            on: Copies(&[Stream]),
            steps: &[
                DECLARE,
                Publish(2, Plain),
                Consume(Consumer::Offset(Text("1h"))),
                Work(2),
            ],
        },
    ],
};
