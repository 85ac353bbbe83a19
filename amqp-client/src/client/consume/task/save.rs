//! Gives messages back to their queue of the client's own accord, without losing one.
//!
//! A quorum queue drops a message even at a requeue in two cases. Before RabbitMQ 4.3, a requeue
//! counts as a failure, which can be one too many. Since 4.3, a dead letter keeps its count, so it
//! can arrive above the limit of its new queue. The client *saves* such a message instead: it
//! publishes a copy to the end of the queue, and acks the original after the confirm.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::error::Error as _;
use std::sync::Arc;

use amqp_codec::{MethodId, ShortStr};
use tokio::time::timeout;

use super::temporary_exchange::TemporaryExchange;
use crate::api::{Acker, Channel, ConfirmChannel};
use crate::client::broker_errors::{ErrorClass, is_due_to_message};
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::shared_state::{Source, Unsaved, counts_returns};
use crate::client::consume::state::{DeliveryLimit, Occasion, RequeueOrCopy};
use crate::client::session::connections::Route;
use crate::client::session::pool::Pool;
use crate::client::topology::facts::Fact;
use crate::declare::QueueType;
use crate::error::{Chain, Error, OneLine, UsageError};
use crate::outcome::Outcome;
use crate::proto;

/// Requeues or saves the unread messages of a consumer that has ended.
pub(in crate::client::consume) async fn unread(
    client: &ClientContext,
    source: &Source,
    limit: &DeliveryLimit,
) {
    let consumer = &source.consumer;
    if source.needs_acks() && !source.is_revoked() {
        let needs_copy = |message: &proto::Delivery| limit.needs_copy(Occasion::Unhandled, message);
        for message in consumer.take_unread(needs_copy) {
            source.save_later(&message);
        }
    }
    consumer.give_back();
    save_waiting(client, source, limit).await;
}

/// Makes the first unread message of a cancelled consumer the only one that a crash can count
/// against. The subscription keeps it, so that it cannot go from consumer to consumer. Others that
/// cannot go back stay too, and the application gets those first that are nearest to the limit.
pub(in crate::client::consume) async fn behind_suspect(
    client: &ClientContext,
    source: &Source,
    limit: &DeliveryLimit,
) {
    let consumer = &source.consumer;
    let how =
        |message: &proto::Delivery| limit.requeue_or_copy(Occasion::Isolation, message.into());
    let mut is_first = true;
    let mut kept = consumer.take_unread(|message| {
        std::mem::take(&mut is_first) || how(message) != RequeueOrCopy::Requeue
    });
    consumer.give_back();

    kept.sort_by_key(|message| Reverse(message.delivery_count()));
    let mut endangered = VecDeque::new();
    for (index, message) in kept.iter_mut().enumerate().rev() {
        if index > 0 && how(message) == RequeueOrCopy::Copy {
            endangered.push_front(Unsaved::new(message, source.queue()));
        }
        consumer.put_back(message);
    }
    if endangered.is_empty() {
        return;
    }

    let tag = |message: &Unsaved| message.original.tag().number();
    let mut saved = BTreeSet::from_iter(endangered.iter().map(tag));
    save(client, source.queue(), &mut endangered, limit).await;
    for unsaved in &endangered {
        saved.remove(&tag(unsaved));
    }
    for mut message in consumer.take_unread(|message| saved.contains(&message.tag().number())) {
        message.disarm();
    }
}

/// Saves the messages that [wait for it](Source::save_later). Returns whether there were any.
pub(in crate::client::consume) async fn save_waiting(
    client: &ClientContext,
    source: &Source,
    limit: &DeliveryLimit,
) -> bool {
    let messages = source.take_unsaved();
    if messages.is_empty() {
        return false;
    }
    or_else(client, source.queue(), messages, limit, Acker::requeue).await;
    true
}

