//! What a broker answers, and when a queue ends.

use crate::difference::kind::Class;
use crate::upgrade::argument::{Argument, HOUR, Value};
use crate::upgrade::scenario::Condition::{AutoDelete, NoAutoDelete, NoStream};
use crate::upgrade::scenario::On::{Copies, PlainQueue};
use crate::upgrade::scenario::{Scenario, Title, Topic};
use crate::upgrade::shape::{Flag, Setting};
use crate::upgrade::step::Form::*;
use crate::upgrade::step::Observation::{Confirms, Count};
use crate::upgrade::step::Step::*;
use crate::upgrade::step::Way::Ack;
use crate::upgrade::step::{CONSUME, Consumer, DECLARE};

const AUTO_DELETE: Setting = Setting::Flag(Flag::AutoDelete);
const EXCLUSIVE: Setting = Setting::Flag(Flag::Exclusive);
const SERVER_NAMED: Setting = Setting::Flag(Flag::ServerNamed);
const TRANSIENT: Setting = Setting::Flag(Flag::Transient);
const MASTER_LOCATOR: Setting =
    Setting::Argument(Argument::QueueMasterLocator, Value::Text("client-local"));

/// The second declaration is that of an application that finds its queue.
pub(in crate::upgrade) static DECLARATION: Topic = Topic {
    class: Class::Answer,
    name: "declare",
    title: None,
    scenarios: &[Scenario {
        when: "Declaring a queue",
        on: Copies(&[]),
        steps: &[DECLARE, DECLARE],
    }],
};

pub(super) const CONSUMER_TIMEOUT: Topic = Topic {
    class: Class::Answer,
    name: "x-consumer-timeout",
    title: None,
    scenarios: &[Scenario {
        when: "Consuming with x-consumer-timeout",
        on: Copies(&[]),
        steps: &[
            DECLARE,
            Publish(1, Plain),
            Consume(Consumer::Timeout(HOUR)),
            Work(1),
        ],
    }],
};

/// RabbitMQ 4.3 requires a right on the exchange for this. The change shows only between two real
/// brokers (`--with`), and only if the user has no right on `amq.direct`.
pub(super) const PASSIVE_DECLARE: Topic = Topic {
    class: Class::Answer,
    name: "passive-declare",
    title: None,
    scenarios: &[Scenario {
        when: "Checking that an exchange exists, without a right on it",
        on: PlainQueue,
        steps: &[CheckExchange("amq.direct")],
    }],
};

pub(super) const DIRECT_REPLY_TO: Topic = Topic {
    class: Class::Confirms,
    name: "direct-reply-to",
    title: Some((
        Confirms,
        Title::Fixed("A publisher is told something else about a direct reply"),
    )),
    scenarios: &[
        Scenario {
            when: "Sending m2 as a mandatory direct reply",
            on: PlainQueue,
            steps: &[
                DECLARE,
                ConsumeReplies,
                Publish(1, Request),
                Get,
                Publish(1, Reply),
                Receive,
            ],
        },
        Scenario {
            when: "Sending m2 to a requester that has gone",
            on: PlainQueue,
            steps: &[
                DECLARE,
                ConsumeReplies,
                Publish(1, Request),
                Get,
                Cancel,
                Publish(1, Reply),
            ],
        },
    ],
};

pub(super) const LIFETIME: Topic = Topic {
    class: Class::Queues,
    name: "lifetime",
    title: None,
    scenarios: &[
        Scenario {
            when: "Acking after a cancel",
            on: Copies(&[NoStream, NoAutoDelete]),
            steps: &[
                DECLARE,
                Publish(2, Plain),
                Prefetch(1),
                CONSUME,
                Receive,
                Cancel,
                Settle(Ack),
                CONSUME,
                Work(1),
                Collect,
            ],
        },
        Scenario {
            when: "Cancelling the last consumer",
            on: Copies(&[AutoDelete]),
            steps: &[DECLARE, CONSUME, Cancel, AwaitDeletion],
        },
        Scenario {
            when: "Deleting a queue that has a consumer",
            on: Copies(&[]),
            steps: &[DECLARE, Publish(1, Plain), CONSUME, Work(1), Delete],
        },
        Scenario {
            when: "Using an exclusive queue",
            on: PlainQueue,
            steps: &[
                Declare(&[EXCLUSIVE, TRANSIENT]),
                Publish(1, Plain),
                CONSUME,
                Work(1),
                Reconnect { frame_max: 8192 },
                AwaitDeletion,
            ],
        },
        Scenario {
            when: "Using a server-named queue",
            on: PlainQueue,
            steps: &[
                Declare(&[SERVER_NAMED, EXCLUSIVE, AUTO_DELETE]),
                Bind("fanout", ""),
                CONSUME,
                Publish(1, Plain),
                Work(1),
                Cancel,
                AwaitDeletion,
            ],
        },
    ],
};

pub(super) const TRANSIENT_QUEUES: Topic = Topic {
    class: Class::Queues,
    name: "durable",
    title: None,
    scenarios: &[Scenario {
        when: "Using a transient queue that is not exclusive",
        on: PlainQueue,
        steps: &[
            Declare(&[TRANSIENT, AUTO_DELETE]),
            CONSUME,
            Publish(1, Plain),
            Work(1),
            Cancel,
            AwaitDeletion,
        ],
    }],
};

pub(super) const PURGE: Topic = Topic {
    class: Class::Count,
    name: "purge",
    title: Some((Count, Title::Fixed("A purge removes other messages"))),
    scenarios: &[Scenario {
        when: "Purging beside two consumers",
        on: Copies(&[NoStream]),
        steps: &[
            DECLARE,
            Publish(4, Plain),
            Prefetch(1),
            CONSUME,
            CONSUME,
            Collect,
            Purge,
        ],
    }],
};

/// No export has exclusive queues. A line that accepts this name does not accept the refusal of an
/// exported queue with the same argument.
pub(super) const EXCLUSIVE_WITH_LOCATOR: Topic = Topic {
    class: Class::Answer,
    name: "exclusive+x-queue-master-locator",
    title: None,
    scenarios: &[Scenario {
        when: "Declaring Spring's exclusive queue with x-queue-master-locator",
        on: PlainQueue,
        steps: &[Declare(&[
            EXCLUSIVE,
            TRANSIENT,
            AUTO_DELETE,
            MASTER_LOCATOR,
        ])],
    }],
};

/// The messages reach no queue, so that a policy cannot hand them on.
pub(super) const TRANSACTION_SIZE: Topic = Topic {
    class: Class::Answer,
    name: "transaction-size",
    title: None,
    scenarios: &[Scenario {
        when: "Publishing 10,001 messages in one transaction",
        on: PlainQueue,
        steps: &[DeclareExchange, Begin, PublishEmpty(10_001), Commit],
    }],
};

pub(super) const CHANNEL_MAX: Topic = Topic {
    class: Class::Answer,
    name: "channel-max",
    title: Some((Count, Title::BeforeResult("A connection can now have"))),
    scenarios: &[Scenario {
        when: "Negotiating the number of channels",
        on: PlainQueue,
        steps: &[ReadChannelMax],
    }],
};
