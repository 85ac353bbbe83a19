//! The command line.

mod advice;
mod alarm;
mod client;
mod common;
mod compare;
mod files;
mod fuzz;
mod generator;
mod own_checks;
mod pair;
mod progress;
mod queue_limits;
mod text;
mod under_way;
mod upgrade;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Instant;

use clap::{Args, Parser, Subcommand};

use crate::catalog;
use crate::check::Check;
use crate::checks;
use crate::context::PREFIX;
use crate::control::Control;
use crate::escape;
use crate::fuzz::Broker;
use crate::input;
use crate::preflight::{Unfit, preflight};
use crate::report::{self, CheckResult, Report};
use crate::runner::{self, BROKER_GONE, Options, UNDER_WAY};
use crate::secrets;
use crate::target::{Target, TargetError};

use common::{Common, Plan, interrupt, prepare_files, write_files};
use files::{file, no_url};
use progress::Progress;

/// The environment variable with the password for a URL that has none.
const PASSWORD: &str = "AMQP_CONFORMANCE_PASSWORD";

/// Holds an AMQP 0-9-1 broker against the specification; the command `client` does so for a client.
///
/// Exit status: 0 if every check passed, or deviates as the profile knows; 1 if not, if the broker was lost for a while and
/// no check is known to cause that, or if the run was interrupted; 2 for wrong arguments and files that cannot be read or
/// written; 3 if there is no broker to check (nobody listens, something else does, the user is refused, it has an alarm), or it went away
/// for good. Ctrl-C, SIGTERM and SIGHUP let the checks that run clean up after themselves; a second one ends at once.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: RunArguments,
}

impl Arguments {
    /// The arguments of this process. If they are wrong, it exits with an error that shows no
    /// password, whereas that of [`Parser::parse`] quotes a URL in the wrong place.
    pub fn of_process() -> Self {
        Self::try_parse().unwrap_or_else(|error| {
            let masked = std::env::args_os().map(|word| secrets::masked(&word.to_string_lossy()));
            let unquoted = clap::Error::new(error.kind());
            Self::try_parse_from(masked)
                .err()
                .unwrap_or(unquoted)
                .exit()
        })
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Checks a client: plays the server, and drives the client through an adapter (docs/writing-an-adapter.md).
    ///
    /// Exit status: 0 if no check fails; 1 if one does, if the adapter makes a mistake, or if the run was interrupted; 2 for
    /// wrong arguments and files; 3 if the adapter does not start, or the client does not connect.
    Client(Box<client::ClientArguments>),
    /// Checks with generated conversations that a broker keeps its messages.
    ///
    /// Exit status: 0 if all pass; 1 if one fails, if a required feature is missing, if nothing
    /// was checked, or if the run was interrupted; 2 for wrong arguments and files; 3 if there is no
    /// broker, or it refuses the login, went away, stopped serving or was not restarted.
    Fuzz(Box<fuzz::FuzzArguments>),
    /// Tells what an upgrade from the broker at URL to another one changes for applications and
    /// their queues (docs/checking-an-upgrade.md).
    ///
    /// Exit status: 0 if there is no change, or only accepted ones; otherwise as for `compare`.
    UpgradeCheck(Box<upgrade::UpgradeArguments>),
    /// Plays the same random sequences on two brokers, and reports each kind of difference
    /// (docs/comparing-brokers.md).
    ///
    /// Exit status: 0 if there is no difference, or only accepted ones; 1 if there is another, if
    /// only one broker has a feature, if nothing was compared, or if the run was interrupted;
    /// 2 for wrong arguments and files; 3 if there is no broker, or it refuses the login, has an
    /// alarm, reaches a limit, went away or stopped serving.
    Compare(Box<compare::CompareArguments>),
    /// Makes one HTML page of several results: brokers by checks.
    Matrix {
        /// What `--json` has written, up to 128 MiB each.
        #[arg(required = true, value_parser = file())]
        results: Vec<PathBuf>,
        /// The page.
        #[arg(short, long, value_name = "FILE", default_value = "matrix.html", value_parser = file())]
        output: PathBuf,
    },
    /// Makes a first profile of a broker from a result: what it does not pass, to be gone through by a person. If
    /// the run had a profile, its reasons are kept.
    Profile {
        /// What `--json` has written, up to 128 MiB.
        #[arg(value_parser = file())]
        result: PathBuf,
        /// The profile; printed where none is named.
        #[arg(short, long, value_name = "FILE", value_parser = file())]
        output: Option<PathBuf>,
    },
    /// Describes all checks, as markdown.
    Document {
        /// The document; printed where none is named.
        #[arg(short, long, value_name = "FILE", value_parser = file())]
        output: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
struct RunArguments {
    /// The broker. Without a password in the URL, it is that in the variable AMQP_CONFORMANCE_PASSWORD, or guest.
    /// amqps takes the parameters cacertfile, certfile, keyfile, verify and server_name_indication.
    #[arg(
        long,
        value_name = "URL",
        default_value = "amqp://guest:guest@localhost:5672/%2f"
    )]
    url: String,
    #[command(flatten)]
    common: Common,
    /// Runs each check a second time with its messages sent in pieces.
    #[arg(long)]
    chop: bool,
    /// Runs the heavy checks at their full size: queues of 40 MiB, and 2,047 channels, consumers or
    /// bindings. On a small broker that can raise an alarm, or cost other programs their
    /// connections. A --filter that is the exact name of a check does so for that check.
    #[arg(long)]
    full_size: bool,
    /// Runs checks too that hurt a broker which others use: alarms, closed connections. Implies
    /// --full-size.
    #[arg(long)]
    hurt: bool,
    /// A program that does to the broker what no client can, for checks that hurt: run with `raise-alarm`, `clear-alarm`
    /// or `close-connections`, and the virtual host.
    #[arg(long, value_name = "PROGRAM", value_parser = no_url)]
    control: Option<String>,
    /// Starts the broker again, run by the shell when the broker went down or stopped serving. Then the checks that were
    /// under way run again one by one, and the one that did it is named. COMMAND has to end a broker that still runs and
    /// does not serve any more, to start a new one in the background, and to return within 60 seconds. What it prints is not
    /// shown.
    #[arg(long, value_name = "COMMAND")]
    restart: Option<String>,
}

impl RunArguments {
    /// Whether the user has asked for the full size of this check.
    fn wants_full_size(&self, check: &str) -> bool {
        let is_named = self.common.filter.iter().any(|glob| glob.glob() == check);
        self.full_size || self.hurt || is_named
    }
}

/// Wrong arguments, or files that cannot be read or written.
const USAGE: u8 = 2;
/// No broker to check.
const UNFIT: u8 = 3;

/// What is said on standard error instead of a report, with the exit status that goes with it.
struct Complaint {
    status: ExitCode,
    text: String,
}

impl Complaint {
    fn usage(text: impl std::fmt::Display) -> Self {
        Self::new(USAGE, text)
    }

