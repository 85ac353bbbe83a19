//! The files that a run of a suite writes: its results and its transcripts.

use crate::judge::arguments::Common;
use crate::judge::check::Check;
use crate::judge::report::{self, Report};
use crate::output::complaint::{Complaint, write};

/// Whether the files can be written is known before the run, not after it.
pub(crate) fn prepare_files<'a>(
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
pub(crate) fn write_files(arguments: &Common, report: &Report) -> Result<(), Complaint> {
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
