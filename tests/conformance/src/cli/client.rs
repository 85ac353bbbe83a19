//! The command `client`.

use std::cell::Cell;
use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;
use std::time::Instant;

use clap::Args;
use tokio::sync::Semaphore;

use super::common::{Common, Plan, interrupt, prepare_files, write_files};
use super::progress::Progress;
use super::{Complaint, say, status, text};
use crate::check::Check;
use crate::client::{self, ClientCheck, Run};
use crate::report::{self, ADAPTER, CheckResult, Report};
use crate::verdict::Verdict;

#[derive(Debug, Args)]
pub(super) struct ClientArguments {
    #[command(flatten)]
    common: Common,
    /// The adapter, with its arguments. It is started once for each check.
    #[arg(last = true, value_name = "COMMAND", required_unless_present = "list")]
    command: Vec<OsString>,
}

pub(super) async fn check(
    arguments: &ClientArguments,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let common = &arguments.common;
    let mut checks = client::all();
    let plan = Plan::new(common, &client::rules())?;
    checks.retain(|check| plan.wants(&check.rule));
    if checks.is_empty() {
        return Err(Complaint::usage("no check is left"));
    }
    if common.list {
        let lines: String = checks
            .iter()
            .map(|check| listed(&check.rule, common))
            .collect();
        return say(out, &lines).map(|()| ExitCode::SUCCESS);
    }
    prepare_files(common, checks.iter().map(|check| &check.rule))?;
    let interrupted = Cell::new(false);
    let run = Run {
        command: &arguments.command,
        profile: plan.profile.as_ref(),
        jobs: common.jobs,
        timeout_factor: common.timeout_factor,
        interrupted: &interrupted,
        starting: Semaphore::new(
            std::thread::available_parallelism().map_or(2, |cores| 2 * cores.get()),
        ),
    };
    let report = tokio::select! {
        report = report(&run, &checks, common) => report?,
        error = interrupt(&interrupted, &[]) => return Err(error),
    };
    // A disk may be full: that costs the file, not the report.
    let written = write_files(common, &report);
    say(out, &page(arguments, &plan, &report))?;
    written.map(|()| status(&report))
}

fn listed(check: &Check, common: &Common) -> String {
    let Check {
        name,
        level,
        rule,
        source,
        sends,
        expects,
        ..
    } = check;
    match common.verbose {
        true => format!(
            "{name}\n  rule     {rule} [{level}; {source}]\n  server   {sends}\n  expects  {expects}\n"
        ),
        false => format!("{name:<48} {level:<8} {rule} [{source}]\n"),
    }
}

async fn report(
    run: &Run<'_>,
    checks: &[ClientCheck],
    common: &Common,
) -> Result<Report, Complaint> {
    let began = Instant::now();
    let progress = Progress::new(checks.len(), common.strict);
    let all = async {
        let unfit = |why: String| {
            Complaint::unfit(format_args!(
                "the client cannot be checked: {}",
                why.trim_end()
            ))
        };
        let client = run.preflight().await.map_err(unfit)?;
        Ok((client, run.all(checks, |result| progress.add(result)).await))
    };
    let (client, results) = tokio::select! {
        all = all => all?,
        never = progress.tick() => match never {},
    };
    Ok(Report {
        profile: common.profile.clone(),
        strict: common.strict,
        seconds: began.elapsed().as_secs_f64(),
        ..Report::new(client, ADAPTER.to_owned(), results)
    })
}

fn page(arguments: &ClientArguments, plan: &Plan, report: &Report) -> String {
    let common = &arguments.common;
    let repeat = |result: &CheckResult| {
        let mut words = vec!["--filter".to_owned(), result.check.clone(), "--".to_owned()];
        words.extend(
            arguments
                .command
                .iter()
                .map(|it| it.to_string_lossy().into_owned()),
        );
        text::command_line(&["client"], common, words)
    };
    let shown = text::shown(common, report);
    let overview = report::text::overview(None, shown, repeat);
    let unsupported = report.results.iter().filter(|it| it.is_unsupported());
    let reasons = report::count_by_found(unsupported)
        .into_iter()
        .map(|(what, checks)| format!("{what}, in {checks} checks"));
    let non_strict = report
        .results
        .iter()
        .filter(|it| it.verdict == Verdict::NonStrict && !common.strict);
    let non_strict = non_strict.map(|it| format!("non-strict: {}", it.check));
    let notes: Vec<String> = non_strict
        .chain(reasons)
        .chain(text::not_run(report))
        .collect();
    text::page(
        common,
        plan,
        report,
        text::first_screen(&report.broker, &overview),
        repeat,
        &notes,
        &[],
    )
}
