//! Trials that put each sort of name into each field that takes a name.

use amqp_codec::{Array, Method, Table, table};

use super::super::names::Made;
use super::super::sequence::{Message, Name, QueueType, REPLY_QUEUE, Trial, method, short};
use super::Generator;
use super::dice::Chance::{Never, Often};
use super::dice::set;

/// With so many in each sequence of edge values, the shortest default run has every pair.
const TRIALS: u64 = 17;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sort {
    Odd,
    /// An error text that has such a name must be cut.
    Long,
    /// As a queue, it stands for the one that the channel has declared last.
    Empty,
    ReplyQueue,
    Made(Made),
}

/// Each sort, with the subject of its trials and the features that they need.
#[rustfmt::skip]
const SORTS: [(Sort, &str, &[&str]); 7] = [
    (Sort::Odd, "name", &[]),
    (Sort::Long, "long-name", &[]),
    (Sort::Empty, "empty-name", &[]),
    (Sort::ReplyQueue, "reply-queue", &["direct-reply-to", "amq-names"]),
    (Sort::Made(Made::ReplyAddress), "reply-address", &["direct-reply-to", "amq-names"]),
    (Sort::Made(Made::Queue), "made-queue", &["server-named-queues"]),
    (Sort::Made(Made::Tag), "made-tag", &["server-named-consumers", "amq-names"]),
];