    fn unfit(text: impl std::fmt::Display) -> Self {
        Self::new(UNFIT, text)
    }

    /// What cannot be done with a file.
    fn file(path: &Path, error: impl std::fmt::Display) -> Self {
        let path = secrets::masked(&path.to_string_lossy());
        Self::usage(format_args!("{path}: {error}"))
    }

    fn new(status: u8, text: impl std::fmt::Display) -> Self {
        Self {
            status: status.into(),
            text: text.to_string(),
        }
    }
}

/// Writes all of it, as far as somebody reads it: whoever does may stop before the end, and that is no error.
fn say(out: &mut impl Write, text: &str) -> Result<(), Complaint> {
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(Complaint::usage(
            format_args!("the output cannot be written: {error}"),
        )),
        _ => Ok(()),
    }
}

/// Does what the arguments say, writes to `out` what people want to know, and to standard error why it cannot. `control`
/// is the operator where the arguments name none.
pub async fn main(
    arguments: Arguments,
    control: Option<Control>,
    out: &mut impl Write,
) -> ExitCode {
    main_with_checks(arguments, Vec::new(), control, out).await
}

/// As [`main`], with further checks of brokers. They are listed, filtered, run and reported like
/// the built-in ones, and a profile can list them. They belong to no edition, so they are never
/// newer than a profile. The commands that repeat a failure begin with the name of this process.
///
/// The exit status is 2 if the name of a check is not `GROUP/NAME`, or is taken.
pub async fn main_with_checks(
    arguments: Arguments,
    checks: Vec<Check>,
    control: Option<Control>,
    out: &mut impl Write,
) -> ExitCode {
    let done = execute(arguments, checks, control, out).await;
    done.unwrap_or_else(|complaint| {
        // After a hang-up, the terminal is gone.
        let _ = writeln!(
            std::io::stderr(),
            "error: {}",
            escape::lines(&complaint.text)
        );
        complaint.status
    })
}

