//! The command `upgrade-check`.

mod report;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use amqp_broker::{Broker, Builder, Export};
use clap::Args;
use futures_util::future::join_all;

use super::common::{interrupt, jobs};
use super::files::file;
use super::pair::{Pair, start_in_memory};
use super::progress::Progress;
use super::{Complaint, alarm, say, target};
use crate::upgrade::{COMMON_QUEUES, Inventory, Plan, Run};
use crate::{escape, fuzz, input};
use report::Report;

#[derive(Debug, Args)]
pub(super) struct UpgradeArguments {
    #[command(flatten)]
    pair: Pair,
    /// An export of RabbitMQ's definitions, up to 32 MiB. Its queues are tried as private copies,
    /// instead of some twenty common ones.
    #[arg(long, value_name = "FILE", value_parser = file())]
    definitions: Option<PathBuf>,
    /// Refuses an export whose queues have more shapes. Each takes a few seconds.
    #[arg(long, value_name = "NUMBER", default_value_t = 200)]
    max_shapes: usize,
    /// How many scenarios run side by side. Each has one connection to each broker.
    #[arg(long, value_name = "NUMBER", default_value_t = 16, value_parser = jobs)]
    jobs: usize,
}

impl UpgradeArguments {
    fn inventory(&self) -> Result<Inventory, Complaint> {
        let Some(path) = &self.definitions else {
            return Ok(Export::read(COMMON_QUEUES).expect("it is valid").into());
        };
        let json = input::read(path, Builder::DEFINITIONS_MAX as u64 >> 20);
        let json = json.map_err(|error| Complaint::file(path, error))?;
        let export = Export::read(json).map_err(|error| Complaint::file(path, error))?;
        let inventory = Inventory::from(export);

        let (shapes, max) = (inventory.shapes.len(), self.max_shapes);
        if shapes > max {
            let error = format!("its queues have {shapes} shapes, but --max-shapes is {max}");
            return Err(Complaint::file(path, error));
        }
        Ok(inventory)
    }
}

pub(super) async fn run(
    arguments: &UpgradeArguments,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    let pair = &arguments.pair;
    let (accepted, inventory) = (pair.accepted()?, arguments.inventory()?);
    let (targets, compared) = pair.prepare(arguments.definitions.as_slice()).await?;
    let memory = start_in_memory(Broker::builder().version(pair.like)).await?;
    let in_memory = target(&memory.url())?;
    let old = pair.broker(&targets[0], "upgrade").await;
    let new = pair.broker(targets.get(1).unwrap_or(&in_memory), "upgrade");
    let brokers = [old, new.await];

    let mut report = Report::new(compared, &inventory);
    say(out, &report.heading())?;
    let (began, mut run) = (Instant::now(), Run::default());
    (run.brokers, run.jobs) = (&brokers, arguments.jobs);
    let plan = Plan::new(&inventory);
    let mut progress = Progress::new(plan.len(), false);
    progress.bad = "differ";
    let playing = async {
        join_all(brokers.iter().map(fuzz::Broker::keep_a_quorum_queue)).await;
        let changes = run.changes(&plan, |bad| progress.advance(bad)).await;
        join_all(brokers.iter().map(fuzz::Broker::sweep)).await;
        if let Some(alarm) = alarm::explain(&targets, pair.timeout_factor).await {
            run.obstacle.replace(Some(alarm));
        }
        changes
    };
    let changes = tokio::select! {
        changes = playing => changes,
        complaint = interrupt(&run.stop, &targets) => return Err(complaint),
        never = progress.tick() => match never {},
    };
    drop(progress);

    let complaint = complaint(&run);
    report.error = complaint.as_ref().map(|complaint| complaint.text.clone());
    report.add(changes, &run, &accepted);
    // A file that cannot be written does not cost the text.
    let seconds = began.elapsed().as_secs_f64();
    let written = pair.files.write(&report, || report.junit(seconds));
    say(out, &report.text())?;
    for broker in &brokers {
        let label = escape::line(&broker.target.to_string());
        let warning = broker.warning().map(|text| format!("{label}: {text}"));
        say(out, &warning.unwrap_or_default())?;
    }

    written?;
    let status = u8::from(!report.changes.is_empty());
    complaint.map_or(Ok(status.into()), Err)
}

/// Why the report is not complete.
fn complaint(run: &Run<'_>) -> Option<Complaint> {
    let reason = match run.obstacle.take() {
        Some(obstacle) => return Some(Complaint::unfit(obstacle)),
        None if run.stop.get() => "the run was interrupted",
        None if run.is_uncertain.get() => "a scenario has no result; try a higher --timeout-factor",
        None if run.compared.get() == 0 => "the run proves nothing: both brokers refuse everything",
        None => return None,
    };
    Some(Complaint::new(1, reason))
}
