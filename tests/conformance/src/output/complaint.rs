//! How a command writes its output, and how it ends if it cannot go on.

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use crate::output::secrets;

/// Wrong arguments, or files that cannot be read or written.
const USAGE: u8 = 2;
/// No broker to check.
pub(crate) const UNFIT: u8 = 3;

/// What is said on standard error instead of a report, with the exit status that goes with it.
pub(crate) struct Complaint {
    pub(crate) status: ExitCode,
    pub(crate) text: String,
}

impl Complaint {
    pub(crate) fn usage(text: impl std::fmt::Display) -> Self {
        Self::new(USAGE, text)
    }

    pub(crate) fn unfit(text: impl std::fmt::Display) -> Self {
        Self::new(UNFIT, text)
    }

    /// What cannot be done with a file.
    pub(crate) fn file(path: &Path, error: impl std::fmt::Display) -> Self {
        let path = secrets::masked(&path.to_string_lossy());
        Self::usage(format_args!("{path}: {error}"))
    }

    pub(crate) fn new(status: u8, text: impl std::fmt::Display) -> Self {
        Self {
            status: status.into(),
            text: text.to_string(),
        }
    }
}

/// Writes all of it, as far as somebody reads it: whoever does may stop before the end, and that is no error.
pub(crate) fn say(out: &mut impl Write, text: &str) -> Result<(), Complaint> {
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(Complaint::usage(
            format_args!("the output cannot be written: {error}"),
        )),
        _ => Ok(()),
    }
}

pub(crate) fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<(), Complaint> {
    std::fs::write(path, content).map_err(|error| Complaint::file(path, error))
}

pub(crate) fn write_or_print(
    text: &str,
    output: Option<&Path>,
    out: &mut impl Write,
) -> Result<ExitCode, Complaint> {
    match output {
        Some(path) => write(path, text)?,
        None => say(out, text)?,
    }
    Ok(ExitCode::SUCCESS)
}
