//! What ordinary applications do. No scenario knows a version, or expects a result.
//!
//! A scenario should show one thing. Scenarios that would show the same cause share a topic.

use super::shape::HOUR;
use super::step::{Form::*, REPLY_TO, SHORT_TTL, Step, Step::*, Way::*};
use crate::compare::Class::{self, Answer, Messages, Order};
use crate::shorthand::{method, short};

/// A cause of changes, and the scenarios that can show it.
#[derive(Clone, Copy)]
pub(super) struct Topic {
    pub(super) class: Class,
    pub(super) name: &'static str,
    /// `{now}` stands for what the new broker does.
    pub(super) title: &'static str,
    pub(super) scenarios: &'static [Scenario],
}

pub(super) struct Scenario {
    pub(super) when: &'static str,
    /// The [words](super::shape::Shape::fits) that a shape must fit.
    pub(super) on: &'static str,
    pub(super) steps: &'static [Step],
}

/// The other scenarios of a shape are played only if both brokers get through this topic.
pub(super) const DECLARATION: &str = "declare";
/// A scenario with these words is not about the queues of an export. Its queue has no settings.
pub(super) const ONCE: &str = "once";
const DECLARE: Step = Declare(&[]);
const CONSUME: Step = Consume(&[]);
const ONE: Step = Publish(1, Plain);
const COMMIT: Step = Call(|_| method!(tx::Commit {}));
const ROLLBACK: Step = Call(|_| method!(tx::Rollback {}));
const QOS_1: Step = Call(|_| method!(basic::Qos { prefetch_count: 1 }));
const QOS_2: Step = Call(|_| method!(basic::Qos { prefetch_count: 2 }));
const CONSUME_REPLIES: Step = Call(
    |_| method! { basic::Consume { queue: REPLY_TO, consumer_tag: short("A"), no_ack: true } },
);
const CANCEL: Step = Call(|_| method! { basic::Cancel { consumer_tag: short("A") } });
const OFFSET: &str = "x-stream-offset";

