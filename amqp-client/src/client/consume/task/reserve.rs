//! Starts and ends the consumers of a worker's [`reserve`].
//!
//! Each step of growth is one more consumer with a low priority, on a channel of its own. The first
//! consumer is never replaced for that, because a replacement redelivers messages. A reserve ends
//! as a whole, and never outlives the first consumer: the next one begins without it.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all, select_all};
use tokio::time::{Instant, sleep, sleep_until};

use super::{cancel, end, open};
use crate::boxed::Boxed;
use crate::client::consume::client_context::ClientContext;
use crate::client::consume::handlers::Handlers;
use crate::client::consume::shared_state::{SharedState, Source};
use crate::client::consume::state::reserve::{self, Obstacle, Traffic, WINDOW};
use crate::client::consume::state::{Cancel, Role, SubscriptionState};
use crate::client::consume::stream::Track;
use crate::client::session::pool::Pool;
use crate::client::topology::facts::QueueFacts;
use crate::error::{Chain, OneLine};

/// Lower than any priority that a program gives to a consumer of its own.
const PRIORITY: i32 = -1_000_000;

/// A consumer holds its acks until they are this share of its prefetch. Handlers end out of order,
/// so otherwise most acks would cost a quorum queue an entry in its log.
const ACK_SHARE: u16 = 8;

/// How long the reserve rests after the broker has refused or ended one of its consumers.
const REST: Duration = Duration::from_secs(10);

/// The first consumer goes first, and can leave the reserve a small share of the handlers.
const MAX_WINDOWS_TO_USE_UP: usize = 20;

/// After so many windows in a row in which a reserve was due, the log names its obstacle.
const WINDOWS_UNTIL_ADVICE: u32 = 240;

/// Looks after the reserve for as long as one first consumer is active.
pub(super) struct Keeper<'k> {
    pub(super) client: &'k Arc<ClientContext>,
    pub(super) pool: &'k Arc<Pool>,
    pub(super) first: &'k Source,
    pub(super) facts: QueueFacts,
    pub(super) advice: &'k mut Advice,
}

/// Why a reserve goes back.
enum End {
    Unwanted,
    Refused,
}

impl Keeper<'_> {
    pub(super) async fn run(mut self) -> ! {
        let shared = &self.first.shared;
        let Some(handlers) = &shared.handlers else {
            pending().await
        };
        loop {
            let end = Box::pin(self.grow(handlers)).await;
            Box::pin(self.give_back(handlers)).await;
            if let End::Refused = end {
                sleep(REST).await;
            }
            // A window that is longer than the others would hide slow calls behind quick ones.
            handlers.take_work();
            shared.take_traffic();
        }
    }

    /// Begins without a reserve, and returns when the reserve has to go back.
    async fn grow(&mut self, handlers: &Handlers) -> End {
        let shared = &self.first.shared;
        let mut size = 0;
        let mut starting: Option<Boxed<'_, Option<Arc<Source>>>> = None;
        loop {
            if size == 0 {
                // An idle worker has no timer.
                shared
                    .wait_for_traffic(|traffic| traffic.messages > 0)
                    .await;
            }
            let end_of_window = Instant::now() + WINDOW;
            loop {
                let started = OptionFuture::from(starting.as_mut());
                tokio::select! {
                    biased;
                    () = any_ends(shared) => return End::Refused,
                    () = shared.wait_for_traffic(Traffic::forbids_reserve), if size > 0 => return End::Unwanted,
                    Some(started) = started => match started {
                        Some(source) => shared.add_to_reserve(source),
                        None if shared.reserve().is_empty() => return End::Refused,
                        // The reserve stays as it is. `size` keeps it from trying again.
                        None => {}
                    },
                    () = sleep_until(end_of_window) => break,
                }
                starting = None;
            }

            let next = self.next_size(handlers, size);
            if next < size {
                return End::Unwanted;
            }
            if next > size && starting.is_none() {
                tracing::debug!(queue = %OneLine(shared.queue()), reserve = next, "the worker raises its prefetch");
                starting = Some(Box::pin(start(
                    self.client,
                    self.pool,
                    self.first,
                    next - size,
                )));
                size = next;
            }
        }
    }

    /// Ends a window.
    fn next_size(&mut self, handlers: &Handlers, size: u16) -> u16 {
        let shared = &self.first.shared;
        let work = handlers.take_work();
        let traffic = shared.take_traffic();
        let obstacle = handlers
            .obstacle
            .or_else(|| self.find_obstacle(traffic, size));
        if let Some(obstacle) = obstacle {
            let traffic = Traffic {
                has_priorities: false,
                ..traffic
            };
            let is_due = reserve::next_size(handlers.count, 0, work, traffic) > 0;
            self.advice.note(shared, is_due.then_some(obstacle));
            return 0;
        }

        let is_troubled =
            |state: &SubscriptionState| state.has_outage() || !state.is_active(self.first.key);
        match self.first.is_lowered() || shared.read(is_troubled) {
            true => 0,
            false => reserve::next_size(handlers.count, size, work, traffic),
        }
    }

    fn find_obstacle(&self, traffic: Traffic, size: u16) -> Option<Obstacle> {
        let first = self.first;
        let limit = first.limit(self.client.topology.facts(first.queue()));
        let is_stream = first.shared.read(SubscriptionState::is_stream);
        Obstacle::find(&first.consume, &limit, is_stream)
            .or(traffic.has_priorities.then_some(Obstacle::Priorities))
            .or_else(|| (size == 0 && !self.pool.may_spare_channel()).then_some(Obstacle::Channels))
    }

    /// Cancels at once, but requeues only a window later. By then, other workers with the same
    /// trouble have cancelled their reserves too, so the messages do not pass through all of them.
    async fn give_back(&self, handlers: &Handlers) {
        let shared = &self.first.shared;
        let reserve = shared.reserve();
        if reserve.is_empty() {
            return;
        }

        tracing::debug!(queue = %OneLine(shared.queue()), "the worker gives its reserve back");
        let may_lose =
            |source: &Arc<Source>| source.situation(self.facts).may_lose_crossing_delivery();
        let is_readable = |source: &Arc<Source>| !may_lose(source) && !source.is_revoked();
        if reserve.iter().all(is_readable) {
            for source in &reserve {
                cancel::now(source, Cancel::KeepingUnread);
            }
            sleep(WINDOW).await;
            self.use_up_before_urgent(handlers, &reserve).await;
        }
        requeue(self.client, shared, self.facts).await;
    }

    /// A queue delivers requeued messages ahead of urgent ones. So quick handlers finish the reserve
    /// of a queue with priorities, beside the messages of the first consumer.
    async fn use_up_before_urgent(&self, handlers: &Handlers, reserve: &[Arc<Source>]) {
        for _ in 0..MAX_WINDOWS_TO_USE_UP {
            let unread = reserve
                .iter()
                .map(|source| source.consumer.unread().count)
                .sum();
            let traffic = self.first.shared.take_traffic();
            if !reserve::is_worth_using_up(unread, handlers.take_work(), traffic) {
                return;
            }
            sleep(WINDOW).await;
        }
    }
}