async fn execute(
    mut arguments: Arguments,
    own: Vec<Check>,
    control: Option<Control>,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    own_checks::validate(&own).map_err(Complaint::usage)?;
    if !own.is_empty() {
        arguments.run.common.program = own_checks::program();
    }
    let all = || checks::all().into_iter().chain(own).collect::<Vec<_>>();

    match arguments.command {
        None => check(&arguments.run, all(), control, out).await,
        Some(Command::Client(arguments)) => client::check(&arguments, out).await,
        Some(Command::Fuzz(arguments)) => fuzz::run(&arguments, out).await,
        Some(Command::UpgradeCheck(arguments)) => upgrade::run(&arguments, out).await,
        Some(Command::Compare(arguments)) => compare::run(&arguments, out).await,
        Some(Command::Matrix { results, output }) => matrix(&results, &output),
        Some(Command::Profile { result, output }) => profile(&result, output.as_deref(), out),
        Some(Command::Document { output }) => document(&all(), output.as_deref(), out),
    }
}

fn matrix(results: &[PathBuf], output: &Path) -> Result<ExitCode, Complaint> {
    let reports: Vec<Report> = results
        .iter()
        .map(|it| read(it))
        .collect::<Result<_, _>>()?;
    write(output, report::matrix(&reports))?;
    Ok(ExitCode::SUCCESS)
}

fn profile(
    result: &Path,
    output: Option<&Path>,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let mut report = read(result)?;
    let names = report.results.iter().map(|result| result.check.as_str());
    report.edition = report.edition.or_else(|| Some(catalog::edition_of(names)));
    if !report.queue_limits.is_empty() {
        eprintln!(
            "note: the queues of this run were limited, so some deviations may be due to a policy"
        );
    }
    if let Some(old) = &report.profile {
        let (checks, old) = (report.results.len(), escape::line(old));
        eprintln!("note: entries of {old} are kept only for the {checks} checks in this result");
    }
    let profile = report::first_profile(&report).map_err(Complaint::usage)?;
    write_or_print(&profile, output, out)
}

fn document(
    checks: &[Check],
    output: Option<&Path>,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let document = report::document(checks).map_err(Complaint::usage)?;
    write_or_print(&document, output, out)
}

