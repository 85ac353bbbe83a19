//! Edge values in each argument, and in some fields. No value makes a timer end within a sequence.

use amqp_codec::{Table, Value, queue, table};

use super::super::sequence::QueueType::{self, Classic, Quorum, Stream};
use super::super::sequence::{Message, Name, Trial, method, short};
use super::dice::Chance::{Mostly, Never, Usually};
use super::dice::set;
use super::{Generator, HOUR, pool};
use crate::wire::shorthand;

/// Which values an argument gets in turn. It gets the others of the pool by chance.
#[derive(Clone, Copy)]
enum Values {
    Count,
    /// For a count whose values from the first to the second harm the whole broker.
    CountExcept(i64, i64),
    Time,
    Flag,
    /// The name of an exchange or a queue. It gets the prefix.
    Own,
    Texts(&'static [&'static str]),
}
use Values::{Count, CountExcept, Flag, Own, Texts, Time};

/// In milliseconds, just above RabbitMQ's limit. A much longer timeout crashes a quorum queue.
const TEN_YEARS: i64 = 315_360_000_001;
/// How many values of the pool take their turn beside those of an argument's own sort.
const STRAYS: usize = 5;
/// With so many in each sequence, the shortest default run has the whole pool in bindings.
const BINDINGS: u64 = 5;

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
    ("x-max-priority", CountExcept(11, 255), &[Classic]),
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
    ("x-stream-max-segment-size-bytes", CountExcept(0, 999), &[Stream]),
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

