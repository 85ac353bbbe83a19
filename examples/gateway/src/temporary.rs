//! Exclusive and auto-delete queues. On the broker they are ordinary ones, or the end of the shared
//! connection would delete those of all clients.

use std::collections::{HashMap, HashSet};

use amqp_codec::{Method, ReplyCode, queue};

use crate::{Refusal, names::Name, socket::Upstream};

/// If the gateway is killed, the broker deletes such a queue after a day without use.
const EXPIRES_MILLIS: i64 = 86_400_000;
const TYPE: &str = "x-queue-type";
const KIND: &str = "x-gateway-kind";
const EXCLUSIVE: i64 = 1;
const AUTO_DELETE: i64 = 2;

#[derive(Default)]
pub(crate) struct Temporary {
    /// The owner 0 keeps a queue locked while it is being deleted.
    owners: HashMap<Name, u64>,
    auto_delete: HashSet<Name>,
    /// The auto-delete queues that each client consumes.
    consumed: HashSet<(u64, Name)>,
}

impl Temporary {
    pub(crate) fn check(&self, client: u64, queue: &Name) -> Result<(), Refusal> {
        match self.owners.get(queue).is_none_or(|owner| *owner == client) {
            true => Ok(()),
            false => Err((ReplyCode::RESOURCE_LOCKED, "the queue is exclusive")),
        }
    }

    pub(crate) fn admit(&self, client: u64, method: &mut Method<'static>) -> Result<(), Refusal> {
        if let Method::QueueDeclare(it) = method
            && (it.exclusive || it.auto_delete)
            && !it.passive
        {
            // As on the broker, whatever its default is. Other types have no `if_unused`.
            if it.arguments.get_str(TYPE).is_some_and(|it| it != "classic") {
                return Err((ReplyCode::PRECONDITION_FAILED, "the queue must be classic"));
            }
            let _ = it.arguments.insert(TYPE, "classic");
            let kind =
                i64::from(it.exclusive) * EXCLUSIVE + i64::from(it.auto_delete) * AUTO_DELETE;
            // Each kind gets another expiry, so that the broker refuses to declare one as another.
            let expires = it.arguments.get_i64("x-expires").unwrap_or(EXPIRES_MILLIS);
            let _ = it
                .arguments
                .insert("x-expires", expires.saturating_add(kind));
            let _ = it.arguments.insert(KIND, kind);
            it.durable |= it.exclusive;
            (it.exclusive, it.auto_delete) = (false, false);
        }
        (method.queue_mut()).map_or(Ok(()), |queue| self.check(client, queue))
    }

    /// Takes note of what the broker has agreed to.
    pub(crate) fn answered(
        &mut self,
        client: u64,
        request: &Method<'static>,
        reply: &Method<'static>,
    ) -> Result<(), Refusal> {
        match (request, reply) {
            (Method::QueueDeclare(it), Method::QueueDeclareOk(ok)) if !it.passive => {
                self.check(client, &ok.queue)?;
                self.set(&ok.queue, it.arguments.get_i64(KIND).unwrap_or(0), client);
            }
            (Method::QueueDelete(it), _) => self.set(&it.queue, 0, client),
            (Method::BasicConsume(it), _) if self.auto_delete.contains(&it.queue) => {
                self.consumed.insert((client, it.queue.clone()));
            }
            _ => {}
        }
        Ok(())
    }

    fn set(&mut self, queue: &Name, kind: i64, client: u64) {
        match kind & EXCLUSIVE {
            0 => self.owners.remove(queue),
            _ => self.owners.insert(queue.clone(), client),
        };
        match kind & AUTO_DELETE {
            0 => self.auto_delete.remove(queue),
            _ => self.auto_delete.insert(queue.clone()),
        };
    }

    /// Deletes the auto-delete queues that the client no longer consumes, if nobody else does.
    pub(crate) fn delete_unused(&mut self, broker: &mut Upstream, client: u64) {
        let has_ended = |(consumer, queue): &(u64, Name)| {
            let reads = |it: &Method| matches!(it, Method::BasicConsume(it) if it.queue == *queue);
            *consumer == client && !broker.forwarded_requests(client).any(reads)
        };
        for (_, queue) in Vec::from_iter(self.consumed.extract_if(has_ended)) {
            // After a reconnect, the broker may not have the other clients' consumers yet.
            if self.auto_delete.contains(&queue) && self.consumed.iter().all(|it| it.1 != queue) {
                broker.call_for(client, delete(&queue, true));
            }
        }
    }

    pub(crate) fn delete_exclusive(&mut self, broker: &mut Upstream, client: u64) {
        for (queue, owner) in self.owners.iter_mut().filter(|it| *it.1 == client) {
            *owner = 0;
            broker.call_for(client, delete(queue, false));
        }
    }
}

pub(crate) fn is_deleting(broker: &Upstream, client: u64) -> bool {
    let mut requests = broker.forwarded_requests(client);
    requests.any(|it| matches!(it, Method::QueueDelete(it) if it.if_unused))
}

fn delete(queue: &Name, if_unused: bool) -> Method<'static> {
    Method::QueueDelete(queue::Delete {
        queue: queue.clone(),
        if_unused,
        ..Default::default()
    })
}