/// Adds a consumer. Returns `None` if the broker has no room for it.
async fn start(
    client: &ClientContext,
    pool: &Pool,
    first: &Source,
    prefetch: u16,
) -> Option<Arc<Source>> {
    let shared = &first.shared;
    let consume = first.consume.clone().prefetch(prefetch).priority(PRIORITY);
    let channel = pool.spare_channel().await?;
    channel.hold_acks((prefetch / ACK_SHARE).into());
    let lane = Some(shared.add_lane(Role::Reserve));
    match open::consume_on(client, pool, &consume, channel, None, lane).await {
        Ok(inlet) => Some(Source::new(shared, inlet, Track::default())),
        Err(error) => {
            let queue = OneLine(shared.queue());
            tracing::debug!(%queue, error = %Chain(&error), "the worker's prefetch was not raised");
            None
        }
    }
}

/// Waits until the broker ends a consumer of the reserve.
async fn any_ends(shared: &SharedState) {
    let reserve = shared.reserve();
    if reserve.is_empty() {
        pending().await
    }
    select_all(
        reserve
            .iter()
            .map(|source| Box::pin(source.consumer.ended())),
    )
    .await;
}

/// Returns once the unread messages of the reserve are back in their queue. Is cancel safe.
pub(super) async fn requeue(client: &Arc<ClientContext>, shared: &SharedState, facts: QueueFacts) {
    let reserve = shared.reserve();
    shared.dismiss_reserve();
    join_all(
        reserve
            .iter()
            .map(|source| end::requeue_now(client, source, facts)),
    )
    .await;
    abandon(client, shared, facts);
}

/// Ends the reserve in the background.
pub(super) fn abandon(client: &Arc<ClientContext>, shared: &SharedState, facts: QueueFacts) {
    for source in shared.take_reserve() {
        end::end_in_background(client, source, facts);
    }
}

/// Says once why a worker that could be faster gets no reserve.
#[derive(Default)]
pub(super) struct Advice {
    windows: u32,
}

impl Advice {
    /// `obstacle` is `None` if no reserve was due in this window.
    fn note(&mut self, shared: &SharedState, obstacle: Option<Obstacle>) {
        if self.windows == WINDOWS_UNTIL_ADVICE {
            return;
        }
        let Some(obstacle) = obstacle else {
            self.windows = 0;
            return;
        };
        self.windows += 1;
        if self.windows == WINDOWS_UNTIL_ADVICE {
            tracing::info!(
                queue = %OneLine(shared.queue()),
                because = obstacle.text(),
                "the worker does not raise its prefetch by itself: if its queue has a backlog, set a \
                 higher prefetch, because its handlers could do more"
            );
        }
    }
}
