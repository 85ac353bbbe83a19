//! The gateway in front of RabbitMQ 4.3, under pika, raw frames and the conformance suite.
#![allow(clippy::unwrap_used, reason = "tests")]

mod faults;
mod pooling;
mod process;
mod suite;

use std::path::Path;

use amqp_tests::wire::DEADLINE;
use amqp_tests::{Broker, Version};
use process::Gateway;
use tokio::process::Command;

const SHARED_NAMES: &[&str] = &["--shared-names", "--message-max", "16777216"];

/// Returns the broker, a new virtual host, and a gateway in front of that.
async fn start(options: &[&str]) -> (Broker, String, Gateway) {
    let broker = Broker::shared(Version::V4_3).await;
    let vhost = broker.vhost("gateway").await;
    let gateway = Gateway::start(&vhost.uri, options).await;
    (broker, vhost.name, gateway)
}

async fn python(script: &str, arguments: &[&str]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let python = Command::new("python3")
        .arg(root.join("tests/gateway").join(script))
        .args(arguments)
        .env(
            "PYTHONPATH",
            root.join("../../target/foreign-clients/python"),
        )
        .env("PYTHONWARNINGS", "ignore::DeprecationWarning")
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(3 * DEADLINE, python).await;
    let output = output.unwrap().unwrap();
    assert!(
        output.status.success(),
        "{}\n`scripts/foreign-clients --install pika` installs pika",
        String::from_utf8_lossy(&output.stderr)
    );
}

async fn with_pika(cases: &str, default_queue_type: &str) {
    let (broker, vhost, gateway) = start(&[]).await;
    let metadata = format!("#{{default_queue_type => <<\"{default_queue_type}\">>}}");
    let update = format!("rabbit_vhost:update_metadata(<<\"{vhost}\">>, {metadata}, <<\"test\">>)");
    assert_eq!(broker.eval(&update).await, "ok");

    let ports = [gateway.address, broker.address()].map(|address| address.port().to_string());
    python("tenants.py", &[&ports[0], &ports[1], &vhost, cases]).await;
}

#[tokio::test]
async fn tenants_get_what_a_broker_gives_them() {
    with_pika("Forwarding", "classic").await;
}

#[tokio::test]
async fn temporary_queues_ignore_the_default_queue_type() {
    with_pika("QuorumByDefault", "quorum").await;
}

#[tokio::test]
async fn a_tenant_that_costs_the_connection_costs_the_others_nothing() {
    with_pika("Neighbours", "classic").await;
}

#[tokio::test]
async fn denied_transient_queues_end_the_connection_once() {
    with_pika("TransientQueues", "classic").await;
}

#[tokio::test]
async fn a_misplaced_url_is_not_shown() {
    const URL: &str = "amqp://app:xyzzy@127.0.0.1:1";
    for arguments in [
        &[URL, URL][..],
        &[URL, "--message-max", URL],
        &[URL, &format!("--shared-names={URL}")],
        &[&format!("AMQP_URL={URL}")],
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_gateway"));
        let output = command.args(arguments).output().await.unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && !said.contains("xyzzy"),
            "{said}"
        );
    }
}

#[test]
fn the_program_has_at_most_600_lines() {
    let files = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).unwrap();
    let texts = files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap());
    let lines: usize = texts.map(|text| text.lines().count()).sum();
    assert!(lines <= 600, "{lines} lines: correct the guide");
}
