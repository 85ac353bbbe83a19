//! Gives the unread messages of a consumer back to their queue, by a requeue or a [save](super::save),
//! and reports those that the queue may drop.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

use amqp_codec::ShortStr;

use super::save::own_channel::{self, Saving};
use crate::api::{Acker, Channel};
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::shared_state::{Source, Unsaved, counts_returns};
use crate::client::consume::state::{DeliveryLimit, Occasion, RequeueOrCopy};
use crate::error::{OneLine, UsageError};
use crate::proto;

/// Requeues or saves the unread messages of a consumer that has ended, behind those that its worker
/// has given up.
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
    source.held_back.send_all();
    consumer.requeue_unread();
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
    consumer.requeue_unread();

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
    own_channel::save(client, source.queue(), &mut endangered, limit).await;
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
    save_or_else(client, source.queue(), messages, limit, Acker::requeue).await;
    true
}

/// Saves messages. Those without a copy go back by `otherwise`, and are reported.
pub(in crate::client::consume) async fn save_or_else(
    client: &ClientContext,
    queue: &ShortStr<'static>,
    mut messages: VecDeque<Unsaved>,
    limit: &DeliveryLimit,
    otherwise: fn(&Acker) -> Result<(), UsageError>,
) {
    // The box keeps the future of each consumer small.
    let saving = Box::pin(own_channel::save(client, queue, &mut messages, limit)).await;

    // This is harmless if the queue has a higher limit than the client knows.
    for message in &messages {
        let _ = otherwise(&message.original);
    }
    if !matches!(saving, Saving::Needless) && !messages.is_empty() {
        let count = limit.facts.delivery_limit.map(|_| messages.len() as u64);
        client.report_loss(queue, count);
    }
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
