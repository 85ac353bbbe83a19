//! The command that checks a broker.

mod advice;
mod queue_limits;
mod text;

use std::io::Write;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Instant;

use clap::Args;

use crate::broker::after_alarm;
use crate::broker::arguments::{broker_at, target};
use crate::broker::context::PREFIX;
use crate::broker::control::Control;
use crate::broker::interrupt::interrupt;
use crate::broker::live::Broker;
use crate::judge::arguments::{Common, Plan};
use crate::judge::check::Check;
use crate::judge::files::{prepare_files, write_files};
use crate::judge::report::{CheckResult, Report};
use crate::judge::status::status;
use crate::output::complaint::{Complaint, say};
use crate::output::files::no_url;
use crate::output::progress::Progress;
use crate::suite::runner::{self, Options};
use crate::wire::target::Target;

#[derive(Debug, Args)]
pub(crate) struct RunArguments {
    /// The broker. Without a password in the URL, it is that in the variable AMQP_CONFORMANCE_PASSWORD, or guest.
    /// amqps takes the parameters cacertfile, certfile, keyfile, verify and server_name_indication.
    #[arg(
        long,
        value_name = "URL",
        default_value = "amqp://guest:guest@localhost:5672/%2f"
    )]
    url: String,
    #[command(flatten)]
    pub(crate) common: Common,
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

/// Checks a broker.
pub(crate) async fn check(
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
    let progress = Progress::new(runner::count(&checks, options), "failed");
    let began = Instant::now();
    let profile = plan.profile.as_ref();
    let run = async {
        let anchored = anchored(&checks, target, options).await;
        let done = |result: &CheckResult| result.count_in(&progress, strict);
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
            alarm: after_alarm::explain(std::slice::from_ref(target), options.timeout_factor).await,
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