#[derive(Clone, Copy)]
enum Field {
    /// Takes the name to try, and the name of the trial's own queue and exchange.
    Method(fn(Name, Name) -> Method<'static>),
    /// The arguments of a queue whose messages die at once.
    DeadLetters(fn(String) -> Table<'static>),
    Message(fn(&mut Message, Name)),
}

#[rustfmt::skip]
const FIELDS: [Field; 24] = [
    Field::Method(|queue, _| method!(queue::Declare { queue, passive: true })),
    // The clean-up deletes only names with the prefix, so the queue ends with its connection.
    Field::Method(|queue, _| method!(queue::Declare { queue, exclusive: true })),
    Field::Method(|queue, exchange| method!(queue::Bind { queue, exchange })),
    Field::Method(|queue, exchange| method!(queue::Unbind { queue, exchange })),
    Field::Method(|queue, _| method!(queue::Purge { queue })),
    Field::Method(|queue, _| method!(queue::Delete { queue })),
    Field::Method(|queue, _| method!(basic::Get { queue })),
    Field::Method(|queue, _| method!(basic::Consume { queue, consumer_tag: short("d"), no_ack: true })),
    Field::Method(|consumer_tag, queue| method!(basic::Consume { queue, consumer_tag })),
    Field::Method(|consumer_tag, _| method!(basic::Cancel { consumer_tag })),
    Field::Method(|routing_key, own| method!(queue::Bind { queue: own.clone(), exchange: own, routing_key })),
    Field::Method(|exchange, queue| method!(queue::Bind { queue, exchange })),
    Field::Method(|exchange, _| method!(exchange::Declare { exchange, passive: true })),
    Field::Method(|exchange, _| method!(exchange::Declare { exchange, kind: short("fanout") })),
    Field::Method(|exchange, _| method!(exchange::Delete { exchange })),
    Field::Method(|source, destination| method!(exchange::Bind { source, destination })),
    Field::Method(|destination, source| method!(exchange::Bind { source, destination })),
    Field::Method(|name, own| method!(exchange::Declare {
        exchange: short(&format!("{own}a")),
        kind: short("fanout"),
        arguments: table! { "alternate-exchange" => String::from(&name) },
    })),
    Field::DeadLetters(|name| table! { "x-dead-letter-exchange" => name }),
    Field::DeadLetters(|key| table! { "x-dead-letter-exchange" => "", "x-dead-letter-routing-key" => key }),
    Field::Message(|message, name| message.publish.exchange = name),
    Field::Message(|message, name| message.properties.reply_to = Some(name)),
    Field::Message(|message, name| copy(message, "CC", &name)),
    Field::Message(|message, name| copy(message, "BCC", &name)),
];

fn copy(message: &mut Message, header: &str, name: &Name) {
    let keys = Array::from([String::from(name)]);
    let mut headers = Table::default();
    set(&mut headers, header, keys);
    message.properties.headers = Some(headers.into());
}

impl Generator<'_> {
    /// `turn` counts the sequences of edge values.
    pub(super) fn try_names(&mut self, turn: u64) {
        let first = turn % (SORTS.len() * FIELDS.len()) as u64 * TRIALS;
        for pair in first as usize..(first + TRIALS) as usize {
            // The two lengths have no common factor, so this reaches every pair.
            let (sort, subject, features) = SORTS[pair % SORTS.len()];
            let own = self.begin_trial(subject);
            self.trial = self.trial.map(|trial| Trial { features, ..trial });
            self.try_name(sort, FIELDS[pair % FIELDS.len()], own);
        }
    }

    fn try_name(&mut self, sort: Sort, field: Field, own: Name) {
        let (exchange, kind) = (own.clone(), short("direct"));
        self.send(method!(exchange::Declare { exchange, kind }));
        let mut declare = self.durable(&own, &[QueueType::Classic]);
        self.send(declare.clone());
        let name = self.make_name(sort, &own);

        self.client = usize::from(sort != Sort::Empty && self.dice.roll(Often));
        let mut message = self.plain_message(own.clone());
        match field {
            Field::Method(method) => match method(name.clone(), own.clone()) {
                // A faulty broker could lose its default exchange.
                Method::ExchangeDeclare(_) | Method::ExchangeDelete(_) if sort == Sort::Empty => {}
                method => self.send(method),
            },
            // A dead letter for a reply address crashes its queue on RabbitMQ 4.0.
            Field::DeadLetters(_) if sort == Sort::Made(Made::ReplyAddress) => {}
            Field::DeadLetters(arguments) => {
                declare.queue = short(&format!("{own}d"));
                declare.arguments = arguments(String::from(&name));
                set(&mut declare.arguments, "x-max-length", 0);
                message.publish.routing_key = declare.queue.clone();
                self.send(declare);
            }
            Field::Message(put) => put(&mut message, name.clone()),
        }
        self.publish(Never, message);

        // Each trial also has the name as a routing key, which shows what the name leads to now.
        for exchange in [Name::default(), own.clone()] {
            let mut message = self.plain_message(name.clone());
            (message.publish.exchange, message.publish.mandatory) = (exchange, true);
            self.publish(Never, message);
        }
        self.send(method!(basic::Get { queue: own }));
        for client in [1, 0] {
            self.client = client;
            self.send(method!(channel::Close {}));
        }
    }

    /// Adds the steps after which the broker has made such a name.
    fn make_name(&mut self, sort: Sort, own: &Name) -> Name {
        let (queue, no_ack) = (own.clone(), true);
        match sort {
            Sort::Made(Made::Queue) => self.send(method!(queue::Declare { exclusive: true })),
            Sort::Made(Made::Tag) => self.send(method!(basic::Consume { queue })),
            Sort::Made(Made::ReplyAddress) | Sort::ReplyQueue => {
                let mut request = self.plain_message(own.clone());
                request.properties.reply_to = Some(REPLY_QUEUE);
                self.send(method!(basic::Consume {
                    queue: REPLY_QUEUE,
                    consumer_tag: short("c"),
                    no_ack
                }));
                self.publish(Never, request);
                self.send(method!(basic::Get { queue, no_ack }));
            }
            Sort::Odd | Sort::Long | Sort::Empty => {}
        }

        let with_end = |end: &str| short(&format!("{own}-{end}"));
        match sort {
            Sort::Odd => with_end(self.dice.pick(&["ουρά", "ουρά", " a'b\"c", "/%2f~s"])),
            Sort::Long => with_end(&self.dice.pick(&["n", "ο"]).repeat(255)),
            Sort::Empty => Name::default(),
            Sort::ReplyQueue => REPLY_QUEUE,
            Sort::Made(made) => self.names.latest(made),
        }
    }
}

#[test]
fn the_report_knows_the_subject_of_each_sort() {
    let subjects = SORTS.map(|(_, subject, _)| subject);
    assert_eq!(subjects, super::super::sequence::ODD_NAMES);
}
