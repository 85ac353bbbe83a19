//! The command `upgrade-check`.

mod report;

use std::cell::Cell;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use amqp_broker::{Builder, Export};
use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use serde::Serialize;

use crate::broker::after_alarm;
use crate::broker::arguments::jobs;
use crate::broker::arguments::target;
use crate::broker::interrupt::interrupt;
use crate::broker::live::Broker;
use crate::difference::kind::Kind;
use crate::difference::pair::{Compared, Pair, start_in_memory};
use crate::output::complaint::{Complaint, say};
use crate::output::files::file;
use crate::output::progress::Progress;
use crate::output::{escape, input};
use crate::upgrade::{self, ClassicQueues, Inventory, Plan, Run, Sides, Summary};
use crate::wire::target::Target;
use report::Report;

#[derive(Debug, Args)]
pub(crate) struct UpgradeArguments {
    #[command(flatten)]
    pair: Pair,
    /// An export of RabbitMQ's definitions, up to 32 MiB. Its queues are tried as private copies,
    /// instead of some twenty common ones.
    #[arg(long, value_name = "FILE", value_parser = file())]
    definitions: Option<PathBuf>,
    /// Gives each classic queue this type on the new side. Without --with and --like, both sides
    /// are the broker at URL.
    #[arg(long, value_name = "TYPE")]
    to: Option<To>,
    /// Refuses an export whose queues have more shapes. Each takes a few seconds.
    #[arg(long, value_name = "NUMBER", default_value_t = 200)]
    max_shapes: usize,
    /// How many scenarios run side by side. Each has one connection to each broker.
    #[arg(long, value_name = "NUMBER", default_value_t = 16, value_parser = jobs)]
    jobs: usize,
}

#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum To {
    Quorum,
}

/// The broker of the new side.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewBroker {
    Live,
    InMemory,
    /// The broker of the old side.
    Same,
}

/// A run whose files are read, and whose brokers have answered.
struct Check<'a> {
    arguments: &'a UpgradeArguments,
    export: Option<Export>,
    accepted: Vec<Kind>,
    /// The live brokers.
    targets: &'a [Target],
    /// The old one, and the new one.
    brokers: [Broker<'a>; 2],
    compared: Vec<Compared>,
    /// Once this is set, no further scenario begins.
    stop: Cell<bool>,
}

impl UpgradeArguments {
    fn export(&self) -> Result<Option<Export>, Complaint> {
        let Some(path) = &self.definitions else {
            return Ok(None);
        };
        let json = input::read(path, Builder::DEFINITIONS_MAX as u64 >> 20);
        let json = json.map_err(|error| Complaint::file(path, error))?;
        let export = Export::read(json).map_err(|error| Complaint::file(path, error))?;

        // The shapes are counted before a broker is asked, so they are those of two equal sides.
        if !export.queues.is_empty() {
            let shapes = Inventory::new(Some(&export), &Sides::default())
                .shapes
                .len();
            let max = self.max_shapes;
            if shapes > max {
                let error = format!("its queues have {shapes} shapes, but --max-shapes is {max}");
                return Err(Complaint::file(path, error));
            }
        }
        Ok(Some(export))
    }

    fn new_broker(&self) -> NewBroker {
        if self.pair.with.is_some() {
            NewBroker::Live
        } else if self.to.is_some() && !self.pair.names_second_broker() {
            NewBroker::Same
        } else {
            NewBroker::InMemory
        }
    }
}

pub(crate) async fn run(
    arguments: &UpgradeArguments,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let pair = &arguments.pair;
    let accepted = pair.accepted()?;
    let export = arguments.export()?;
    let (targets, mut compared) = pair.prepare(arguments.definitions.as_slice()).await?;

    let memory = start_in_memory(pair.imitation()).await?;
    let in_memory = target(&memory.url())?;
    let new = match arguments.new_broker() {
        NewBroker::Live => &targets[1],
        NewBroker::InMemory => &in_memory,
        NewBroker::Same => {
            compared[1] = compared[0].clone();
            &targets[0]
        }
    };
    let check = Check {
        arguments,
        export,
        accepted,
        targets: &targets,
        brokers: [
            pair.broker(&targets[0], "upgrade").await,
            pair.broker(new, "upgrade").await,
        ],
        compared,
        stop: Cell::new(false),
    };

    tokio::select! {
        status = check.run(out) => status,
        complaint = interrupt(&check.stop, &targets) => Err(complaint),
    }
}

