//! Publishing in a transaction.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use amqp_codec::{ShortStr, TooLong};
use tokio::sync::watch;
use tokio::time::Instant;

use super::PublishOnly;
use super::open::Open;
use crate::api::Committed;
use crate::client::publish::attempts::Attempts;
use crate::client::publish::decision::Policy;
use crate::client::publish::failure::{FailureReason, PublishFailure, check_names, publication};
use crate::client::publish::outcomes::PublishRecord;
use crate::client::publish::prepare::{Defaults, id_origin};
use crate::client::publish::publisher::Publisher;
use crate::client::session::connections::Route;
use crate::client::transaction::finish_on_drop::finish_if_sent;
use crate::client::transaction::full_queues::{FullQueues, Gates};
use crate::client::transaction::precheck::Precheck;
use crate::client::transaction::uncommitted::report_returned;
use crate::error::CommitError;
use crate::message::{IdOrigin, Message, Publication};
use crate::mutex::Mutex;

/// A broker transaction, whose messages wait for its commit. Returned by
/// [`Client::transaction`](crate::client::Client::transaction).
///
/// Each message gets an id, and is persistent unless it is marked as [transient](Message::transient). It is mandatory,
/// unless you call [`not_mandatory`](Self::not_mandatory).
///
/// A commit is [not atomic](crate::guide::guarantees#limits-of-transactions): a lost connection, a
/// deleted queue or a failed node can leave it partly applied.
///
/// # Quorum queues
/// RabbitMQ lets a commit succeed although a quorum queue has dropped its messages. If your topology
/// shows that a message can reach a quorum queue, the client therefore keeps that message and all
/// later ones, up to 64 MiB or 65,536 messages. The commit sends them
/// [with confirms](crate::guide::guarantees#commits-with-confirms), so a crash can leave it partly
/// applied. A commit of one message also gets a confirm if the topology shows no queue for it. For
/// a commit of several, the client asks for the type of a queue that a message names through the
/// default exchange. The guide has [the rules](crate::guide::guarantees#what-a-commit-promises).
///
/// # Other details
///
/// No ack is part of this transaction. [`Client::consume_tx`](crate::Client::consume_tx) commits acks together with publishes.
///
/// A transaction without confirms has its own channel, which a publish opens, and which it keeps until it is dropped. After a
/// failed commit, or if the channel has ended with nothing to commit, the next publish opens a new channel. Since RabbitMQ 4.0,
/// a channel with nothing to commit can pass to the next transaction, so a new one for each commit is hardly slower.
///
/// If the topology shows a queue with `reject-publish` and its limit, the client
/// [looks for room](crate::guide::guarantees#commits-into-a-full-queue) before each commit.
///
/// RobustMQ applies each publish at once. On every broker that the client does not [know](crate::ConnectOptions::broker),
/// it therefore keeps the messages until the commit, up to 64 MiB or 65,536 messages. A rollback or a drop then
/// publishes nothing, but a commit with an unknown outcome may have published only some of the messages. During an alarm,
/// that commit also waits as long as a publish would.
///
/// ```no_run
/// # async fn example(client: amqp_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use amqp_client::Message;
///
/// let mut transaction = client.transaction();
/// transaction.publish("", "ledger", Message::new("debit 10")).await?;
/// transaction.publish("", "ledger", Message::new("credit 10")).await?;
/// let committed = transaction.commit().await?;
/// assert!(committed.returned.is_empty(), "the queue exists");
/// # Ok(())
/// # }
/// ```
pub struct Transaction {
    publisher: Publisher,
    shared: Arc<Transactions>,
    defaults: Defaults,
    /// `None` before the first publish, and after a failed commit or a rollback.
    open: Option<Open>,
    full_queues: FullQueues,
}

/// What all transactions of a client share.
pub(in crate::client) struct Transactions {
    /// Their channels come and go. If each new one could take the last room of a queue, several
    /// would do so at once.
    pub(super) gates: Mutex<Gates>,
    pub(super) precheck: Precheck,
    /// Has a receiver for each commit with confirms. A close would cut such a commit in two.
    pub(in crate::client) running: watch::Sender<()>,
}

impl Transactions {
    pub(in crate::client) fn new() -> Self {
        Transactions {
            gates: Mutex::default(),
            precheck: Precheck::new(),
            running: watch::Sender::new(()),
        }
    }
}

impl Transaction {
    pub(in crate::client) fn new(publisher: Publisher, shared: Arc<Transactions>) -> Self {
        Transaction {
            publisher,
            shared,
            defaults: Defaults::CONFIRMED,
            open: None,
            full_queues: FullQueues::default(),
        }
    }

    /// Publishes without the mandatory flag, so the broker drops unroutable messages. You can still
    /// set the flag on individual messages with [`Message::mandatory`].
    #[must_use]
    pub fn not_mandatory(mut self) -> Self {
        self.defaults.mandatory = false;
        self
    }

