//! A delivery that is settled by a commit, together with the messages that it has caused.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use amqp_codec::{ShortStr, TooLong};
use tokio::runtime;
use tokio::time::timeout;

use super::memory::{ChannelMemory, Memory};
use super::pauses::backoff_for;
use super::{WithAcks, check_deliveries};
use crate::api::Committed;
use crate::client::consume::build_copy::{self, Target};
use crate::client::consume::control::TxControl;
use crate::client::consume::delivery::{Delivery, Verdict};
use crate::client::publish::failure::{
    FailureReason, Invalid, PublishFailure, check_names, publication,
};
use crate::client::publish::outcomes::PublishRecord;
use crate::client::publish::prepare::{Defaults, id_origin};
use crate::client::publish::publisher::Publisher;
use crate::client::transaction::failed::Failed;
use crate::client::transaction::finish_on_drop::finish_if_sent;
use crate::client::transaction::held::Held;
use crate::client::transaction::no_rollback::warn_if_no_rollback;
use crate::client::transaction::uncommitted::report_returned;
use crate::error::{CommitError, NotSent, UsageError};
use crate::message::{Message, Publication};
use crate::proto;

/// The least time for which the other deliveries go ahead without one whose result has failed, and
/// would probably fail again.
const LEAST_PAUSE: Duration = Duration::from_millis(100);

/// A message that a [`TxSubscription`](crate::client::TxSubscription) has received, with the messages that you have
/// [published](Self::publish) for it. Only a [commit](Self::commit) sends these and settles the delivery. It dereferences
/// to [`proto::Delivery`], which provides the body and the properties.
///
/// To roll back, drop the delivery. Its publishes are discarded, and the client [requeues](Verdict::Requeue) it.
///
/// A `TxDelivery` keeps its client open, as a publisher does.
#[must_use = "a delivery that is dropped without a commit goes back to its queue"]
pub struct TxDelivery {
    pub(super) control: TxControl,
    pub(super) publisher: Publisher,
    pub(super) memory: Arc<ChannelMemory>,
    messages: Held,
}

impl TxDelivery {
    /// Returns `None` for a message from a stream, which could not be requeued.
    pub(super) fn new(
        delivery: Delivery,
        publisher: &Publisher,
        memory: &mut Memory,
    ) -> Option<Self> {
        let control = TxControl::new(delivery)?;
        Some(TxDelivery {
            memory: memory.of_channel(&control.committer),
            control,
            publisher: publisher.clone(),
            messages: Held::default(),
        })
    }

    /// Adds a message that takes effect with the commit of this delivery. The client keeps it until then, so the call
    /// does not wait. The message gets an id, is mandatory, and is persistent unless it is marked as
    /// [transient](Message::transient).
    ///
    /// # Errors
    /// Fails with [`Invalid`](crate::client::FailureReason::Invalid) if the message can never be sent, and with
    /// [`Full`](crate::client::NotSentReason::Full) if the delivery already has 64 MiB or 65,536 messages. The delivery
    /// can still be committed, without this message. A lost connection fails the commit, not this call.
    pub fn publish<'e, 'k, E, K>(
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
        self.hold(publication(exchange, routing_key, message))
    }

    /// The message is mandatory, because its delivery does not come again.
    fn hold(
        &mut self,
        (mut publication, invalid): (Publication, Invalid),
    ) -> Result<(), PublishFailure> {
        let client = &self.publisher.client;
        let origin = id_origin(&publication.message);
        Defaults::CONFIRMED.prepare(client, &mut publication);
        let record = PublishRecord::new(&client.recorder, &publication);
        let added = check_names(invalid).and_then(|()| {
            warn_if_no_rollback(self.control.broker());
            let checked = self
                .control
                .channel()
                .check(&publication)
                .map_err(NotSent::Usage);
            match checked.map_err(FailureReason::from) {
                Err(reason @ FailureReason::Invalid(_)) => Err(reason),
                // The commit reports a channel that has ended.
                Ok(()) | Err(_) => self.messages.check_room(),
            }
        });
        self.messages
            .push(record.end_unconfirmed(added, publication)?, origin);
        Ok(())
    }

