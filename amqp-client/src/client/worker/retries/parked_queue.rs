//! Declares the queue for parked messages, so that a message is as safe there as it was before.
//!
//! A queue that exists stays as it is. If the broker refuses the arguments, the topology tries
//! the declaration with others.

use std::sync::atomic::{AtomicBool, Ordering};

use amqp_codec::ShortStr;

use crate::client::consume::client_context::ClientContext;
use crate::client::topology::description::safe_queues::keeping_failed_messages;
use crate::client::topology::description::{Role, Topology};
use crate::client::topology::facts::{Fact, QueueFacts};
use crate::client::worker::ensure_queue::{self, Presence};
use crate::declare::{QueueDeclare, QueueOverflow, QueueType};
use crate::error::Error;
use crate::proto::Behaviour;

pub(super) struct ParkedQueue {
    pub(super) name: String,
    kind: Kind,
    /// Whether a new quorum queue rejects a message when it is full. That holds up the handlers, so
    /// the worker's own queue fills next, and must not drop its head.
    rejects: bool,
    /// Whether the worker declares the queue when it is missing.
    is_own: AtomicBool,
}

/// What a new parked queue is.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// A quorum queue that the program has asked for. It also replaces a deleted queue of others.
    RequestedQuorum,
    /// A quorum queue, like the worker's own.
    Quorum,
    /// The default type of the virtual host, with the arguments of `Quorum` if that type is quorum.
    /// The broker tells no client its default type, but refuses the delivery limit for a new queue
    /// of any other.
    DefaultWithLimit,
    /// The default type, without arguments.
    Plain,
}

pub(in crate::client) fn name(queue: &str) -> String {
    format!("{queue}.parked")
}

impl ParkedQueue {
    pub(super) fn new(
        client: &ClientContext,
        queue: &str,
        broker: Behaviour,
        quorum_is_requested: bool,
    ) -> Self {
        let name = name(queue);
        let kind = if !broker.keeps_dead_letters {
            Kind::Plain
        } else if quorum_is_requested {
            Kind::RequestedQuorum
        } else if facts(client, &name).is_declared {
            // The program's own declaration must stay valid.
            Kind::Plain
        } else if facts(client, queue).queue_type == Some(QueueType::Quorum) {
            Kind::Quorum
        } else if broker.limits_deliveries {
            Kind::DefaultWithLimit
        } else {
            Kind::Plain
        };
        let is_known_to_reject = |queue| facts(client, queue).rejects_publish == Fact::Yes;
        let rejects = is_known_to_reject(queue) || is_known_to_reject(&name);
        ParkedQueue {
            name,
            kind,
            rejects,
            is_own: AtomicBool::new(true),
        }
    }

    /// Declares or finds the queue, and waits while it is unavailable.
    pub(super) async fn declare(&self, client: &ClientContext) -> Result<(), Error> {
        match ensure_queue::declare_patiently(client, &self.declaration(), Role::Parked).await? {
            Presence::Missing(refusal) => {
                return Err(ensure_queue::missing(refusal, ensure_queue::REMEDY));
            }
            Presence::Foreign(_) if self.kind != Kind::RequestedQuorum => {
                self.is_own.store(false, Ordering::Relaxed);
            }
            Presence::Declared | Presence::Foreign(_) => {}
        }
        Ok(())
    }

    /// Adds the queue to `topology`, unless it belongs to others.
    pub(super) fn add_if_own(&self, topology: Topology) -> Topology {
        match self.is_own.load(Ordering::Relaxed) {
            true => topology.queue_for(Role::Parked, self.declaration()),
            false => topology,
        }
    }

    fn declaration(&self) -> QueueDeclare {
        let queue = QueueDeclare::new(&self.name).durable();
        let queue = keeping_failed_messages(match self.kind {
            Kind::RequestedQuorum | Kind::Quorum => queue.queue_type(QueueType::Quorum),
            Kind::DefaultWithLimit => queue,
            Kind::Plain => return queue,
        });
        match self.rejects {
            true => queue.overflow(QueueOverflow::RejectPublish),
            false => queue,
        }
    }
}

fn facts(client: &ClientContext, queue: &str) -> QueueFacts {
    ShortStr::try_from(queue)
        .map(|queue| client.topology.facts(&queue))
        .unwrap_or_default()
}
