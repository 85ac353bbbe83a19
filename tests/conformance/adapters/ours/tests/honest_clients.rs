//! Our client passes each check of the suite for clients, and no check blames an honest client for its style of API.

#![allow(clippy::unwrap_used, reason = "all of this is a test")]

mod common;

use std::process::ExitCode;

use amqp_conformance::report::CheckResult;
use amqp_conformance::{Level, Verdict};
use libtest_mimic::{Arguments, Failed, Trial};

use common::{
    OURS, PATIENT, checks, ensure, finding, run, run_one, shim, shim_name, styles, this_program,
};

fn main() -> ExitCode {
    if let Some(name) = shim_name() {
        shim::run(styles::all().into_iter().find(|it| it.0 == name).unwrap().1);
    }
    let mut trials = vec![Trial::test("ours-passes-each-check", ours_passes)];
    for (style, _, lacks) in styles::all() {
        trials.push(Trial::test(style, move || is_not_blamed(style, lacks)));
    }
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

fn ours_passes() -> Result<(), Failed> {
    let results = run_all(&[], &[OURS])?;
    results.iter().try_for_each(|it| ensure(passes(it), it))?;
    assert_eq!(results.len(), checks().len());
    Ok(())
}

/// A check may be unsupported only for an offer that the client lacks.
fn is_not_blamed(style: &str, lacks: &[&str]) -> Result<(), Failed> {
    // The checks about heartbeats take seconds, and make one call at a time on a plain channel.
    let quick = [
        "--exclude",
        "*/heartbeats-*",
        "*-keeps-it-open",
        "*/silent-server-*",
    ];
    let results = run_all(&quick, &[&this_program(), "--shim", style])?;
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

fn passes(result: &CheckResult) -> bool {
    match result.level {
        Level::Silent => result.verdict == Verdict::Informational,
        _ => result.verdict == Verdict::Passed,
    }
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
