//! Declaring, deleting and binding exchanges.

use amqp_codec::{ReplyCode, ShortStr, Table, exchange as method, queue};

use super::super::access::Right;
use super::super::refusal::Refusal;
use super::bindings::Destination;
use super::exchange::{Exchange, Kind};
use super::name::{Name, cleaned};
use super::rules::Rules;
use super::{Client, QueueId, Subscriber, VirtualHost};

impl<S: Subscriber> VirtualHost<S> {
    /// Answers exchange.declare.
    pub(crate) fn exchange_declare(
        &mut self,
        client: &Client,
        declare: &method::Declare<'_>,
    ) -> Result<(), Refusal> {
        let name = cleaned(&declare.exchange);
        let host = &self.name;
        if name.is_empty() {
            return Err(Refusal::default_exchange());
        }
        if declare.passive {
            if self.version.rules().guards_passive {
                client.check_any("exchange", &name, host)?;
            }
            let found = self.exchanges.contains_key(&name);
            return found
                .then_some(())
                .ok_or_else(|| Refusal::missing("exchange", name, host));
        }
        let allowed = client.check(Right::Configure, "exchange", &name, host);
        if let Some(current) = self.exchanges.get(&name) {
            allowed?;
            let asked = Exchange::declared(declare, host, self.version)?;
            return current.check_equivalent(&asked, &name, host);
        }
        if name.as_bytes().starts_with(b"amq.") {
            return Err(Refusal::reserved("exchange", name));
        }
        allowed?;
        let mut exchange = Exchange::declared(declare, host, self.version)?;
        if let Some(alternate) = &exchange.alternate {
            client.check(Right::Read, "exchange", &name, host)?;
            client.check(Right::Write, "exchange", alternate, host)?;
        }
        if exchange.alternate.is_none() {
            exchange.policy_alternate = self.policies.alternate(&name);
        }
        exchange.memory = self.topology.add_topology(1024 + 2 * name.len())?;
        self.exchanges.insert(name, exchange);
        Ok(())
    }

    /// Applies the policies to the predeclared exchanges, which are older than any policy.
    pub(crate) fn apply_policies_to_exchanges(&mut self) {
        for (name, exchange) in &mut self.exchanges {
            if !name.is_empty() {
                exchange.policy_alternate = self.policies.alternate(name);
            }
        }
    }

    pub(crate) fn has_exchange(&self, name: &ShortStr<'_>) -> bool {
        self.exchanges.contains_key(name.as_bytes())
    }

    /// Answers exchange.delete. It is no error if there is no such exchange.
    pub(crate) fn exchange_delete(
        &mut self,
        client: &Client,
        delete: &method::Delete<'_>,
    ) -> Result<(), Refusal> {
        let name = cleaned(&delete.exchange);
        if name.is_empty() {
            return Err(Refusal::default_exchange());
        }
        if name.as_bytes().starts_with(b"amq.") {
            let text = format!(
                "deletion of system exchange '{name}' in vhost '{}' not allowed",
                self.name
            );
            return Err(Refusal::new(ReplyCode::ACCESS_REFUSED, text));
        }
        client.check(Right::Configure, "exchange", &name, &self.name)?;
        let used = self.exchanges.get(&name).is_some_and(Exchange::is_bound);
        if delete.if_unused && used {
            let text = format!("exchange '{name}' in vhost '{}' in use", self.name);
            return Err(Refusal::precondition(text));
        }
        self.delete_exchange(name);
        Ok(())
    }

    /// Answers exchange.bind, and exchange.unbind if `adds` is false.
    pub(crate) fn exchange_bind(
        &mut self,
        client: &Client,
        bind: &method::Bind<'_>,
        adds: bool,
    ) -> Result<(), Refusal> {
        let (source, destination) = (cleaned(&bind.source), cleaned(&bind.destination));
        if source.is_empty() || destination.is_empty() {
            return Err(Refusal::default_exchange());
        }
        client.check(Right::Write, "exchange", &destination, &self.name)?;
        client.check(Right::Read, "exchange", &source, &self.name)?;
        if adds
            && !self.exchanges.contains_key(&destination)
            && self.exchanges.contains_key(&source)
        {
            return Err(Refusal::missing("exchange", destination, &self.name));
        }
        let destination = Destination::Exchange(destination);
        self.change_binding(
            &source,
            &bind.routing_key,
            destination,
            &bind.arguments,
            adds,
        )
    }

    /// Answers queue.bind.
    pub(crate) fn queue_bind(
        &mut self,
        client: &Client,
        bind: &queue::Bind<'_>,
    ) -> Result<(), Refusal> {
        let (exchange, key) = (&bind.exchange, &bind.routing_key);
        self.bind(client, &bind.queue, exchange, key, &bind.arguments, true)
    }

    /// Answers queue.unbind. It is no error if there is no such binding, queue or exchange.
    pub(crate) fn queue_unbind(
        &mut self,
        client: &Client,
        unbind: &queue::Unbind<'_>,
    ) -> Result<(), Refusal> {
        let (exchange, key) = (&unbind.exchange, &unbind.routing_key);
        self.bind(
            client,
            &unbind.queue,
            exchange,
            key,
            &unbind.arguments,
            false,
        )
    }