    /// Sends the publishes of this delivery, and settles it with `verdict`, in one transaction. The publishes take effect
    /// with any verdict. Those that may reach a quorum queue
    /// [get confirms first](crate::guide::guarantees#what-a-commit-promises). The [guide](crate::guide::guarantees#limits-of-transactions) says what
    /// brokers do not guarantee.
    ///
    /// **An unroutable message does not fail the commit.** The delivery is settled, and [`Committed::returned`] has the
    /// only copy of that message. The client logs and counts it as a failed publish. A message that has only missed a
    /// queue or binding that the client can declare again is sent again after the repair.
    ///
    /// The call waits for earlier commits of the subscription, for a repair of the topology and for the broker's answer,
    /// each at most until the [RPC deadline](crate::ConnectOptions::rpc_deadline). A message waits at most 30 seconds for
    /// room in the buffer, or for the end of an alarm.
    ///
    /// # Errors
    /// The subscription goes on after each of these:
    ///
    /// | [`CommitError`] | cause | effect |
    /// |---|---|---|
    /// | `NotCommitted` | the broker has taken the delivery back, as after a reconnect or a consumer timeout, or refuses a publish, as to a missing exchange | none; the message is redelivered |
    /// | `NotSent` | the client could not send a publish in time, cannot restore its queue, or has found [no room in its queue](crate::guide::guarantees#commits-into-a-full-queue) | the same |
    /// | `Unknown` | the commit got no answer, a publish was rejected or got no confirm, or a broker that the client does not [know](crate::ConnectOptions::broker) has got a part of the transaction | any part may have taken effect, and the message may be delivered again |
    /// | `Refused` | a classic queue has rejected a publish of a commit without confirms | **RabbitMQ settles the delivery all the same**, so publish the messages in [`RefusedCommit::publications`](crate::error::RefusedCommit::publications) again |
    ///
    /// After the broker has refused a publish, you get the same delivery again within about ten
    /// seconds. If you cannot correct the publish, leave it out and commit [`Verdict::Reject`].
    /// Otherwise such deliveries keep coming back until they fill the prefetch, and no others
    /// arrive.
    ///
    /// # Cancel safety
    /// If the future is dropped before the commit is sent, the effect is that of dropping the delivery. After that, the
    /// commit goes on in the background, and you do not learn its outcome.
    pub async fn commit(self, verdict: Verdict) -> Result<Committed, CommitError> {
        TxDelivery::commit_all([(self, verdict)]).await
    }

    /// Commits several deliveries and all their publishes in one transaction, in the given order. A
    /// commit waits for the broker, so this is much faster than a [`commit`](Self::commit) for
    /// each.
    ///
    /// # Errors
    /// Like [`commit`](Self::commit), for all deliveries together. The error is also `NotCommitted` if they are from
    /// different subscriptions, or from before and after an interruption.
    ///
    /// # Cancel safety
    /// Like [`commit`](Self::commit).
    pub fn commit_all<I>(
        deliveries: I,
    ) -> impl Future<Output = Result<Committed, CommitError>> + Send + use<I>
    where
        I: IntoIterator<Item = (TxDelivery, Verdict)>,
    {
        let all: Vec<(TxDelivery, Verdict)> = deliveries.into_iter().collect();
        async move {
            let Some((first, _)) = all.first() else {
                return Ok(Committed::default());
            };
            let runtime = first.runtime();
            finish_if_sent(runtime, |is_sent| commit(all, is_sent)).await
        }
    }

    /// See [`Delivery::process_span`].
    pub fn process_span(&self) -> tracing::Span {
        self.control.delivery.process_span()
    }

