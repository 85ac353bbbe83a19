//! The messages of a sequence. The body of each begins with the number of its step: `m17`.

use amqp_codec::basic::Properties;
use amqp_codec::{Array, Table, Value};

use super::super::sequence::{Action, Message, Name, short};
use super::dice::Chance::{self, Always, Mostly, Never, Often, Rarely, Seldom, Sometimes, Usually};
use super::dice::{Dice, set};
use super::queues::ROOMY;
use super::{Generator, HOUR, Theme, pool};
use crate::wire::shorthand;

/// A body of this length takes more than one frame.
const LARGE_BODY: usize = 140_000;
/// A sequence that has decimals makes up for those that have none.
const DECIMAL_WEIGHT: usize = 6;

/// What the messages of one sequence may have.
pub(super) struct Style {
    /// Empty if its messages have none.
    pub(super) priorities: Vec<u8>,
    expirations: bool,
    /// The headers `CC` and `BCC`.
    pub(super) copies: bool,
    /// Every property, and every type of value.
    is_rich: bool,
    /// The pool. It seldom has decimals, because they end a sequence with a stream of RabbitMQ.
    values: Vec<Value<'static>>,
    /// The values of the header `h`, in messages and bindings. They are few, so that they match.
    pub(super) routed_values: Vec<Value<'static>>,
}

impl Style {
    pub(super) fn new(dice: &mut Dice, theme: Theme, pool: &[Value<'static>]) -> Self {
        let (priorities, copies, rich) = match theme {
            Theme::Queues => (Usually, Sometimes, Seldom),
            Theme::DeadLetters => (Seldom, Often, Never),
            Theme::Content => (Always, Sometimes, Always),
            _ => (Sometimes, Sometimes, Seldom),
        };
        let is_decimal = |value: &Value<'_>| matches!(value, Value::Decimal(_));
        let (decimals, mut values): (Vec<_>, Vec<_>) = pool.iter().cloned().partition(is_decimal);
        if dice.roll(Sometimes) {
            values.extend(decimals.into_iter().cycle().take(DECIMAL_WEIGHT));
        }

        Self {
            priorities: match dice.roll(priorities) {
                true => vec![0, 1, 4, 5, 9, 40, dice.pick(&pool::numbers())],
                false => Vec::new(),
            },
            expirations: theme == Theme::Content || dice.roll(Sometimes),
            copies: dice.roll(copies),
            is_rich: dice.roll(rich),
            routed_values: vec![
                1.into(),
                Value::I64(1),
                dice.pick(&values),
                dice.pick(&values),
            ],
            values,
        }
    }
}

impl Generator<'_> {
    pub(super) fn publish(&mut self, declares: Chance, message: Message) {
        self.push(declares, Action::Publish(Box::new(message)));
    }

    pub(super) fn publish_some(&mut self) {
        (0..=self.dice.below(3)).for_each(|_| self.publish_one());
    }

    pub(super) fn publish_one(&mut self) {
        let mut message = self.message();
        if (self.dice).roll(self.chance_in(&[Theme::Routing], Mostly, Sometimes)) {
            let missing = self.dice.maybe(Rarely, &[self.names.own("missing")]);
            message.publish.exchange = missing.unwrap_or(self.dice.pick(&self.exchanges).exchange);
            message.publish.routing_key = self.routing_key();
        }

        let odd_size = if self.style.is_rich { Seldom } else { Rarely };
        match self.dice.maybe(odd_size, &[0, LARGE_BODY]) {
            Some(size) => message.body.resize(size, b'.'),
            None if self.dice.roll(Sometimes) => message.body.extend(b"......"),
            None => {}
        }
        self.publish(Mostly, message);
    }

    /// One key for every exchange. A binding must count only for its own.
    pub(super) fn publish_to_each(&mut self) {
        let key = short(self.dice.pick(&["", "", "a"]));
        for exchange in self.exchanges.clone() {
            let mut message = self.plain_message(key.clone());
            message.publish.exchange = exchange.exchange;
            self.publish(Never, message);
        }
    }

    /// Small messages, and then one that needs the room of several.
    pub(super) fn overfill(&mut self) {
        for tenths in [2, 2, 9] {
            let mut message = self.message();
            if self.declaration().arguments.get_i64("x-max-length-bytes") == Some(ROOMY.into()) {
                message.body.resize(tenths * ROOMY as usize / 10, b'.');
            }
            self.publish(Always, message);
        }
    }

    pub(super) fn republish(&mut self) {
        self.push(Always, Action::Republish { queue: self.name() });
    }

    /// A message without properties, for the default exchange.
    pub(super) fn plain_message(&self, queue: Name) -> Message {
        Message {
            publish: shorthand::publish(queue),
            properties: Properties::EMPTY,
            body: format!("m{}", self.sequence.steps.len() + 1).into_bytes(),
        }
    }

    fn message(&mut self) -> Message {
        let mut message = self.plain_message(self.name());
        message.publish.mandatory = self.dice.roll(Sometimes);
        let headers = self.headers();

        let (dice, properties) = (&mut self.dice, &mut message.properties);
        properties.headers = (!headers.is_empty() || dice.roll(Rarely)).then(|| headers.into());
        properties.delivery_mode = dice.maybe(Often, &[1, 2, 2]);
        if !self.style.priorities.is_empty() {
            properties.priority = dice.maybe(Usually, &self.style.priorities);
        }
        if self.style.expirations {
            let times = [0, HOUR].map(|time| short(&time.to_string()));
            properties.expiration = dice.maybe(Sometimes, &times);
        }
        if self.style.is_rich {
            add_properties(dice, properties);
            properties.user_id = dice.maybe(Sometimes, &[short(&self.names.user)]);
        }
        message
    }

    /// A key, or the name of a queue. A copy must not race with a dead letter of the same message.
    fn copy_address(&mut self) -> Name {
        let mut queues = self.sequence.queues.iter();
        let has_dead_letters = queues.any(|queue| queue.source.is_some());
        match has_dead_letters || self.dice.roll(Often) {
            true => self.copy_key(),
            false => self.dice.pick(&self.sequence.queues).name,
        }
    }

    fn headers(&mut self) -> Table<'static> {
        let first = self.chance_in(&[Theme::Routing], Usually, Sometimes);
        let further = self.chance_in(&[Theme::Routing], Sometimes, Seldom);
        let (dice, mut headers) = (&mut self.dice, Table::default());
        dice.set(&mut headers, "h", first, &self.style.routed_values);
        dice.set(&mut headers, "i", further, &[true, false]);
        dice.set(&mut headers, "x-own", further, &["text"]);

        for key in ["CC", "BCC"] {
            if self.style.copies && self.dice.roll(Often) {
                let keys = (0..=self.dice.below(2)).map(|_| String::from(&self.copy_address()));
                set(&mut headers, key, keys.collect::<Array<'_>>());
            }
        }
        if self.style.is_rich {
            for key in ["own-a", "own-b", "own-é", "x-own-a"] {
                (self.dice).set(&mut headers, key, Usually, &self.style.values);
            }
        }
        headers
    }
}

fn add_properties(dice: &mut Dice, properties: &mut Properties<'static>) {
    let (long, uuid) = ("t".repeat(255), "123e4567-e89b-12d3-a456-426614174000");
    let texts = ["text", "", "ünï", "12345", uuid, &long].map(short);
    for property in Message::free_texts(properties) {
        *property = dice.maybe(Sometimes, &texts);
    }
    properties.timestamp = dice.maybe(Often, &pool::numbers());
}
