//! Which messages wait for a stream that the broker has not started, and would route past.
//!
//! The broker says the same of a stream that starts in a moment and of one whose node stays down.
//! So only a message that the topology routes to the stream waits for as long as that lasts.

use tokio::time::Instant;

use super::{Plan, SILENT_QUEUE};
use crate::client::topology::description::Item;
use crate::client::topology::key::Key;
use crate::client::topology::routing::{Envelope, Match, Purpose};
use crate::config::NEVER;

impl Plan {
    /// Returns until when a message to a named exchange waits if no stream starts before that.
    pub(in crate::client::topology) fn awaits_stream(
        &self,
        message: &Envelope<'_>,
        now: Instant,
    ) -> Option<Instant> {
        if message.exchange.is_empty() {
            return None;
        }
        let exchange = Key::Exchange(message.exchange.clone());
        let waits = self.missed.iter().filter_map(|(stream, senders)| {
            let repair = self
                .repairs
                .get(stream)
                .filter(|repair| !repair.is_refused)?;
            let since: Instant = repair.starting_since?;
            let is_passive: bool = self.record.item(stream).is_some_and(Item::is_passive);
            if !is_passive && !senders.contains(&exchange) {
                return None;
            }
            match self.reaches(message, stream) {
                Match::Yes | Match::Maybe => Some(now + NEVER),
                Match::Unlikely => Some(since + SILENT_QUEUE),
                Match::No => None,
            }
        });
        waits.max().filter(|until| now < *until)
    }

    fn reaches(&self, message: &Envelope<'_>, stream: &Key) -> Match {
        // Whoever has made the stream may have bound it to any exchange.
        if !self.record.is_bound(stream) {
            return Match::Unlikely;
        }
        message
            .bindings(&self.record, Purpose::Stream(stream))
            .into_iter()
            .filter(|(binding, _)| binding.queue() == Some(stream))
            .fold(Match::No, |best, (_, found)| best.max(found))
    }
}
