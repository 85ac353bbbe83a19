//! The client's queues, exchanges and bindings.

use alloc::collections::BTreeSet;
use core::mem;

use super::Client;
use crate::{ShortStr, basic, exchange, queue, short};

type Name = ShortStr<'static>;

#[derive(Default)]
pub(super) struct Topology {
    pub(super) queues: BTreeSet<Name>,
    exchanges: BTreeSet<Name>,
    /// The source, the destination and the routing key.
    bindings: BTreeSet<(Name, Name, Name)>,
}

impl Client {
    pub(super) fn change_topology(&mut self, number: u16, queue: Name) {
        let Some(exchange) = self.choices.pick(self.topology.exchanges.clone()) else {
            return self.declare_exchange(number);
        };
        let no_wait = self.choices.one_in(4);
        // A publish must not find its exchange gone. RabbitMQ 4.3 also fails a commit whose queue is gone, with 506.
        let is_quiet = self.numbers(|it| it.is_publishing).is_empty();
        match self.choices.below(12) {
            0..=2 => self.bind(number, exchange, queue),
            3 => self.unbind(number),
            4 => self.declare_queue(number),
            5 => self.declare_exchange(number),
            6 => self.send(
                number,
                queue::Declare {
                    queue,
                    passive: true,
                    ..Default::default()
                },
            ),
            7 => self.send(
                number,
                queue::Purge {
                    queue,
                    no_wait,
                    ..Default::default()
                },
            ),
            8 if is_quiet => {
                self.topology.queues.remove(&queue);
                self.forget_bindings(&queue);
                self.send(
                    number,
                    queue::Delete {
                        queue,
                        no_wait,
                        ..Default::default()
                    },
                );
            }
            9 if is_quiet => {
                self.topology.exchanges.remove(&exchange);
                self.forget_bindings(&exchange);
                self.send(
                    number,
                    exchange::Delete {
                        exchange,
                        no_wait,
                        ..Default::default()
                    },
                );
            }
            _ => {
                // The order of the names prevents cycles.
                let later = self
                    .topology
                    .exchanges
                    .iter()
                    .find(|it| **it > exchange)
                    .cloned();
                let later = later.filter(|_| self.may_use("exchange_exchange_bindings"));
                self.bind(number, exchange, later.unwrap_or(queue));
            }
        }
    }

    /// RabbitMQ 4.3 refuses a queue that is neither durable nor exclusive. An exclusive queue has a name from the
    /// broker, so that a repeated conversation does not find it locked.
    pub(super) fn declare_queue(&mut self, number: u16) {
        let mut declare = queue::Declare::default();
        if self.choices.one_in(4) {
            (declare.queue, declare.durable) = (self.new_name(), true);
            declare.no_wait = self.choices.one_in(3);
            self.topology.queues.insert(declare.queue.clone());
        } else {
            declare.exclusive = true;
        }
        self.send(number, declare);
    }

    fn declare_exchange(&mut self, number: u16) {
        // The name tells the type, in case an earlier run has left the exchange behind.
        let kind = self.choices.of([
            short!("direct"),
            short!("fanout"),
            short!("topic"),
            short!("headers"),
        ]);
        let exchange = super::name(format_args!("{}.{kind}", self.new_name()));
        self.topology.exchanges.insert(exchange.clone());
        let no_wait = self.choices.one_in(4);
        self.send(
            number,
            exchange::Declare {
                exchange,
                kind,
                no_wait,
                ..Default::default()
            },
        );
    }

    fn bind(&mut self, number: u16, source: Name, destination: Name) {
        let routing_key = self
            .choices
            .of([short!("a"), short!("a.b"), short!("*.b"), short!("#")]);
        let no_wait = self.choices.one_in(4);
        self.topology
            .bindings
            .insert((source.clone(), destination.clone(), routing_key.clone()));
        if self.topology.exchanges.contains(&destination) {
            self.send(
                number,
                exchange::Bind {
                    destination,
                    source,
                    routing_key,
                    no_wait,
                    ..Default::default()
                },
            );
        } else {
            let (queue, exchange) = (destination, source);
            self.send(
                number,
                queue::Bind {
                    queue,
                    exchange,
                    routing_key,
                    no_wait,
                    ..Default::default()
                },
            );
        }
    }

    fn unbind(&mut self, number: u16) {
        let Some((source, destination, routing_key)) = self.topology.bindings.pop_first() else {
            return;
        };
        if self.topology.exchanges.contains(&destination) {
            self.send(
                number,
                exchange::Unbind {
                    destination,
                    source,
                    routing_key,
                    ..Default::default()
                },
            );
        } else {
            let (queue, exchange) = (destination, source);
            self.send(
                number,
                queue::Unbind {
                    queue,
                    exchange,
                    routing_key,
                    ..Default::default()
                },
            );
        }
    }

    fn forget_bindings(&mut self, name: &Name) {
        self.topology
            .bindings
            .retain(|(source, destination, _)| source != name && destination != name);
    }

    /// Where a message goes: to the queue, to one of the exchanges, or nowhere.
    pub(super) fn address(&mut self, queue: &Name) -> basic::Publish<'static> {
        let (exchange, routing_key) = match self.choices.below(4) {
            0 | 1 => (ShortStr::EMPTY, queue.clone()),
            _ => (
                self.choices
                    .pick(self.topology.exchanges.clone())
                    .unwrap_or_default(),
                self.choices.of([short!("a"), short!("a.b"), short!("")]),
            ),
        };
        let mandatory = self.choices.one_in(2);
        basic::Publish {
            exchange,
            routing_key,
            mandatory,
            ..Default::default()
        }
    }

    pub(super) fn delete_topology(&mut self, number: u16) {
        let topology = mem::take(&mut self.topology);
        for queue in topology.queues {
            self.send(
                number,
                queue::Delete {
                    queue,
                    ..Default::default()
                },
            );
        }
        for exchange in topology.exchanges {
            self.send(
                number,
                exchange::Delete {
                    exchange,
                    ..Default::default()
                },
            );
        }
    }
}
