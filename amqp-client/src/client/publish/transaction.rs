//! Publishing in a transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use amqp_codec::{ShortStr, TooLong};

use super::failure::{FailureReason, Invalid, NotSentReason, PublishFailure, publication};
use super::held::Held;
use super::outcomes::PublishRecord;
use super::prepare::Defaults;
use super::state::PublishState;
use super::unconfirmed::{check, end, no_channel};
use crate::api::{Channel, Committed, TxChannel};
use crate::client::session::connections::Route;
use crate::client::session::pool::{Pool, Seat};
use crate::client::topology::description::QueueFacts;
use crate::declare::QueueType;
use crate::error::{CommitError, Error, NotSent, OneLine};
use crate::message::{Message, Publication};
use crate::proto::Behaviour;

/// A broker transaction, whose messages take effect together. Returned by
/// [`Client::transaction`](crate::client::Client::transaction).
///
/// Each message gets an id, and is persistent unless it is marked as [transient](Message::transient). It is mandatory
/// only if it says so.
///
/// No ack is part of this transaction. [`Client::consume_tx`](crate::Client::consume_tx) commits acks together with publishes.
///
/// The transaction has its own channel, which the first publish opens, and which it keeps until it is dropped. After a
/// failed commit, or if the channel has ended with nothing to commit, the next publish opens a new channel.
///
/// RabbitMQ does not guarantee that a transaction is atomic if it involves several queues, or if a node fails.
/// **A full queue with `reject-publish` can lose the messages of a transaction, although the commit succeeds.** On
/// RabbitMQ a quorum queue does that, and on LavinMQ every queue. Use a [`Publisher`](crate::Publisher) for such a queue.
/// Its confirms are also faster. If a message may reach such a queue of the client's topology, the client logs a warning.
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
/// transaction.publish("", "ledger", Message::new("debit 10").mandatory()).await?;
/// transaction.publish("", "ledger", Message::new("credit 10").mandatory()).await?;
/// let committed = transaction.commit().await?;
/// assert!(committed.returned.is_empty(), "the queue exists");
/// # Ok(())
/// # }
/// ```
pub struct Transaction {
    client: Arc<PublishState>,
    /// The channel of the transaction. `None` before the first publish, and after a failed commit or a rollback.
    channel: Option<(TxChannel, Seat)>,
    /// Whether a message was added since the last commit.
    is_pending: bool,
    /// The broker of `channel`.
    broker: Behaviour,
    /// The messages that wait for the commit because the broker may not roll back.
    held: Held,
}

impl Transaction {
    pub(in crate::client) fn new(client: Arc<PublishState>) -> Self {
        Transaction {
            client,
            channel: None,
            is_pending: false,
            broker: Behaviour::default(),
            held: Default::default(),
        }
    }

    /// Adds a message to the transaction. The message takes effect on [commit](Self::commit).
    ///
    /// # Errors
    /// An error means that the message was not sent. If the channel has closed, all messages published since the last
    /// commit are lost, and the next commit fails. A new transaction begins after that failed commit.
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
        Defaults::UNCONFIRMED.prepare(&self.client, &mut publication);
        let client = self.client.clone();
        let record = PublishRecord::new(&client.recorder, &publication);
        let sent = async {
            check(invalid)?;
            if let Some(opened) = &self.channel {
                let (channel, held) = (&opened.0, &mut self.held);
                let sent = add(&client, self.broker, opened, held, &publication).await;
                let has_ended = channel.close_reason().is_some()
                    || matches!(
                        sent,
                        Err(FailureReason::NotSent(NotSentReason::Disconnected))
                    );
                // A new channel would commit only the later part of a transaction.
                if sent.is_ok() || self.is_pending || !has_ended {
                    return sent.map_err(|reason| cut_off(&client, channel, reason));
                }
                self.channel = None;
            }
            let open = |pool: Arc<Pool>| async move {
                let (channel, seat) = pool.publishing_channel().await?;
                Ok::<_, Error>(((channel.tx_select().await?, seat), pool.connection.broker()))
            };
            let opened = client
                .connections
                .on_connection(Route::Publishing, open)
                .await;
            let (opened, broker) = opened.map_err(|error| no_channel(&client, error))?;
            self.broker = broker;
            let opened = self.channel.insert(opened);
            add(&client, broker, opened, &mut self.held, &publication).await
        };
        let sent = sent.await;
        self.is_pending |= sent.is_ok();
        end(record, sent, publication)
    }

    /// Commits all messages published since the last commit. The next publish begins a new transaction.
    ///
    /// `Ok` means that the broker has routed the messages, not that a queue has each of them. It drops an unroutable
    /// message, and returns it in [`Committed`] only if it is mandatory. A full queue can drop a message unreported.
    ///
    /// # Errors
    /// Returns [`CommitError::Unknown`] if the channel or connection ended after the commit was sent.
    /// [`CommitError::NotCommitted`] means that no message reached a queue. With [`CommitError::Refused`], some
    /// messages may have reached their queues.
    ///
    /// # Cancel safety
    /// Dropping the future closes the channel. It is then unknown whether the transaction was committed.
    pub async fn commit(&mut self) -> Result<Committed, CommitError> {
        if !std::mem::take(&mut self.is_pending) {
            return Ok(Committed::default());
        }
        // The channel is only kept if the commit succeeds. If this future is dropped, the channel closes.
        let Some(opened) = self.channel.take() else {
            return Ok(Committed::default());
        };
        let held: Held = std::mem::take(&mut self.held);
        if let Some(first) = held.publications().next() {
            (opened.0.check(&first.message)).map_err(CommitError::NotCommitted)?;
        }
        let sent = held.send(&self.client, &opened).await;
        sent.map_err(|failure| CommitError::unknown(Error::other(failure)))?;
        let (mut channel, seat) = opened;
        let committed = channel.commit().await?;
        seat.note_success();
        self.channel = Some((channel, seat));
        Ok(committed)
    }

    /// Discards everything that was published since the last commit.
    pub fn rollback(&mut self) {
        // Closing the channel discards the open transaction.
        (self.channel, self.is_pending) = (None, false);
        self.held = Default::default();
    }

    /// The same as [`rollback`](Self::rollback).
    #[deprecated(note = "use `rollback`")]
    pub fn roll_back(&mut self) {
        self.rollback();
    }
}