    /// Adds a message to the transaction. The message takes effect on [commit](Self::commit).
    ///
    /// # Errors
    /// An error means that the message was not sent. A commit would go ahead without it, so roll back
    /// if the other messages depend on it. If the channel has closed, all messages published since the last
    /// commit are lost, and the next commit fails. A new transaction begins after that failed commit.
    ///
    /// The reason is [`Full`](crate::client::NotSentReason::Full) if the client already keeps 64 MiB
    /// or 65,536 messages for the commit.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, the message is not sent.
    pub async fn publish<'e, 'k, E, K>(
        &mut self,
        exchange: E,
        routing_key: K,
        message: Message,
    ) -> Result<(), PublishFailure>
    where
        E: TryInto<ShortStr<'e>>,
        K: TryInto<ShortStr<'k>>,
        TooLong: From<E::Error> + From<K::Error>,
    {
        let (mut publication, invalid) = publication(exchange, routing_key, message);
        let origin = id_origin(&publication.message);
        let client = self.publisher.client.clone();
        self.defaults.prepare(&client, &mut publication);
        let record = PublishRecord::new(&client.recorder, &publication);
        let sent = match (check_names(invalid), &mut self.open) {
            (Err(reason), _) => Err(reason),
            (Ok(()), Some(open)) if !open.is_empty() => {
                let added = open.add(&client, &publication, origin).await;
                added.map_err(|reason| open.explain(&client, reason))
            }
            (Ok(()), _) => self.begin(&publication, origin, record.began()).await,
        };
        record.end_unconfirmed(sent, publication).map(drop)
    }

    /// Adds the first message of a transaction. Only that one may move to a new channel.
    async fn begin(
        &mut self,
        first: &Publication,
        origin: IdOrigin,
        now: Instant,
    ) -> Result<(), FailureReason> {
        let client = &self.publisher.client;
        let mut attempts = Attempts::new(Policy::UNCONFIRMED, now, client.rpc_deadline());
        loop {
            let route = client.route_for(first, Route::Publishing);
            let open = match self
                .open
                .take()
                .filter(|open| open.is_reusable(client, route))
            {
                Some(open) => open,
                None => Open::new(client, route).await?,
            };
            match self.open.insert(open).add(client, first, origin).await {
                Ok(()) => return Ok(()),
                Err(reason) => attempts.retry_after(client, first, reason).await?,
            }
        }
    }

    /// Commits all messages published since the last commit. The next publish begins a new transaction.
    ///
    /// **An unroutable message does not fail the commit.** It comes back in [`Committed::returned`],
    /// and the client logs and counts it as a failed publish. The guide says what else `Ok`
    /// [guarantees](crate::guide::guarantees#what-a-commit-promises).
    ///
    /// # Errors
    /// | [`CommitError`] | cause | effect |
    /// |---|---|---|
    /// | `NotCommitted` | the broker refuses a message, or the channel had ended | none |
    /// | `NotSent` | a queue has no room or is not restored, or no message could be sent in time | none |
    /// | `Refused` | a classic queue has rejected a message of a commit without confirms | the other messages may be stored |
    /// | `Unknown` | the commit got no answer, or a message was rejected or got no confirm before the [RPC deadline](crate::ConnectOptions::rpc_deadline) | any message may be stored |
    ///
    /// # Cancel safety
    /// If you drop the future, you do not learn whether the transaction was committed. The channel
    /// closes. A commit with confirms that has sent a message goes on in the background.
    pub async fn commit(&mut self) -> Result<Committed, CommitError> {
        // Channels are only kept if the commit succeeds. If this future is dropped, they close.
        let Some(open) = self.open.take_if(|open| !open.is_empty()) else {
            return Ok(Committed::default());
        };
        let mut commit = PublishOnly {
            publisher: self.publisher.clone(),
            shared: self.shared.clone(),
            open,
            full_queues: std::mem::take(&mut self.full_queues),
        };
        let runtime = self.publisher.client.connections.runtime.clone();
        let run = |is_sent: Arc<AtomicBool>| async move {
            let result = commit.run(&is_sent).await;
            if let Ok(committed) = &result {
                report_returned(&commit.publisher.client, committed);
            }
            (result, commit)
        };
        let (result, commit) = finish_if_sent(runtime, run).await;

        self.full_queues = commit.full_queues;
        // An unused channel would keep the spare connection open.
        match result.is_ok() && commit.open.route != Route::SpareConnection {
            true => self.open = Some(commit.open),
            false => self.full_queues.start_over(),
        }
        result
    }

    /// Discards everything that was published since the last commit.
    pub fn rollback(&mut self) {
        if let Some(mut open) = self.open.take() {
            open.release_channel();
        }
        self.full_queues.start_over();
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.rollback();
    }
}

impl std::fmt::Debug for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction")
            .field(
                "channel",
                &self.open.as_ref().and_then(|open| open.channel.as_deref()),
            )
            .finish_non_exhaustive()
    }
}
