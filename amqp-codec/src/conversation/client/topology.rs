//! The steps that change the client's queues, exchanges and bindings.

use super::Client;
use super::ending::{delete_exchange, delete_queue};
use super::routes::{Kind, Name};
use crate::observer::{Observer, PublishState};
use crate::{Method, ShortStr, basic, exchange, queue, short};

impl Client {
    pub(super) fn change_topology(&mut self, number: u16, queue: Name, observer: &Observer) {
        let Some(exchange) = self.choices.pick(self.topology.exchanges.keys().cloned()) else {
            return self.declare_exchange(number);
        };
        let no_wait = self.choices.one_in(4);
        let open = || {
            self.channels
                .keys()
                .flat_map(|number| observer.publishes(*number))
        };
        // RabbitMQ 4.3 fails a commit whose queue is gone, with 506.
        let has_uncommitted: bool =
            open().any(|publish| publish.state == PublishState::Uncommitted);
        // A publish must not find its exchange gone, however late the broker looks it up.
        let is_in_use: bool = open().any(|publish| publish.message.exchange == exchange)
            || self
                .channels
                .values()
                .any(|channel| channel.unanswered.contains(&exchange));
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
            7 => {
                self.queues.doubt(&queue);
                self.send(
                    number,
                    queue::Purge {
                        queue,
                        no_wait,
                        ..Default::default()
                    },
                );
            }
            8 if !has_uncommitted => {
                self.topology.remove(&queue);
                self.send(
                    number,
                    queue::Delete {
                        queue,
                        no_wait,
                        ..Default::default()
                    },
                );
            }
            9 if !is_in_use => {
                self.topology.remove(&exchange);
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
                    .keys()
                    .find(|it| **it > exchange)
                    .cloned();
                let later = later.filter(|_| self.may_use("exchange_exchange_bindings"));
                self.bind(number, exchange, later.unwrap_or(queue));
            }
        }
        self.queues.reroute(&self.topology);
    }

    /// RabbitMQ 4.3 refuses a queue that is neither durable nor exclusive. An exclusive queue has a name from the
    /// broker, so that a repeated conversation does not find it locked.
    pub(super) fn declare_queue(&mut self, number: u16) {
        let mut declare = queue::Declare::default();
        if !self.choices.one_in(4) {
            declare.exclusive = true;
            return self.send(number, declare);
        }
        let queue: Name = self.new_name();
        (declare.queue, declare.durable) = (queue.clone(), true);
        declare.no_wait = self.choices.one_in(3);
        self.topology.queues.insert(queue.clone());
        self.renew(number, declare.into(), delete_queue(queue));
    }

    fn declare_exchange(&mut self, number: u16) {
        // The name tells the type, in case an earlier run has left the exchange behind.
        let kind: Kind = self
            .choices
            .of([Kind::Direct, Kind::Fanout, Kind::Topic, Kind::Headers]);
        let exchange: Name = super::name(format_args!("{}.{}", self.new_name(), kind.name()));
        self.topology.exchanges.insert(exchange.clone(), kind);
        let declare = exchange::Declare {
            exchange: exchange.clone(),
            kind: kind.name(),
            no_wait: self.choices.one_in(4),
            ..Default::default()
        };
        self.renew(number, declare.into(), delete_exchange(exchange));
    }

    /// Declares a queue or an exchange without the messages and bindings of an earlier run. Some
    /// brokers refuse to delete what does not exist.
    fn renew(&mut self, number: u16, declare: Method<'static>, delete: Method<'static>) {
        self.plan
            .extend([(number, declare.clone()), (number, delete.clone())]);
        self.send(number, declare);
        self.leftovers.push(delete);
    }

    fn bind(&mut self, number: u16, source: Name, destination: Name) {
        let routing_key = self
            .choices
            .of([short!("a"), short!("a.b"), short!("*.b"), short!("#")]);
        let no_wait = self.choices.one_in(4);
        self.topology
            .bindings
            .insert((source.clone(), destination.clone(), routing_key.clone()));
        if self.topology.exchanges.contains_key(&destination) {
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
        if self.topology.exchanges.contains_key(&destination) {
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

    /// Where a message goes: to the queue, to one of the exchanges, or nowhere.
    pub(super) fn address(&mut self, queue: &Name) -> basic::Publish<'static> {
        let (exchange, routing_key) = match self.choices.below(4) {
            0 | 1 => (ShortStr::EMPTY, queue.clone()),
            _ => (
                self.choices
                    .pick(self.topology.exchanges.keys().cloned())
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
}
