//! The files of `--json` and `--junit`, for every command that has them.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use quick_junit::{NonSuccessKind, SerializeError, TestCase, TestCaseStatus, TestSuite};
use serde::Serialize;

use crate::output::complaint::{Complaint, write};
use crate::output::escape;

#[derive(Debug, Args)]
pub(crate) struct ResultFiles {
    /// Writes the results as JSON.
    #[arg(long, value_name = "FILE", value_parser = file())]
    json: Option<PathBuf>,
    /// Writes the results as JUnit's XML.
    #[arg(long, value_name = "FILE", value_parser = file())]
    junit: Option<PathBuf>,
}

impl ResultFiles {
    /// Refuses a file that would overwrite the other one, or one of the `inputs`.
    pub(crate) fn ensure_distinct(&self, inputs: &[PathBuf]) -> Result<(), Complaint> {
        let is_named_twice = |path: &&PathBuf| inputs.contains(path) || self.json == self.junit;
        match self.paths().find(is_named_twice) {
            Some(path) => Err(Complaint::file(path, "two options name this file")),
            None => Ok(()),
        }
    }

    /// Finds out before the run whether the files can be written.
    pub(crate) fn prepare(&self) -> Result<(), Complaint> {
        self.paths().try_for_each(|path| prepare(path))
    }

    /// A file that cannot be written does not cost the other.
    pub(crate) fn write(
        &self,
        results: &impl Serialize,
        junit: impl FnOnce() -> Result<String, SerializeError>,
    ) -> Result<(), Complaint> {
        let json = self.json.as_deref().map(|path| {
            let json: String = serde_json::to_string_pretty(results)
                .map_err(|error| Complaint::file(path, error))?;
            write(path, escape::json(&json))
        });
        let junit = self
            .junit
            .as_deref()
            .map(|path| write(path, junit().map_err(|error| Complaint::file(path, error))?));
        [json, junit].into_iter().flatten().collect()
    }

    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.json.iter().chain(&self.junit)
    }
}

pub(crate) fn file() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| no_url(&path.to_string_lossy()).map(|_| path))
}

/// The password of a URL in the wrong place would get into reports, or into the name of a file.
pub(crate) fn no_url(path: &str) -> Result<String, &'static str> {
    match path.contains("://") {
        true => Err("a file is expected, not a URL"),
        false => Ok(path.to_owned()),
    }
}

fn prepare(path: &Path) -> Result<(), Complaint> {
    // What an earlier run wrote stays until there is something new, and no empty file stays behind.
    let is_new = !path.exists();
    let opened = OpenOptions::new().append(true).create(true).open(path);
    let opened = opened.and_then(|_| match is_new {
        true => std::fs::remove_file(path),
        false => Ok(()),
    });
    opened.map_err(|error| Complaint::file(path, error))
}

/// JUnit's test cases for a command that has no list of checks.
pub(crate) struct Cases {
    command: &'static str,
    suite: TestSuite,
}

impl Cases {
    /// The first case stands for the run itself. It has the `error` if the run is not complete.
    pub(crate) fn new(command: &'static str, error: Option<&str>) -> Self {
        let suite = TestSuite::new(command);
        let mut cases = Self { command, suite };
        let status: TestCaseStatus = match error {
            Some(_) => TestCaseStatus::non_success(NonSuccessKind::Error),
            None => TestCaseStatus::success(),
        };
        cases.add("run", status, error.unwrap_or_default());
        cases
    }

    pub(crate) fn failed(&mut self, name: &str, message: &str, page: String) {
        let mut status = TestCaseStatus::non_success(NonSuccessKind::Failure);
        status.set_description(page);
        self.add(name, status, message);
    }

    pub(crate) fn skipped(&mut self, name: &str, message: &str) {
        self.add(name, TestCaseStatus::skipped(), message);
    }

    /// The case of the run has all the time, because the others have none of their own.
    pub(crate) fn into_xml(mut self, title: &str, seconds: f64) -> Result<String, SerializeError> {
        let time = Duration::from_secs_f64(seconds);
        self.suite.test_cases[0].set_time(time);
        self.suite.set_time(time);

        let mut whole = quick_junit::Report::new(escape::line(title));
        whole.set_time(time);
        whole.add_test_suite(self.suite);
        whole.to_string()
    }

    fn add(&mut self, name: &str, mut status: TestCaseStatus, message: &str) {
        status.set_message(escape::line(message));
        let mut case = TestCase::new(escape::line(name), status);
        case.set_classname(self.command).set_time(Duration::ZERO);
        self.suite.add_test_case(case);
    }
}
