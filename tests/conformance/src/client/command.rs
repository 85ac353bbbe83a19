//! The command `client`.

use std::cell::Cell;
use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;
use std::time::Instant;

use clap::Args;
use tokio::sync::Semaphore;

use crate::broker::interrupt::interrupt;
use crate::client::{self, ClientCheck, Run};
use crate::judge::arguments::{Common, Plan};
use crate::judge::check::Check;
use crate::judge::files::{prepare_files, write_files};
use crate::judge::page;
use crate::judge::report::{self, ADAPTER, CheckResult, Report};
use crate::judge::status::status;
use crate::judge::verdict::Verdict;
use crate::output::complaint::{Complaint, say};
use crate::output::progress::Progress;

#[derive(Debug, Args)]
pub(crate) struct ClientArguments {
    #[command(flatten)]
    common: Common,
    /// The adapter, with its arguments. It is started once for each check.
    #[arg(last = true, value_name = "COMMAND", required_unless_present = "list")]
    command: Vec<OsString>,
}

pub(crate) async fn run(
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
    say(out, &text(arguments, &plan, &report))?;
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
    let progress = Progress::new(checks.len(), "failed");
    let all = async {
        let unfit = |why: String| {
            Complaint::unfit(format_args!(
                "the client cannot be checked: {}",
                why.trim_end()
            ))
        };
        let client = run.preflight().await.map_err(unfit)?;
        Ok((
            client,
            run.all(checks, |result| result.count_in(&progress, common.strict))
                .await,
        ))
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

fn text(arguments: &ClientArguments, plan: &Plan, report: &Report) -> String {
    let common = &arguments.common;
    let repeat = |result: &CheckResult| {
        let mut words = vec!["--filter".to_owned(), result.check.clone(), "--".to_owned()];
        words.extend(
            arguments
                .command
                .iter()
                .map(|it| it.to_string_lossy().into_owned()),
        );
        page::command_line(&["client"], common, words)
    };
    let shown = page::shown(common, report);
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
        .chain(page::not_run(report))
        .collect();
    page::page(
        common,
        plan,
        report,
        page::first_screen(&report.broker, &overview),
        repeat,
        &notes,
        &[],
    )
}
