//! The suite on a node whose operator has switched off queue types.

use amqp_tests::{Broker, Version};

use crate::program::program;
use crate::support::profile_name;

/// The node's profile expects the first to deviate, and the others to pass.
const QUORUM: [&str; 3] = [
    "queue.quorum/reject-is-counted",
    "queue.quorum/rejected-are-dead-lettered",
    "queue.arguments/quorum-counts-deliveries",
];
const STREAM: &str = "queue.arguments/stream-get-refused";

/// The exit status, and the title of each entry on the first screen.
async fn run(node: &Broker, profile: &str, checks: &[&str]) -> (i32, Vec<String>) {
    let url = node.uri();
    let mut arguments = vec!["--url", &url, "--profile", profile, "--timeout-factor", "3"];
    arguments.extend(checks.iter().flat_map(|check| ["--filter", check]));
    let (status, text) = program(&arguments).await;

    let screen = text.lines().skip(1).take_while(|line| !line.is_empty());
    let titles = screen.filter(|line| line.starts_with(|first: char| first.is_ascii_digit()));
    (status, titles.map(str::to_owned).collect())
}

#[tokio::test]
async fn each_queue_type_that_is_switched_off_has_one_entry() {
    let config = "queue_types.quorum.enabled = false\nqueue_types.stream.enabled = false";
    let node = Broker::builder(Version::V4_3).config(config).start().await;

    let checks = [&QUORUM[..], &[STREAM]].concat();
    let (status, entries) = run(&node, &profile_name(&node), &checks).await;
    let expected = [
        format!("1. unimplemented: {} and 2 more", QUORUM[2]),
        format!("2. unimplemented: {STREAM}"),
    ];
    assert_eq!((status, entries), (0, expected.into()));

    // A profile of such a node may list the refusal, or what is found in its place.
    for instead in ["connection.close 541", "a queue type that is switched off"] {
        let profile = tempfile::Builder::new().suffix(".toml").tempfile();
        let profile = profile.expect("a file");
        let text = format!(
            "broker = 'B'\n[[deviation]]\ncheck = '{STREAM}'\ninstead = ['{instead}']\nreason = 'off'"
        );
        std::fs::write(&profile, text).expect("it was just made");
        let path = profile.path().display().to_string();
        assert_eq!(run(&node, &path, &[STREAM]).await, (0, Vec::new()));
    }

    node.eval("application:set_env(rabbit, classic_queues_enabled, false)")
        .await;
    let checks = ["queue.classic/consumer-priority", "basic.get/empty"];
    let (status, entries) = run(&node, &profile_name(&node), &checks).await;
    assert_eq!((status, entries.len()), (1, 1), "{entries:?}");
    assert!(entries[0].starts_with("1. not run: "), "{entries:?}");
}