    /// Has the subscription hand the delivery out again. The task keeps the client open meanwhile.
    fn come_again(self) {
        if !self.control.hand_out_again() && self.control.check().is_ok() {
            self.runtime().spawn(async move {
                self.control.hand_out_by_successor().await;
                drop(self);
            });
        }
    }

    fn come_again_after(self, delay: Duration) {
        self.runtime().spawn(async move {
            let _ = timeout(delay, self.control.stopped()).await;
            self.come_again();
        });
    }

    fn runtime(&self) -> runtime::Handle {
        self.publisher.client.connections.runtime.clone()
    }
}

async fn commit(
    mut all: Vec<(TxDelivery, Verdict)>,
    is_sent: Arc<AtomicBool>,
) -> Result<Committed, CommitError> {
    let take = |(it, _): &mut (TxDelivery, Verdict)| std::mem::take(&mut it.messages);
    let messages: Vec<Held> = all.iter_mut().map(take).collect();
    let Some((first, _)) = all.first() else {
        return Ok(Committed::default());
    };
    if let Err(error) = check_deliveries(&all) {
        return Err(put_back(
            all,
            &messages,
            CommitError::NotCommitted(error).into(),
        ));
    }
    if !all
        .iter()
        .all(|(delivery, _)| Arc::ptr_eq(&delivery.control.committer, &first.control.committer))
    {
        let error = CommitError::NotCommitted(UsageError::ForeignDeliveryTag);
        return Err(put_back(all, &messages, error.into()));
    }
    let committed = match WithAcks::run(&all, first, &messages, &is_sent).await {
        Ok(committed) => committed,
        Err(failed) => return Err(put_back(all, &messages, failed)),
    };
    report_returned(&first.publisher.client, &committed);
    for (delivery, verdict) in &all {
        delivery.control.committed(*verdict);
    }
    Ok(committed)
}

/// Puts back the deliveries of a failed commit. The others get ahead of those that have caused it.
fn put_back(
    all: Vec<(TxDelivery, Verdict)>,
    results: &[Held],
    Failed { error, culprits }: Failed,
) -> CommitError {
    let has_no_effect = matches!(
        error,
        CommitError::NotCommitted(_) | CommitError::NotSent(_)
    );
    // With a culprit, no settlement was sent.
    if !has_no_effect && culprits.is_empty() {
        return error;
    }

    let pause = match all.first() {
        Some(_) if culprits.is_empty() => Duration::ZERO,
        Some((first, _)) if has_no_effect => first.memory.subscription.precheck.next_pause(),
        Some((first, _)) => {
            let topology = &first.publisher.client.topology;
            let failed = Vec::from_iter(culprits.iter().filter_map(|index| {
                let (delivery, _) = all.get(*index)?;
                Some((
                    delivery.tag().number(),
                    backoff_for(results.get(*index)?, topology),
                ))
            }));
            first.memory.pauses.lock().next(failed.into_iter())
        }
        None => Duration::ZERO,
    };
    for (index, (delivery, _)) in all.into_iter().enumerate() {
        match culprits.binary_search(&index) {
            Ok(_) => delivery.come_again_after(LEAST_PAUSE + pause),
            Err(_) => delivery.come_again(),
        }
    }
    error
}

impl Deref for TxDelivery {
    type Target = proto::Delivery;

    fn deref(&self) -> &proto::Delivery {
        &self.control.delivery
    }
}

impl fmt::Debug for TxDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.control.delivery.fmt(f)
    }
}

/// Converts a delivery into a message for another queue.
///
/// The message lacks the `expiration`, which would cut a delay short, and the header `CC`, by which
/// the broker would route it to further queues. In all else it is the
/// [`verbatim_copy`](proto::Delivery::verbatim_copy), which keeps these.
impl From<&TxDelivery> for Message {
    fn from(delivery: &TxDelivery) -> Self {
        build_copy::of(delivery, Target::OtherQueue)
    }
}
