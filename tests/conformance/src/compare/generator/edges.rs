//! Edge values in each argument, and in some fields. No value makes a timer end within a sequence.

use amqp_codec::{Table, Value, queue};

use super::super::sequence::QueueType::{self, Classic, Quorum, Stream};
use super::super::sequence::{Message, Name, Trial, method, short};
use super::dice::set;
use super::{Generator, HOUR};

/// Which values are worth a try in an argument, beside those of another type.
#[derive(Clone, Copy)]
enum Values {
    Count,
    /// For a count of which some values harm the whole broker.
    Numbers(&'static [i64]),
    Time,
    Flag,
    /// The name of an exchange or a queue. It gets the prefix.
    Own,
    Texts(&'static [&'static str]),
}
use Values::{Count, Flag, Numbers, Own, Texts, Time};

/// An argument, and the types of queues that may take it.
type Argument = (&'static str, Values, &'static [QueueType]);

const BOTH: &[QueueType] = &[Classic, Classic, Quorum];
const ALL: &[QueueType] = &[Classic, Quorum, Stream];
const MATCHES: Values = Texts(&["", "ALL", "any"]);

#[rustfmt::skip]
const OF_QUEUES: &[Argument] = &[
    ("x-queue-type", Texts(&["classic", "quorum", "stream", "Quorum", ""]), &[Classic]),
    ("x-max-length", Count, BOTH),
    ("x-max-length-bytes", Count, ALL),
    ("x-overflow", Texts(&["drop-head", "reject-publish", "reject-publish-dlx", ""]), BOTH),
    ("x-message-ttl", Time, BOTH),
    ("x-expires", Time, BOTH),
    ("x-single-active-consumer", Flag, BOTH),
    // RabbitMQ takes seconds to make a queue with 255 priorities.
    ("x-max-priority", Numbers(&[-1, 0, 1, 10, 256, 1 << 32]), &[Classic]),
    ("x-dead-letter-exchange", Own, BOTH),
    ("x-dead-letter-routing-key", Own, BOTH),
    ("x-dead-letter-strategy", Texts(&["at-least-once", "at_least_once", ""]), &[Quorum]),
    ("x-delivery-limit", Count, &[Quorum]),
    ("x-consumer-timeout", Time, BOTH),
    ("x-consumer-disconnected-timeout", Time, &[Quorum]),
    ("x-delayed-retry-type", Texts(&["all", ""]), &[Quorum]),
    ("x-delayed-retry-min", Time, &[Quorum]),
    ("x-max-in-memory-length", Count, &[Quorum]),
    ("x-quorum-initial-group-size", Count, &[Quorum]),
    ("x-queue-leader-locator", Texts(&["balanced", "random", ""]), ALL),
    ("x-queue-master-locator", Texts(&["min-masters"]), &[Classic]),
    ("x-queue-mode", Texts(&["lazy", "default", ""]), &[Classic]),
    ("x-queue-version", Count, &[Classic]),
    ("x-initial-cluster-size", Count, &[Stream]),
    ("x-max-age", Texts(&["2h", "2", "D", "", "0s", "-1h", " 1h", "1.5h", "h1"]), &[Stream]),
    // A stream of RabbitMQ hangs if its segments are smaller than their header.
    ("x-stream-max-segment-size-bytes", Numbers(&[-1, 1000, 1 << 32, i64::MAX]), &[Stream]),
    ("x-stream-filter-size-bytes", Count, &[Stream]),
    ("x-unknown", Flag, &[Classic]),
];

#[rustfmt::skip]
const OF_CONSUMERS: &[Argument] = &[
    ("x-priority", Count, BOTH),
    ("x-consumer-timeout", Time, &[Quorum]),
    ("x-stream-offset", Count, &[Stream]),
    ("x-stream-offset", Texts(&["First", "", "D", "0s", "1Y", "1"]), &[Stream]),
];

#[rustfmt::skip]
const EXPIRATIONS: &[&str] = &[
    "", "-1", "-0", "1.5", " 1", "1 ", "+3600000", "03600000", "4294967296", "315360000001",
    "99999999999999999999", "é",
];

