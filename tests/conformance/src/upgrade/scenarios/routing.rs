//! Whether a message reaches its queue: exchanges and sizes.

use crate::difference::kind::Class;
use crate::upgrade::scenario::On::{PlainQueue, PlainQueueForBindings};
use crate::upgrade::scenario::{Scenario, Title, Topic};
use crate::upgrade::step::Form::*;
use crate::upgrade::step::Observation::Deliveries;
use crate::upgrade::step::Step::*;
use crate::upgrade::step::{CONSUME, DECLARE, MIB};

pub(super) const ROUTING: Topic = Topic {
    class: Class::Messages,
    name: "routing",
    title: Some((Deliveries, Title::Fixed("Messages are routed differently"))),
    scenarios: &[
        Scenario {
            when: "Routing through a direct exchange",
            on: PlainQueue,
            steps: &[
                DECLARE,
                Bind("direct", "a.b"),
                Publish(3, Keys(&["a.b", "a", "A.B"])),
                CONSUME,
                Collect,
                Inspect,
            ],
        },
        Scenario {
            when: "Routing through a topic exchange",
            on: PlainQueue,
            steps: &[
                DECLARE,
                Bind("topic", "a.*.c.#"),
                Bind("topic", "#.z"),
                Publish(5, Keys(&["a.b.c", "a.b.c.d.z", "a.c", "z", ""])),
                CONSUME,
                Collect,
            ],
        },
        Scenario {
            when: "Binding with three # in one key",
            on: PlainQueueForBindings,
            steps: &[
                DECLARE,
                Bind("topic", "#.a.#.b.#"),
                Publish(1, Keys(&["a.b"])),
            ],
        },
        Scenario {
            when: "Routing through a headers exchange",
            on: PlainQueue,
            steps: &[
                DECLARE,
                Bind("headers", "a"),
                Publish(2, Keys(&["a", "b"])),
                CONSUME,
                Collect,
            ],
        },
        Scenario {
            when: "Routing by CC and BCC",
            on: PlainQueue,
            steps: &[
                DECLARE,
                Bind("direct", "copy"),
                Publish(1, CopiedBy("CC")),
                Publish(1, CopiedBy("BCC")),
                CONSUME,
                Receive,
                Inspect,
                Receive,
                Inspect,
            ],
        },
    ],
};

pub(super) const MESSAGE_SIZE: Topic = Topic {
    class: Class::Messages,
    name: "message-size",
    title: None,
    scenarios: &[
        Scenario {
            when: "Publishing a body of 1 MiB",
            on: PlainQueue,
            steps: &[DECLARE, Publish(1, Bytes(MIB)), CONSUME, Work(1)],
        },
        Scenario {
            when: "Publishing a body of 17 MiB",
            on: PlainQueue,
            steps: &[DECLARE, Publish(1, Bytes(17 * MIB)), CONSUME, Work(1)],
        },
    ],
};

pub(super) const FRAME_MAX: Topic = Topic {
    class: Class::Messages,
    name: "frame-max",
    title: None,
    scenarios: &[Scenario {
        when: "Connecting with a frame_max of 4096",
        on: PlainQueue,
        steps: &[
            Reconnect { frame_max: 4096 },
            DECLARE,
            Publish(1, Bytes(10_000)),
            CONSUME,
            Work(1),
        ],
    }],
};

/// The keys go to a private exchange, where they cannot name somebody else's queue.
pub(super) const MANY_KEYS: Topic = Topic {
    class: Class::Messages,
    name: "cc-keys",
    title: None,
    scenarios: &[
        Scenario {
            when: "Publishing with 65 keys in CC",
            on: PlainQueue,
            steps: &[
                DECLARE,
                Bind("direct", "copy"),
                Publish(1, CopiedWithOthers("CC", 64)),
            ],
        },
        Scenario {
            when: "Publishing with 65 keys in BCC",
            on: PlainQueue,
            steps: &[
                DECLARE,
                Bind("direct", "copy"),
                Publish(1, CopiedWithOthers("BCC", 64)),
            ],
        },
    ],
};

pub(super) const EMPTY_BODY_FRAME: Topic = Topic {
    class: Class::Messages,
    name: "empty-body-frame",
    title: None,
    scenarios: &[Scenario {
        when: "Publishing a body with an empty frame in it",
        on: PlainQueue,
        steps: &[DECLARE, PublishWithEmptyFrame, CONSUME, Work(1)],
    }],
};