/// Sends a message of a transaction, or adds it to `held` if the broker might apply it at once.
async fn add(
    client: &PublishState,
    broker: Behaviour,
    opened: &(TxChannel, Seat),
    held: &mut Held,
    publication: &Publication,
) -> Result<(), FailureReason> {
    warn_of_pretence(broker);
    for (queue, facts) in rejecting_queues(client, publication) {
        // A queue without a type is a quorum queue if that is the default of its virtual host.
        if !broker.refuses_commit_when_full || facts.queue_type != Some(QueueType::Classic) {
            tracing::warn!(queue = %OneLine(&queue), "a commit can succeed although this queue is full and rejects its messages: use a Publisher");
        }
    }
    // A channel that has ended need not wait for the disk.
    if !broker.rolls_back || opened.1.low_disk.is_low() {
        (opened.0.check(&publication.message)).map_err(NotSent::Usage)?;
    }
    match broker.rolls_back {
        true => client.send_unconfirmed(opened, publication).await,
        false => held.push(publication),
    }
}

/// Adds a message to `held`, for the transaction that settles a delivery of `channel`. The message is mandatory, because
/// that delivery does not come again.
pub(in crate::client) fn hold_for_ack(
    client: &PublishState,
    (channel, broker): (&Channel, Behaviour),
    held: &mut Held,
    (mut publication, invalid): (Publication, Invalid),
) -> Result<(), PublishFailure> {
    Defaults::CONFIRMED.prepare(client, &mut publication);
    let record = PublishRecord::new(&client.recorder, &publication);
    let added: Result<(), FailureReason> = check(invalid).and_then(|()| {
        warn_of_pretence(broker);
        for (queue, _) in rejecting_queues(client, &publication) {
            // Even a commit that RabbitMQ refuses applies its acks.
            tracing::warn!(queue = %OneLine(&queue), "a commit can ack a delivery although this queue is full and rejects its messages: use a Publisher");
        }
        let checked = channel.check(&publication.message).map_err(NotSent::Usage);
        match checked.map_err(FailureReason::from) {
            Err(reason @ FailureReason::Invalid(_)) => Err(reason),
            // The commit reports a channel that has ended.
            Ok(()) | Err(_) => held.push(&publication),
        }
    });
    end(record, added, publication)
}

/// Reports a message that the broker has returned although its transaction has settled a delivery.
pub(in crate::client) fn report_return(client: &PublishState, publication: &Publication) {
    let (exchange, key) = (&publication.exchange, &publication.routing_key);
    tracing::warn!(
        exchange = %OneLine(exchange),
        routing_key = %OneLine(key),
        "no queue takes a committed message, and its delivery is settled"
    );
    client.topology.check_route(publication);
}

/// Warns once about a broker that may have no transactions.
fn warn_of_pretence(broker: Behaviour) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if !broker.rolls_back && !HAS_WARNED.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            "this broker may only pretend to have transactions, so a commit can succeed without its messages: use a Publisher, or ConnectOptions::broker"
        );
    }
}

/// Returns the queues with `reject-publish` that the message may reach, each only for the first such message.
fn rejecting_queues(
    client: &PublishState,
    publication: &Publication,
) -> impl Iterator<Item = (ShortStr<'static>, QueueFacts)> {
    let queues = client.topology.newly_reached(publication).into_iter();
    queues.filter(|(_, facts)| facts.rejects_publish)
}

/// A transaction does not outlive its connection, so the client may be connected again when a publish fails.
fn cut_off(client: &PublishState, channel: &TxChannel, reason: FailureReason) -> FailureReason {
    let (FailureReason::NotSent(NotSentReason::Disconnected), Some(closed)) =
        (&reason, channel.close_reason())
    else {
        return reason;
    };
    let text: String = "the transaction was lost with its connection".to_owned();
    FailureReason::NotSent(match client.connections.pool_now() {
        Some(_) => NotSentReason::NoChannel(Arc::new(Error::closed_because(text, &closed))),
        None => client.why_no_connection(),
    })
}

impl std::fmt::Debug for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction")
            .field("channel", &self.channel.as_ref().map(|it| &it.0))
            .finish_non_exhaustive()
    }
}
