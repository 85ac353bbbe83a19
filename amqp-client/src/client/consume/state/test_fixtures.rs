//! Queues and brokers for the tables of the tests.

use super::DeliveryLimit;
use crate::client::topology::facts::QueueFacts;
use crate::declare::{QueueDeclare, QueueType};
use crate::proto::Behaviour;

pub(crate) fn quorum() -> QueueDeclare {
    QueueDeclare::new("q")
        .durable()
        .queue_type(QueueType::Quorum)
}

pub(crate) fn classic() -> QueueDeclare {
    QueueDeclare::new("q")
        .durable()
        .queue_type(QueueType::Classic)
}

pub(crate) fn unknown() -> QueueDeclare {
    QueueDeclare::new("q").passive()
}

pub(in crate::client) fn v4_3(queue: QueueDeclare) -> DeliveryLimit {
    let mut limit = v4_0(queue);
    limit.broker.counts_requeues = false;
    limit.broker.requeues_before_cancel = true;
    limit
}

pub(in crate::client) fn v4_0(queue: QueueDeclare) -> DeliveryLimit {
    DeliveryLimit {
        facts: QueueFacts::of(&queue),
        broker: Behaviour {
            limits_deliveries: true,
            counts_requeues: true,
            requeues_in_order: true,
            ranks_consumers: true,
            ..Behaviour::default()
        },
    }
}