fn expirations() -> Vec<String> {
    let odd = ["", "-0", "1.5", " 1", "1 ", "+3600000", "03600000", "é"];
    let mut numbers = pool::numbers::<i128>();
    numbers.retain(|number| !(0..HOUR.into()).contains(number));
    numbers.push(TEN_YEARS.into());
    let numbers = numbers.into_iter().map(|number| number.to_string());
    numbers.chain(odd.map(String::from)).collect()
}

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
            self.try_property();
            self.try_exchange();
        }
        let first = turn % self.pool.len() as u64 * BINDINGS;
        (first..first + BINDINGS).for_each(|index| self.try_binding(index as usize));
        self.try_names(turn);
    }

    /// Returns a name for what the trial declares.
    pub(super) fn begin_trial(&mut self, subject: &'static str) -> Name {
        let number = self.trial.map_or(0, |trial| trial.number + 1);
        self.trial = Some(Trial {
            number,
            subject,
            features: &[],
        });
        self.names.own(&format!("t{number}"))
    }

    /// The values of this sort, and a few others of the pool.
    fn values(&mut self, values: Values) -> Vec<Value<'static>> {
        let mut pool = self.pool.clone();
        pool.retain(|value| match (values, value.as_i64()) {
            (CountExcept(least, most), Some(number)) => !(least..=most).contains(&number),
            (Time, Some(number)) => number <= 0 || (HOUR.into()..TEN_YEARS).contains(&number),
            (Own, _) => !matches!(value, Value::LongStr(_)),
            _ => true,
        });

        let integers = pool.iter().filter(|value| value.as_i64().is_some());
        let mut all = match values {
            Count | CountExcept(..) => Vec::from_iter(integers.cloned()),
            Time => integers.cloned().chain([TEN_YEARS.into()]).collect(),
            Flag => vec![false.into(), 1.into(), "true".into()],
            Own => vec![String::from(&self.names.own("other")).into()],
            Texts(texts) => texts.iter().copied().map(Value::from).collect(),
        };
        all.extend((0..STRAYS).map(|_| self.dice.pick(&pool)));
        all
    }

    fn value(&mut self, values: Values) -> Value<'static> {
        let all = self.values(values);
        self.dice.pick(&all)
    }

    /// Successive turns go through all values, so that a run has many different ones.
    fn value_in_turn(&mut self, values: Values, turn: u64) -> Value<'static> {
        let mut all = self.values(values);
        all.swap_remove((turn % all.len() as u64) as usize)
    }

    /// The declaration with one thing changed. It may be equivalent, different or invalid.
    pub(super) fn changed(&mut self, declare: &queue::Declare<'static>) -> queue::Declare<'static> {
        let mut declare = declare.clone();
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
            5 => declare.arguments = pool::retype(&mut self.dice, &declare.arguments),
            _ => {
                let (key, values, _) = self.dice.pick(OF_QUEUES);
                set(&mut declare.arguments, key, self.value(values));
            }
        }
        declare
    }

    pub(super) fn durable(&mut self, queue: &Name, types: &[QueueType]) -> queue::Declare<'static> {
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
        self.publish(Never, message);
        if QueueType::of(&declare) != Stream {
            self.send(method!(basic::Get {
                queue: declare.queue.clone(),
                no_ack: true
            }));
        }
        self.send(shorthand::delete(declare.queue));
    }

    fn try_queue(&mut self, (key, values, types): Argument, turn: u64) {
        let queue = self.begin_trial(key);
        let types = if self.dice.roll(Mostly) { types } else { ALL };
        let mut declare = self.durable(&queue, types);
        let value = self.value_in_turn(values, turn);
        set(&mut declare.arguments, key, value);
        self.send(declare.clone());
        self.use_queue(declare, self.plain_message(queue));
    }

    fn try_consumer(&mut self, (key, values, types): Argument, turn: u64) {
        let queue = self.begin_trial(key);
        let declare = self.durable(&queue, types);
        let mut arguments = Table::default();
        set(&mut arguments, key, self.value_in_turn(values, turn));

        self.send(declare);
        self.publish(Never, self.plain_message(queue.clone()));
        self.send(method!(basic::Qos { prefetch_count: 1 }));
        let consumer_tag = short("c");
        self.send(method!(basic::Consume {
            queue: queue.clone(),
            consumer_tag,
            arguments
        }));
        self.send(method!(channel::Close {}));
        self.send(method!(queue::Delete { queue }));
    }

    /// Binds with a value of the pool, and publishes that value and its neighbour there.
    fn try_binding(&mut self, index: usize) {
        let own = self.begin_trial("own-value");
        let [bound, other] = [index, index + 1]
            .map(|index| table! { "own-value" => self.pool[index % self.pool.len()].clone() });
        let (exchange, kind) = (own.clone(), short("headers"));
        self.send(method!(exchange::Declare { exchange, kind }));
        let declare = self.durable(&own, &[Classic]);
        self.send(declare);

        let (queue, exchange, arguments) = (own.clone(), own.clone(), bound.clone());
        let bind = method!(queue::Bind {
            queue,
            exchange,
            arguments
        });
        let mut unbind = shorthand::unbind(&own, &own, Name::default());
        unbind.arguments = bound.clone();
        let unbind = unbind.into();
        for (method, headers) in [(&bind, &bound), (&bind, &other), (&unbind, &bound)] {
            self.send(method.clone());
            let mut message = self.plain_message(Name::default());
            (message.publish.exchange, message.publish.mandatory) = (own.clone(), true);
            message.properties.headers = Some(headers.clone().into());
            self.publish(Never, message);
        }
    }

    fn try_property(&mut self) {
        let others = ["delivery-mode", "user-id", "CC", "BCC"];
        let subject = self.dice.maybe(Usually, &others).unwrap_or("expiration");
        let queue = self.begin_trial(subject);
        let declare = self.durable(&queue, BOTH);
        self.send(declare.clone());

        let mut message = self.plain_message(queue);
        let properties = &mut message.properties;
        match subject {
            "expiration" => properties.expiration = Some(short(&self.dice.pick(&expirations()))),
            "delivery-mode" => properties.delivery_mode = Some(self.dice.pick(&pool::numbers())),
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
        let subject = self.dice.pick(&subjects);
        let exchange = self.begin_trial(subject);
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
