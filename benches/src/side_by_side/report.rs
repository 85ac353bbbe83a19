//! Pages in Markdown, data in JSON.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use clap::ValueEnum;

use super::Part;
use super::results::Results;
use crate::load::Failure;

/// Writes a part's raw data.
pub(super) fn write_data(directory: &Path, results: &Results) -> Result<(), Failure> {
    let part = &results.part;
    let mut json = serde_json::to_string_pretty(results)?;
    json.push('\n');
    Ok(fs::write(directory.join(format!("{part}.json")), json)?)
}

/// Writes a part's page.
pub(super) fn write_page(directory: &Path, results: &Results) -> Result<(), Failure> {
    let part = &results.part;
    fs::write(directory.join(format!("{part}.md")), page(results)?)?;
    Ok(())
}

/// Writes the list of the parts, with a link to each page that is there.
pub(super) fn index(directory: &Path) -> Result<(), Failure> {
    let mut page = String::from(
        "# Results\n\n`scripts/bench` writes these pages. \
         Each page names its command, its commit, its day and its hardware.\n\
         `docs/benchmarks.md` has the method.\n\n| part | what it measures |\n|---|---|\n",
    );
    for part in Part::value_variants() {
        let value = part.to_possible_value().ok_or("a part without a name")?;
        let name = value.get_name();
        let what = value.get_help().ok_or("a part without help")?;
        if directory.join(format!("{name}.md")).exists() {
            writeln!(page, "| [{name}]({name}.md) | {what} |")?;
        } else {
            writeln!(page, "| {name} (no results) | {what} |")?;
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
    let commit: String = match &results.commit {
        Some(commit) if commit.has_changes => {
            format!("commit {} with uncommitted changes", commit.id)
        }
        Some(commit) => format!("commit {}", commit.id),
        None => "an unknown commit".into(),
    };
    writeln!(page, "# {}\n", results.part)?;
    writeln!(
        page,
        "`{}` at {commit}, {}, on {} x {}, {}.\n\
         The programs take turns for {} rounds. A figure is the median of the rounds, and \
         parentheses hold the least and the greatest value.\n",
        results.command,
        results.date,
        machine.cores,
        machine.processor,
        machine.kernel,
        results.rounds,
    )?;
    for note in &results.measured.notes {
        writeln!(page, "{note}\n")?;
    }
    writeln!(page, "## Versions\n\n{}.", versions.join(", "))?;
    Ok(page)
}
