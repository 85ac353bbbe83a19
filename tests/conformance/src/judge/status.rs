//! Why a run has not finished its checks, and its exit status.

use std::process::ExitCode;

use crate::judge::report::{CheckResult, Report};
use crate::output::complaint::UNFIT;

/// What is [found](CheckResult::found) of checks that were not run because the broker did not come back.
pub const BROKER_GONE: &str = "the broker went away";
/// What is [found](CheckResult::found) of checks of which one made the broker go away, and it is not known which.
pub const UNDER_WAY: &str = "under way when the broker went away";
/// What is [found](CheckResult::found) of checks that were not run because the user asked for the end.
pub const INTERRUPTED: &str = "interrupted";

/// What is [found](CheckResult::found) of a check that is wrong itself.
pub const PANIC: &str = "panic";

pub(crate) fn status(report: &Report) -> ExitCode {
    let gone =
        |it: &CheckResult| [Some(BROKER_GONE), Some(UNDER_WAY)].contains(&it.found.as_deref());
    if report.not_run().any(gone) {
        return ExitCode::from(UNFIT);
    }
    match lost_without_cause(report) || report.failures().next().is_some() {
        true => ExitCode::FAILURE,
        false => ExitCode::SUCCESS,
    }
}

/// The broker was lost, and no check is known to have done it. Where one is, the verdict on that check counts.
pub(crate) fn lost_without_cause(report: &Report) -> bool {
    report.incidents.iter().any(|it| it.culprits.is_empty())
}
