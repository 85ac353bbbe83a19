//! Counts of publishes.

use crate::outcome::{FollowedBy, Outcome};

/// The number of publishes with each outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Counts {
    /// The number of publishes with the outcome [`Outcome::Acked`].
    pub acked: u64,
    /// The number of publishes with the outcome [`Outcome::Returned`].
    pub returned: u64,
    /// The number of publishes with the outcome [`Outcome::Nacked`].
    pub nacked: u64,
    /// The number of publishes with the outcome [`Outcome::Unknown`].
    pub unknown: u64,
    /// The number of confirms that arrived after their publish had timed out. [`settled`](Counts::settled) does not
    /// include this count.
    pub late: u64,
    /// The number of messages that the broker returned when their publish already had an outcome.
    /// [`settled`](Counts::settled) does not include this count.
    pub late_returns: u64,
}

impl Counts {
    /// Returns the number of settled publishes. A publish is settled once it has an outcome.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "a u64 does not overflow by counting publishes"
    )]
    pub fn settled(&self) -> u64 {
        self.acked + self.returned + self.nacked + self.unknown
    }

    /// Whether every settled publish was acked.
    pub fn all_acked(&self) -> bool {
        self.settled() == self.acked
    }

    /// Returns how much each count has grown since `earlier`.
    pub fn since(&self, earlier: &Counts) -> Counts {
        Counts {
            acked: self.acked.saturating_sub(earlier.acked),
            returned: self.returned.saturating_sub(earlier.returned),
            nacked: self.nacked.saturating_sub(earlier.nacked),
            unknown: self.unknown.saturating_sub(earlier.unknown),
            late: self.late.saturating_sub(earlier.late),
            late_returns: self.late_returns.saturating_sub(earlier.late_returns),
        }
    }

    #[expect(
        clippy::arithmetic_side_effects,
        reason = "a u64 does not overflow by counting publishes"
    )]
    pub(crate) fn add(&mut self, outcome: &Outcome) {
        let count = match outcome {
            Outcome::Acked => &mut self.acked,
            Outcome::Returned(it) if it.followed_by == FollowedBy::Nack => &mut self.nacked,
            Outcome::Returned(_) => &mut self.returned,
            Outcome::Nacked(_) => &mut self.nacked,
            Outcome::Unknown { .. } => &mut self.unknown,
        };
        *count += 1;
    }
}
