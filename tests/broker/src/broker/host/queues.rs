//! Declaring, purging and deleting queues.

use std::time::Instant;

use amqp_codec::{ShortStr, Table, Value, queue as method, short};

use super::super::access::Right;
use super::super::refusal::Refusal;
use super::bindings::Destination;
use super::name::{cleaned, queue_name};
use super::queue::{Queue, count};
use super::rules::Deletion;
use super::settings::Settings;
use super::value::type_name;
use super::{Client, QueueId, Subscriber, VirtualHost};

/// The type of a queue that is declared without `x-queue-type` in a virtual host with this default.
pub(crate) fn type_by_default<'t>(declare: &method::Declare<'_>, default: &'t str) -> &'t str {
    let fits = declare.durable && !declare.auto_delete;
    if fits { default } else { "classic" }
}

impl<S: Subscriber> VirtualHost<S> {
    /// Answers queue.declare.
    pub(crate) fn queue_declare(
        &mut self,
        client: &Client,
        declare: &method::Declare<'_>,
        now: Instant,
    ) -> Result<method::DeclareOk<'static>, Refusal> {
        let name = cleaned(&declare.queue);
        if self.version.rules().replies_directly && self.replies.is_known(&name) {
            return Ok(method::DeclareOk {
                queue: name,
                message_count: 0,
                consumer_count: 1,
            });
        }
        if declare.passive {
            if self.version.rules().guards_passive {
                client.check_any("queue", &name, &self.name)?;
            }
            let id = self.usable(client, &name)?.id;
            return Ok(self.declared(id, now));
        }
        let declare = self.completed(method::Declare {
            queue: name,
            ..declare.clone().into_owned()
        })?;
        let name = &declare.queue;
        client.check(Right::Configure, "queue", name, &self.name)?;
        let id = match self.find(name) {
            None => self.create(client, declare, now)?,
            Some(queue) => {
                self.usable(client, name)?;
                if queue.owner.is_some() != declare.exclusive {
                    return Err(Refusal::locked(name, &self.name));
                }
                let Settings {
                    rules, declared, ..
                } = &queue.settings;
                self.subject(name)
                    .check_equivalent(rules, declared, &declare)?;
                queue.id
            }
        };
        Ok(self.declared(id, now))
    }

    /// Adds what the client has left to the broker: the type and the name.
    fn completed(
        &self,
        mut declare: method::Declare<'static>,
    ) -> Result<method::Declare<'static>, Refusal> {
        declare.durable &= !declare.exclusive;
        let mut prefix = None;
        if self.version.rules().takes_name_prefix {
            prefix = declare
                .arguments
                .get("x-name-prefix")
                .map(Value::into_owned);
            declare.arguments.remove("x-name-prefix");
        }
        // Some versions export a missing type like this.
        if declare.arguments.get_str("x-queue-type") == Some("undefined") {
            declare.arguments.remove("x-queue-type");
        }
        if !declare.arguments.contains_key("x-queue-type") {
            let name = type_by_default(&declare, self.default_type);
            // RabbitMQ sorts the table here, which decides the argument that an error names.
            let mut sorted: Vec<_> = declare.arguments.iter().collect();
            sorted.push((short!("x-queue-type"), name.into()));
            sorted.sort_by(|one, other| one.0.cmp(&other.0));
            declare.arguments = sorted.into_iter().collect::<Table<'static>>();
        }
        if declare.queue.as_bytes().starts_with(b"amq.") {
            return Err(Refusal::reserved("queue", declare.queue));
        }
        if declare.queue.is_empty() {
            let rules = self
                .subject(&declare.queue)
                .queue_type(&declare.arguments)?;
            if rules.is_replicated {
                let text = format!(
                    "Cannot declare a server-named queue for type rabbit_{}_queue",
                    rules.name
                );
                return Err(Refusal::precondition(text));
            }
            declare.queue = queue_name(prefix)?;
        }
        Ok(declare)
    }

    fn create(
        &mut self,
        client: &Client,
        declare: method::Declare<'static>,
        now: Instant,
    ) -> Result<QueueId, Refusal> {
        let name = declare.queue.clone();
        let subject = self.subject(&name);
        match declare.arguments.get("x-dead-letter-exchange") {
            None => {}
            Some(Value::LongStr(exchange)) => {
                client.check(Right::Read, "queue", &name, &self.name)?;
                client.check(Right::Write, "exchange", &exchange, &self.name)?;
            }
            Some(value) => {
                let kind = type_name(&value);
                let text =
                    format!("invalid type '{kind}' for arg 'x-dead-letter-exchange' in {subject}");
                return Err(Refusal::precondition(text));
            }
        }
        let rules = subject.check_new(&declare, &self.permitted)?;
        let owner = declare.exclusive.then_some(client.connection);
        let applied = self.policies.of_queue(&name, rules);
        let settings = Settings::new(rules, declare, applied);
        let memory = self.topology.add_topology(settings.cost())?;
        let id = QueueId(self.next_id);
        self.next_id += 1;
        self.names.insert(name, id);
        self.exclusive.extend(owner.map(|owner| (owner, id)));
        self.queues
            .insert(id, Queue::new(id, settings, owner, self.clock, now, memory));
        Ok(id)
    }

    /// Makes the answer to a declaration. The declaration counts as use of the queue.
    fn declared(&mut self, id: QueueId, now: Instant) -> method::DeclareOk<'static> {
        let mut declared = method::DeclareOk::default();
        self.change(id, now, |queue| {
            queue.used = now;
            declared.queue = queue.name.clone();
            if queue.is_available {
                declared.message_count = count(queue.len());
                declared.consumer_count = count(queue.reported_consumers());
            }
        });
        declared
    }

    /// Checks the arguments of a queue without `x-queue-type` against this type. An unknown type
    /// has no rules to check.
    pub(crate) fn check_arguments_as(
        &self,
        declare: &method::Declare<'static>,
        queue_type: &str,
    ) -> Result<(), Refusal> {
        let mut types = self.version.queue_types().iter();
        let Some(rules) = types.find(|rules| rules.name == queue_type) else {
            return Ok(());
        };
        let mut arguments = declare.arguments.clone();
        arguments.remove("x-queue-type");
        self.subject(&declare.queue)
            .check_arguments(rules, &arguments, |rules| rules.arguments)
    }

    /// Answers queue.purge.
    pub(crate) fn queue_purge(
        &mut self,
        client: &Client,
        name: &ShortStr<'_>,
        now: Instant,
    ) -> Result<u32, Refusal> {
        client.check(Right::Read, "queue", name, &self.name)?;
        if self.is_volatile(name) {
            return Ok(0);
        }

        let queue = self.usable(client, name)?;
        if queue.is_stream() {
            let text = format!(
                "queue.purge not supported by stream queues {}",
                self.subject(name)
            );
            return Err(Refusal::not_implemented(text));
        }
        self.check_available(queue, "purge")?;
        Ok(count(self.purge(queue.id, now)))
    }

    /// Removes the messages that wait for a consumer. Returns how many.
    pub(crate) fn purge(&mut self, id: QueueId, now: Instant) -> usize {
        let mut purged = 0;
        self.change(id, now, |queue| purged = queue.purge());
        purged
    }

    /// Answers queue.delete. It is no error if there is no such queue.
    pub(crate) fn queue_delete(
        &mut self,
        client: &Client,
        delete: &method::Delete<'_>,
    ) -> Result<u32, Refusal> {
        let name = &cleaned(&delete.queue);
        client.check(Right::Configure, "queue", name, &self.name)?;
        if self.find(name).is_none() {
            return Ok(0);
        }
        let (queue, subject) = (self.usable(client, name)?, self.subject(name));
        match queue.settings.rules.deletion {
            Deletion::Checked if delete.if_empty && queue.len() > 0 => {
                return Err(Refusal::precondition(format!("{subject} not empty")));
            }
            Deletion::Checked if delete.if_unused && !queue.consumers.is_empty() => {
                return Err(Refusal::precondition(format!("{subject} in use")));
            }
            Deletion::NotImplemented if delete.if_unused || delete.if_empty => {
                let flag = if delete.if_unused {
                    "if-unused"
                } else {
                    "if-empty"
                };
                return Err(Refusal::not_implemented(format!(
                    "cannot delete {subject}. queue.delete operations with {flag} flag set are not supported by quorum \
                     queues"
                )));
            }
            Deletion::Checked | Deletion::NotImplemented | Deletion::Ignored => {}
        }
        let messages = if queue.is_stream() {
            0
        } else {
            count(queue.len())
        };
        self.delete(queue.id);
        Ok(messages)
    }

    /// Deletes a queue with its messages and bindings, and ends its consumers.
    pub(crate) fn delete(&mut self, id: QueueId) {
        let Some(mut queue) = self.queues.remove(&id) else {
            return;
        };
        if let Some(deadline) = queue.timer {
            self.timers.remove(&(deadline, id));
        }
        if let Some(owner) = queue.owner {
            self.exclusive.remove(&(owner, id));
        }
        self.with_publishers.remove(&id);
        self.names.remove(&queue.name);
        self.forget(Destination::Queue(id));
        queue.consumers.cancel_all();
    }
}
