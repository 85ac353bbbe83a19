//! The messages of a sequence. The body of each begins with the number of its step: `m17`.

use amqp_codec::basic::{self, Properties};
use amqp_codec::{Array, Decimal, LongStr, Table, Value, table};

use super::super::sequence::{Action, Message, Name, short};
use super::dice::{Dice, set};
use super::queues::ROOMY;
use super::{Generator, HOUR, Theme};

/// What the messages of one sequence may have.
pub(super) struct Style {
    pub(super) priorities: bool,
    expirations: bool,
    /// The headers `CC` and `BCC`.
    pub(super) copies: bool,
    /// Every property, and every type of value.
    is_rich: bool,
    /// Few sequences have them, because they end a sequence with a stream of RabbitMQ.
    decimals: bool,
}

impl Style {
    pub(super) fn new(dice: &mut Dice, theme: Theme) -> Self {
        let is_rich = theme == Theme::Content;
        Self {
            priorities: is_rich || dice.percent(if theme == Theme::Queues { 60 } else { 20 }),
            expirations: is_rich || dice.percent(25),
            copies: dice.percent(if theme == Theme::DeadLetters { 45 } else { 30 }),
            decimals: dice.percent(25),
            is_rich,
        }
    }
}

impl Generator<'_> {
    pub(super) fn publish(&mut self, chance: usize, message: Message) {
        self.push(chance, Action::Publish(Box::new(message)));
    }

    pub(super) fn publish_some(&mut self) {
        for _ in 0..=self.dice.below(3) {
            let mut message: Message = self.message();
            let through_exchange: usize = if self.theme == Theme::Routing { 95 } else { 20 };
            if self.dice.percent(1) {
                message.publish.exchange = self.names.own("missing");
            } else if self.dice.percent(through_exchange) {
                message.publish.exchange = self.dice.pick(&self.exchanges).exchange;
                message.publish.routing_key = self.routing_key();
            }
            match self.dice.below(if self.style.is_rich { 20 } else { 200 }) {
                0 => message.body.clear(),
                // More than one frame.
                1 => message.body.resize(140_000, b'.'),
                _ => message
                    .body
                    .extend(self.dice.pick(&["", "", "", "......"]).bytes()),
            }
            self.publish(80, message);
        }
    }

    /// One key for every exchange. A binding must count only for its own.
    pub(super) fn publish_to_each(&mut self) {
        let key: Name = short(self.dice.pick(&["", "", "a"]));
        for exchange in self.exchanges.clone() {
            let mut message: Message = self.plain_message(key.clone());
            message.publish.exchange = exchange.exchange;
            self.publish(0, message);
        }
    }

    /// Small messages, and then one that needs the room of several.
    pub(super) fn overfill(&mut self) {
        for tenths in [2, 2, 9] {
            let mut message: Message = self.message();
            if self.declaration().arguments.get_i64("x-max-length-bytes") == Some(ROOMY.into()) {
                message.body.resize(tenths * ROOMY as usize / 10, b'.');
            }
            self.publish(100, message);
        }
    }

    pub(super) fn republish(&mut self) {
        self.push(100, Action::Republish { queue: self.name() });
    }

    /// A message without properties, for the default exchange.
    pub(super) fn plain_message(&self, queue: Name) -> Message {
        Message {
            publish: basic::Publish {
                routing_key: queue,
                ..Default::default()
            },
            properties: Properties::EMPTY,
            body: format!("m{}", self.sequence.steps.len() + 1).into_bytes(),
        }
    }

    fn message(&mut self) -> Message {
        let mut message: Message = self.plain_message(self.name());
        message.publish.mandatory = self.dice.percent(30);
        let headers: Table<'static> = self.headers();
        // A timer would race with the other publishes of a commit.
        let shortest: i32 = if self.has_transactions() { HOUR } else { 0 };
        let (dice, properties) = (&mut self.dice, &mut message.properties);
        properties.headers = (!headers.is_empty() || dice.percent(5)).then(|| headers.into());
        properties.delivery_mode = dice.maybe(50, &[1, 2, 2]);
        if self.style.priorities {
            properties.priority = dice.maybe(70, &[0, 1, 4, 5, 9, 40]);
        }
        if self.style.expirations {
            properties.expiration = dice
                .maybe(25, &[shortest, HOUR])
                .map(|time| short(&time.to_string()));
        }
        if self.style.is_rich {
            add_properties(dice, properties);
            properties.user_id = dice.maybe(20, &[short(&self.names.user)]);
        }
        message
    }

    /// A key, or the name of a queue. A copy must not race with a dead letter of the same message.
    fn copy_address(&mut self) -> Name {
        let mut queues = self.sequence.queues.iter();
        let has_dead_letters = queues.any(|queue| queue.source.is_some());
        match has_dead_letters || self.dice.percent(50) {
            true => self.copy_key(),
            false => self.dice.pick(&self.sequence.queues).name,
        }
    }

    fn headers(&mut self) -> Table<'static> {
        let mut headers = Table::default();
        let chance: usize = if self.theme == Theme::Routing { 60 } else { 20 };
        self.dice.set(&mut headers, "h", chance, &[1, 2]);
        self.dice.set(&mut headers, "i", chance / 2, &[true, false]);
        self.dice.set(&mut headers, "x-own", chance / 2, &["text"]);
        for key in ["CC", "BCC"] {
            if self.style.copies && self.dice.percent(45) {
                let keys = (0..=self.dice.below(2)).map(|_| String::from(&self.copy_address()));
                set(&mut headers, key, keys.collect::<Array<'_>>());
            }
        }
        if self.style.is_rich {
            let mut values: Vec<Value<'static>> = values();
            values.retain(|value| self.style.decimals || !matches!(value, Value::Decimal(_)));
            for key in ["own-a", "own-b", "own-é", "x-own-a"] {
                self.dice.set(&mut headers, key, 60, &values);
            }
        }
        headers
    }
}

fn add_properties(dice: &mut Dice, properties: &mut Properties<'static>) {
    let long: String = "t".repeat(255);
    let uuid: &str = "123e4567-e89b-12d3-a456-426614174000";
    let texts: [Name; 6] = ["text", "", "ünï", "12345", uuid, &long].map(short);
    for property in Message::free_texts(properties) {
        *property = dice.maybe(30, &texts);
    }
    properties.timestamp = dice.maybe(30, &[0, 1_000_000, 1 << 33]);
}

/// Each type of value, and texts that a conversion may take for something else.
fn values() -> Vec<Value<'static>> {
    let not_text: LongStr<'static> = vec![0xff_u8, 0, 0xfe].into();
    vec![
        true.into(),
        Value::I8(-1),
        Value::U8(255),
        Value::I16(i16::MIN),
        Value::U16(u16::MAX),
        Value::I32(i32::MIN),
        Value::U32(u32::MAX),
        Value::I64(i64::MIN),
        Value::F32(1.5),
        Value::F64(-0.1),
        Value::Decimal(Decimal {
            scale: 2,
            value: 1234,
        }),
        Value::Timestamp(1_000_000),
        Value::Void,
        "".into(),
        "ünï".into(),
        "t".repeat(256).into(),
        "t".repeat(300).into(),
        "é".repeat(2000).into(),
        Value::LongStr(not_text.clone()),
        Value::Bytes(not_text),
        Array::default().into(),
        Array::from([Value::from(1), "a".into()]).into(),
        Table::default().into(),
        table! { "k" => true, "n" => table! { "t" => "a" } }.into(),
    ]
}