/// Saves messages. Those without a copy go back by `otherwise`, and are reported.
pub(in crate::client::consume) async fn or_else(
    client: &ClientContext,
    queue: &ShortStr<'static>,
    mut messages: VecDeque<Unsaved>,
    limit: &DeliveryLimit,
    otherwise: fn(&Acker) -> Result<(), UsageError>,
) {
    // The box keeps the future of each consumer small.
    let saving = Box::pin(save(client, queue, &mut messages, limit)).await;

    // This is harmless if the queue has a higher limit than the client knows.
    for message in &messages {
        let _ = otherwise(&message.original);
    }
    if !matches!(saving, Saving::Needless) && !messages.is_empty() {
        let count = limit.facts.delivery_limit.map(|_| messages.len() as u64);
        client.report_loss(queue, count);
    }
}

/// Takes each message that it has saved out of `messages`, and logs the attempt.
pub(in crate::client::consume) async fn save(
    client: &ClientContext,
    queue: &ShortStr<'static>,
    messages: &mut VecDeque<Unsaved>,
    limit: &DeliveryLimit,
) -> Saving {
    let total = messages.len();
    let saving = save_silently(client, queue, messages, limit).await;
    saving.log(queue, total, messages.len());
    saving
}

pub(in crate::client::consume) async fn save_silently(
    client: &ClientContext,
    queue: &ShortStr<'static>,
    messages: &mut VecDeque<Unsaved>,
    limit: &DeliveryLimit,
) -> Saving {
    // The other half of the deadline is for the acks and the close.
    let time = client.options.close_deadline() / 2;
    let attempt = async {
        if limit.facts.counts_deliveries != Fact::Yes && cannot_drop(client, queue).await {
            return Ok(Saving::Needless);
        }

        // After a failure, a copy without its keys is better than none. Copies that are only slow
        // get all the time that is left, because they are stored whether or not we wait.
        let copies = messages.iter().map(|message| &message.copy);
        if TemporaryExchange::is_needed(copies, limit)
            && let Ok(Ok(exchange)) =
                timeout(time / 2, TemporaryExchange::open(client, queue)).await
        {
            let _ = publish_copies(client, Some(&exchange), messages).await;
        }
        if !messages.is_empty() {
            publish_copies(client, None, messages).await?;
        }
        Ok(Saving::Done)
    };
    match timeout(time, attempt).await {
        Ok(result) => result.unwrap_or_else(Saving::Failed),
        Err(_) => Saving::TimedOut,
    }
}

#[derive(Debug)]
pub(in crate::client::consume) enum Saving {
    Needless,
    Done,
    Failed(Error),
    TimedOut,
}

impl Saving {
    /// Whether the queue has nacked a copy, or a channel has ended for a reason that passes. An
    /// attempt without an answer can still store its copy, and so could each further one.
    pub(in crate::client::consume) fn is_worth_repeating(&self) -> bool {
        let Saving::Failed(error) = self else {
            return false;
        };
        let outcome = error.source().and_then(|source| source.downcast_ref());
        let class = error.closed().map(ErrorClass::of_close);
        matches!(outcome, Some(Outcome::Nacked(_))) || class.is_some_and(ErrorClass::is_temporary)
    }

    pub(in crate::client::consume) fn log(
        &self,
        queue: &ShortStr<'_>,
        messages: usize,
        unsaved: usize,
    ) {
        let error = match self {
            Saving::Needless => return,
            Saving::Failed(error) => Some(tracing::field::display(Chain(error))),
            Saving::Done | Saving::TimedOut => None,
        };
        tracing::warn!(
            queue = %OneLine(queue),
            messages,
            saved = messages - unsaved,
            error,
            "messages may reach the delivery limit of their queue, so copies go to its end: if the \
             queue has a higher limit or a dead-letter exchange, state that in the topology"
        );
    }
}

