//! What each way to publish does about each fault.

use Note::*;
use Way::*;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Way {
    Publisher,
    Ordered,
    Batch,
    Requester,
    Transaction,
    ConsumeTx,
    FireAndForget,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fault {
    /// No binding matches the routing key.
    Return,
    DeletedQueue,
    DeletedExchange,
    /// A classic queue is full, and the client does not know its limit. It has room again after
    /// the second nack.
    Nack,
    /// The same, but the client's topology has the limit. It names no queue type.
    KnownLimit,
    /// The broker closes the channel, for a wrong `user_id`.
    Refusal,
    /// The broker closes the connection whenever it gets this routing key.
    CostlyMessage,
    /// The same, for the second time.
    CostlyMessageAgain,
    /// The connection is cut after the broker has stored the message, and before its answer.
    Cut,
    /// The connection is blocked until the deadline, and while the next call begins.
    Alarm,
    /// Subscriptions have all channels until the deadline, and while the next call begins.
    NoFreeChannel,
}

/// What else happens. A cell without a note says that it does not happen.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Note {
    /// The client sends the message more than once.
    SentAgain,
    /// The client loses its main connection.
    Reconnects,
    /// The next message needs a new ordered publisher. In all other cells, it arrives through the
    /// handle that has met the fault.
    Stops,
    /// The broker has settled the delivery of `consume_tx`.
    Acked,
}

/// The way, what its call returns, how many copies the queue gets, and what else happens.
pub(super) type Cell = (Way, &'static str, usize, &'static [Note]);

pub(super) struct Row {
    pub(super) fault: Fault,
    /// The name of the row in the guide.
    pub(super) title: &'static str,
    pub(super) cells: [Cell; 7],
}

