//! What a run with a broker and a run with a client have in common: options, files, and the way to interrupt them.

use std::cell::Cell;
use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::Args;
use globset::{Glob, GlobSet, GlobSetBuilder};

use super::files::{ResultFiles, file, no_url};
use super::{Complaint, write};
use crate::check::{Check, Level};
use crate::context::PREFIX;
use crate::profile::Profile;
use crate::report::{self, Report};
use crate::secrets;
use crate::target::Target;

// The URL of a command that takes it with or without `--url`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct BrokerUrl {
    /// The broker. Without a password in the URL, it is that in the variable
    /// AMQP_CONFORMANCE_PASSWORD, or guest. amqps takes the parameters cacertfile, certfile,
    /// keyfile, verify and server_name_indication.
    url: Option<String>,
    /// The same as URL.
    #[arg(long = "url", value_name = "URL")]
    named_url: Option<String>,
}

impl BrokerUrl {
    pub(super) fn as_str(&self) -> &str {
        let given: Option<&str> = self.url.as_deref().or(self.named_url.as_deref());
        given.expect("clap requires one of the two")
    }
}

#[derive(Debug, Args)]
pub(super) struct Common {
    /// Known deviations: the path of a file of up to 4 MiB; for a broker also rabbitmq-VERSION,
    /// with 3.10, 3.13, 4.0, 4.1, 4.2 or 4.3. Without a profile, an extension of RabbitMQ counts only if
    /// the broker announces it, or the client offers it.
    #[arg(long, value_name = "NAME|PATH", value_parser = no_url)]
    pub(super) profile: Option<String>,
    /// Only checks whose names match one of these: `*/empty*`. The name of a group, as in --list, stands for all its checks.
    #[arg(long, value_name = "GLOB", num_args = 1.., value_parser = names)]
    pub(super) filter: Vec<Glob>,
    /// No checks whose names match one of these.
    #[arg(long, value_name = "GLOB", num_args = 1.., value_parser = names)]
    pub(super) exclude: Vec<Glob>,
    /// Only checks of these levels: must, should, rabbitmq, silent.
    #[arg(long, value_name = "LEVEL", num_args = 1..)]
    pub(super) level: Vec<Level>,
    /// Lists the checks, and runs none.
    #[arg(long)]
    pub(super) list: bool,
    /// Everything counts: what the specification recommends; for a broker also the extensions of RabbitMQ, and what it
    /// says it does not do.
    #[arg(long)]
    pub(super) strict: bool,
    /// Checks that are newer than the profile can fail the run too. Without this they are only reported, even with
    /// --strict, unless messages are at risk.
    #[arg(long)]
    pub(super) newer_checks: bool,
    /// How many checks run side by side.
    #[arg(long, value_name = "NUMBER", default_value_t = 16, value_parser = jobs)]
    pub(super) jobs: usize,
    /// Multiplies every deadline, for a slow machine, or a broker that is far away.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    pub(super) timeout_factor: f64,
    #[command(flatten)]
    files: ResultFiles,
    /// Writes all that was sent and received, a file for each check: DIRECTORY/group/name.txt. Of failures the end is
    /// shown anyway.
    #[arg(long, value_name = "DIRECTORY", value_parser = file())]
    pub(super) transcripts: Option<PathBuf>,
    /// Shows each deviation too, not only what counts.
    #[arg(long)]
    pub(super) verbose: bool,
    /// What the commands in a report begin with, if not `amqp-conformance`.
    #[arg(skip)]
    pub(super) program: Option<String>,
}

/// Every name has a slash: what has none, and no wildcard, is a group.
fn names(text: &str) -> Result<Glob, globset::Error> {
    match text.contains(['/', '*', '?', '[', '{']) {
        true => Glob::new(text),
        false => Glob::new(&format!("{text}/*")),
    }
}

pub(super) fn jobs(text: &str) -> Result<usize, String> {
    match text.parse::<usize>() {
        Ok(jobs) if (1..=1000).contains(&jobs) => Ok(jobs),
        _ => Err("a number from 1 to 1000".to_owned()),
    }
}

pub(super) fn factor(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(factor) if (0.01..=1000.0).contains(&factor) => Ok(factor),
        _ => Err("a number from 0.01 to 1000".to_owned()),
    }
}

/// Whether the files can be written is known before the run, not after it.
pub(super) fn prepare_files<'a>(
    arguments: &Common,
    checks: impl IntoIterator<Item = &'a Check>,
) -> Result<(), Complaint> {
    arguments.files.prepare()?;
    if let Some(directory) = &arguments.transcripts {
        for check in checks {
            let path = directory.join(check.group());
            std::fs::create_dir_all(&path).map_err(|error| Complaint::file(&path, error))?;
        }
    }
    Ok(())
}

