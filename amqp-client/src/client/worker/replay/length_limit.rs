//! How many messages fit into a queue that drops its oldest ones when it is full. Such a queue confirms every publish.

use std::time::Duration;

use tokio::time::Instant;

use crate::api::{Channel, Delivery};
use crate::client::backoff::{Backoff, pause};
use crate::client::topology::facts::QueueFacts;
use crate::declare::{QueueDeclare, QueueType};
use crate::error::Error;

/// More than a publish adds to the properties of a copy: an id, a return number and a trace context.
const ADDED_PROPERTIES: usize = 1024;

pub(super) struct LengthLimit {
    facts: QueueFacts,
    /// The messages and bytes that were given room since the queue was last empty.
    added: (u64, u64),
}

impl LengthLimit {
    /// Returns `None` if the queue has no known limit, or refuses what does not fit.
    pub(super) fn of(facts: QueueFacts) -> Option<LengthLimit> {
        facts.may_drop_head().then_some(LengthLimit {
            facts,
            added: (0, 0),
        })
    }

    /// Returns how many of the first `messages` fit. If none does, waits for the queue's consumers to make room.
    pub(super) async fn wait_for(
        &mut self,
        messages: &[Delivery],
        channel: &Channel,
        queue: &str,
        patience: Duration,
    ) -> Result<usize, Error> {
        let (until, mut backoff) = (Instant::now() + patience, Backoff::quick());
        loop {
            let passive = QueueDeclare::new(queue).passive();
            let found = channel.queue_declare(passive).await?;
            let is_consumed = found.consumer_count > 0;
            let fitting = self.take(messages, found.message_count.into(), is_consumed);
            if fitting > 0 || !is_consumed || !pause(backoff.next(), until).await {
                return Ok(fitting);
            }
        }
    }

    fn take(&mut self, messages: &[Delivery], mut ready: u64, is_consumed: bool) -> usize {
        let max_length: u64 = self.facts.max_length.unwrap_or(u64::MAX);
        let max_bytes: Option<u64> = self.facts.max_length_bytes;
        if ready == 0 {
            self.added = (0, 0);
        }
        // The broker counts no bytes for its clients, so they are known only if every waiting message is one of ours.
        if max_bytes.is_some() && ready > 0 && (is_consumed || ready != self.added.0) {
            return 0;
        }
        let fits = |message: &&Delivery| {
            // A classic queue counts only the bodies. A quorum queue also counts the properties.
            let size: usize = match self.facts.queue_type == Some(QueueType::Classic) {
                true => message.body().len(),
                false => message.size() + ADDED_PROPERTIES,
            };
            let bytes = self.added.1 + size as u64;
            let fits = ready < max_length && max_bytes.is_none_or(|max| bytes <= max);
            if fits {
                (ready, self.added) = (ready + 1, (self.added.0 + 1, bytes));
            }
            fits
        };
        messages.iter().take_while(fits).count()
    }
}
