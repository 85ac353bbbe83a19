//! What becomes of a channel whose confirms time out.
//!
//! After a partition, a channel of RabbitMQ can go on writing to the former leader of a stream for
//! good, so those messages need a new channel. But a new channel stands still at its first message
//! for a queue without a leader. A shared channel that still confirms other messages therefore
//! keeps them until the timeouts have ended, and only the silent routing keys get a *substitute*.

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::time::Instant;

use super::Pool;
use super::lease::{Lease, Substitute};
use crate::client::session::lazy::Opened;
use crate::config::ConfirmOptions;
use crate::error::Error;

/// With more silent routing keys, the whole channel is replaced.
const MAX_KEYS: usize = 16;

impl Lease {
    /// Gives later messages with this routing key another channel, unless an alarm is the cause.
    pub(in crate::client) fn note_timeout(&self, routing_key: &ShortStr<'static>) {
        let Some(pool) = self.pool().filter(|pool| pool.blocked().is_none()) else {
            return;
        };
        *pool.silent_at.lock() = Some(Instant::now());
        let is_shared: bool = pool
            .shared
            .opened()
            .iter()
            .any(|shared| std::ptr::eq(&**shared, self));
        if !(is_shared && self.status().has_later_confirm && self.pass_on(routing_key)) {
            self.discard();
        }
    }

    /// Returns `false` if the substitute has too many keys.
    fn pass_on(&self, routing_key: &ShortStr<'static>) -> bool {
        let substitute: &Substitute = self.substitute.get_or_init(Substitute::default);
        let mut routing_keys = substitute.routing_keys.lock();
        routing_keys.insert(routing_key.clone());
        routing_keys.len() <= MAX_KEYS
    }

    /// Whether messages with this routing key still go on this channel.
    #[inline]
    pub(in crate::client) fn takes(&self, routing_key: &ShortStr<'static>) -> bool {
        let substitute: Option<&Substitute> = self.substitute.get();
        substitute.is_none_or(|substitute| !substitute.routing_keys.lock().contains(routing_key))
    }
}

impl Pool {
    /// Returns a shared channel itself, or its substitute for this routing key.
    pub(in crate::client) async fn or_substitute(
        self: &Arc<Self>,
        shared: Opened<Lease>,
        routing_key: &ShortStr<'static>,
    ) -> Result<Opened<Lease>, Error> {
        let substitute: &Substitute = match shared.substitute.get() {
            Some(substitute) if !shared.takes(routing_key) => substitute,
            Some(_) | None => return Ok(shared),
        };
        let (pool, stream) = (self.clone(), shared.stream());
        let options: ConfirmOptions = shared.options().clone();
        let open = || async move { pool.lease(&options, stream).await };
        substitute
            .channel
            .get(&self.runtime, Lease::is_usable, open)
            .await
    }

    /// Whether a caller has seen a confirm time out this recently.
    pub(in crate::client) fn was_silent_within(&self, time: Duration) -> bool {
        self.silent_at.lock().is_some_and(|at| at.elapsed() < time)
    }

    /// Replaces the shared channels that have had timeouts, once callers report no more of them.
    /// That includes the timeouts of publishes which were dropped before.
    pub(in crate::client) fn discard_silent_channels(&self) {
        for channel in self.shared.opened() {
            let timeout: Duration = channel.options().timeout.unwrap_or_default();
            if (channel.has_overdue_confirm() || channel.substitute.get().is_some())
                && !self.was_silent_within(timeout.saturating_mul(2))
                && self.blocked().is_none()
            {
                channel.discard();
            }
        }
    }
}
