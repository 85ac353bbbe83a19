//! Workers whose results are events. Nothing breaks here, so no copy and no change of order has an
//! excuse. A seed plays one of two stories: [`subscribers`] or [`deploys`].

mod deploys;
mod subscribers;

use crate::journal::Report;
use crate::runner;
use crate::stage::Stage;

/// What the usual seeds must reach, and how many of them.
pub(crate) const CASES: &[(&str, u64)] = &[
    (subscribers::STATED, 2),
    (subscribers::UNSTATED, 2),
    (deploys::RESULTS_WAIT, 2),
    (deploys::STOPPED_AT_TAKEOVER, 1),
    (deploys::MANY_STOPS, 1),
];

pub(crate) fn simulate(seed: u64, record: bool) -> Report {
    let play = async |journal| {
        let stage = Stage::new(journal).await;
        match stage.journal.seed % 2 {
            0 => subscribers::play(stage).await,
            _ => deploys::play(stage).await,
        }
    };
    runner::play(seed, record, play).report()
}
