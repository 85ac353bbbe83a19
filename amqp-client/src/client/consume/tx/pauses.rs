//! The pauses of deliveries whose failed commits may have stored copies of their results.
//!
//! Each delivery has its own backoff. A shared one would start anew whenever another delivery is
//! committed, and a busy subscription would then flood the other queues of a result.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::client::backoff::Backoff;

/// A delivery that has not failed for this time is forgotten.
const MEMORY: Duration = Duration::from_secs(120);

/// By the number of the delivery tag.
#[derive(Default)]
pub(super) struct Pauses(HashMap<u64, Pause>);

struct Pause {
    backoff: Backoff,
    failed_at: Instant,
}

impl Pauses {
    /// Notes that these deliveries have failed together. Returns one pause for all, which keeps
    /// their order.
    pub(super) fn next(&mut self, tags: impl Iterator<Item = u64>) -> Duration {
        let now = Instant::now();
        self.0.retain(|_, pause| now < pause.failed_at + MEMORY);

        let next_of = |tag| {
            let pause = self.0.entry(tag).or_insert_with(|| Pause {
                backoff: Backoff::slow(),
                failed_at: now,
            });
            pause.failed_at = now;
            pause.backoff.next()
        };
        tags.map(next_of).max().unwrap_or_default()
    }
}
