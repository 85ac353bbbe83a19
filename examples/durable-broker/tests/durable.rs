//! The program under pika and under the conformance suite.
//!
//! `scripts/foreign-clients --install pika` installs what they need.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::process::Stdio;
use std::rc::Rc;

use amqp_conformance::Verdict::{Failed, Informational, NonStrict, Passed, Unimplemented};
use amqp_conformance::runner::{self, Options};
use amqp_conformance::{Level, Target, Verdict, checks, report};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_durable-broker");

fn with_pika(arguments: &[&str]) {
    let status = std::process::Command::new("python3")
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env("PYTHONPATH", "../../target/foreign-clients/python")
        .env("PYTHONWARNINGS", "ignore::DeprecationWarning")
        .args(["tests/with_pika.py", PROGRAM])
        .args(arguments)
        .status();
    assert!(status.unwrap().success(), "{arguments:?}");
}

#[test]
fn kills_lose_no_confirmed_message_and_tear_no_commit() {
    with_pika(&["kills", "20"]);
}

#[test]
fn only_what_is_durable_and_committed_survives() {
    with_pika(&["restart"]);
}

#[test]
fn nothing_behind_a_refused_publish_takes_effect() {
    with_pika(&["refusal"]);
}

#[test]
fn a_login_does_not_wait_for_the_disk() {
    with_pika(&["login"]);
}

#[test]
fn the_error_for_a_damaged_record_names_its_row() {
    with_pika(&["damaged"]);
}

#[test]
fn the_file_of_another_program_is_left_alone() {
    with_pika(&["foreign"]);
}

#[test]
fn classic_and_quorum_queues_can_be_declared() {
    with_pika(&["queue_types"]);
}

#[test]
fn the_broker_has_its_own_product_name() {
    with_pika(&["product"]);
}

#[test]
fn no_request_or_close_reads_a_whole_table() {
    with_pika(&["indexes"]);
}

#[test]
fn consumers_take_turns() {
    with_pika(&["turns"]);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "a measurement that takes minutes"]
fn memory_is_bounded_with_a_slow_disk() {
    for (mode, messages, bytes) in [
        ("plain", "2000", "65536"),
        ("plain", "20000", "65536"),
        ("confirms", "2000", "65536"),
        ("transactions", "2000", "65536"),
        ("plain", "200000", "16"),
    ] {
        with_pika(&["memory", mode, messages, bytes]);
    }
}

/// The `must` checks that do not pass, by name.
const EXCEPTIONS: &[(&str, Verdict)] = &[
    ("basic.consume/no-local", Unimplemented),
    ("basic.qos/prefetch-size", Unimplemented),
    (
        "basic.qos/prefetch-size-lets-one-message-through",
        Unimplemented,
    ),
    ("basic.recover/to-the-same-consumer", Unimplemented),
    // RabbitMQ's classic queues break these two rules too.
    ("basic/two-levels-of-priority", Failed),
    ("basic.reject/not-again-on-the-same-channel", Failed),
    // The field type `U` is refused, as by RabbitMQ.
    ("field-table/signed-16-by-the-grammar", Failed),
    // A frame may have eight bytes too many, as on RabbitMQ, because AMQPStorm's do.
    ("framing/frame-above-frame-max", Failed),
    // The connection names the fault in connection.close before it ends.
    ("framing/protocol-header-on-an-open-connection", NonStrict),
    ("framing/size-below-the-payload", NonStrict),
    ("framing/unknown-type-0", NonStrict),
    ("framing/unknown-type-9", NonStrict),
    ("framing/wrong-frame-end", NonStrict),
    // These only record which of two permitted answers comes.
    ("handshake/version-0-8", Informational),
    ("handshake/version-0-9", Informational),
];

#[tokio::test]
async fn passes_the_must_checks_of_its_features() {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = Command::new(PROGRAM)
        .arg(directory.path().join("broker.db"))
        .args(["--listen", "127.0.0.1:0"])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(broker.stdout.take().unwrap()).lines();
    let target = Target::parse(&lines.next_line().await.unwrap().unwrap()).unwrap();

    let mut musts = checks::all();
    musts.retain(|check| check.level == Level::Must && !check.hurts);
    let musts = musts.into_iter().map(|check| Rc::new(check.at_full_size()));
    let found = runner::run(musts.collect(), &target, None, &Options::default(), |_| {}).await;
    assert!(found.results.len() > 300);
    let surprises = found.results.iter().filter(|result| {
        let exception = EXCEPTIONS.iter().find(|(name, _)| *name == result.check);
        result.verdict != exception.map_or(Passed, |(_, verdict)| *verdict)
    });
    let surprises: Vec<String> = surprises.map(report::failure).collect();
    assert!(surprises.is_empty(), "{}", surprises.join("\n"));
}

#[tokio::test]
async fn a_misplaced_uri_is_not_shown() {
    const URI: &str = "amqp://app:xyzzy@127.0.0.1";
    for arguments in [
        ["--listen", URI, "file"],
        ["--listen", "127.0.0.1:0", URI],
        ["--listen", "app:xyzzy@127.0.0.1", "file"],
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_durable-broker"));
        let output = command.args(arguments).output().await.expect("it starts");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains("URI") && !said.contains("xyzzy"), "{said}");
    }
}