    fn bind(
        &mut self,
        client: &Client,
        queue: &ShortStr<'_>,
        exchange: &ShortStr<'_>,
        key: &ShortStr<'_>,
        arguments: &Table<'_>,
        adds: bool,
    ) -> Result<(), Refusal> {
        // RabbitMQ looks at the prefix alone, and before the rights.
        let node = self.version.rules();
        if node.has_volatile_queues && queue.as_bytes().starts_with(node.reply_prefix.as_bytes()) {
            let text = "cannot bind or unbind to a volatile (direct reply-to) queue";
            return Err(Refusal::new(ReplyCode::ACCESS_REFUSED, text));
        }

        let exchange = cleaned(exchange);
        client.check(Right::Write, "queue", queue, &self.name)?;
        client.check(Right::Read, "exchange", &exchange, &self.name)?;
        if exchange.is_empty() {
            return Err(Refusal::default_exchange());
        }
        if adds && !self.exchanges.contains_key(&exchange) {
            return Err(Refusal::missing("exchange", exchange, &self.name));
        }
        // Only a binding that exists is locked with its exclusive queue.
        let is_bound = |id: QueueId| {
            let entry = (key.clone().into_owned(), Destination::Queue(id));
            self.exchanges
                .get(&exchange)
                .is_some_and(|source| source.bindings.contains(&entry, arguments))
        };
        let queue: QueueId = match self.find(queue) {
            _ if adds => self.usable(client, queue)?.id,
            Some(found) if !is_bound(found.id) => return Ok(()),
            Some(found) if found.owner.is_some_and(|owner| owner != client.connection) => {
                return Err(Refusal::locked(queue, &self.name));
            }
            // An unbind succeeds even if the queue is down.
            Some(found) => found.id,
            None => return Ok(()),
        };
        self.change_binding(&exchange, key, Destination::Queue(queue), arguments, adds)
    }

    fn change_binding(
        &mut self,
        source: &Name,
        key: &ShortStr<'_>,
        destination: Destination,
        arguments: &Table<'_>,
        adds: bool,
    ) -> Result<(), Refusal> {
        let Some(exchange) = self.exchanges.get_mut(source) else {
            return match adds {
                true => Err(Refusal::missing("exchange", source, &self.name)),
                false => Ok(()),
            };
        };
        let bound: (Destination, Name, Name) = (
            destination.clone(),
            source.clone(),
            key.clone().into_owned(),
        );
        if adds {
            if exchange.kind == Kind::LocalRandom {
                let queue = match &destination {
                    Destination::Queue(id) => self.queues.get(id),
                    Destination::Exchange(_) => None,
                };
                check_local(key, queue.map(|queue| queue.settings.rules))?;
            }
            if exchange.kind == Kind::Topic {
                check_wildcards(key, self.version.rules().hash_wildcards_max)?;
            }
            exchange.bind(key, destination, arguments, self.version, &self.topology)?;
            self.bound.insert(bound);
        } else if exchange
            .bindings
            .remove(&(key.clone().into_owned(), destination), arguments)
        {
            self.bound.remove(&bound);
            if exchange.auto_delete && !exchange.is_bound() {
                self.delete_exchange(source.clone());
            }
        }
        Ok(())
    }

    /// Deletes an exchange with the bindings from and to it.
    pub(super) fn delete_exchange(&mut self, name: Name) {
        let Some(exchange) = self.exchanges.remove(&name) else {
            return;
        };
        for (key, destination) in exchange.bindings.into_entries() {
            self.bound.remove(&(destination, name.clone(), key));
        }
        self.forget(Destination::Exchange(name));
    }

    /// Removes all bindings to a deleted queue or exchange. Deletes auto-delete exchanges that lose their last binding.
    pub(super) fn forget(&mut self, destination: Destination) {
        let mut gone = vec![destination];
        while let Some(destination) = gone.pop() {
            while let Some((source, key)) = self.take_bound(&destination) {
                let Some(exchange) = self.exchanges.get_mut(&source) else {
                    continue;
                };
                exchange.bindings.remove_all(&(key, destination.clone()));
                if exchange.auto_delete && !exchange.is_bound() {
                    self.exchanges.remove(&source);
                    gone.push(Destination::Exchange(source));
                }
            }
        }
    }

    /// Takes one source of the destination out of `bound`, with its routing key.
    fn take_bound(&mut self, destination: &Destination) -> Option<(Name, Name)> {
        let mut later = self
            .bound
            .range((destination.clone(), Name::EMPTY, Name::EMPTY)..);
        let first: (Destination, Name, Name) = later
            .next()
            .filter(|(other, ..)| other == destination)?
            .clone();
        self.bound
            .take(&first)
            .map(|(_, source, key)| (source, key))
    }
}

fn check_wildcards(key: &ShortStr<'_>, max: usize) -> Result<(), Refusal> {
    let words = key.as_bytes().split(|byte| *byte == b'.');
    match words.filter(|word| word == b"#").count() {
        count if count > max => Err(Refusal::precondition(format!(
            "Topic binding key '{key}' uses {count} '#' wildcards, at most {max} are allowed"
        ))),
        _ => Ok(()),
    }
}

/// Checks a binding to an exchange of the type `x-local-random`. `queue` is `None` if the destination is an exchange.
fn check_local(key: &ShortStr<'_>, queue: Option<&Rules>) -> Result<(), Refusal> {
    Err(Refusal::precondition(match queue {
        _ if !key.is_empty() => format!("Non empty binding '{key}' key not permitted"),
        None => "Destination not found".to_owned(),
        Some(rules) if rules.is_replicated => format!(
            "Queue type rabbit_{}_queue not valid for this exchange type",
            rules.name
        ),
        Some(_) => return Ok(()),
    }))
}
