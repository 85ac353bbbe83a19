//! The order of messages, and which consumer gets them.

use crate::difference::kind::Class;
use crate::upgrade::argument::Argument::{DeadLetterExchange, MaxLengthBytes};
use crate::upgrade::scenario::Condition::{Classic, NoAutoDelete, NoStream, With};
use crate::upgrade::scenario::On::Copies;
use crate::upgrade::scenario::{Scenario, Title, Topic};
use crate::upgrade::step::Form::*;
use crate::upgrade::step::Observation::{DeadLetters, Deliveries};
use crate::upgrade::step::Step::*;
use crate::upgrade::step::Way::{Close, Nack, Recover, Reject};
use crate::upgrade::step::{CONSUME, Consumer, DECLARE};

pub(super) const REQUEUE: Topic = Topic {
    class: Class::Order,
    name: "requeue",
    title: Some((
        Deliveries,
        Title::Fixed("A requeued message takes another place in its queue"),
    )),
    scenarios: &[
        Scenario {
            when: "Requeueing with basic.reject",
            on: Copies(&[NoStream]),
            steps: &[
                DECLARE,
                Publish(1, Plain),
                CONSUME,
                Receive,
                Settle(Reject),
                Receive,
                Inspect,
            ],
        },
        Scenario {
            when: "Requeueing with basic.nack",
            on: Copies(&[NoStream]),
            steps: &[
                DECLARE,
                Publish(1, Plain),
                CONSUME,
                Receive,
                Settle(Nack),
                Receive,
                Inspect,
            ],
        },
        Scenario {
            when: "Requeueing with basic.recover",
            on: Copies(&[NoStream]),
            steps: &[
                DECLARE,
                Publish(1, Plain),
                CONSUME,
                Receive,
                Settle(Recover),
                Receive,
                Inspect,
            ],
        },
        Scenario {
            when: "Closing a channel without acks",
            on: Copies(&[NoStream, NoAutoDelete]),
            steps: &[
                DECLARE,
                Publish(2, Plain),
                CONSUME,
                Receive,
                Receive,
                Settle(Close),
                Work(2),
                Inspect,
            ],
        },
        Scenario {
            when: "Rejecting the first of three messages once",
            on: Copies(&[NoStream]),
            steps: &[
                DECLARE,
                Publish(3, Plain),
                Prefetch(1),
                CONSUME,
                Receive,
                Settle(Reject),
                Work(3),
            ],
        },
        Scenario {
            when: "Nacking two of four messages at once",
            on: Copies(&[NoStream]),
            steps: &[
                DECLARE,
                Publish(4, Plain),
                Prefetch(2),
                CONSUME,
                Receive,
                Receive,
                Settle(Nack),
                Work(4),
            ],
        },
    ],
};

pub(super) const PRIORITIES: Topic = Topic {
    class: Class::Order,
    name: "priorities",
    title: Some((
        Deliveries,
        Title::Fixed("Messages with priorities come in another order"),
    )),
    scenarios: &[Scenario {
        when: "Publishing with the priorities 1, none, 3, 5, 9, 7",
        on: Copies(&[NoStream]),
        steps: &[
            DECLARE,
            Publish(6, Priorities(&[1, 0, 3, 5, 9, 7])),
            CONSUME,
            Work(6),
        ],
    }],
};

pub(super) const OVERFLOW: Topic = Topic {
    class: Class::Order,
    name: "overflow",
    title: Some((
        DeadLetters,
        Title::Fixed("Messages that overflow together are dead-lettered differently"),
    )),
    scenarios: &[Scenario {
        when: "Pushing out three messages with a large one",
        on: Copies(&[With(MaxLengthBytes), With(DeadLetterExchange)]),
        steps: &[
            DECLARE,
            Publish(3, Bytes(2000)),
            Publish(1, Bytes(9000)),
            CONSUME,
            Collect,
            ReadDeadLetters,
            Inspect,
        ],
    }],
};

pub(super) const CONSUMERS: Topic = Topic {
    class: Class::Order,
    name: "consumers",
    title: Some((
        Deliveries,
        Title::Fixed("Consumers share a queue differently"),
    )),
    scenarios: &[
        Scenario {
            when: "Sharing a queue between two consumers",
            on: Copies(&[NoStream]),
            steps: &[DECLARE, CONSUME, CONSUME, Publish(4, Plain), Collect],
        },
        Scenario {
            when: "Consuming with a prefetch of 2",
            on: Copies(&[]),
            steps: &[
                DECLARE,
                Publish(6, Plain),
                Prefetch(2),
                CONSUME,
                CONSUME,
                Collect,
            ],
        },
    ],
};

pub(super) const CONSUMER_PRIORITY: Topic = Topic {
    class: Class::Order,
    name: "consumer-priority",
    title: Some((
        Deliveries,
        Title::Fixed("Messages go to a consumer with another priority"),
    )),
    scenarios: &[Scenario {
        when: "Adding consumer B with a higher priority",
        on: Copies(&[NoStream]),
        steps: &[
            DECLARE,
            CONSUME,
            Consume(Consumer::Priority(5)),
            Publish(2, Plain),
            Collect,
        ],
    }],
};

pub(super) const GLOBAL_PREFETCH: Topic = Topic {
    class: Class::Order,
    name: "global-prefetch",
    title: Some((
        Deliveries,
        Title::Fixed("Consumers under a global prefetch limit hold other messages"),
    )),
    scenarios: &[Scenario {
        when: "Adding two consumers under a global prefetch of 2",
        on: Copies(&[]),
        steps: &[
            DECLARE,
            Publish(6, Plain),
            GlobalPrefetch(2),
            CONSUME,
            CONSUME,
            Collect,
        ],
    }],
};

/// Celery does this when its pool grows, and for each task that waits for its time.
pub(super) const RAISED_PREFETCH: Topic = Topic {
    class: Class::Order,
    name: "raised-prefetch",
    title: Some((
        Deliveries,
        Title::Fixed("A consumer whose global prefetch limit is raised gets other messages"),
    )),
    scenarios: &[Scenario {
        when: "Raising the global prefetch of a running consumer from 2 to 5",
        on: Copies(&[Classic]),
        steps: &[
            DECLARE,
            Publish(6, Plain),
            GlobalPrefetch(2),
            CONSUME,
            Receive,
            Receive,
            GlobalPrefetch(5),
            Collect,
        ],
    }],
};

pub(super) const DELIVERY_TIME: Topic = Topic {
    class: Class::Order,
    name: "x-opt-delivery-time",
    title: Some((
        Deliveries,
        Title::Fixed("A message with the header x-opt-delivery-time is delivered at another time"),
    )),
    scenarios: &[Scenario {
        when: "Publishing m1 with tomorrow as its x-opt-delivery-time, and then m2",
        on: Copies(&[NoStream]),
        steps: &[
            DECLARE,
            Publish(1, DueTomorrow),
            Publish(1, Plain),
            CONSUME,
            Collect,
        ],
    }],
};
