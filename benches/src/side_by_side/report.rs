//! Tables in Markdown, data in JSON.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use clap::ValueEnum;

use super::Part;
use super::plot::BARS;
use super::results::{Results, Row};
use super::spread::{Spread, short};
use super::target::Target;
use crate::load::Failure;

/// Writes a part's raw data.
pub(super) fn write_data(directory: &Path, results: &Results) -> Result<(), Failure> {
    let part = &results.part;
    let mut json = serde_json::to_string_pretty(results)?;
    json.push('\n');
    Ok(fs::write(directory.join(format!("{part}.json")), json)?)
}

/// Writes a part's page, and prints whether its targets are reached.
#[expect(clippy::print_stdout, reason = "a program's output is its answer")]
pub(super) fn write_page(directory: &Path, results: &Results) -> Result<(), Failure> {
    let part = &results.part;
    fs::write(directory.join(format!("{part}.md")), page(results)?)?;
    print!("{}", table(&TARGETS, &results.measured.targets)?);
    Ok(())
}

/// Writes the list of the parts, with a link to each page that is there.
pub(super) fn index(directory: &Path) -> Result<(), Failure> {
    let mut page = String::from(
        "# Results\n\n`scripts/bench` writes these pages. \
         Each page names its command, its day and its hardware.\n\
         `docs/benchmarks.md` has the method.\n\n| part | what it measures |\n|---|---|\n",
    );
    for part in Part::value_variants()
        .iter()
        .filter_map(Part::to_possible_value)
    {
        let (name, what) = (
            part.get_name(),
            part.get_help().ok_or("a part without help")?,
        );
        match directory.join(format!("{name}.md")).exists() {
            true => writeln!(page, "| [{name}]({name}.md) | {what} |")?,
            false => writeln!(page, "| {name} (no results) | {what} |")?,
        }
    }
    Ok(fs::write(directory.join("README.md"), page)?)
}

fn page(results: &Results) -> Result<String, Failure> {
    let mut page = String::new();
    let versions: Vec<_> = results
        .versions
        .iter()
        .map(|(name, version)| format!("{name} {version}"))
        .collect();
    let machine = &results.machine;
    writeln!(page, "# {}\n", results.part)?;
    writeln!(
        page,
        "`{}`, {}, on {} x {}, {}. {} interleaved rounds: median (least to greatest).\n{}.\n",
        results.command,
        results.date,
        machine.cores,
        machine.processor,
        machine.kernel,
        results.rounds,
        versions.join(", ")
    )?;
    for note in &results.measured.notes {
        writeln!(page, "{note}\n")?;
    }
    page.push_str(&table(&TARGETS, &results.measured.targets)?);
    if results.part == Part::Targets.name() {
        writeln!(page, "![The CPU time of five clients]({BARS})\n")?;
    }
    let rows: &[Row] = &results.measured.rows;
    if Part::MAIN.iter().any(|part| part.name() == results.part) {
        for rows in rows.chunk_by(|one, other| one.work == other.work) {
            write!(page, "## {}\n\n{}", rows[0].work, table(&ROWS[1..], rows)?)?;
        }
    } else {
        page.push_str(&table(&ROWS, rows)?);
    }
    for plot in &results.measured.plots {
        writeln!(page, "![{}]({})\n", plot.title, plot.file)?;
    }
    Ok(format!("{}\n", page.trim_end()))
}

/// A column: its title, and what stands in it.
type Column<T> = (&'static str, fn(&T) -> Option<String>);

const TARGETS: [Column<Target>; 7] = [
    ("work", |target| Some(target.work.clone())),
    ("what", |target| Some(target.what.clone())),
    ("ours, µs a message", |target| target.ours.clone()),
    ("peer, µs a message", |target| target.peer.clone()),
    ("measured", |target| Some(target.measured.clone())),
    ("target", |target| Some(target.bound.clone())),
    ("result", |target| {
        Some(if target.reached { "met" } else { "**missed**" }.into())
    }),
];

const ROWS: [Column<Row>; 13] = [
    ("work", |row| Some(row.work.clone())),
    ("by", |row| Some(row.client.clone())),
    ("1,000/s", |row| spread(row.rate, 1e-3)),
    ("CPU ns", |row| spread(row.cpu_ns, 1.0)),
    ("CPU, in ours", |row| spread(row.cpu_ratio, 1.0)),
    ("broker's CPU µs", |row| spread(row.broker_cpu_ns, 1e-3)),
    ("instructions", |row| row.instructions.map(short)),
    ("allocations", |row| row.allocations.map(short)),
    ("system calls", |row| row.system_calls.map(short)),
    ("p50 µs", |row| spread(row.p50_ns, 1e-3)),
    ("p99 µs", |row| spread(row.p99_ns, 1e-3)),
    ("peak MB", |row| spread(row.peak_memory, 1e-6)),
    ("rounds not finished", |row| {
        let first: &String = row.unfinished.first()?;
        Some(format!("{}: `{first}`", row.unfinished.len()))
    }),
];

fn spread(spread: Option<Spread>, unit: f64) -> Option<String> {
    spread.map(|spread| spread.times(unit).to_string())
}

/// With the columns alone in which something stands.
fn table<T>(columns: &[Column<T>], rows: &[T]) -> Result<String, Failure> {
    let mut table = String::new();
    let columns: Vec<_> = columns
        .iter()
        .filter(|(_, cell)| rows.iter().any(|row| cell(row).is_some()))
        .collect();
    if rows.is_empty() {
        return Ok(table);
    }
    for (title, _) in &columns {
        write!(table, "| {title} ")?;
    }
    writeln!(table, "|\n{}|", "|---".repeat(columns.len()))?;
    for row in rows {
        for (_, cell) in &columns {
            write!(table, "| {} ", cell(row).unwrap_or_default())?;
        }
        table.push_str("|\n");
    }
    table.push('\n');
    Ok(table)
}
