//! What the record shows of the queues that a message of a commit can reach.
//!
//! RabbitMQ answers commit-ok although a quorum queue has dropped a message. So a transaction is
//! only known to be safe if each of those queues is of another type.

use amqp_codec::ShortStr;

use super::destinations::Destinations;
use super::key::Key;
use super::record::{Node, Record, TypeAnswer};
use super::routing::{Envelope, Match};
use crate::declare::QueueType;

/// The route of several queues or messages is the greatest of theirs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::client) enum CommitRoute {
    /// Only classic queues and streams.
    #[default]
    NoQuorum,
    /// The topology shows no queue, or one whose type the broker has not told.
    Unknown,
    /// The broker has said that a queue of the topology is a quorum queue.
    AnsweredQuorum,
    /// The topology says so.
    StatedQuorum,
}

/// The queues whose types count for a route.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Scope {
    Topology,
    /// Also a queue that a message names as its key on the default exchange. This is only for a
    /// commit that would be a transaction on an unknown route. Any other would lose its confirms to
    /// the answer "classic", and a full queue could then reject a result whose ack takes effect.
    NamedQueues,
}

/// A queue whose type could change a route.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(in crate::client) enum Unasked {
    /// Has the local name.
    InTopology(ShortStr<'static>),
    Named(ShortStr<'static>),
}

impl Unasked {
    pub(super) fn name(&self) -> &ShortStr<'static> {
        match self {
            Unasked::InTopology(name) | Unasked::Named(name) => name,
        }
    }
}

/// The route of one message, as far as it is known without a question.
#[derive(Clone)]
pub(in crate::client) struct Lookup {
    pub(in crate::client) route: CommitRoute,
    pub(in crate::client) unasked: Option<Unasked>,
}

impl CommitRoute {
    /// Returns `None` if only the broker can tell, and it has not been asked.
    fn of_queue(queue: &Node) -> Option<Self> {
        let item = &queue.item;
        let is_never_quorum =
            !item.is_passive() && item.is_temporary_queue() || item.is_transient_and_shared();
        match item.facts()?.queue_type {
            Some(QueueType::Quorum) => Some(CommitRoute::StatedQuorum),
            Some(_) => Some(CommitRoute::NoQuorum),
            None if is_never_quorum => Some(CommitRoute::NoQuorum),
            None => queue.type_answer.map(CommitRoute::of_answer),
        }
    }

    fn of_answer(answer: TypeAnswer) -> Self {
        match answer {
            TypeAnswer::Named(QueueType::Quorum) => CommitRoute::AnsweredQuorum,
            TypeAnswer::Named(_) => CommitRoute::NoQuorum,
            TypeAnswer::Withheld => CommitRoute::Unknown,
        }
    }
}

impl Lookup {
    pub(super) fn of(message: &Envelope<'_>, record: &Record, scope: Scope) -> Self {
        let asks_by_name = scope == Scope::NamedQueues && message.exchange.is_empty();
        let mut route = None;
        let mut unasked = None;
        for (queue, found) in Destinations::of(message, record).queues() {
            let known = match (record.get(queue), queue) {
                (Some(node), _) => CommitRoute::of_queue(node),
                // Only the broker gives such names: to a classic queue, or for direct replies.
                (None, Key::Queue(name)) if name.as_bytes().starts_with(b"amq.") => {
                    Some(CommitRoute::NoQuorum)
                }
                (None, Key::Queue(name)) if asks_by_name && !name.is_empty() => {
                    record.foreign_type(name).map(CommitRoute::of_answer)
                }
                (None, _) => Some(CommitRoute::Unknown),
            };
            // An alternate exchange, for example, does not show where the message usually goes.
            if found == Match::Unlikely && known != Some(CommitRoute::StatedQuorum) {
                continue;
            }
            if let (None, Key::Queue(name)) = (known, queue) {
                unasked.get_or_insert(match record.get(queue) {
                    Some(_) => Unasked::InTopology(name.clone()),
                    None => Unasked::Named(name.clone()),
                });
            }
            route = route.max(known.or(Some(CommitRoute::Unknown)));
        }

        let route = route.unwrap_or(CommitRoute::Unknown);
        Lookup {
            route,
            unasked: unasked.filter(|_| route == CommitRoute::Unknown),
        }
    }
}
