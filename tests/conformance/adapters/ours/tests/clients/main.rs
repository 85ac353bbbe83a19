//! The suite for clients is right: our client passes each check, so do honest clients with other [styles] of API, and each
//! check catches a client that is [wrong] on purpose.
//!
//! The other clients are ours inside a [shim], which is this program with the arguments `--shim NAME`.
//! `cargo test -p amqp-adapter NAME` runs one test, and shows the transcript if it fails.

#![allow(clippy::unwrap_used, reason = "all of this is a test")]

mod changes;
mod shim;
mod styles;
mod wrong;

use std::collections::BTreeSet;
use std::process::ExitCode;

use amqp_conformance::cli::{self, Arguments};
use amqp_conformance::report::{CheckResult, Report};
use amqp_conformance::{Level, Verdict};
use clap::Parser;
use libtest_mimic::{Failed, Trial};

const OURS: &str = env!("CARGO_BIN_EXE_amqp-adapter");
/// A timeout factor for a busy machine.
const PATIENT: &str = "6";
/// The checks about heartbeats, which take seconds with any factor.
const SLOW: [&str; 4] = [
    "connection/heartbeats-are-sent",
    "connection/heartbeats-keep-it-open",
    "connection/any-frame-keeps-it-open",
    "connection/silent-server-is-noticed",
];

fn main() -> ExitCode {
    let name = |check, fault: &str| format!("wrong/{check}/{}", fault.replace(' ', "-"));
    if let [_, flag, wanted] = &std::env::args().collect::<Vec<_>>()[..]
        && flag == "--shim"
    {
        let wrong = wrong::all()
            .into_iter()
            .map(|row| (name(row.0, row.1), row.2));
        let styles = styles::all().into_iter().map(|it| (it.0.to_owned(), it.1));
        let (_, change) = wrong.chain(styles).find(|it| it.0 == *wanted).unwrap();
        shim::run(change);
    }

    let mut trials = vec![Trial::test("ours/passes-each-check", ours_passes)];
    for (style, _, lacks) in styles::all() {
        trials.push(Trial::test(format!("style/{style}"), move || {
            is_not_blamed(style, lacks)
        }));
    }
    trials.push(Trial::test(
        "wrong/each-check-has-one",
        each_check_has_a_wrong_client,
    ));
    for (check, fault, _, found) in wrong::all() {
        let client = name(check, fault);
        trials.push(Trial::test(client.clone(), move || {
            // Many are caught by their silence, so the first attempts wait little.
            let attempt = |factor| is_caught(&client, check, found, factor);
            let hasty = attempt(if SLOW.contains(&check) { "0.2" } else { "0.03" });
            hasty
                .or_else(|_| attempt("0.3"))
                .or_else(|_| attempt(PATIENT))
        }));
    }
    let mut arguments = libtest_mimic::Arguments::from_args();
    // They wait most of the time.
    arguments.test_threads.get_or_insert(12);
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn ours_passes() -> Result<(), Failed> {
    let results = run_all(&[], &[OURS])?;
    results.iter().try_for_each(|it| ensure(passes(it), it))?;
    assert_eq!(results.len(), checks().len());
    Ok(())
}

/// A check may be unsupported only for an offer that the client lacks.
fn is_not_blamed(style: &str, lacks: &[&str]) -> Result<(), Failed> {
    let results = run_all(
        &[&["--exclude"], &SLOW[..]].concat(),
        &[&this_program(), "--shim", style],
    )?;
    let is_excused = |it: &CheckResult| {
        let found = it.found.as_deref().unwrap_or_default();
        it.verdict == Verdict::Unimplemented
            && lacks
                .iter()
                .any(|offer| found == format!("unsupported: {offer}"))
    };
    assert!(
        results.iter().any(is_excused),
        "the shim has not changed the offers"
    );
    results
        .iter()
        .try_for_each(|it| ensure(passes(it) || is_excused(it), it))
}

fn each_check_has_a_wrong_client() -> Result<(), Failed> {
    let mut checks = checks();
    for (check, ..) in wrong::all() {
        checks.remove(check);
    }
    assert!(checks.is_empty(), "wrong.rs has no row for {checks:?}");
    Ok(())
}

fn is_caught(client: &str, check: &str, found: &str, factor: &str) -> Result<(), Failed> {
    let (status, result) = run_one(check, factor, &[&this_program(), "--shim", client])?;
    let (verdict, expected_status) = match result.level {
        Level::Must | Level::RabbitMq => (Verdict::Failed, ExitCode::FAILURE),
        Level::Should => (Verdict::NonStrict, ExitCode::FAILURE),
        Level::Silent => (Verdict::Informational, ExitCode::SUCCESS),
    };
    let is_found = found
        .split(" | ")
        .any(|it| finding(&result).starts_with(it));
    ensure(result.verdict == verdict && is_found, &result)?;
    assert_eq!(status, expected_status);
    if result.level == Level::Silent {
        let (_, ours) = run_one(check, PATIENT, &[OURS])?;
        ensure(ours.observed != result.observed, &result)?;
    }
    Ok(())
}

fn passes(result: &CheckResult) -> bool {
    match result.level {
        Level::Silent => result.verdict == Verdict::Informational,
        _ => result.verdict == Verdict::Passed,
    }
}

/// What the suite has found, in the words of a [`wrong::Row`].
fn finding(result: &CheckResult) -> String {
    match (&result.expected, result.found.as_deref()) {
        (Some(expected), Some("silence")) => format!("no: {expected}"),
        (_, found) => found
            .or(result.observed.as_deref())
            .unwrap_or_default()
            .to_owned(),
    }
}

fn ensure(is_right: bool, result: &CheckResult) -> Result<(), Failed> {
    if is_right {
        return Ok(());
    }
    let (check, verdict, found) = (&result.check, result.verdict, finding(result));
    Err(format!("{check}: {verdict}, with {found:?}\n{}", result.transcript).into())
}

fn checks() -> BTreeSet<String> {
    let (status, list) = suite(&["--list"]);
    assert_eq!(status, ExitCode::SUCCESS);
    list.lines()
        .map(|line| line.split(' ').next().unwrap().to_owned())
        .collect()
}

fn this_program() -> String {
    std::env::current_exe().unwrap().display().to_string()
}

/// A check for which the machine was too busy runs once more, alone.
fn run_all(options: &[&str], adapter: &[&str]) -> Result<Vec<CheckResult>, Failed> {
    let (_, mut results) = run(&[&["--timeout-factor", PATIENT], options].concat(), adapter)?;
    for result in &mut results {
        if finding(result).contains("too busy") {
            (_, *result) = run_one(&result.check, PATIENT, adapter)?;
        }
    }
    Ok(results)
}

fn run_one(check: &str, factor: &str, adapter: &[&str]) -> Result<(ExitCode, CheckResult), Failed> {
    let (status, mut results) = run(&["--filter", check, "--timeout-factor", factor], adapter)?;
    Ok((status, results.remove(0)))
}

/// Runs the suite with `--strict`.
fn run(options: &[&str], adapter: &[&str]) -> Result<(ExitCode, Vec<CheckResult>), Failed> {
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
