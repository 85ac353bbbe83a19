//! Keeps the publishes of a transaction, and hands a commit over to the broker.

use std::format;
use std::string::String;
use std::vec::Vec;

use super::{Connection, by_id};
use crate::server::channel::{Mode, Transaction};
use crate::server::fault::Fault;
use crate::server::ledger::cost;
use crate::server::{ChannelId, Commit, Publish, Settlement};
use crate::{MethodId, ReplyCode};

/// The serial number under which a channel's commit counts as unanswered. No publish reaches it.
pub(super) const COMMIT: u64 = u64::MAX;

/// Transactions.
impl<D> Connection<D> {
    /// Takes all that the channel's tx.commit asks for. Store it in one step, and then
    /// [`reply`](Self::reply) with [`CommitOk`](crate::tx::CommitOk) or [`fail`](Self::fail), even
    /// if the channel has ended since. Until then it counts for `unanswered_max`.
    ///
    /// The deliveries now belong to the broker, and no event returns them. If the commit cannot be
    /// stored, requeue them.
    ///
    /// Returns `None` if no tx.commit waits. That happens if the channel has ended, which rolls
    /// the transaction back. A second call returns an empty commit.
    #[must_use = "it has the messages of the transaction"]
    pub fn take_commit(&mut self, channel: ChannelId) -> Option<Commit<D>> {
        let open =
            by_id(&mut self.channels, channel).filter(|open| open.awaits(MethodId::TX_COMMIT))?;
        let transaction: Transaction<D> = open.take_transaction(&mut self.counts.uncommitted);
        if self.config.unanswered_max.is_some() {
            self.unanswered.add(channel, COMMIT, transaction.bytes);
        }
        let mut settlements: Vec<Settlement<D>> = Vec::new();
        let mut gained: Vec<u64> = Vec::new();
        for (method, outcome, mut taken) in transaction.settled {
            taken.sort_by_key(|(tag, _)| *tag);
            let consumers = taken.iter().filter_map(|(_, delivery)| delivery.consumer);
            gained.extend(open.consumers.settled(consumers));
            let deliveries: Vec<D> = taken
                .into_iter()
                .map(|(_, delivery)| delivery.kept)
                .collect();
            settlements.push(Settlement {
                outcome,
                method,
                deliveries,
            });
        }
        self.have_room(channel, gained);
        Some(Commit {
            publishes: transaction.publishes,
            settlements,
        })
    }

    /// Reports the settlements of a commit as events, if the broker has not taken them.
    pub(super) fn commit(&mut self, channel: ChannelId) {
        let Some(open) = by_id(&mut self.channels, channel) else {
            return;
        };
        let transaction: Transaction<D> = open.take_transaction(&mut self.counts.uncommitted);
        for (method, outcome, mut taken) in transaction.settled {
            taken.sort_by_key(|(tag, _)| *tag);
            self.settled(channel.number(), method, outcome, taken);
        }
    }

    /// Keeps a publish until its commit. Waiting cannot make room for it, because the commit comes
    /// after it.
    pub(super) fn keep_uncommitted(&mut self, publish: Publish, max: usize) {
        let channel: ChannelId = publish.id.channel;
        let bytes: usize = cost(publish.message.size());
        let total: usize = self.counts.uncommitted.saturating_add(bytes);
        if total > max {
            let text: String = format!("uncommitted messages exceed {max} bytes");
            let fault = Fault::new(ReplyCode::PRECONDITION_FAILED, text);
            return self.raise(channel.number(), MethodId::BASIC_PUBLISH, &fault);
        }
        if let Some(open) = by_id(&mut self.channels, channel)
            && let Mode::Transaction(transaction) = &mut open.mode
        {
            transaction.publishes.push(publish);
            transaction.bytes = transaction.bytes.saturating_add(bytes);
            self.counts.uncommitted = total;
        }
    }
}
