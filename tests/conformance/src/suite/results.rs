//! The commands `matrix` and `profile`, which read stored results.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::judge::report::{self, Report};
use crate::output::complaint::{Complaint, write, write_or_print};
use crate::output::{escape, input, secrets};
use crate::suite::catalog;

pub(crate) fn matrix(results: &[PathBuf], output: &Path) -> Result<ExitCode, Complaint> {
    let reports: Vec<Report> = results
        .iter()
        .map(|it| read(it))
        .collect::<Result<_, _>>()?;
    write(output, report::matrix(&reports))?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn profile(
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
