//! Gives messages back to their queue of the client's own accord, without losing one.
//!
//! A quorum queue drops a message even at a requeue in two cases. Before RabbitMQ 4.3, a requeue
//! counts as a failure, which can be one too many. Since 4.3, a dead letter keeps its count, so it
//! can arrive above the limit of its new queue. The client *saves* such a message instead: it
//! publishes a copy to the end of the queue, and acks the original after the confirm.

use std::sync::Arc;

use amqp_codec::{MethodId, ShortStr};
use tokio::time::timeout;

use super::delivery_limit::DeliveryLimit;
use super::feed::{Source, Unsaved};
use super::state::ConsumeState;
use super::stream;
use crate::api::Consumer;
use crate::client::broker_errors::ErrorClass;
use crate::client::session::connections::Route;
use crate::client::session::pool::Pool;
use crate::declare::QueueType;
use crate::error::{Chain, Error, OneLine};
use crate::proto;

/// Whether a message needs a copy in place of a requeue, and can have one.
pub(super) fn needs_saving(
    source: &Source,
    message: &proto::Delivery,
    limit: &DeliveryLimit,
) -> bool {
    limit.drops_at_requeue(message) && !message.is_too_large() && !source.is_revoked()
}

/// Requeues or saves the unread messages of a consumer that has ended.
pub(super) async fn unread(
    shared: &ConsumeState,
    source: &Source,
    consumer: &Consumer,
    limit: &DeliveryLimit,
) {
    if source.needs_acks() {
        for message in consumer.take_unread(|message| needs_saving(source, message, limit)) {
            source.save_later(&message);
        }
    }
    consumer.give_back();
    save_waiting(shared, source, limit).await;
}

/// Saves the messages that [wait for it](Source::save_later). Returns whether there were any.
pub(super) async fn save_waiting(
    shared: &ConsumeState,
    source: &Source,
    limit: &DeliveryLimit,
) -> bool {
    let messages = source.take_unsaved();
    let has_any = !messages.is_empty();
    if has_any {
        // The box keeps the future of each consumer small.
        Box::pin(save_or_requeue(shared, source.queue(), messages, limit)).await;
    }
    has_any
}

async fn save_or_requeue(
    shared: &ConsumeState,
    queue: &ShortStr<'static>,
    messages: Vec<Unsaved>,
    limit: &DeliveryLimit,
) {
    let mut messages = Vec::from_iter(messages.into_iter().map(Some));
    let saving = save(shared, queue, &mut messages, limit).await;

    let mut lost = 0;
    for message in messages.into_iter().flatten() {
        // This is harmless if the queue has a higher limit than the client knows.
        let _ = message.original.requeue();
        lost += 1;
    }
    if saving == Saving::Tried && lost > 0 {
        shared.report_loss(queue, limit.facts.delivery_limit.map(|_| lost));
    }
}

/// Takes each message that it has saved out of `messages`.
pub(super) async fn save(
    shared: &ConsumeState,
    queue: &ShortStr<'static>,
    messages: &mut [Option<Unsaved>],
    limit: &DeliveryLimit,
) -> Saving {
    let attempt = async {
        if !limit.is_stated() && cannot_drop(shared, queue).await {
            return Ok(Saving::Needless);
        }
        publish_copies(shared, queue, messages).await?;
        Ok::<_, Error>(Saving::Tried)
    };
    // The other half of the deadline is for the acks and the close.
    let error = match timeout(shared.options.close_deadline() / 2, attempt).await {
        Ok(Ok(Saving::Needless)) => return Saving::Needless,
        Ok(Err(error)) => Some(error),
        Ok(Ok(Saving::Tried)) | Err(_) => None,
    };
    tracing::warn!(
        queue = %OneLine(queue),
        messages = messages.len(),
        saved = messages.iter().filter(|message| message.is_none()).count(),
        error = error.as_ref().map(|error| tracing::field::display(Chain(error))),
        "messages are at the delivery limit of their queue, so copies go to its end: if the queue \
         has a higher limit or a dead-letter exchange, state that in the topology"
    );
    Saving::Tried
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Saving {
    Needless,
    Tried,
}

/// Whether the broker says that the queue is gone, or that it is a classic one. There the count of
/// a message is only a header from its publisher.
async fn cannot_drop(shared: &ConsumeState, queue: &ShortStr<'static>) -> bool {
    let reading = (MethodId::BASIC_CONSUME, queue.clone());
    let ask = |pool: Arc<Pool>| async move { stream::ask_queue_type(shared, &pool, queue).await };
    let connections = &shared.connections;
    match connections
        .on_connection(Route::Reading(&reading), ask)
        .await
    {
        Ok(queue_type) => queue_type == Some(QueueType::Classic),
        Err(error) => ErrorClass::of(&error) == ErrorClass::Gone,
    }
}

/// Acks each message whose copy is confirmed, and takes it out of `messages`.
async fn publish_copies(
    shared: &ConsumeState,
    queue: &ShortStr<'static>,
    messages: &mut [Option<Unsaved>],
) -> Result<(), Error> {
    // During an alarm, a publish would block the connection of the consumers.
    let open = |pool: Arc<Pool>| async move { pool.channel().await?.confirm_select().await };
    let connections = &shared.connections;
    let channel = connections
        .on_connection(Route::SecondConnection, open)
        .await?;

    let mut confirms = Vec::new();
    for message in messages.iter().flatten() {
        confirms.push(channel.publish("", queue, message.copy.clone()).await);
    }
    let mut result = Ok(());
    for (message, confirm) in messages.iter_mut().zip(confirms) {
        let outcome = match confirm {
            Ok(confirm) => confirm.await.into_result(),
            Err(unsent) => Err(unsent.into()),
        };
        if let Some(saved) = message.take_if(|_| outcome.is_ok()) {
            // If the channel has ended, the queue has dropped the original, or has both.
            let _ = saved.original.ack();
        }
        result = result.and(outcome);
    }
    result
}

/// Reports that messages have gone back unread. `count` is the highest among them.
pub(super) fn report(shared: &ConsumeState, source: &Source, count: u64, limit: &DeliveryLimit) {
    if limit.is_possible() && limit.is_near(count) {
        tracing::warn!(
            queue = %OneLine(source.queue()),
            delivery_count = count,
            "unread messages went back to a quorum queue, which removes them at its delivery limit: \
             use a lower prefetch, or Client::get"
        );
    }
    report_if_dropped(shared, source, count, limit);
}

/// Reports a loss if a message with this count has gone back, and that was one failure too many.
pub(super) fn report_if_dropped(
    shared: &ConsumeState,
    source: &Source,
    count: u64,
    limit: &DeliveryLimit,
) {
    let has_failed = source.broker.counts_requeues || source.channel.close_reason().is_some();
    if has_failed && limit.is_last_delivery(count) {
        shared.report_loss(source.queue(), None);
    }
}
