//! Carries out the [plan](replacement_plan) for replacing a consumer.
//!
//! The successor has a channel of its own, where it can use the same tag. The old channel stays open
//! until its deliveries are settled. In transaction mode both share a channel instead, so that one
//! commit can settle deliveries of both.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Task, cancel, end, give_back, reserve};
use crate::api::Consumer;
use crate::client::broker_errors::ErrorClass;
use crate::client::consume::shared_state::{Interruption, SharedState, Source};
use crate::client::consume::state::{
    Bridge, Cancel, CancelTime, Event, PrefetchEvent, Reason, ReplacementPlan, Replacements,
    SubscriptionState, Trigger, Unread, replacement_plan,
};
use crate::client::topology::facts::Fact;
use crate::driver::ConsumerEnd;
use crate::error::{Chain, Closed, Error, Initiator, OneLine};

/// The least time between two changes. Each leaves a channel behind until the broker's close-ok.
const CHANGE_INTERVAL: Duration = Duration::from_millis(100);

/// The most channels that a subscription keeps open for replaced consumers.
const MAX_SPARE_CHANNELS: usize = 64;

/// How often a consumer that stalls its connection looks whether another part of the program has
/// begun to wait. Nothing signals that.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What follows on a consumer.
pub(super) enum Step {
    Ended(ConsumerEnd),
    Successor(Arc<Source>),
    /// The consumer is cancelled, and has no successor.
    Restart,
}

/// Waits until it is time for another prefetch limit.
pub(super) async fn due(shared: &SharedState, not_before: Option<Instant>) {
    if let Some(not_before) = not_before {
        sleep_until(not_before).await;
    }
    shared.wait_for(SubscriptionState::needs_successor).await;
}

/// Waits until the reader has stopped for a replacement.
pub(super) async fn demanded(shared: &SharedState) -> Reason {
    loop {
        shared
            .wait_for(|state| state.demanded_replacement().is_some())
            .await;
        if let Some(reason) = shared.read(SubscriptionState::demanded_replacement) {
            return reason;
        }
    }
}

/// Waits until the consumer holds up others, at a time when it can be replaced.
pub(super) async fn stalled(consumer: &Consumer, can_replace: impl Fn() -> bool) {
    while can_replace() {
        consumer.stalled().await;
        if consumer.holds_up_others() && can_replace() {
            return;
        }
        sleep(STALL_POLL_INTERVAL).await;
    }
    pending().await
}

/// Waits until the broker closes a channel on which the application may hold messages of a stream.
/// The stream does not deliver these again by itself.
pub(super) async fn lost(retired: &mut JoinSet<Arc<Closed>>) -> Arc<Closed> {
    while let Some(joined) = retired.join_next().await {
        if let Ok(closed) = joined
            && closed.initiator == Initiator::Server
        {
            return closed;
        }
    }
    pending().await
}

impl Task {
    /// Replaces the consumer. Returns `None` if it goes on for now.
    pub(super) async fn replace(&mut self, reason: Reason, old: &Source) -> Option<Step> {
        if reason == Reason::Suspect {
            if self.clears_suspect(old).await {
                self.shared.handle(Event::SuspectCleared);
                return None;
            }
            // A suspect is a redelivery, and a stream never redelivers.
            old.channel.note_no_stream();
        }
        // A worker has cancelled the consumer for these reasons, so there is no way back.
        let plan = match reason {
            Reason::SlowCalls | Reason::TimedOut(_) => Some(ReplacementPlan::REQUEUE),
            _ => replacement_plan::plan(reason, &old.situation(self.stated())),
        };
        let Some(plan) = plan else {
            self.shared.handle(Trigger::Checked);
            self.next_change = Some(Instant::now() + CHANGE_INTERVAL + self.change_backoff.next());
            return None;
        };
        if plan.cancel == CancelTime::AfterHandOver {
            return self.take_over_stream(old).await;
        }

        if reason == Reason::Stall {
            self.limit_after_stall(&old.consumer);
        }
        let mut placeholder = None;
        match plan.bridge {
            Bridge::None => {}
            Bridge::Placeholder => placeholder = self.start_placeholder(old),
            Bridge::Successor => {
                // Nobody may read from the successor before the cancel-ok.
                self.shared.handle(PrefetchEvent::MustNotStall);
                self.start_successor(old).await.then_some(())?;
            }
        }
        if let Err(step) = self.cancel_by(plan, reason, old).await {
            return Some(step);
        }
        self.clear_unread(plan.unread, old).await;
        if plan.unread == Unread::RequeueBehindSuspect
            && let Err(end) = self.until_suspect_is_over(old).await
        {
            return Some(Step::Ended(end));
        }

        // Without a free channel, the next consumer may have to wait for the close of this one.
        let needs_old_channel =
            placeholder.is_none() && old.committer.is_none() && !self.pool.has_free_channel();
        if self.successor.is_none() && (needs_old_channel || !self.start_successor(old).await) {
            self.shared.handle(Trigger::ConsumerEnded);
        }
        drop(placeholder);
        Some(self.finish_change(old).await)
    }

