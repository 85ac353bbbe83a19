//! The one order in which a consumer ends:
//!
//! 1. Hand out no more deliveries.
//! 2. Wait for those that the application holds.
//! 3. Cancel, and wait for cancel-ok. That makes the acks take effect, and lets the next single active consumer begin.
//! 4. Requeue the held-back and the unread deliveries with basic.nack, which does not count as a
//!    failure since RabbitMQ 4.3. Save copies of those that the queue would drop.
//! 5. Close the channel.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{ReplyCode, ShortStr};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{cancel, give_back};
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::got::Stage;
use crate::client::consume::shared_state::{SharedState, Source};
use crate::client::consume::state::{
    Cancel, Cause, Event, Occasion, RequeueOrCopy, Returning, SubscriptionState, Trigger, WhoAcks,
};
use crate::client::session::connections::Handle;
use crate::client::topology::facts::{Fact, QueueFacts};

/// How long an ending consumer waits for the application, and keeps unread messages from others.
/// Nothing tells when the application will settle what it holds, and it can still do so afterwards.
const TIME_TO_SETTLE: Duration = Duration::from_secs(1);

/// Ends the last consumer of a subscription that has stopped. `facts` are those of its queue.
/// `handle` keeps a dropped client open through step 4, because a closed one cannot save.
pub(in crate::client::consume) async fn end(
    client: &ClientContext,
    handle: Arc<Handle>,
    source: &Source,
    facts: QueueFacts,
) {
    let shared = &source.shared;
    if shared.acks == WhoAcks::InKeyOrder && source.limit(facts).returns_in_key_order(0) {
        wait_for_running_calls(source, facts).await;
    }
    let was_dropped = shared.read(SubscriptionState::cause) == Some(Cause::Dropped);
    let known = shared.facts(facts);
    let consumer = &source.consumer;
    let patience = async {
        // A late cancel could delete a queue that the application has declared again.
        if was_dropped && known.auto_delete == Fact::Yes {
            return;
        }
        // A worker for batches has read everything, and its last acks would only fetch more. If
        // those have failed before, their limit matters more than a standby that may not exist.
        let may_vanish = known.auto_delete != Fact::No || known.is_temporary == Fact::Yes;
        let keeps_others_out = shared.consume.method.exclusive
            || match known.single_active {
                Fact::Yes => true,
                Fact::Unknown => !source.is_guarded,
                Fact::No => false,
            };
        if shared.acks == WhoAcks::InBatches && !keeps_others_out && !may_vanish {
            return;
        }
        if known.single_active == Fact::Yes
            || shared.acks == WhoAcks::InBatches
            || (shared.acks.come_unasked() && may_vanish)
        {
            consumer.ended().await;
        } else if was_dropped || consumer.wait_for_unread(1).await.is_ok() {
            let _ = timeout(TIME_TO_SETTLE, consumer.ended()).await;
        }
    };
    // This consumer also keeps the queue alive for the messages of the reserve.
    let is_idle =
        |state: &SubscriptionState| state.is_drained(source.key) && !state.holds_from_reserve();
    tokio::select! {
        biased;
        () = shared.wait_for(is_idle) => {}
        _ = timeout(client.options.close_deadline(), patience) => {}
    }
    release(client, source, facts).await;
    tell_guard(source, facts);
    if shared.read(SubscriptionState::has_found_danger) {
        client.subscriptions.note_near_limit(shared.queue());
    }
    shared.handle(Trigger::Released);
    drop(handle);
    close(client, source, facts).await;
}

/// Step 2 without a deadline, because no message may overtake a running call of its key. The worker
/// waits for these calls too, so a program that gives up on the worker ends this wait.
async fn wait_for_running_calls(source: &Source, facts: QueueFacts) {
    let is_dropped = |state: &SubscriptionState| state.cause() == Some(Cause::Dropped);
    let keeps_others_out =
        source.consume.method.exclusive || source.shared.facts(facts).single_active == Fact::Yes;
    let until_closed = async {
        // New messages are better off with the other consumers.
        if !keeps_others_out {
            sleep(TIME_TO_SETTLE).await;
            cancel::when_full(source, None).await;
            cancel::now(source, Cancel::KeepingUnread);
        }
        source.channel.closed().await
    };
    tokio::select! {
        biased;
        () = source.drained() => {}
        () = source.shared.wait_for(is_dropped) => {}
        _ = until_closed => {}
    }
}

