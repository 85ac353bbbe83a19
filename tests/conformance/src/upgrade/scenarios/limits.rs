//! Messages that a queue drops or dead-letters.

use crate::difference::kind::Class;
use crate::upgrade::argument::Argument::{
    DeadLetterExchange, MaxLength, MaxLengthBytes, MessageTtl, Overflow, SingleActiveConsumer,
};
use crate::upgrade::argument::HOUR;
use crate::upgrade::scenario::Condition::{BothWith, NoAutoDelete, NoStream, With, Without};
use crate::upgrade::scenario::On::Copies;
use crate::upgrade::scenario::{Scenario, Title, Topic};
use crate::upgrade::step::Form::*;
use crate::upgrade::step::Observation::{DeadLetters, Deliveries};
use crate::upgrade::step::Step::*;
use crate::upgrade::step::Way::{Close, Discard, Nack, Recover, Reject};
use crate::upgrade::step::{CONSUME, DECLARE, SHORT_TTL};

pub(super) const DELIVERY_LIMIT: Topic = Topic {
    class: Class::Messages,
    name: "delivery-limit",
    title: Some((
        Deliveries,
        Title::BeforeResult("A message that keeps being rejected is now"),
    )),
    scenarios: &[
        Scenario {
            when: "Rejecting a message each time",
            on: Copies(&[NoStream]),
            steps: &[DECLARE, Publish(1, Plain), CONSUME, KeepFailing(Reject)],
        },
        Scenario {
            when: "Losing the channel at each delivery",
            on: Copies(&[NoStream, NoAutoDelete]),
            steps: &[DECLARE, Publish(1, Plain), CONSUME, KeepFailing(Close)],
        },
    ],
};

pub(super) const REPEATED_NACKS: Topic = Topic {
    class: Class::Messages,
    name: "repeated-nacks",
    title: Some((
        Deliveries,
        Title::BeforeResult(
            "Nacks count differently towards the delivery limit, so a message is now",
        ),
    )),
    scenarios: &[
        Scenario {
            when: "Nacking a message each time",
            on: Copies(&[NoStream]),
            steps: &[DECLARE, Publish(1, Plain), CONSUME, KeepFailing(Nack)],
        },
        Scenario {
            when: "Recovering a message each time",
            on: Copies(&[NoStream]),
            steps: &[DECLARE, Publish(1, Plain), CONSUME, KeepFailing(Recover)],
        },
    ],
};

pub(super) const DEAD_LETTERS: Topic = Topic {
    class: Class::Messages,
    name: "dead-letters",
    title: Some((
        DeadLetters,
        Title::Fixed("Rejected messages are dead-lettered differently"),
    )),
    scenarios: &[
        Scenario {
            when: "Reading a rejected message as a dead letter",
            on: Copies(&[With(DeadLetterExchange)]),
            steps: &[
                DECLARE,
                Publish(1, Full),
                CONSUME,
                Receive,
                Settle(Discard),
                ReadDeadLetters,
                Inspect,
            ],
        },
        Scenario {
            when: "Retrying three times through dead letters",
            on: Copies(&[BothWith(DeadLetterExchange)]),
            steps: &[
                DECLARE,
                Publish(1, Plain),
                CONSUME,
                RetryByRejecting,
                Inspect,
            ],
        },
    ],
};

pub(super) const EXPIRY: Topic = Topic {
    class: Class::Messages,
    name: "expiry",
    title: Some((Deliveries, Title::Fixed("Other messages expire"))),
    scenarios: &[
        Scenario {
            when: "Letting a message expire",
            on: Copies(&[NoStream]),
            steps: &[
                DECLARE,
                Publish(1, Expiring(SHORT_TTL)),
                Publish(1, Expiring(HOUR)),
                Wait,
                CONSUME,
                Collect,
                ReadDeadLetters,
                Inspect,
            ],
        },
        Scenario {
            when: "Exceeding the TTL of a queue",
            on: Copies(&[With(MessageTtl)]),
            steps: &[
                DeclareWithShortTtl,
                Publish(1, Plain),
                Wait,
                CONSUME,
                Collect,
                ReadDeadLetters,
                Inspect,
            ],
        },
        Scenario {
            when: "Retrying three times by publishing a copy",
            on: Copies(&[NoStream]),
            steps: &[DECLARE, Publish(1, Plain), CONSUME, RetryByCopying, Inspect],
        },
    ],
};

pub(super) const LENGTH_LIMIT: Topic = Topic {
    class: Class::Messages,
    name: "length-limit",
    title: Some((
        Deliveries,
        Title::Fixed("A queue with a length limit keeps other messages"),
    )),
    scenarios: &[Scenario {
        when: "Publishing 13 messages to a queue for 10",
        on: Copies(&[With(MaxLength)]),
        steps: &[
            DECLARE,
            Publish(13, Plain),
            CONSUME,
            Collect,
            ReadDeadLetters,
            Inspect,
        ],
    }],
};

pub(super) const REQUEUE_WHEN_FULL: Topic = Topic {
    class: Class::Messages,
    name: "requeue",
    title: Some((
        Deliveries,
        Title::Fixed("A requeued message takes another place in its queue"),
    )),
    scenarios: &[Scenario {
        when: "Requeueing m1 into a full queue",
        on: Copies(&[
            BothWith(MaxLength),
            Without(Overflow),
            Without(SingleActiveConsumer),
        ]),
        steps: &[
            DECLARE,
            Publish(1, Plain),
            Get,
            Publish(10, Plain),
            Settle(Reject),
            CONSUME,
            Collect,
        ],
    }],
};

pub(super) const BYTE_LIMIT: Topic = Topic {
    class: Class::Messages,
    name: "byte-limit",
    title: Some((
        Deliveries,
        Title::Fixed("A queue with a limit in bytes keeps other messages"),
    )),
    scenarios: &[Scenario {
        when: "Publishing 7 times 2,000 bytes to a queue for 10,000",
        on: Copies(&[With(MaxLengthBytes), NoStream]),
        steps: &[DECLARE, Publish(7, Bytes(2000)), CONSUME, Collect],
    }],
};