    /// Cancels the consumer, and waits for the reply. Fails if no successor can follow.
    async fn cancel_by(
        &self,
        plan: ReplacementPlan,
        reason: Reason,
        old: &Source,
    ) -> Result<(), Step> {
        if plan.cancel == CancelTime::WhenFull {
            self.shared.handle(Trigger::ChangeDue(reason));
            cancel::when_full(old, self.successor.as_deref()).await;
        }
        if matches!(plan.unread, Unread::Read | Unread::RequeueOverflow) {
            self.shared.handle(Trigger::ChangeBegun);
        }
        cancel::now(old, Cancel::KeepingUnread);
        if plan.unread == Unread::RequeueOverflow {
            old.consumer.requeue_overflow();
        }

        loop {
            match timeout(self.client.options.call_deadline(), old.consumer.ended()).await {
                Ok(ConsumerEnd::Cancelled) => return Ok(()),
                // The successor may be able to go on.
                Ok(ConsumerEnd::ChannelClosed(_)) if self.successor.is_some() => return Ok(()),
                Ok(end) => return Err(Step::Ended(end)),
                // The reply may wait behind the unread deliveries, which a restart would requeue.
                Err(_) if reason == Reason::Stall && old.consumer.unread().count > 0 => {}
                Err(_) => return Err(Step::Restart),
            }
        }
    }

    /// Gives unread messages of the cancelled consumer back, and lets the application read the rest.
    async fn clear_unread(&mut self, unread: Unread, old: &Source) {
        let limit = old.limit(self.stated());
        match unread {
            Unread::Read => return,
            Unread::RequeueOverflow => {}
            Unread::Requeue => {
                drop(self.shared.requeuing.lock().await);
                give_back::unread(&self.client, old, &limit).await;
            }
            Unread::RequeueBehindSuspect => {
                give_back::behind_suspect(&self.client, old, &limit).await;
            }
        }
        // Neither the successor nor a crash may overtake the requeues.
        if unread != Unread::RequeueOverflow {
            end::commit_requeues(&self.client, old).await;
        }
        let _ = old.channel.flush().await;
        if let Some(probe) = self.probe.take() {
            end::end_unread(&self.client, &probe, self.facts).await;
        }
        self.shared.handle(Trigger::ChangeBegun);
    }

    /// Waits until the application has settled the suspect, or asks for more. The queue could expire
    /// if it were left without a consumer after that.
    async fn until_suspect_is_over(&self, old: &Source) -> Result<(), ConsumerEnd> {
        // A delivery counts as held before it leaves the buffer.
        let is_settled =
            || old.consumer.unread().count == 0 && old.ask(SubscriptionState::held_of) == 0;
        tokio::select! {
            biased;
            read = self.until_read(old) => read,
            () = self.shared.wait_until(is_settled) => Ok(()),
        }
    }

    async fn take_over_stream(&mut self, old: &Source) -> Option<Step> {
        match self.open_next(Some(old)).await {
            Ok(successor) => Some(Step::Successor(successor)),
            // The stream is deleted, although the broker's cancel has not arrived.
            Err(error) if ErrorClass::of(&error) == ErrorClass::Gone => {
                Some(Step::Ended(ConsumerEnd::CancelledByServer))
            }
            Err(error) => {
                self.postpone_change(&error);
                None
            }
        }
    }