#[rustfmt::skip]
pub(super) static TOPICS: &[Topic] = &[
    Topic { class: Answer, name: DECLARATION, title: "", scenarios: &[
        Scenario { when: "Declaring a queue", on: "", steps: &[DECLARE, DECLARE] },
    ]},
    Topic { class: Messages, name: "consume", title: "Ordinary messages are delivered differently", scenarios: &[
        Scenario { when: "Consuming messages", on: "", steps: &[DECLARE, Publish(1, Bare), Publish(1, Full), CONSUME, Receive, Inspect, Receive, Inspect, Settle(Ack)] },
        Scenario { when: "Consuming without acks", on: "!stream", steps: &[DECLARE, Call(|queue| method!(basic::Consume { queue, consumer_tag: short("A"), no_ack: true })), Publish(3, Plain), Collect] },
        Scenario { when: "Getting a message", on: "!stream !x-single-active-consumer", steps: &[DECLARE, Publish(2, Plain), Get, Inspect, Settle(Ack), CONSUME, Collect] },
    ]},
    Topic { class: Messages, name: "delivery-limit", title: "A message that keeps being rejected is now {now}", scenarios: &[
        Scenario { when: "Rejecting a message each time", on: "!stream", steps: &[DECLARE, ONE, CONSUME, KeepFailing(Reject)] },
        Scenario { when: "Losing the channel at each delivery", on: "!stream !auto-delete", steps: &[DECLARE, ONE, CONSUME, KeepFailing(Close)] },
    ]},
    Topic { class: Messages, name: "repeated-nacks", title: "Nacks count differently towards the delivery limit, so a message is now {now}", scenarios: &[
        Scenario { when: "Nacking a message each time", on: "!stream", steps: &[DECLARE, ONE, CONSUME, KeepFailing(Nack)] },
        Scenario { when: "Recovering a message each time", on: "!stream", steps: &[DECLARE, ONE, CONSUME, KeepFailing(Recover)] },
    ]},
    Topic { class: Messages, name: "dead-letters", title: "Rejected messages are dead-lettered differently", scenarios: &[
        Scenario { when: "Reading a rejected message as a dead letter", on: "x-dead-letter-exchange", steps: &[DECLARE, Publish(1, Full), CONSUME, Receive, Settle(Discard), ReadDeadLetters, Inspect] },
        Scenario { when: "Retrying three times through dead letters", on: "x-dead-letter-exchange", steps: &[DECLARE, ONE, CONSUME, Retry(Discard), Inspect] },
    ]},
    Topic { class: Messages, name: "expiry", title: "Other messages expire", scenarios: &[
        Scenario { when: "Letting a message expire", on: "!stream", steps: &[DECLARE, Publish(1, Expiring(SHORT_TTL)), Publish(1, Expiring(HOUR)), Wait, CONSUME, Collect, ReadDeadLetters, Inspect] },
        Scenario { when: "Exceeding the TTL of a queue", on: "x-message-ttl", steps: &[Declare(&[("x-message-ttl", SHORT_TTL)]), ONE, Wait, CONSUME, Collect, ReadDeadLetters, Inspect] },
        Scenario { when: "Retrying three times by publishing a copy", on: "!stream", steps: &[DECLARE, ONE, CONSUME, Retry(Ack), Inspect] },
    ]},
    Topic { class: Messages, name: "length-limit", title: "A queue with a length limit keeps other messages", scenarios: &[
        Scenario { when: "Publishing 13 messages to a queue for 10", on: "x-max-length", steps: &[DECLARE, Publish(13, Plain), CONSUME, Collect, ReadDeadLetters, Inspect] },
    ]},
    Topic { class: Messages, name: "requeue", title: "A requeued message takes another place, so a full queue drops another one", scenarios: &[
        Scenario { when: "Requeueing m1 into a full queue", on: "x-max-length !x-overflow !x-single-active-consumer", steps: &[DECLARE, ONE, Get, Publish(10, Plain), Settle(Reject), CONSUME, Collect] },
    ]},
    Topic { class: Messages, name: "byte-limit", title: "A queue with a limit in bytes keeps other messages", scenarios: &[
        Scenario { when: "Publishing 7 times 2,000 bytes to a queue for 10,000", on: "x-max-length-bytes !stream", steps: &[DECLARE, Publish(7, Bytes(2000)), CONSUME, Collect] },
    ]},
    Topic { class: Messages, name: "transactions", title: "A transaction has another result", scenarios: &[
        Scenario { when: "Publishing in transactions", on: "", steps: &[DECLARE, Begin, ONE, ROLLBACK, Publish(2, Plain), COMMIT, CONSUME, Work(2), Collect] },
        Scenario { when: "Acking in transactions", on: "!stream !auto-delete", steps: &[DECLARE, Publish(2, Plain), Begin, QOS_1, CONSUME, Work(1), COMMIT, Work(1), ROLLBACK, Settle(Close), Work(1)] },
    ]},
    Topic { class: Messages, name: "stream-offset", title: "The reader of a stream begins elsewhere", scenarios: &[
        Scenario { when: "Reading a stream from offset 2", on: "stream", steps: &[DECLARE, Publish(4, Plain), Consume(&[(OFFSET, "2")]), Work(2)] },
        Scenario { when: "Reading a stream from its last message", on: "stream", steps: &[DECLARE, Publish(3, Plain), Consume(&[(OFFSET, "last")]), Work(1)] },
        Scenario { when: "Reading the next message of a stream", on: "stream", steps: &[DECLARE, ONE, Consume(&[(OFFSET, "next")]), ONE, Work(1)] },
        Scenario { when: "Reading the last hour of a stream", on: "stream", steps: &[DECLARE, Publish(2, Plain), Consume(&[(OFFSET, "1h")]), Work(2)] },
    ]},
    Topic { class: Messages, name: "routing", title: "Messages are routed differently", scenarios: &[
        Scenario { when: "Routing through a direct exchange", on: ONCE, steps: &[DECLARE, Bind("direct", "a.b"), Publish(3, Keys(&["a.b", "a", "A.B"])), CONSUME, Collect, Inspect] },
        Scenario { when: "Routing through a topic exchange", on: ONCE, steps: &[DECLARE, Bind("topic", "a.*.c.#"), Bind("topic", "#.z"), Publish(5, Keys(&["a.b.c", "a.b.c.d.z", "a.c", "z", ""])), CONSUME, Collect] },
        Scenario { when: "Binding with three # in one key", on: ONCE, steps: &[DECLARE, Bind("topic", "#.a.#.b.#"), Publish(1, Keys(&["a.b"]))] },
        Scenario { when: "Routing through a headers exchange", on: ONCE, steps: &[DECLARE, Bind("headers", "a"), Publish(2, Keys(&["a", "b"])), CONSUME, Collect] },
        Scenario { when: "Routing by CC and BCC", on: ONCE, steps: &[DECLARE, Bind("direct", "copy"), Publish(1, CopiedBy("CC")), Publish(1, CopiedBy("BCC")), CONSUME, Receive, Inspect, Receive, Inspect] },
    ]},
    Topic { class: Messages, name: "message-size", title: "Large messages are treated differently", scenarios: &[
        Scenario { when: "Publishing a body of 1 MiB", on: ONCE, steps: &[DECLARE, Publish(1, Bytes(1 << 20)), CONSUME, Work(1)] },
        Scenario { when: "Publishing a body of 17 MiB", on: ONCE, steps: &[DECLARE, Publish(1, Bytes(17 << 20)), CONSUME, Work(1)] },
    ]},
    Topic { class: Messages, name: "frame-max", title: "Small frames are treated differently", scenarios: &[
        Scenario { when: "Connecting with a frame_max of 4096", on: ONCE, steps: &[Reconnect(4096), DECLARE, Publish(1, Bytes(10_000)), CONSUME, Work(1)] },
    ]},
    Topic { class: Order, name: "requeue", title: "A requeued message takes another place in its queue", scenarios: &[
        Scenario { when: "Requeueing with basic.reject", on: "!stream", steps: &[DECLARE, ONE, CONSUME, Receive, Settle(Reject), Receive, Inspect] },
        Scenario { when: "Requeueing with basic.nack", on: "!stream", steps: &[DECLARE, ONE, CONSUME, Receive, Settle(Nack), Receive, Inspect] },
        Scenario { when: "Requeueing with basic.recover", on: "!stream", steps: &[DECLARE, ONE, CONSUME, Receive, Settle(Recover), Receive, Inspect] },
        Scenario { when: "Closing a channel without acks", on: "!stream !auto-delete", steps: &[DECLARE, Publish(2, Plain), CONSUME, Receive, Receive, Settle(Close), Work(2), Inspect] },
        Scenario { when: "Rejecting the first of three messages once", on: "!stream", steps: &[DECLARE, Publish(3, Plain), QOS_1, CONSUME, Receive, Settle(Reject), Work(3)] },
        Scenario { when: "Nacking two of four messages at once", on: "!stream", steps: &[DECLARE, Publish(4, Plain), QOS_2, CONSUME, Receive, Receive, Settle(Nack), Work(4)] },
    ]},
    Topic { class: Order, name: "priorities", title: "Messages with priorities come in another order", scenarios: &[
        Scenario { when: "Publishing with the priorities 1, none, 3, 5, 9, 7", on: "!stream", steps: &[DECLARE, Publish(6, Priorities(&[1, 0, 3, 5, 9, 7])), CONSUME, Work(6)] },
    ]},
    Topic { class: Order, name: "overflow", title: "Messages that overflow together are dead-lettered in another order", scenarios: &[
        Scenario { when: "Pushing out three messages with a large one", on: "x-max-length-bytes x-dead-letter-exchange", steps: &[DECLARE, Publish(3, Bytes(2000)), Publish(1, Bytes(9000)), CONSUME, Collect, ReadDeadLetters, Inspect] },
    ]},
    Topic { class: Order, name: "consumers", title: "Consumers share a queue differently", scenarios: &[
        Scenario { when: "Sharing a queue between two consumers", on: "!stream", steps: &[DECLARE, CONSUME, CONSUME, Publish(4, Plain), Collect] },
        Scenario { when: "Consuming with a prefetch of 2", on: "", steps: &[DECLARE, Publish(6, Plain), QOS_2, CONSUME, CONSUME, Collect] },
    ]},
    Topic { class: Order, name: "consumer-priority", title: "Messages go to a consumer with another priority", scenarios: &[
        Scenario { when: "Adding consumer B with a higher priority", on: "!stream", steps: &[DECLARE, CONSUME, Consume(&[("x-priority", "5")]), Publish(2, Plain), Collect] },
    ]},
    Topic { class: Order, name: "global-prefetch", title: "Consumers under a global prefetch limit hold other messages", scenarios: &[
        Scenario { when: "Adding two consumers under a global prefetch of 2", on: "", steps: &[DECLARE, Publish(6, Plain), Call(|_| method!(basic::Qos { prefetch_count: 2, global: true })), CONSUME, CONSUME, Collect] },
    ]},
    Topic { class: Answer, name: "x-consumer-timeout", title: "A consumer with a timeout gets other messages", scenarios: &[
        Scenario { when: "Consuming with x-consumer-timeout", on: "", steps: &[DECLARE, ONE, Consume(&[("x-consumer-timeout", HOUR)]), Work(1)] },
    ]},
    Topic { class: Answer, name: "passive-declare", title: "", scenarios: &[
        Scenario { when: "Checking that an exchange exists, without a right on it", on: ONCE, steps: &[Call(|_| method!(exchange::Declare { exchange: short("amq.direct"), passive: true }))] },
    ]},
    Topic { class: Class::Confirms, name: "direct-reply-to", title: "A publisher is told something else about a direct reply", scenarios: &[
        Scenario { when: "Sending m2 as a mandatory direct reply", on: ONCE, steps: &[DECLARE, CONSUME_REPLIES, Publish(1, Request), Get, Publish(1, Reply), Receive] },
        Scenario { when: "Sending m2 to a requester that has gone", on: ONCE, steps: &[DECLARE, CONSUME_REPLIES, Publish(1, Request), Get, CANCEL, Publish(1, Reply)] },
    ]},
    Topic { class: Class::Queues, name: "lifetime", title: "A queue or its consumer ends differently", scenarios: &[
        Scenario { when: "Acking after a cancel", on: "!stream !auto-delete", steps: &[DECLARE, Publish(2, Plain), QOS_1, CONSUME, Receive, CANCEL, Settle(Ack), CONSUME, Work(1), Collect] },
        Scenario { when: "Cancelling the last consumer", on: "auto-delete", steps: &[DECLARE, CONSUME, CANCEL, AwaitDeletion] },
        Scenario { when: "Deleting a queue that has a consumer", on: "", steps: &[DECLARE, ONE, CONSUME, Work(1), Delete] },
        Scenario { when: "Using an exclusive queue", on: ONCE, steps: &[Declare(&[("exclusive", "true"), ("durable", "false")]), ONE, CONSUME, Work(1), Reconnect(8192), AwaitDeletion] },
        Scenario { when: "Using a server-named queue", on: ONCE, steps: &[Declare(&[("server-named", "true"), ("exclusive", "true"), ("auto-delete", "true")]), Bind("fanout", ""), CONSUME, ONE, Work(1), CANCEL, AwaitDeletion] },
    ]},
    Topic { class: Class::Queues, name: "durable", title: "A transient queue behaves differently", scenarios: &[
        Scenario { when: "Using a transient queue that is not exclusive", on: ONCE, steps: &[Declare(&[("durable", "false"), ("auto-delete", "true")]), CONSUME, ONE, Work(1), CANCEL, AwaitDeletion] },
    ]},
    Topic { class: Class::Count, name: "purge", title: "A purge removes other messages", scenarios: &[
        Scenario { when: "Purging beside two consumers", on: "!stream", steps: &[DECLARE, Publish(4, Plain), QOS_1, CONSUME, CONSUME, Collect, Call(|queue| method!(queue::Purge { queue }))] },
    ]},
];