/// Tells the guard how near to their limit the unread messages of a consumer were when it ended.
pub(in crate::client::consume) fn tell_guard(source: &Source, facts: QueueFacts) {
    let highest_count = source
        .consumer
        .unread()
        .highest_count
        .filter(|_| source.needs_acks());
    let limit = source.limit(facts);
    source
        .shared
        .handle(Event::UnreadLeft(highest_count, &limit));
}

/// Ends a source without waiting in step 2. Held deliveries stay valid for as long as the broker allows.
pub(in crate::client::consume) fn end_in_background(
    client: &Arc<ClientContext>,
    source: Arc<Source>,
    facts: QueueFacts,
) {
    let runtime = &client.connections.runtime;
    let (client, open) = (client.clone(), client.open_consumers.subscribe());
    let shared: Arc<SharedState> = source.shared.clone();
    let ending = async move {
        release(&client, &source, facts).await;
        keep_too_large(&source).await;
        close(&client, &source, facts).await;
    };
    runtime.spawn(delay_close(open, shared, Box::pin(ending)));
}

/// Takes a consumer through step 4, before the client closes its connection.
pub(in crate::client::consume) async fn retire(
    client: &ClientContext,
    source: &Source,
    facts: QueueFacts,
) {
    // A commit must not publish while the topology is not restored.
    if source.committer.is_none() {
        // Where a requeue counts, the unread deliveries are better handled.
        if source.broker.counts_requeues && !source.situation(facts).may_lose_crossing_delivery() {
            source.shared.handle(Trigger::ConsumerEnded);
            cancel::now(source, Cancel::KeepingUnread);
        } else {
            source.shared.handle(Trigger::Interrupted);
        }
        let _ = timeout(TIME_TO_SETTLE, source.drained()).await;
    }
    source.shared.handle(Trigger::Interrupted);
    requeue_now(client, source, facts).await;
}

/// Takes a consumer through step 4, and waits until the broker has read the requeues.
pub(super) async fn requeue_now(client: &ClientContext, source: &Source, facts: QueueFacts) {
    release(client, source, facts).await;
    let _ = source.channel.flush().await;
}

/// Ends a consumer whose messages go back at once: a probe, or one of a reserve.
pub(super) async fn end_unread(client: &ClientContext, source: &Source, facts: QueueFacts) {
    release(client, source, facts).await;
    close(client, source, facts).await;
}

/// Runs the task of a consumer. `Client::close` waits for it through `open`, unless the stop of its
/// worker has already done so in vain.
pub(in crate::client::consume) async fn delay_close(
    open: watch::Receiver<()>,
    shared: Arc<SharedState>,
    mut task: Pin<Box<impl Future<Output = ()>>>,
) {
    tokio::select! {
        biased;
        () = &mut task => return,
        () = shared.wait_for(SubscriptionState::is_overdue) => drop(open),
    }
    task.await;
}

/// Keeps the messages that are too large from coming again, for as long as the subscription consumes.
async fn keep_too_large(source: &Source) {
    if source.ask(SubscriptionState::may_keep_channel) {
        tokio::select! {
            biased;
            _ = source.channel.closed() => {}
            () = source.shared.wait_for(SubscriptionState::is_released) => {}
        }
    }
}

/// Waits until the dropped subscriptions and gets of a queue have given their messages back, so that
/// the next reader gets them in order, and finds no exclusive consumer.
pub(in crate::client::consume) async fn wait_for_dropped(
    client: &ClientContext,
    queue: &ShortStr<'_>,
) {
    let released = async {
        for shared in client.subscriptions.dropped(queue) {
            shared.wait_for(SubscriptionState::is_released).await;
        }
        for got in client.subscriptions.saving(queue) {
            got.wait_for(|stage| *stage == Stage::Over).await;
        }
    };
    // The broker's cancel-ok gets as long as the application. After that, the messages come later.
    let _ = timeout(2 * TIME_TO_SETTLE, released).await;
}

