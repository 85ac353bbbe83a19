//! Limits how long a worker waits for the results that the broker has returned. Pure.
//!
//! A return does not say whether a subscriber is away for seconds, or for good. Waiting results
//! soon occupy all handlers, so the limit is for the whole worker, whatever their keys.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The budget is spent by the second. All results that wait in a second share it.
const SECOND: Duration = Duration::from_secs(1);

/// The worker waits for so many seconds in each [`PERIOD`]. Both are documented.
const MAX_SECONDS: usize = 30;
const PERIOD: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct ReturnBudget {
    /// The ends of the seconds that are spent, the earliest first.
    spent: VecDeque<Instant>,
}

impl ReturnBudget {
    /// Returns until when a result may wait that the broker has just returned.
    pub(super) fn spend(&mut self, now: Instant) -> Option<Instant> {
        self.spent.retain(|end| now < *end + PERIOD);
        let start = match self.spent.back() {
            Some(&end) if now < end => return Some(end),
            // The time that the repeat has taken counts too.
            Some(&end) if now < end + SECOND => end,
            Some(_) | None => now,
        };
        if self.spent.len() >= MAX_SECONDS {
            return None;
        }
        self.spent.push_back(start + SECOND);
        Some(start + SECOND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_ten_minutes_have_thirty_seconds() {
        // A return at 0 s must not let the seconds before and after 600 s add up to a minute.
        let start = Instant::now();
        let mut budget = ReturnBudget::default();
        let tenths = [0].into_iter().chain(5700..13_000);
        let waits = tenths.filter(|tenth| budget.spend(start + SECOND * *tenth / 10).is_some());
        let mut seconds = Vec::from_iter(waits.map(|tenth| tenth / 10));
        seconds.dedup();
        let expected = [0..1, 570..599, 601..602, 1171..1200, 1202..1203];
        assert_eq!(seconds, Vec::from_iter(expected.into_iter().flatten()));
    }
}