fn write_or_print(
    text: &str,
    output: Option<&Path>,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    match output {
        Some(path) => write(path, text)?,
        None => say(out, text)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// A whole run with `--chop` writes less than a tenth of this.
const RESULT_MAX_MIB: u64 = 128;

fn read(path: &Path) -> Result<Report, Complaint> {
    let text: String =
        input::read(path, RESULT_MAX_MIB).map_err(|error| Complaint::file(path, error))?;
    serde_json::from_str(&text).map_err(|error| {
        let error = secrets::json_error(&error);
        Complaint::file(
            path,
            format!("not a report that --json has written: {error}"),
        )
    })
}

fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<(), Complaint> {
    std::fs::write(path, content).map_err(|error| Complaint::file(path, error))
}

/// Checks a broker.
async fn check(
    arguments: &RunArguments,
    all: Vec<Check>,
    control: Option<Control>,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let plan = Plan::new(&arguments.common, &all)?;
    let (checks, left_out): (Vec<Check>, Vec<Check>) = all
        .into_iter()
        .filter(|check| plan.wants(check))
        .partition(|check| arguments.common.list || arguments.hurt || !check.hurts);
    if checks.is_empty() && left_out.is_empty() {
        return Err(Complaint::usage("no check is left"));
    }
    if arguments.common.list {
        let lines = checks.iter().map(|check| {
            let hurts = if check.hurts { "hurts" } else { "" };
            let (name, level, rule) = (check.name, check.level, check.rule);
            format!("{name:<70} {level:<8} {hurts:<5} {rule}\n")
        });
        say(out, &lines.collect::<String>())?;
        return Ok(ExitCode::SUCCESS);
    }
    if checks.is_empty() {
        return Err(Complaint::usage(
            "all these checks hurt a broker which others use: --hurt runs them",
        ));
    }
    let target: Target = target(&arguments.url)?;
    prepare_files(&arguments.common, &checks)?;
    let broker: String = broker_at(&target, arguments.common.timeout_factor).await?;
    let profile = arguments.common.profile.as_deref();
    say(out, &advice::opening(&broker, profile))?;
    let options = Options {
        jobs: arguments.common.jobs,
        timeout_factor: arguments.common.timeout_factor,
        chop: arguments.chop,
        hurt: arguments.hurt,
        control: arguments.control.clone().map(Control::program).or(control),
        restart: arguments.restart.clone().map(Control::command),
        ..Options::default()
    };
    let sized = |check: Check| match arguments.wants_full_size(check.name) {
        true => check.at_full_size(),
        false => check,
    };
    let checks = checks.into_iter().map(sized).map(Rc::new).collect();
    let ran: Ran = run(arguments, &plan, &target, checks, broker, &options).await?;
    // A disk may be full: that costs the file, not the report.
    let written = write_files(&arguments.common, &ran.report);
    say(
        out,
        &text::text(arguments, &plan, &target, &ran, left_out.len()),
    )?;
    written?;
    match ran.alarm {
        Some(alarm) => Err(Complaint::unfit(alarm)),
        None => Ok(status(&ran.report)),
    }
}

fn target(url: &str) -> Result<Target, Complaint> {
    target_with(url, PASSWORD)
}

/// The variable has the password, if the URL has none.
fn target_with(url: &str, variable: &'static str) -> Result<Target, Complaint> {
    Target::parse_with(url, Some(variable)).map_err(|error| match error {
        TargetError::Host { .. } => Complaint::unfit(error),
        error => Complaint::usage(error),
    })
}

/// The name of the broker, if there is one that can be checked.
async fn broker_at(target: &Target, timeout_factor: f64) -> Result<String, Complaint> {
    let unfit: Unfit = match preflight(target, timeout_factor).await {
        Ok(broker) => return Ok(broker.name),
        Err(unfit) => unfit,
    };
    // A complaint may have several lines, and this one quotes the broker.
    let mut text = escape::line(&format!("{target} cannot be checked: {unfit}"));
    if let Some(origin) = target
        .password_origin()
        .filter(|_| unfit.may_be_the_password())
    {
        text.push_str(&format!("; {origin}"));
    }
    Err(Complaint::unfit(text))
}

fn status(report: &Report) -> ExitCode {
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
fn lost_without_cause(report: &Report) -> bool {
    report.incidents.iter().any(|it| it.culprits.is_empty())
}

/// What a run has found out about a broker.
struct Ran {
    /// The checks that were selected.
    checks: Vec<Rc<Check>>,
    report: Report,
    /// The capabilities of the extensions that it has and does not announce.
    unannounced: Vec<&'static str>,
    /// What there is to say about an alarm that has stopped the run.
    alarm: Option<String>,
}

async fn run(
    arguments: &RunArguments,
    plan: &Plan,
    target: &Target,
    checks: Vec<Rc<Check>>,
    broker: String,
    options: &Options,
) -> Result<Ran, Complaint> {
    let strict = arguments.common.strict;
    let progress = Progress::new(runner::count(&checks, options), strict);
    let began = Instant::now();
    let profile = plan.profile.as_ref();
    let run = async {
        let anchored = anchored(&checks, target, options).await;
        let done = |result: &_| progress.add(result);
        let found = runner::run_sharing_alarm(checks.clone(), target, profile, options, done).await;
        let mut report = Report {
            profile: arguments.common.profile.clone(),
            strict,
            seconds: began.elapsed().as_secs_f64(),
            incidents: found.incidents,
            ..Report::new(broker, target.to_string(), found.results)
        };
        report.queue_limits = queue_limits::find(&mut report, target, options).await;
        if let Some(broker) = anchored {
            broker.sweep().await;
            eprint!("{}", broker.warning().unwrap_or_default());
        }
        Ran {
            checks,
            report,
            unannounced: found.unannounced,
            alarm: alarm::explain(std::slice::from_ref(target), options.timeout_factor).await,
        }
    };
    tokio::select! {
        ran = run => Ok(ran),
        error = interrupt(&options.interrupted, std::slice::from_ref(target)) => Err(error),
        never = progress.tick() => match never {},
    }
}

/// The broker with a quorum queue that outlasts the checks, if some of those declare their own.
async fn anchored<'a>(
    checks: &[Rc<Check>],
    target: &'a Target,
    options: &Options,
) -> Option<Broker<'a>> {
    checks
        .iter()
        .find(|check| check.group() == "queue.quorum")?;
    let mut broker = Broker::new(target, options.timeout_factor, None).await;
    broker.prefix = format!("{PREFIX}.");
    broker.keep_a_quorum_queue().await;
    Some(broker)
}