/// Steps 3 and 4. After a timeout the next step follows, because the broker requeues whatever stays unsettled.
async fn release(client: &ClientContext, source: &Source, facts: QueueFacts) {
    let consumer = &source.consumer;
    if let Some(lane) = &source.lane {
        lane.close();
    }
    let is_drained = source.ask(SubscriptionState::is_drained);
    if is_drained && hands_over_by_closing(source, facts).await {
        let _ = source
            .channel
            .close_with(ReplyCode::REPLY_SUCCESS, "")
            .await;
    } else {
        // A quorum queue would put a delivery that crosses the cancel ahead of the held-back ones.
        let is_order_at_risk =
            source.held_back.tally().messages > 0 && source.limit(facts).is_possible();
        if is_order_at_risk
            || (source.needs_acks() && source.situation(facts).may_lose_crossing_delivery())
        {
            cancel::when_full(source, None).await;
        }
        cancel::now(source, Cancel::ForGood);
        let ended = timeout(client.options.call_deadline(), consumer.ended()).await;
        if ended.is_err() && !source.needs_acks() {
            // The broker goes on delivering until it reads the cancel.
            client.report_loss(source.queue(), None);
        }
        give_back::unread(client, source, &source.limit(facts)).await;
        commit_requeues(client, source).await;
    }
    report_unread(client, source, facts);
}

/// In transaction mode a requeue needs a commit. The close of the channel would do too, but it waits for the held
/// deliveries, and counts as a failure. Is cancel safe.
pub(in crate::client::consume) async fn commit_requeues(client: &ClientContext, source: &Source) {
    if let Some(committer) = source.committer.clone() {
        // A commit that is dropped before its answer closes the channel.
        let deadline = client.options.call_deadline();
        let flush = async move { timeout(deadline, committer.flush()).await };
        let _ = client.connections.runtime.spawn(flush).await;
    }
}

/// Whether to skip steps 3 and 4, to keep the order of a queue with a single active consumer. After a cancel, the next
/// consumer gets later messages before the unread ones are back. A close does both in one step.
///
/// A full prefetch limit proves that all acks are in effect. A worker with `ordered_by` only waits
/// for that proof for a while, because a duplicate does less harm than a broken order.
async fn hands_over_by_closing(source: &Source, facts: QueueFacts) -> bool {
    let consumer = &source.consumer;
    let Some(room) = source
        .ask(SubscriptionState::room)
        .filter(|_| source.needs_acks())
    else {
        return false;
    };
    let limit = source.limit(facts);
    let closes = |count| {
        limit.requeue_or_copy(Occasion::HandOver, Returning::with_count(count))
            == RequeueOrCopy::Close
    };
    let is_exclusive = source.consume.method.exclusive;
    let closes_for_keys = |count| {
        source.shared.acks == WhoAcks::InKeyOrder
            && consumer.is_active()
            && limit.closes_for_key_order(count, is_exclusive)
    };
    if !closes(0) && !closes_for_keys(0) {
        return false;
    }

    let held_back = source.held_back.tally();
    let refill = consumer.wait_for_unread((room as usize).saturating_sub(held_back.messages));
    let is_full = matches!(timeout(cancel::REFILL_TIME, refill).await, Ok(Ok(())));
    let highest_count = held_back.highest_count.max(consumer.unread().highest_count);
    (is_full && closes(highest_count.unwrap_or(0))) || highest_count.is_some_and(closes_for_keys)
}

fn report_unread(client: &ClientContext, source: &Source, facts: QueueFacts) {
    let unread = source.consumer.unread();
    match unread.highest_count {
        _ if source.shared.is_stream() => {}
        Some(count) if source.needs_acks() => {
            give_back::report(client, source, count, &source.limit(facts))
        }
        _ if unread.count > 0 => client.report_loss(source.queue(), Some(unread.count as u64)),
        _ => {}
    }
}

/// Step 5, as soon as the application holds no delivery.
async fn close(client: &ClientContext, source: &Source, facts: QueueFacts) {
    tokio::select! {
        biased;
        _ = source.channel.closed() => {}
        () = source.drained() => {}
    }
    let limit = source.limit(facts);
    if give_back::save_waiting(client, source, &limit).await {
        commit_requeues(client, source).await;
    }
    if let Some(count) = source.ask(SubscriptionState::highest_too_large) {
        source.channel.requeue_too_large();
        give_back::report(client, source, count, &limit);
    }
    let is_last: bool = source
        .committer
        .as_ref()
        .is_none_or(|committer| committer.remove_consumer());
    if is_last && source.channel.close_reason().is_none() {
        commit_requeues(client, source).await;
        match source.committer.is_none() && source.channel.is_finished() {
            // The reply would prove nothing new.
            true => source.channel.start_close(),
            // If the close fails, the channel ends with its connection.
            false => drop(source.channel.close().await),
        }
    }
    let abandoned = source.channel_closed();
    client.recorder.taken_back(&source.shared.label, abandoned);
    source.drained().await;
    // A worker has the only copy of a message that the end of the channel took over its limit.
    give_back::save_waiting(client, source, &limit).await;
}
