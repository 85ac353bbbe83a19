//! What the broker did. The client's reports are compared with it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use amqp_codec::server::Outcome;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Truth {
    pub(crate) connections: Vec<ConnectionTruth>,
    pub(crate) channels: Vec<ChannelTruth>,
    /// The index of the channel that has identified itself by this token.
    pub(crate) by_token: BTreeMap<u64, usize>,
    /// How often a message with this number arrived in a complete publish.
    pub(crate) arrived: BTreeMap<u64, u64>,
}

#[derive(Debug, Default)]
pub(crate) struct ConnectionTruth {
    /// The network broke the connection, or the broker ended.
    pub(crate) broken: bool,
    /// The code of a connection.close from the broker.
    pub(crate) closed: Option<u16>,
    /// The client's connection.close came.
    pub(crate) close_came: bool,
    /// When a channel.open last timed out. Its number stays taken, so the numbers can run out.
    pub(crate) open_timed_out_at: Option<Instant>,
    /// When the last channel.open came.
    pub(crate) open_came_at: Option<Instant>,
}

impl ConnectionTruth {
    /// Whether an open that has timed out after `deadline` may still hold its number. No client can
    /// use that number again, because RabbitMQ ends a connection that opens a channel twice.
    pub(crate) fn has_open_under_way(&self, deadline: Duration) -> bool {
        self.open_timed_out_at.is_some_and(|timed_out| {
            let is_behind_backlog: bool = self
                .open_came_at
                .is_none_or(|came| came + deadline < timed_out);
            // No open-ok ever comes over a broken link.
            self.broken || is_behind_backlog || timed_out.elapsed() <= deadline
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct ChannelTruth {
    pub(crate) connection: usize,
    pub(crate) token: Option<u64>,
    /// The handled publishes, in their order. In confirm mode the first has number 1.
    pub(crate) publishes: Vec<PublishTruth>,
    /// Publishes before confirm.select.
    pub(crate) unconfirmed: Vec<PublishTruth>,
    /// Deliveries by tag.
    pub(crate) deliveries: BTreeMap<u64, DeliveryTruth>,
    /// The code of a channel.close from the broker.
    pub(crate) closed: Option<u16>,
    /// The client's channel.close was answered.
    pub(crate) close_came: bool,
    /// Messages in a transaction that were committed.
    pub(crate) committed: BTreeSet<u64>,
    /// It is in transaction mode.
    pub(crate) transacted: bool,
}

#[derive(Debug, Default, Clone)]
pub(crate) struct PublishTruth {
    /// The number in the body; `None` if that is empty.
    pub(crate) id: Option<u64>,
    /// Whether the publish was acked or nacked, after that was sent.
    pub(crate) acked: Option<bool>,
    /// Whether the message was returned.
    pub(crate) returned: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct DeliveryTruth {
    pub(crate) consumer: String,
    /// The number in the body.
    pub(crate) id: u64,
    pub(crate) redelivered: bool,
    pub(crate) no_ack: bool,
    /// When it was sent.
    pub(crate) at: Instant,
    /// How the client settled it.
    pub(crate) settled: Option<Outcome>,
    /// Whether the client settled it in a transaction.
    pub(crate) in_transaction: bool,
}

impl Truth {
    /// The channel that has identified itself by this token.
    pub(crate) fn channel(&self, token: u64) -> Option<&ChannelTruth> {
        Some(&self.channels[*self.by_token.get(&token)?])
    }
}