/// A file that cannot be written does not cost the others.
pub(super) fn write_files(arguments: &Common, report: &Report) -> Result<(), Complaint> {
    let results = arguments.files.write(report, || report::junit(report));
    let transcripts = arguments.transcripts.as_deref().map(|directory| {
        report.results.iter().try_for_each(|result| {
            let chopped = if result.chopped { ".chopped" } else { "" };
            let path = directory.join(format!("{}{chopped}.txt", result.check));
            // The cause of a failure can be in a group that was not selected.
            let group = directory.join(result.group());
            std::fs::create_dir_all(&group).map_err(|error| Complaint::file(&group, error))?;
            write(&path, report::failure(result))
        })
    });
    results.and(transcripts.unwrap_or(Ok(())))
}

/// The arguments, checked.
pub(super) struct Plan {
    pub(super) profile: Option<Profile>,
    filter: GlobSet,
    exclude: GlobSet,
    levels: Vec<Level>,
}

impl Plan {
    pub(super) fn new(arguments: &Common, checks: &[Check]) -> Result<Self, Complaint> {
        let profile = arguments.profile.as_deref();
        let profile = profile
            .map(|it| Profile::load(it, checks))
            .transpose()
            .map_err(Complaint::usage)?;
        Ok(Self {
            profile: match arguments.newer_checks {
                true => profile.map(Profile::with_newer_checks),
                false => profile,
            },
            filter: globs(&arguments.filter, checks)?,
            exclude: globs(&arguments.exclude, checks)?,
            levels: arguments.level.clone(),
        })
    }

    pub(super) fn wants(&self, check: &Check) -> bool {
        (self.filter.is_empty() || self.filter.is_match(check.name))
            && !self.exclude.is_match(check.name)
            && (self.levels.is_empty() || self.levels.contains(&check.level))
    }
}

/// Each of them has to match a check: a name that is spelt wrong is not passed over.
fn globs(globs: &[Glob], checks: &[Check]) -> Result<GlobSet, Complaint> {
    let mut set = GlobSetBuilder::new();
    for glob in globs {
        let matcher = glob.compile_matcher();
        if !checks.iter().any(|check| matcher.is_match(check.name)) {
            return Err(Complaint::usage(format_args!(
                "no check has such a name: {}",
                secrets::masked(glob.glob())
            )));
        }
        set.add(glob.clone());
    }
    set.build().map_err(Complaint::usage)
}

/// Begins no further check once the user asks for the end: those that run clean up after themselves. Whoever asks again
/// does not want to wait for that.
pub(super) async fn interrupt(interrupted: &Cell<bool>, targets: &[Target]) -> Complaint {
    let asked: io::Result<()> = tokio::select! {
        asked = asked_for_the_end() => asked,
        hung_up = hang_up() => hung_up,
    };
    if let Err(error) = asked {
        eprintln!("Ctrl-C will not be heard: {error}");
        return std::future::pending().await;
    }
    interrupted.set(true);
    // The terminal may be gone.
    let _ = writeln!(
        io::stderr(),
        "interrupted: what runs cleans up; once more to end at once"
    );
    // One hang-up can bring two signals, from the shell and from the kernel, so it does not count here.
    match asked_for_the_end().await {
        Ok(()) => Complaint::new(1, left_behind(targets)),
        Err(_) => std::future::pending().await,
    }
}

/// What a run leaves behind that ends at once.
fn left_behind(targets: &[Target]) -> String {
    let mut text: String = format!(
        "interrupted twice: not everything was cleaned up; on a broker, names that begin with `{PREFIX}.` or `fuzz.` may be left"
    );
    // There is no time to end TLS in order, and RabbitMQ can miss the end of TCP alone.
    for target in targets.iter().filter(|target| target.has_tls()) {
        text.push_str(&format!(
            "; TLS connections of {} may stay open on {} until they are closed there, because they have no heartbeat",
            target.user, target.shown
        ));
    }
    text
}

/// Ctrl-C, or SIGTERM.
async fn asked_for_the_end() -> io::Result<()> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            pressed = tokio::signal::ctrl_c() => pressed,
            _ = terminate.recv() => Ok(()),
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await
}

/// SIGHUP, if it would kill the process. A handler would also end a run under `nohup`, and only
/// Linux tells without `unsafe` whether the signal is ignored.
async fn hang_up() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let status: String = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored: Option<u128> = status
            .lines()
            .find_map(|line| line.strip_prefix("SigIgn:"))
            .and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
        // The lowest bit is that of SIGHUP.
        if ignored.is_some_and(|mask| mask & 1 == 0) {
            signal(SignalKind::hangup())?.recv().await;
            return Ok(());
        }
    }
    std::future::pending().await
}
