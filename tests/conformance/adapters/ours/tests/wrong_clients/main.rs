//! Each check of the suite for clients can fail: it catches a client that is wrong on purpose, as listed in [rows].
//!
//! `cargo test -p amqp-adapter --test wrong_clients NAME` runs one, and shows the transcript if it is not caught.

#![allow(clippy::unwrap_used, reason = "all of this is a test")]

#[path = "../common/mod.rs"]
mod common;
mod rows;

use std::process::ExitCode;

use amqp_client::codec::{MethodId, basic};
use amqp_conformance::{Level, Verdict};
use libtest_mimic::{Arguments, Failed, Trial};

use common::changes::{replaces, sends};
use common::shim::{Item, To};
use common::{OURS, PATIENT, checks, ensure, finding, run, run_one, shim, shim_name, this_program};

/// Many wrong clients are caught by their silence, so the first attempt has this timeout factor.
const HASTY: &str = "0.3";

fn main() -> ExitCode {
    let wanted = shim_name();
    let mut trials = vec![Trial::test(
        "each-check-has-one",
        each_check_has_a_wrong_client,
    )];
    for (check, fault, change, found) in rows::all() {
        let client = format!("{check}/{}", fault.replace(' ', "-"));
        if wanted.as_ref() == Some(&client) {
            shim::run(change);
        }
        trials.push(Trial::test(client.clone(), move || {
            let attempt = |factor| is_caught(&client, check, found, factor);
            attempt(HASTY).or_else(|_| attempt(PATIENT))
        }));
    }
    if wanted.as_deref() == Some("stray-ack") {
        let stray = Item::method(To::Server, 1, &basic::Ack::default());
        shim::run(replaces(sends(MethodId::BASIC_PUBLISH), move |publish| {
            vec![stray.clone(), publish]
        }));
    }
    trials.push(Trial::test("observer", the_observer_sees_a_stray_ack));
    let mut arguments = Arguments::from_args();
    // They wait most of the time.
    arguments.test_threads.get_or_insert(24);
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn each_check_has_a_wrong_client() -> Result<(), Failed> {
    let mut checks = checks();
    for (check, ..) in rows::all() {
        checks.remove(check);
    }
    assert!(checks.is_empty(), "rows.rs has no row for {checks:?}");
    Ok(())
}

fn the_observer_sees_a_stray_ack() -> Result<(), Failed> {
    let options = ["--filter", "confirms/ack", "--timeout-factor", PATIENT];
    let (status, results) = run(&options, &[&this_program(), "--shim", "stray-ack"])?;
    let verdicts: Vec<_> = results
        .iter()
        .map(|result| (&*result.check, result.verdict))
        .collect();
    assert_eq!(
        verdicts,
        [
            ("confirms/ack", Verdict::Passed),
            ("observer/settlements", Verdict::Failed)
        ]
    );
    assert_eq!(status, ExitCode::FAILURE);
    Ok(())
}

/// These are of the level `should`, which does not excuse messages at risk.
const GUARD_MESSAGES: [&str; 2] = [
    "endings/ack-before-a-close-counts",
    "endings/publish-on-a-closed-connection",
];

fn is_caught(client: &str, check: &str, found: &str, factor: &str) -> Result<(), Failed> {
    let (status, result) = run_one(check, factor, &[&this_program(), "--shim", client])?;
    let (verdict, expected_status) = match result.level {
        Level::Must | Level::RabbitMq => (Verdict::Failed, ExitCode::FAILURE),
        Level::Should if GUARD_MESSAGES.contains(&check) => (Verdict::Failed, ExitCode::FAILURE),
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
