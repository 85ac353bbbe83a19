//! A restart of the node, and queues that are unavailable.

use std::time::Instant;

use amqp_codec::ReplyCode;

use super::super::refusal::Refusal;
use super::queue::Queue;
use super::rules::Outage;
use super::{QueueId, Subscriber, VirtualHost};

impl<S: Subscriber> VirtualHost<S> {
    /// Ends all channels, and keeps only what RabbitMQ has on disk. The connections must take no more deliveries.
    pub(crate) fn restart(&mut self, now: Instant) {
        let ids: Vec<QueueId> = self.queues.keys().copied().collect();
        self.abandon(ids.iter().copied(), |_| true, now);
        for id in ids {
            match self
                .queues
                .get(&id)
                .is_some_and(|queue| queue.settings.declared.durable)
            {
                true => self.change(id, now, |queue| queue.restart(now)),
                false => self.delete(id),
            }
        }
        let transient = self
            .exchanges
            .iter()
            .filter(|(_, exchange)| !exchange.durable);
        for name in transient.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.delete_exchange(name);
        }
    }

    /// Begins the outage of a queue. The messages stay.
    pub(crate) fn make_unavailable(&mut self, id: QueueId, now: Instant) {
        self.change(id, now, |queue| {
            queue.is_available = false;
            if queue.settings.rules.outage == Outage::NodeDown {
                queue.consumers.cancel_all();
                queue.abandon(|_| true, now);
            }
        });
    }

    /// Ends the outage of a queue.
    pub(crate) fn make_available(&mut self, id: QueueId, now: Instant) {
        self.change(id, now, |queue| {
            (queue.is_available, queue.used) = (true, now)
        });
    }

    /// Refuses all methods on a queue whose node is down.
    pub(super) fn check_node(&self, queue: &Queue<S>) -> Result<(), Refusal> {
        if queue.is_available || queue.settings.rules.outage != Outage::NodeDown {
            return Ok(());
        }
        let subject = self.subject(&queue.name);
        let text =
            format!("home node 'rabbit@localhost' of durable {subject} is down or inaccessible");
        Err(Refusal::new(ReplyCode::NOT_FOUND, text))
    }

    /// Refuses an operation that needs the queue's messages.
    pub(super) fn check_available(&self, queue: &Queue<S>, operation: &str) -> Result<(), Refusal> {
        let subject = self.subject(&queue.name);
        match queue.settings.rules.outage {
            _ if queue.is_available => Ok(()),
            Outage::NodeDown => self.check_node(queue),
            Outage::NoMajority => {
                let text = format!("{subject} timeout occurred during {operation} operation");
                Err(Refusal::new(ReplyCode::INTERNAL_ERROR, text))
            }
            Outage::NoReplica => Err(Refusal::precondition(format!(
                "stream {subject} does not have a running replica on the local node"
            ))),
        }
    }
}