/// Whether the broker says that the queue is gone, or that it is a classic one. There the count of
/// a message is only a header from its publisher.
async fn cannot_drop(client: &ClientContext, queue: &ShortStr<'static>) -> bool {
    let reading = (MethodId::BASIC_CONSUME, queue.clone());
    let ask = |pool: Arc<Pool>| async move { client.topology.ask_queue_type(&pool, queue).await };
    let connections = &client.connections;
    match connections
        .on_connection(Route::Reading(&reading), ask)
        .await
    {
        Ok(answers) => answers.queue_type == Some(QueueType::Classic),
        Err(error) => ErrorClass::of(&error) == ErrorClass::Gone,
    }
}

/// Acks each message whose copy is confirmed, and takes it out of `messages`. Is cancel safe.
async fn publish_copies(
    client: &ClientContext,
    exchange: Option<&TemporaryExchange>,
    messages: &mut VecDeque<Unsaved>,
) -> Result<(), Error> {
    // During an alarm, a publish would block the connection of the consumers.
    let open = async || {
        let open = |pool: Arc<Pool>| async move { pool.channel().await?.confirm_select().await };
        let connections = &client.connections;
        connections
            .on_connection(Route::SecondConnection, open)
            .await
    };
    let mut channel = open().await?;
    let mut result = publish_first(messages.len(), &channel, exchange, messages).await;
    if !has_refused_a_message(&channel) || messages.len() == 1 {
        return result;
    }

    // The close has failed the other copies too, and does not say which one was refused. Those
    // that were tried move to the back.
    for _ in 0..messages.len() {
        if has_refused_a_message(&channel) {
            channel = open().await?;
        }
        if let Err(error) = publish_first(1, &channel, exchange, messages).await {
            messages.rotate_left(1);
            result = Err(error);
        }
    }
    result
}

fn has_refused_a_message(channel: &ConfirmChannel) -> bool {
    let closed = channel.close_reason();
    closed.is_some_and(|closed| is_due_to_message(&UsageError::ChannelClosed(closed)))
}

/// Like [`publish_copies`], for the first `count` messages, which are sent together.
async fn publish_first(
    count: usize,
    channel: &ConfirmChannel,
    exchange: Option<&TemporaryExchange>,
    messages: &mut VecDeque<Unsaved>,
) -> Result<(), Error> {
    let mut confirms = Vec::new();
    for message in messages.iter().take(count) {
        let copy = message.copy.through(exchange.map(TemporaryExchange::name));
        confirms.push(
            channel
                .publish(copy.exchange, copy.routing_key, copy.message)
                .await,
        );
    }
    let mut result = Ok(());
    let mut failed = 0;
    for confirm in confirms {
        let outcome = match confirm {
            Ok(confirm) => confirm.await.into_result(),
            Err(unsent) => Err(unsent.into()),
        };
        match outcome.is_ok() {
            // If the channel has ended, the queue has dropped the original, or has both.
            true => _ = messages.remove(failed).map(|saved| saved.original.ack()),
            false => failed += 1,
        }
        result = result.and(outcome);
    }
    result
}

/// Reports that messages have gone back unread. `count` is the highest among them.
pub(in crate::client::consume) fn report(
    client: &ClientContext,
    source: &Source,
    count: u64,
    limit: &DeliveryLimit,
) {
    if limit.is_possible() && limit.is_near(count) {
        tracing::warn!(
            queue = %OneLine(source.queue()),
            delivery_count = count,
            "unread messages went back to a quorum queue, which removes them at its delivery limit: \
             look for a message that crashes the process, or for what interrupts the consumer, or \
             use a lower prefetch"
        );
    }
    report_if_dropped(client, &source.channel, source.queue(), count, None, limit);
}

/// Reports a loss if a message with this count has gone back, that was one failure too many, and
/// the topology shows no queue that gets the dead letter.
pub(in crate::client::consume) fn report_if_dropped(
    client: &ClientContext,
    channel: &Channel,
    queue: &ShortStr<'static>,
    count: u64,
    routing_key: Option<ShortStr<'static>>,
    limit: &DeliveryLimit,
) {
    if counts_returns(limit.broker, channel)
        && limit.is_last_delivery(count)
        && !client.topology.keeps_dead_letter(queue, routing_key)
    {
        client.report_loss(queue, None);
    }
}