pub(super) const TABLE: &[Row] = &[
    Row {
        fault: Fault::Return,
        title: "no binding matches",
        cells: [
            (Publisher, "Unroutable", 0, &[]),
            (Ordered, "Unroutable", 0, &[Stops]),
            (Batch, "Unroutable", 0, &[]),
            (Requester, "Unroutable", 0, &[]),
            (Transaction, "returned", 0, &[]),
            (ConsumeTx, "returned", 0, &[Acked]),
            (FireAndForget, "Ok", 0, &[]),
        ],
    },
    Row {
        fault: Fault::DeletedQueue,
        title: "the queue was deleted",
        cells: [
            (Publisher, "Ok", 1, &[SentAgain]),
            (Ordered, "Ok", 1, &[SentAgain]),
            (Batch, "Ok", 1, &[SentAgain]),
            (Requester, "Unroutable", 0, &[]),
            (Transaction, "returned", 0, &[]),
            (ConsumeTx, "Ok", 1, &[SentAgain, Acked]),
            (FireAndForget, "Ok", 0, &[]),
        ],
    },
    Row {
        fault: Fault::DeletedExchange,
        title: "the exchange was deleted",
        cells: [
            (Publisher, "Ok", 1, &[SentAgain]),
            (Ordered, "Ok", 1, &[SentAgain]),
            (Batch, "Ok", 1, &[SentAgain]),
            (Requester, "Invalid", 0, &[]),
            (Transaction, "NotCommitted", 0, &[]),
            (ConsumeTx, "NotCommitted", 0, &[]),
            (FireAndForget, "Ok", 0, &[]),
        ],
    },
    Row {
        fault: Fault::Nack,
        title: "the queue is full",
        cells: [
            (Publisher, "Ok", 1, &[SentAgain]),
            (Ordered, "Ok", 1, &[SentAgain]),
            (Batch, "Rejected", 0, &[]),
            (Requester, "Rejected", 0, &[]),
            (Transaction, "Refused", 0, &[]),
            (ConsumeTx, "Refused", 0, &[Acked]),
            (FireAndForget, "Ok", 0, &[]),
        ],
    },
    Row {
        fault: Fault::KnownLimit,
        title: "the queue is full, and the topology states its limit",
        cells: [
            (Publisher, "Ok", 1, &[SentAgain]),
            (Ordered, "Ok", 1, &[SentAgain]),
            (Batch, "Rejected", 0, &[]),
            (Requester, "Rejected", 0, &[]),
            (Transaction, "NotSent", 0, &[]),
            (ConsumeTx, "NotSent", 0, &[]),
            (FireAndForget, "Ok", 0, &[]),
        ],
    },
    Row {
        fault: Fault::Refusal,
        title: "the broker refuses the message",
        cells: [
            (Publisher, "Invalid", 0, &[]),
            (Ordered, "Invalid", 0, &[Stops]),
            (Batch, "Invalid", 0, &[]),
            (Requester, "Invalid", 0, &[]),
            (Transaction, "NotCommitted", 0, &[]),
            (ConsumeTx, "NotCommitted", 0, &[]),
            (FireAndForget, "Ok", 0, &[]),
        ],
    },
    Row {
        fault: Fault::CostlyMessage,
        title: "the message makes the broker close the connection",
        cells: [
            (Publisher, "Unknown", 0, &[SentAgain, Reconnects]),
            (Ordered, "Unknown", 0, &[SentAgain, Reconnects, Stops]),
            (Batch, "Unknown", 0, &[Reconnects]),
            (Requester, "NoReply", 0, &[Reconnects]),
            (Transaction, "Unknown", 0, &[Reconnects]),
            (ConsumeTx, "Unknown", 0, &[Reconnects]),
            (FireAndForget, "Ok", 0, &[Reconnects]),
        ],
    },
    Row {
        fault: Fault::CostlyMessageAgain,
        title: "a second message of that kind follows",
        cells: [
            (Publisher, "Unknown", 0, &[]),
            (Ordered, "Unknown", 0, &[Stops]),
            (Batch, "Unknown", 0, &[]),
            (Requester, "NoReply", 0, &[]),
            (Transaction, "Unknown", 0, &[]),
            (ConsumeTx, "Unknown", 0, &[Reconnects]),
            (FireAndForget, "Ok", 0, &[Reconnects]),
        ],
    },
    Row {
        fault: Fault::Cut,
        title: "the connection is cut",
        cells: [
            (Publisher, "Ok", 2, &[SentAgain, Reconnects]),
            (Ordered, "Ok", 2, &[SentAgain, Reconnects]),
            (Batch, "Unknown", 1, &[Reconnects]),
            (Requester, "NoReply", 1, &[Reconnects]),
            (Transaction, "Unknown", 1, &[Reconnects]),
            (ConsumeTx, "Unknown", 1, &[Reconnects, Acked]),
            (FireAndForget, "Ok", 1, &[Reconnects]),
        ],
    },
    Row {
        fault: Fault::Alarm,
        title: "an alarm outlasts the deadline",
        cells: [
            (Publisher, "NotSent(Blocked)", 0, &[]),
            (Ordered, "NotSent(Blocked)", 0, &[Stops]),
            (Batch, "NotSent(Blocked)", 0, &[]),
            (Requester, "NotSent(Blocked)", 0, &[]),
            (Transaction, "NotSent(Blocked)", 0, &[]),
            (ConsumeTx, "NotSent", 0, &[]),
            (FireAndForget, "NotSent(Blocked)", 0, &[]),
        ],
    },
    Row {
        fault: Fault::NoFreeChannel,
        title: "all channels stay in use",
        cells: [
            (Publisher, "NotSent(NoChannel)", 0, &[]),
            (Ordered, "NotSent(NoChannel)", 0, &[Stops]),
            (Batch, "NotSent(NoChannel)", 0, &[]),
            (Requester, "NotSent(NoChannel)", 0, &[]),
            (Transaction, "NotSent(NoChannel)", 0, &[]),
            (ConsumeTx, "Ok", 1, &[Acked]),
            (FireAndForget, "NotSent(NoChannel)", 0, &[]),
        ],
    },
];
