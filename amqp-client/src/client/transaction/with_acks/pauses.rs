//! The pauses of deliveries whose failed commits may have stored copies of their results.
//!
//! Each delivery has its own backoff. A shared one would start anew whenever another delivery is
//! committed, and a busy subscription would then flood the other queues of a result.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::client::backoff::Backoff;
use crate::client::topology::writer::Writer;
use crate::client::transaction::held::Held;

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
    /// their order. Each comes with its tag and its backoff, in case this is its first failure.
    pub(super) fn next(&mut self, failed: impl Iterator<Item = (u64, Backoff)>) -> Duration {
        let now = Instant::now();
        self.0.retain(|_, pause| now < pause.failed_at + MEMORY);

        let next_of = |(tag, backoff)| {
            let pause = self.0.entry(tag).or_insert_with(|| Pause {
                backoff,
                failed_at: now,
            });
            pause.failed_at = now;
            pause.backoff.next()
        };
        failed.map(next_of).max().unwrap_or_default()
    }
}

/// A single result with one queue leaves no copies elsewhere, so it is repeated sooner.
pub(super) fn backoff_for(results: &Held, topology: &Writer) -> Backoff {
    let mut results = results.publications();
    match (results.next(), results.next()) {
        (Some(only), None) if topology.has_one_queue(only) => Backoff::steady(),
        _ => Backoff::slow(),
    }
}
