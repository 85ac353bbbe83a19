//! The command line: the choice of a command.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::broker::control::Control;
use crate::judge::check::Check;
use crate::output::complaint::Complaint;
use crate::output::files::file;
use crate::output::{escape, secrets};
use crate::suite::command::RunArguments;
use crate::suite::{self, checks, document, own_checks, results};
use crate::{client, compare, fuzz, upgrade};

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
    Client(Box<client::command::ClientArguments>),
    /// Checks with generated conversations that a broker keeps its messages.
    ///
    /// Exit status: 0 if all pass; 1 if one fails, if a required feature is missing, if nothing
    /// was checked, or if the run was interrupted; 2 for wrong arguments and files; 3 if there is no
    /// broker, or it refuses the login, went away, stopped serving or was not restarted.
    Fuzz(Box<fuzz::command::FuzzArguments>),
    /// Tells what an upgrade from the broker at URL to another one changes for applications and
    /// their queues (docs/checking-an-upgrade.md).
    ///
    /// Exit status: 0 if there is no change, or only accepted ones; otherwise as for `compare`.
    UpgradeCheck(Box<upgrade::command::UpgradeArguments>),
    /// Plays the same random sequences on two brokers, and reports each kind of difference
    /// (docs/comparing-brokers.md).
    ///
    /// Exit status: 0 if there is no difference, or only accepted ones; 1 if there is another, if
    /// only one broker has a feature, if nothing was compared, or if the run was interrupted;
    /// 2 for wrong arguments and files; 3 if there is no broker, or it refuses the login, has an
    /// alarm, reaches a limit, went away or stopped serving.
    Compare(Box<compare::command::CompareArguments>),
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
    Document(document::DocumentArguments),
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
        None => suite::command::check(&arguments.run, all(), control, out).await,
        Some(Command::Client(arguments)) => client::command::run(&arguments, out).await,
        Some(Command::Fuzz(arguments)) => fuzz::command::run(&arguments, out).await,
        Some(Command::UpgradeCheck(arguments)) => upgrade::command::run(&arguments, out).await,
        Some(Command::Compare(arguments)) => compare::command::run(&arguments, out).await,
        Some(Command::Matrix { results, output }) => results::matrix(&results, &output),
        Some(Command::Profile { result, output }) => {
            results::profile(&result, output.as_deref(), out)
        }
        Some(Command::Document(arguments)) => document::run(&arguments, &all(), out),
    }
}
