//! What the client reported.

use std::collections::{BTreeMap, BTreeSet};

use amqp_client::proto::Settle;
use amqp_client::{Counts, FollowedBy};

#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) publishes: Vec<Published>,
    /// Received messages in their order, by the channel's token and the consumer's tag.
    pub(crate) received: BTreeMap<(u64, String), Vec<Received>>,
    /// How the program settled a delivery, by the channel's token and the tag.
    pub(crate) settled: BTreeMap<(u64, u64), Settle>,
    /// The same with `multiple`: all unsettled deliveries up to the tag.
    pub(crate) settled_through: BTreeMap<u64, Vec<(u64, Settle)>>,
    /// Deliveries that were settled after a commit or rollback that got no answer.
    pub(crate) held_for_ever: BTreeSet<(u64, u64)>,
    /// Channels that the program closed or dropped.
    pub(crate) closing: BTreeSet<u64>,
    /// Connections that the program closed or dropped.
    pub(crate) connections_closing: BTreeSet<usize>,
    /// Channels with a consumer whose messages may exceed its budget.
    pub(crate) overflowing: BTreeSet<u64>,
    /// The limits in flight of a channel in confirm mode: publishes, and bytes of bodies.
    pub(crate) bounds: BTreeMap<u64, (usize, usize)>,
    /// Each basic.get whose future was dropped, by the channel's token and the number in the queue's name.
    pub(crate) given_up: BTreeSet<(u64, u64)>,
    /// The client's own counts for a channel.
    pub(crate) counts: BTreeMap<u64, Counts>,
    /// Numbers of messages from the stream of returns, by token. `None` is an empty body.
    pub(crate) returns: BTreeMap<u64, Vec<Option<u64>>>,
    /// Publishes that lost their bodies right after the call, by token and sequence number.
    pub(crate) released: BTreeSet<(u64, u64)>,
    /// Channels whose returned messages were all read after each publish was settled.
    pub(crate) returns_read: BTreeSet<u64>,
    pub(crate) transactions: Vec<Transacted>,
}

/// The outcome of one publish.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) connection: usize,
    /// The channel.
    pub(crate) token: u64,
    /// The number in the body; `None` if that is empty.
    pub(crate) id: Option<u64>,
    pub(crate) end: PublishEnd,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PublishEnd {
    /// An error of publish, or its future was dropped before it was ready.
    NotSent,
    /// Outside confirm mode.
    Unconfirmed,
    Confirmed {
        seq: u64,
        end: ConfirmEnd,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConfirmEnd {
    Acked,
    Nacked,
    /// A `BareOutcome` does not say what followed the return.
    Returned(Option<FollowedBy>),
    TimedOut,
    Unknown {
        written: bool,
    },
    /// The confirm was dropped.
    Dropped,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Received {
    pub(crate) tag: u64,
    pub(crate) id: u64,
    pub(crate) redelivered: bool,
}

/// The result of one transaction.
#[derive(Debug)]
pub(crate) struct Transacted {
    pub(crate) token: u64,
    pub(crate) ids: Vec<u64>,
    /// Mandatory messages that no queue took.
    pub(crate) unroutable: Vec<u64>,
    pub(crate) end: TxEnd,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TxEnd {
    Committed { returned: Vec<u64> },
    RolledBack { returned: Vec<u64> },
    NotCommitted,
    Unknown,
}
