//! The steps that change the client's queues, exchanges and bindings.

use alloc::vec::Vec;

use super::ending::{delete_exchange, delete_queue};
use super::routes::{Kind, Name};
use super::{Client, DEFAULT_PREFIX};
use crate::conversation::feature::Feature;
use crate::conversation::network::{ChannelId, Network};
use crate::observer::PublishState;
use crate::{Method, ShortStr, basic, exchange, queue, short};

const KINDS: [(Kind, Feature); 4] = [
    (Kind::Direct, Feature::DirectExchanges),
    (Kind::Fanout, Feature::FanoutExchanges),
    (Kind::Topic, Feature::TopicExchanges),
    (Kind::Headers, Feature::HeadersExchanges),
];

impl Client {
    /// One of the queues that this channel may use.
    pub(super) fn any_queue(&mut self, on: ChannelId) -> Option<Name> {
        let queues = self.topology.queues.iter();
        let usable: Vec<&Name> = queues.filter(|queue| !self.is_locked(queue, on)).collect();
        self.choices.pick(usable).cloned()
    }

    pub(super) fn is_locked(&self, queue: &Name, on: ChannelId) -> bool {
        on.connection != self.main && self.topology.exclusive.contains(queue)
    }

    pub(super) fn change_topology(&mut self, on: ChannelId, queue: Name, network: &Network) {
        let Some(exchange) = self.choices.pick(self.topology.exchanges.keys().cloned()) else {
            return self.declare_exchange(on);
        };
        let no_wait = self.sometimes(Feature::NoWait, 4);
        let open = || self.channels.keys().flat_map(|on| network.publishes(*on));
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
            0..=2 => self.bind(on, exchange, queue),
            3 if self.has(Feature::Unbind) => self.unbind(on),
            4 => self.declare_queue(on),
            5 => self.declare_exchange(on),
            6 => self.send(
                on,
                queue::Declare {
                    queue,
                    passive: true,
                    ..Default::default()
                },
            ),
            7 if self.has(Feature::Purge) => {
                self.queues.doubt(&queue);
                self.send(
                    on,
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
                    on,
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
                    on,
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
                let later = later.filter(|_| self.has(Feature::ExchangeBindings));
                self.bind(on, exchange, later.unwrap_or(queue));
            }
        }
        self.queues.reroute(&self.topology);
    }

    /// RabbitMQ 4.3 refuses a queue that is neither durable nor exclusive. An exclusive queue has a name from the
    /// broker, so that a repeated conversation does not find it locked.
    pub(super) fn declare_queue(&mut self, on: ChannelId) {
        let mut declare = queue::Declare::default();
        // Other connections and restarts need queues that are not exclusive.
        let is_shared: bool = self.choices.one_in(4)
            || self.sometimes(Feature::Connections, 2)
            || self.sometimes(Feature::Restarts, 2);
        if !is_shared && on.connection == self.main && self.has(Feature::ServerNamedQueues) {
            declare.exclusive = true;
            return self.send(on, declare);
        }
        let queue: Name = self.new_name();
        (declare.queue, declare.durable) = (queue.clone(), self.has(Feature::DurableQueues));
        declare.no_wait = self.sometimes(Feature::NoWait, 3);
        self.topology.queues.insert(queue.clone());
        self.renew(on, declare.into(), delete_queue(queue));
    }

    fn declare_exchange(&mut self, on: ChannelId) {
        let kinds: Vec<Kind> = KINDS
            .into_iter()
            .filter_map(|(kind, feature)| self.has(feature).then_some(kind))
            .collect();
        let Some(kind) = self.choices.pick(kinds) else {
            return self.declare_queue(on);
        };
        // The name tells the type, in case an earlier run has left the exchange behind.
        let exchange: Name = super::name(format_args!("{}.{}", self.new_name(), kind.name()));
        self.topology.exchanges.insert(exchange.clone(), kind);
        let declare = exchange::Declare {
            exchange: exchange.clone(),
            kind: kind.name(),
            durable: self.has(Feature::Restarts),
            no_wait: self.sometimes(Feature::NoWait, 4),
            ..Default::default()
        };
        self.renew(on, declare.into(), delete_exchange(exchange));
    }

    /// Declares a queue or an exchange without the messages and bindings of an earlier run. Some
    /// brokers refuse to delete what does not exist.
    fn renew(&mut self, on: ChannelId, declare: Method<'static>, delete: Method<'static>) {
        self.plan
            .extend([(on, declare.clone()), (on, delete.clone())]);
        self.send(on, declare);
        self.leftovers.push(delete);
    }

    fn bind(&mut self, on: ChannelId, source: Name, destination: Name) {
        let routing_key = self
            .choices
            .of([short!("a"), short!("a.b"), short!("*.b"), short!("#")]);
        let no_wait = self.sometimes(Feature::NoWait, 4);
        self.topology
            .bindings
            .insert((source.clone(), destination.clone(), routing_key.clone()));
        if self.topology.exchanges.contains_key(&destination) {
            self.send(
                on,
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
                on,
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

    fn unbind(&mut self, on: ChannelId) {
        let mut bindings = self.topology.bindings.iter();
        let Some(binding) = bindings
            .find(|(_, destination, _)| !self.is_locked(destination, on))
            .cloned()
        else {
            return;
        };
        self.topology.bindings.remove(&binding);
        let (source, destination, routing_key) = binding;
        if self.topology.exchanges.contains_key(&destination) {
            self.send(
                on,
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
                on,
                queue::Unbind {
                    queue,
                    exchange,
                    routing_key,
                    ..Default::default()
                },
            );
        }
    }

    fn any_exchange(&mut self) -> Name {
        let declared = self.topology.exchanges.keys().cloned();
        self.choices.pick(declared).unwrap_or_default()
    }

    fn exchange_and_key(&mut self) -> (Name, Name) {
        let is_long: bool = self.sometimes(Feature::WholeMessages, 6);
        let exchange: Name = self.any_exchange();
        let key: Name = match is_long {
            true => super::name("Größe.".repeat(32)),
            false => self.choices.of([short!("a"), short!("a.b"), short!("")]),
        };
        // On the default exchange the key names a queue, and somebody else may have that one. A
        // client with the default prefix shares no virtual host, and saved choices rely on its bytes.
        match exchange.is_empty() && !key.is_empty() && self.prefix != DEFAULT_PREFIX {
            true => (
                exchange,
                super::name(format_args!("{}.no.{key}", self.prefix)),
            ),
            false => (exchange, key),
        }
    }

    /// Where a message goes: to the queue, to one of the exchanges, or nowhere.
    pub(super) fn address(&mut self, queue: &Name) -> basic::Publish<'static> {
        let (exchange, routing_key) = match self.choices.below(4) {
            0 | 1 => (ShortStr::EMPTY, queue.clone()),
            _ => self.exchange_and_key(),
        };
        let mandatory = self.sometimes(Feature::Mandatory, 2);
        basic::Publish {
            exchange,
            routing_key,
            mandatory,
            ..Default::default()
        }
    }
}
