//! Runs the suite for clients in this process. The client is ours, alone or inside a [shim] that makes another of it.

#![allow(dead_code, reason = "each of the two programs uses a part")]

pub(crate) mod changes;
pub(crate) mod shim;
pub(crate) mod styles;

use std::collections::BTreeSet;
use std::process::ExitCode;

use amqp_conformance::cli::{self, Arguments};
use amqp_conformance::report::{CheckResult, Report};
use clap::Parser;
use libtest_mimic::Failed;

pub(crate) const OURS: &str = env!("CARGO_BIN_EXE_amqp-adapter");
/// A timeout factor for a busy machine.
pub(crate) const PATIENT: &str = "6";

/// The name of the client that this process is to be, if its arguments are `--shim NAME`.
pub(crate) fn shim_name() -> Option<String> {
    let mut words = std::env::args().skip(1);
    words.next().filter(|it| it == "--shim").and(words.next())
}

pub(crate) fn this_program() -> String {
    std::env::current_exe().unwrap().display().to_string()
}

/// What the suite has found, or observed. For silence, it is `no: ` and what the suite has waited for.
pub(crate) fn finding(result: &CheckResult) -> String {
    match (&result.expected, result.found.as_deref()) {
        (Some(expected), Some("silence")) => format!("no: {expected}"),
        (_, found) => found
            .or(result.observed.as_deref())
            .unwrap_or_default()
            .to_owned(),
    }
}

pub(crate) fn ensure(is_right: bool, result: &CheckResult) -> Result<(), Failed> {
    if is_right {
        return Ok(());
    }
    let (check, verdict, found) = (&result.check, result.verdict, finding(result));
    Err(format!("{check}: {verdict}, with {found:?}\n{}", result.transcript).into())
}

pub(crate) fn checks() -> BTreeSet<String> {
    let (status, list) = suite(&["--list"]);
    assert_eq!(status, ExitCode::SUCCESS);
    list.lines()
        .map(|line| line.split(' ').next().unwrap().to_owned())
        .collect()
}

pub(crate) fn run_one(
    check: &str,
    factor: &str,
    adapter: &[&str],
) -> Result<(ExitCode, CheckResult), Failed> {
    let (status, mut results) = run(&["--filter", check, "--timeout-factor", factor], adapter)?;
    Ok((status, results.remove(0)))
}

/// Runs the suite with `--strict`.
pub(crate) fn run(
    options: &[&str],
    adapter: &[&str],
) -> Result<(ExitCode, Vec<CheckResult>), Failed> {
    let directory = tempfile::tempdir()?;
    let json = directory.path().join("results.json");
    let always = ["--strict", "--json", json.to_str().unwrap()];
    let (status, _) = suite(&[&always, options, &["--"], adapter].concat());
    let report: Report = serde_json::from_slice(&std::fs::read(json)?)?;
    Ok((status, report.results))
}

#[tokio::main(flavor = "current_thread")]
async fn suite(words: &[&str]) -> (ExitCode, String) {
    let arguments = Arguments::parse_from([&["amqp-conformance", "client"], words].concat());
    let mut output = Vec::new();
    let status = cli::main(arguments, None, &mut output).await;
    (status, String::from_utf8(output).unwrap())
}
