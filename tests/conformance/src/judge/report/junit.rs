use std::time::Duration;

use quick_junit::{NonSuccessKind, TestCase, TestCaseStatus, TestSuite};

use super::{CheckResult, Report, failure};
use crate::broker::policy;
use crate::judge::verdict::Verdict;
use crate::output::escape;

/// The report as JUnit's XML: a suite for each group. What is no failure and no pass either counts as skipped, and says
/// what was found.
///
/// # Errors
/// The XML cannot be written.
pub fn junit(report: &Report) -> Result<String, quick_junit::SerializeError> {
    let notice = policy::notice(&report.queue_limits);
    let mut whole = quick_junit::Report::new(escape::line(&report.broker));
    whole.set_time(Duration::from_secs_f64(report.seconds));
    for group in report.groups() {
        let mut suite = TestSuite::new(group.to_owned());
        let of_group = |result: &&CheckResult| result.group() == group;
        suite.add_test_cases(
            report
                .results
                .iter()
                .filter(of_group)
                .map(|result| case(result, report.strict, &notice)),
        );
        whole.add_test_suite(suite);
    }
    whole.to_string()
}

fn case(result: &CheckResult, strict: bool, notice: &str) -> TestCase {
    let mut status = match result.verdict {
        // Its cause has a failure of its own.
        _ if result.needs().is_some() => TestCaseStatus::skipped(),
        Verdict::NotRun if result.fails(strict) => {
            TestCaseStatus::non_success(NonSuccessKind::Error)
        }
        _ if result.fails(strict) => TestCaseStatus::non_success(NonSuccessKind::Failure),
        Verdict::Passed | Verdict::Informational => TestCaseStatus::success(),
        _ => TestCaseStatus::skipped(),
    };
    if result.fails(strict) {
        status.set_type(result.verdict.to_string());
        status.set_description(format!("{notice}{}", failure(result)));
    }
    status.set_message(result.summary());
    let mut case = TestCase::new(result.label(), status);
    case.set_classname(result.group().to_owned());
    case.set_time(Duration::from_secs_f64(result.seconds));
    case
}