impl Check<'_> {
    async fn run(&self, out: &mut impl Write) -> Result<ExitCode, Complaint> {
        let began = Instant::now();
        join_all(self.brokers.iter().map(Broker::keep_a_quorum_queue)).await;
        let sides = self.sides().await;
        let mut inventory = Inventory::new(
            self.export.as_ref(),
            sides.as_ref().unwrap_or(&Sides::default()),
        );
        if self.arguments.new_broker() == NewBroker::Same {
            inventory.leave_out_unchanged_queues();
        }
        let mut report = Report::new(self.compared.clone(), self.arguments.to, &inventory);
        if let Ok(sides) = sides {
            report.warnings = self.warnings(sides);
        }

        // An error here must not skip the clean-up.
        let said = say(out, &report.heading());
        let mut summary = match sides {
            Ok(sides) if said.is_ok() => self.play(&inventory, sides).await,
            sides => Summary {
                obstacle: sides.err(),
                ..Summary::default()
            },
        };
        join_all(self.brokers.iter().map(Broker::sweep)).await;
        let alarm = after_alarm::explain(self.targets, self.arguments.pair.timeout_factor).await;
        summary.obstacle = alarm.or(summary.obstacle);
        said?;

        let complaint = self.complaint(&summary);
        report.error = complaint.as_ref().map(|complaint| complaint.text.clone());
        report.add(inventory, summary, &self.accepted);
        self.publish(&report, began, out)?;
        let status = u8::from(!report.changes.is_empty());
        complaint.map_or(Ok(status.into()), Err)
    }

    async fn sides(&self) -> Result<Sides, String> {
        let old = upgrade::survey(&self.brokers[0]).await?;
        let mut new = upgrade::survey(&self.brokers[1]).await?;
        if self.arguments.new_broker() == NewBroker::InMemory {
            // The imitation cannot know how the new node will be set up.
            new.default_type = old.default_type;
        }

        let classic_queues = match self.arguments.to {
            None => ClassicQueues::Stay,
            Some(To::Quorum) => ClassicQueues::BecomeQuorumQueues,
        };
        Ok(Sides {
            old,
            new,
            classic_queues,
        })
    }

    /// Those about the versions come first.
    fn warnings(&self, sides: Sides) -> Vec<String> {
        let mut warnings = sides.warnings();
        let Some(export) = &self.export else {
            return warnings;
        };
        warnings.extend(upgrade::warnings(export, &self.brokers[0], sides.old));
        if self.arguments.new_broker() == NewBroker::Live {
            let mut further = upgrade::warnings(export, &self.brokers[1], sides.new);
            further.retain(|warning| !warnings.contains(warning));
            warnings.extend(further);
        }
        warnings
    }

    async fn play(&self, inventory: &Inventory, sides: Sides) -> Summary {
        let mut plan = Plan::new(inventory);
        let mut jobs = self.arguments.jobs;
        if self.arguments.new_broker() == NewBroker::Same {
            plan.keep_only_changed_queues();
            // Both halves of each scenario count towards the footprint on this broker.
            jobs = jobs.div_ceil(2);
        }

        let progress = Progress::new(plan.len(), "differ");
        let run = Run::new(&self.brokers, sides, jobs, &self.stop);
        tokio::select! {
            summary = run.play(&plan, |differs| progress.advance(differs)) => summary,
            never = progress.tick() => match never {},
        }
    }

    /// Why the report is not complete.
    fn complaint(&self, summary: &Summary) -> Option<Complaint> {
        let is_all_refused = summary.compared == 0 && !summary.not_tried.is_empty();
        let reason = match &summary.obstacle {
            Some(obstacle) => return Some(Complaint::unfit(obstacle)),
            None if self.stop.get() => "the run was interrupted",
            None if summary.is_uncertain => {
                "a scenario has no result; try a higher --timeout-factor"
            }
            None if is_all_refused => "the run proves nothing: both brokers refuse everything",
            None => return None,
        };
        Some(Complaint::new(1, reason))
    }

    fn publish(
        &self,
        report: &Report,
        began: Instant,
        out: &mut impl Write,
    ) -> Result<(), Complaint> {
        // A file that cannot be written does not cost the text.
        let seconds = began.elapsed().as_secs_f64();
        let written = self
            .arguments
            .pair
            .files
            .write(report, || report.junit(seconds));
        say(out, &report.text())?;

        for broker in &self.brokers {
            let label = escape::line(&broker.target.to_string());
            let warning = broker.warning().map(|text| format!("{label}: {text}"));
            say(out, &warning.unwrap_or_default())?;
        }
        written
    }
}
