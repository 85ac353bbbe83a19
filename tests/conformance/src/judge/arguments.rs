//! The options that the suites for brokers and for clients have in common.

use std::path::PathBuf;

use clap::Args;
use globset::{Glob, GlobSet, GlobSetBuilder};

use crate::broker::arguments::{factor, jobs};
use crate::judge::check::{Check, Level};
use crate::judge::profile::Profile;
use crate::output::complaint::Complaint;
use crate::output::files::{ResultFiles, file, no_url};
use crate::output::secrets;

#[derive(Debug, Args)]
pub(crate) struct Common {
    /// Known deviations: the path of a file of up to 4 MiB; for a broker also rabbitmq-VERSION,
    /// with 3.10, 3.13, 4.0, 4.1, 4.2, 4.3 or 4.4. Without a profile, an extension of RabbitMQ
    /// counts only if the broker announces it, or the client offers it.
    #[arg(long, value_name = "NAME|PATH", value_parser = no_url)]
    pub(crate) profile: Option<String>,
    /// Only checks whose names match one of these: `*/empty*`. The name of a group, as in --list, stands for all its checks.
    #[arg(long, value_name = "GLOB", num_args = 1.., value_parser = names)]
    pub(crate) filter: Vec<Glob>,
    /// No checks whose names match one of these.
    #[arg(long, value_name = "GLOB", num_args = 1.., value_parser = names)]
    pub(crate) exclude: Vec<Glob>,
    /// Only checks of these levels: must, should, rabbitmq, silent.
    #[arg(long, value_name = "LEVEL", num_args = 1..)]
    pub(crate) level: Vec<Level>,
    /// Lists the checks, and runs none.
    #[arg(long)]
    pub(crate) list: bool,
    /// Everything counts: what the specification recommends; for a broker also the extensions of RabbitMQ, and what it
    /// says it does not do.
    #[arg(long)]
    pub(crate) strict: bool,
    /// Checks that are newer than the profile can fail the run too. Without this they are only reported, even with
    /// --strict, unless messages are at risk.
    #[arg(long)]
    pub(crate) newer_checks: bool,
    /// How many checks run side by side.
    #[arg(long, value_name = "NUMBER", default_value_t = 16, value_parser = jobs)]
    pub(crate) jobs: usize,
    /// Multiplies every deadline, for a slow machine, or a broker that is far away.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    pub(crate) timeout_factor: f64,
    #[command(flatten)]
    pub(super) files: ResultFiles,
    /// Writes all that was sent and received, a file for each check: DIRECTORY/group/name.txt. Of failures the end is
    /// shown anyway.
    #[arg(long, value_name = "DIRECTORY", value_parser = file())]
    pub(crate) transcripts: Option<PathBuf>,
    /// Shows each deviation too, not only what counts.
    #[arg(long)]
    pub(crate) verbose: bool,
    /// What the commands in a report begin with, if not `amqp-conformance`.
    #[arg(skip)]
    pub(crate) program: Option<String>,
}

/// Every name has a slash: what has none, and no wildcard, is a group.
fn names(text: &str) -> Result<Glob, globset::Error> {
    match text.contains(['/', '*', '?', '[', '{']) {
        true => Glob::new(text),
        false => Glob::new(&format!("{text}/*")),
    }
}

/// The arguments, checked.
pub(crate) struct Plan {
    pub(crate) profile: Option<Profile>,
    filter: GlobSet,
    exclude: GlobSet,
    levels: Vec<Level>,
}

impl Plan {
    pub(crate) fn new(arguments: &Common, checks: &[Check]) -> Result<Self, Complaint> {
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

    pub(crate) fn wants(&self, check: &Check) -> bool {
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