    fn start_placeholder(&self, old: &Source) -> Option<Consumer> {
        let mut consume = old.consume.clone().tag(self.client.ids.next());
        consume.method.queue = self.client.topology.name(old.queue()).ok()?;
        old.channel.no_wait().consume(consume.prefetch(1)).ok()
    }

    /// Tells the state how many consumers it may replace. For oversized messages, a single active
    /// consumer must not lose the queue to another program while its handlers are running.
    pub(super) fn spare_channels(&self) {
        let channels = MAX_SPARE_CHANNELS.min(self.pool.channel_max() / 4);
        let can_change = self.client.can_replace(&self.shared);
        self.shared.handle(Event::Started(Replacements {
            spare_channels: channels,
            passes_oversized: can_change && self.facts.single_active != Fact::Yes,
        }));
    }

    /// Keeps the next consumer from repeating what has put the messages of this one at risk.
    pub(super) fn lower_prefetch_after(&self, ended: &Source) {
        if !self.client.can_replace(&self.shared) {
            return;
        }
        self.limit_after_stall(&ended.consumer);
        end::tell_guard(ended, self.facts);
    }

    /// Gives the next consumers a limit that fits the buffer, if this one has stalled.
    fn limit_after_stall(&self, consumer: &Consumer) {
        if let Some(buffered) = consumer.unread().stalled_at {
            self.shared.handle(PrefetchEvent::Stalled(buffered));
        }
    }

    /// Lets the application read what a cancelled consumer has left.
    async fn finish_change(&mut self, old: &Source) -> Step {
        if (old.consumer.unread().count > 0 || old.channel.close_reason().is_some())
            && let Err(end) = self.until_read(old).await
        {
            return Step::Ended(end);
        }
        match self.successor.take() {
            Some(successor) => Step::Successor(successor),
            None if self.connection().is_open() => Step::Restart,
            None => Step::Ended(ConsumerEnd::Cancelled),
        }
    }

    async fn start_successor(&mut self, old: &Source) -> bool {
        match self.open_next(Some(old)).await {
            Ok(successor) => self.successor = Some(successor),
            Err(error) => self.postpone_change(&error),
        }
        self.successor.is_some()
    }

    pub(super) fn postpone_change(&mut self, error: &Error) {
        let queue = OneLine(self.shared.queue());
        tracing::warn!(%queue, error = %Chain(error), "the prefetch was not changed yet");
        self.next_change = Some(Instant::now() + CHANGE_INTERVAL + self.change_backoff.next());
    }

    /// Waits until the application has taken all deliveries of a cancelled consumer. No other
    /// change begins before that, so at most two consumers have unread deliveries.
    async fn until_read(&self, old: &Source) -> Result<(), ConsumerEnd> {
        let successor = self.successor.as_ref();
        let successor_ended = async {
            match successor {
                Some(source) => source.consumer.ended().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            end = successor_ended => Err(end),
            closed = old.channel.closed() => {
                if successor.is_none() || !self.connection().is_open() {
                    return Err(ConsumerEnd::ChannelClosed(closed));
                }
                // The successor gets those messages. To end it too would cost them another attempt.
                self.shared.tell_reader(Interruption::Channel(closed));
                Ok(())
            }
            () = self.shared.wait_for(|state| !state.is_current(old.key)) => Ok(()),
        }
    }

    /// Makes `next` the source of the subscription.
    pub(super) fn hand_over(&mut self, source: &mut Arc<Source>, next: Arc<Source>) {
        self.shared.accept(&next);
        // A limit can double only a few times.
        let has_doubled: bool = next.is_guarded && next.consume.prefetch > source.consume.prefetch;
        self.next_change = (!has_doubled).then(|| Instant::now() + CHANGE_INTERVAL);
        self.change_backoff.reset();
        let old = std::mem::replace(source, next);
        if self.shared.is_stream() {
            let old = old.clone();
            self.retired
                .spawn(async move { old.channel.closed().await });
        }
        end::end_in_background(&self.client, old, self.facts);
    }

    /// Ends the reserve and what is left of changes, after an interruption or a stop.
    pub(super) fn abort_change(&mut self) {
        self.retired = JoinSet::new();
        reserve::abandon(&self.client, &self.shared, self.facts);
        for source in [self.successor.take(), self.probe.take()]
            .into_iter()
            .flatten()
        {
            end::end_in_background(&self.client, source, self.facts);
        }
    }
}