impl Generator<'_> {
    /// `turn` counts the sequences of this theme.
    pub(super) fn try_edges(&mut self, turn: u64) {
        for &argument in OF_QUEUES {
            self.try_queue(argument, turn);
        }
        for &argument in OF_CONSUMERS {
            self.try_consumer(argument, turn);
        }
        for _ in 0..3 {
            self.try_name();
            self.try_property();
            self.try_exchange();
        }
    }

    /// Returns a name for what the trial declares.
    fn begin_trial(&mut self, subject: &'static str) -> Name {
        let number: usize = self.trial.map_or(0, |trial| trial.number + 1);
        self.trial = Some(Trial { number, subject });
        self.names.own(&format!("t{number}"))
    }

    /// The values of this sort, and a few of other types.
    fn values(&mut self, values: Values) -> Vec<Value<'static>> {
        let numbers = |numbers: &[i64]| numbers.iter().copied().map(Value::from).collect();
        let mut all: Vec<Value<'static>> = match values {
            Count => numbers(&[-1, 0, 1, 2, 255, 256, u32::MAX.into(), 1 << 32, i64::MAX]),
            Numbers(few) => numbers(few),
            // The last is just above ten years. A much longer timeout crashes a quorum queue.
            Time => numbers(&[-1, 0, HOUR.into(), 1 << 32, 315_360_000_001]),
            Flag => vec![false.into(), 1.into(), "true".into()],
            // Outside of a trial, a long name would make the kind of its difference hard to tell.
            Own if self.trial.is_none() => Vec::new(),
            Own => vec![String::from(&self.odd_name("other")).into()],
            Texts(texts) => texts.iter().copied().map(Value::from).collect(),
        };
        all.push(String::from(&self.names.own("text")).into());
        all.extend([true.into(), Value::I8(-1), Value::F64(1.5), Value::Void]);
        all
    }

    fn value(&mut self, values: Values) -> Value<'static> {
        let all: Vec<Value<'static>> = self.values(values);
        self.dice.pick(&all)
    }

    /// Successive turns go through all values, so that a short run misses none.
    fn value_in_turn(&mut self, values: Values, turn: u64) -> Value<'static> {
        let mut all: Vec<Value<'static>> = self.values(values);
        all.swap_remove((turn % all.len() as u64) as usize)
    }

    /// A name of up to 255 bytes. An error text that has a long one must be cut.
    fn odd_name(&mut self, start: &str) -> Name {
        let (latin, greek) = ("n".repeat(255), "ο".repeat(255));
        let ends = ["ουρά", "ουρά", " a'b\"c", "/%2f~s", &latin, &greek];
        let end: &str = self.dice.pick(&ends);
        self.names.own(&format!("{start}{end}"))
    }

    /// The declaration with one thing changed. It may be equivalent, different or invalid.
    pub(super) fn changed(&mut self, declare: &queue::Declare<'static>) -> queue::Declare<'static> {
        let mut declare: queue::Declare<'static> = declare.clone();
        let keys: Vec<String> = declare
            .arguments
            .iter()
            .map(|(key, _)| (&key).into())
            .collect();
        match self.dice.below(10) {
            0 => declare.durable ^= true,
            1 => declare.exclusive ^= true,
            2 => declare.auto_delete ^= true,
            3 | 4 if !keys.is_empty() => _ = declare.arguments.remove(self.dice.pick(&keys)),
            _ => {
                let (key, values, _) = self.dice.pick(OF_QUEUES);
                set(&mut declare.arguments, key, self.value(values));
            }
        }
        declare
    }

    fn durable(&mut self, queue: &Name, types: &[QueueType]) -> queue::Declare<'static> {
        let mut arguments = Table::default();
        set(&mut arguments, "x-queue-type", self.dice.pick(types).name());
        queue::Declare {
            queue: queue.clone(),
            durable: true,
            arguments,
            ..Default::default()
        }
    }

    /// Shows whether the queue still works, and deletes it.
    fn use_queue(&mut self, declare: queue::Declare<'static>, message: Message) {
        self.publish(0, message);
        if QueueType::of(&declare) != Stream {
            self.send(method!(basic::Get {
                queue: declare.queue.clone(),
                no_ack: true
            }));
        }
        self.send(method!(queue::Delete {
            queue: declare.queue
        }));
    }

    fn try_queue(&mut self, (key, values, types): Argument, turn: u64) {
        let queue: Name = self.begin_trial(key);
        let types: &[QueueType] = if self.dice.percent(90) { types } else { ALL };
        let mut declare: queue::Declare<'static> = self.durable(&queue, types);
        let value: Value<'static> = self.value_in_turn(values, turn);
        set(&mut declare.arguments, key, value);
        self.send(declare.clone());
        self.use_queue(declare, self.plain_message(queue));
    }

    fn try_consumer(&mut self, (key, values, types): Argument, turn: u64) {
        let queue: Name = self.begin_trial(key);
        let declare: queue::Declare<'static> = self.durable(&queue, types);
        let mut arguments = Table::default();
        set(&mut arguments, key, self.value_in_turn(values, turn));
        self.send(declare);
        self.publish(0, self.plain_message(queue.clone()));
        self.send(method!(basic::Qos { prefetch_count: 1 }));
        let consumer_tag: Name = short("c");
        self.send(method!(basic::Consume {
            queue: queue.clone(),
            consumer_tag,
            arguments
        }));
        self.send(method!(channel::Close {}));
        self.send(method!(queue::Delete { queue }));
    }

    fn try_name(&mut self) {
        let name: Name = self.odd_name(&format!("n{}", self.sequence.steps.len()));
        let is_long = name.len() > 100;
        self.begin_trial(if is_long { "long-name" } else { "name" });
        let declare: queue::Declare<'static> = self.durable(&name, &[Classic]);
        match self.dice.below(6) {
            0 | 1 => self.send(queue::Declare {
                passive: true,
                ..declare
            }),
            2 => self.send(method!(basic::Get { queue: name })),
            3 => self.send(method!(exchange::Declare {
                exchange: name,
                passive: true
            })),
            _ => {
                self.send(declare.clone());
                self.use_queue(declare, self.plain_message(name));
            }
        }
    }

    fn try_property(&mut self) {
        let others = ["delivery-mode", "user-id", "CC", "BCC"];
        let subject: &str = self.dice.maybe(65, &others).unwrap_or("expiration");
        let queue: Name = self.begin_trial(subject);
        let declare: queue::Declare<'static> = self.durable(&queue, BOTH);
        self.send(declare.clone());
        let mut message: Message = self.plain_message(queue);
        let properties = &mut message.properties;
        match subject {
            "expiration" => properties.expiration = Some(short(self.dice.pick(EXPIRATIONS))),
            "delivery-mode" => properties.delivery_mode = Some(self.dice.pick(&[0, 3, 255])),
            "user-id" => properties.user_id = Some(short(self.dice.pick(&["", "nobody"]))),
            key => {
                let mut headers = Table::default();
                set(&mut headers, key, self.value(Flag));
                properties.headers = Some(headers.into());
            }
        }
        self.use_queue(declare, message);
    }

    fn try_exchange(&mut self) {
        let subjects = ["exchange-type", "alternate-exchange", "x-match"];
        let subject: &str = self.dice.pick(&subjects);
        let exchange: Name = self.begin_trial(subject);
        let (mut kind, mut arguments) = ("headers", Table::default());
        match subject {
            "exchange-type" => kind = self.dice.pick(&["", "Direct", "x-unknown", "é"]),
            "x-match" => set(&mut arguments, subject, self.value(MATCHES)),
            _ => set(&mut arguments, subject, self.value(Own)),
        }
        self.send(method!(exchange::Declare {
            exchange: exchange.clone(),
            kind: short(kind),
            arguments: arguments.clone(),
        }));
        let (source, destination) = (exchange.clone(), exchange);
        self.send(method!(exchange::Bind {
            source,
            destination,
            arguments
        }));
    }
}
