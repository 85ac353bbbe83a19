//! The exchanges of a sequence, and their bindings.

use amqp_codec::{Method, Table, exchange};

use super::super::sequence::{Action, Name, method, short};
use super::dice::Chance::{Often, Rarely, Seldom, Sometimes, Usually};
use super::{Generator, Theme};

const TYPES: &[&str] = &["direct", "fanout", "topic", "topic", "headers"];
const KEYS: &[&str] = &["", "", "a", "a", "a.b", "b", ".", "a.", "a..b", "*", "é"];
const PATTERNS: &[&str] = &[
    "", "", "#", "*", "a", "a.*", "a.#", "#.b", "*.*", "#.#", "a.#.b", ".",
];

impl Generator<'_> {
    pub(super) fn set_up(&mut self) {
        let count = match self.theme {
            Theme::Routing => self.dice.pick(&[2, 3, 4]),
            _ => 1,
        };
        // Exchanges of one type share tables in a broker, and must still keep apart.
        let shared_type = self.dice.maybe(Often, TYPES);
        for index in 0..count {
            let declare = self.new_exchange(self.names.own(&format!("x{index}")), shared_type);
            self.exchanges.push(declare.clone());
            self.send(declare);
        }

        for index in 0..self.plans.len() {
            let exchange = self.names.own(&format!("dead{index}"));
            if matches!(&self.plans[index].dead_letters, Some((to, _)) if *to == exchange) {
                let kind = short(self.dice.pick(match self.style.copies {
                    true => &["direct", "topic"],
                    false => &["fanout", "headers"],
                }));
                self.send(method!(exchange::Declare { exchange, kind }));
            }
        }

        for index in 0..self.plans.len() {
            self.turn_to(index);
            self.declare_again();
            (0..count.min(2)).for_each(|_| self.bind_queue());
        }
    }

    fn new_exchange(&mut self, exchange: Name, kind: Option<&str>) -> exchange::Declare<'static> {
        let mut arguments = Table::default();
        let others = ["x0", "x1", "x2"].map(|name| String::from(&self.names.own(name)));
        self.dice
            .set(&mut arguments, "alternate-exchange", Sometimes, &others);
        exchange::Declare {
            exchange,
            kind: short(kind.unwrap_or(self.dice.pick(TYPES))),
            durable: self.dice.roll(Often),
            auto_delete: self.dice.roll(Seldom),
            internal: self.dice.roll(Rarely),
            arguments,
            ..Default::default()
        }
    }

    /// One of two keys for `CC` and `BCC`. The default exchange takes them for names of queues, so
    /// they have the prefix.
    pub(super) fn copy_key(&mut self) -> Name {
        self.names.own(self.dice.pick(&["k0", "k1"]))
    }

    pub(super) fn routing_key(&mut self) -> Name {
        short(self.dice.pick(KEYS))
    }

    /// An exchange, a binding key and arguments. Only a headers exchange should heed those.
    fn binding(&mut self) -> (Name, Name, Table<'static>) {
        let exchange = self.dice.pick(&self.exchanges);
        let mut arguments = Table::default();
        if exchange.kind == "headers" || self.dice.roll(Seldom) {
            let matches = ["all", "any", "any", "all-with-x", "any-with-x"];
            let values = &self.style.routed_values;
            self.dice.set(&mut arguments, "x-match", Usually, &matches);
            self.dice.set(&mut arguments, "h", Usually, values);
            self.dice.set(&mut arguments, "i", Sometimes, &[true]);
            self.dice.set(&mut arguments, "x-own", Sometimes, &["text"]);
        }

        let key = match exchange.kind.as_bytes() {
            _ if self.style.copies && self.dice.roll(Often) => self.copy_key(),
            b"topic" => short(self.dice.pick(PATTERNS)),
            _ => self.routing_key(),
        };
        (exchange.exchange, key, arguments)
    }

    /// Binds the queue to the exchange of its dead letters, or else to one of the clients.
    pub(super) fn bind_queue(&mut self) {
        let queue = self.name();
        let Some(source) = self.sequence.queues[self.queue].source else {
            let (exchange, routing_key, arguments) = self.binding();
            return self.send(method!(queue::Bind {
                queue,
                exchange,
                routing_key,
                arguments
            }));
        };
        let way = self.plans[source].dead_letters.clone();
        let Some((exchange, key)) = way.filter(|(exchange, _)| !exchange.is_empty()) else {
            return;
        };

        let mut keys = vec![key.unwrap_or(self.sequence.queues[source].name.clone())];
        if self.style.copies {
            keys.truncate(self.dice.pick(&[0, 1, 1]));
            keys.push(self.copy_key());
        }
        for routing_key in keys {
            let (queue, exchange) = (queue.clone(), exchange.clone());
            self.send(method!(queue::Bind {
                queue,
                exchange,
                routing_key
            }));
        }
    }

    /// Adds a binding, or removes one: most often one that an earlier step has made.
    pub(super) fn rebind(&mut self) {
        if self.sequence.queues[self.queue].source.is_some() {
            return;
        } else if self.dice.roll(Usually) {
            return self.bind_queue();
        }

        let is_open = |name: &Name| self.exchanges.iter().any(|known| known.exchange == *name);
        let steps = self.sequence.steps.iter();
        let unbinds: Vec<Method<'static>> = steps
            .filter_map(|step| match step.action.clone() {
                Action::Send(Method::QueueBind(bind)) if is_open(&bind.exchange) => {
                    Some(method!(queue::Unbind {
                        queue: bind.queue,
                        exchange: bind.exchange,
                        routing_key: bind.routing_key,
                        arguments: bind.arguments,
                    }))
                }
                Action::Send(Method::ExchangeBind(bind)) => Some(method!(exchange::Unbind {
                    destination: bind.destination,
                    source: bind.source,
                    routing_key: bind.routing_key,
                    arguments: bind.arguments,
                })),
                _ => None,
            })
            .collect();

        let (queue, (exchange, routing_key, arguments)) = (self.name(), self.binding());
        let unbind = match unbinds.is_empty() || self.dice.roll(Sometimes) {
            true => method!(queue::Unbind {
                queue,
                exchange,
                routing_key,
                arguments
            }),
            false => self.dice.pick(&unbinds),
        };
        self.send(unbind);
    }

    pub(super) fn change_exchange(&mut self) {
        let index = self.dice.below(self.exchanges.len());
        let exchange = self.exchanges[index].exchange.clone();
        let other = self.new_exchange(exchange.clone(), None);
        let flag = self.dice.roll(Sometimes);
        match self.dice.below(6) {
            0 => self.send(exchange::Declare {
                passive: flag,
                ..other
            }),
            1 => {
                self.send(method!(exchange::Delete {
                    exchange,
                    if_unused: flag
                }));
                self.send(other.clone());
                self.exchanges[index] = other;
            }
            _ => {
                let (source, routing_key, arguments) = self.binding();
                self.send(method!(exchange::Bind {
                    destination: exchange,
                    source,
                    routing_key,
                    arguments
                }));
            }
        }
    }
}
