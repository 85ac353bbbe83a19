//! What came with a patch of 4.3 or 4.4.

use super::*;

fn between(old: &str, new: &str) -> Sides {
    let [old, new] = [old, new].map(|version| Series::of_version(version).unwrap());
    sides(old, new)
}

/// Each queue and policy has one thing that a patch has changed, unless its name says `sound`.
fn export() -> Value {
    let dead_lettering = |name: &str, exchange: &str| {
        let arguments =
            json!({"x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": "k"});
        json!({"name": name, "arguments": arguments})
    };
    let permission = |exchange: &str, write: &str| json!({"user": "app", "exchange": exchange, "write": write, "read": "^$"});
    json!({
        "topic_permissions": [permission("limited", "^app"), permission("open", ".*")],
        "policies": [
            policy("segments", "^log$", 0, json!({"stream-max-segment-size-bytes": 4095})),
            policy("large", "^other$", 0, json!({"alternate-exchange": "x".repeat(1 << 16)})),
        ],
        "queues": [
            queue("log", "stream"),
            queue("jobs", "quorum"),
            {"name": "expiring", "arguments": {"x-expires": 1}},
            {"name": "sound-transient", "durable": false, "arguments": {"x-expires": 1}},
            {"name": "sound-keyless", "arguments": {"x-dead-letter-exchange": "limited"}},
            dead_lettering("keyed", "limited"),
            dead_lettering("sound-keyed", "open"),
        ],
    })
}

#[test]
fn an_entry_appears_if_its_patch_lies_between_the_versions() {
    const EXPIRY: &str = "queues:expires-across-restart expiring";
    const SEGMENTS: &str = "answer:import-stream-max-segment-size-bytes log";
    const KEY: &str = "answer:dead-letter-permission keyed";
    const DECIMAL: &str = "header:decimal-in-stream log";
    const PERMISSIONS: &str = "answer:changed-permissions";
    const SIZE: &str = "answer:import-definition-size";
    const REPLIES: &str = "answer:pending-replies";
    const CANCEL: &str = "queues:timeout-cancels-consumer jobs";

    #[rustfmt::skip]
    let cases: [(_, _, &[&str]); 11] = [
        ("4.3.0", "4.3.6", &[]),
        ("4.3.6", "4.3.7", &[EXPIRY]),
        ("4.3.7", "4.3.8", &[SEGMENTS, KEY, DECIMAL]),
        ("4.3.8", "4.3.9", &[PERMISSIONS]),
        ("4.3.6", "4.4.0", &[EXPIRY]),
        ("4.4.0", "4.4.1", &[SIZE, SEGMENTS, KEY, REPLIES, DECIMAL]),
        ("4.4.1", "4.4.2", &[PERMISSIONS]),
        ("4.4.2", "4.4.2", &[]),
        ("4.4.2", "4.3.6", &[]),
        ("4.2.9", "4.3.6", &[]),
        ("4.2.9", "4.3.7", &[EXPIRY, CANCEL]),
    ];
    for (old, new, expected) in cases {
        let mut found = names(&inventory(&export(), between(old, new)));
        // A policy that both versions refuse is not judged.
        found.retain(|name| name != "messages:unknown-value");
        assert_eq!(found, expected, "{old} to {new}");
    }
}

#[test]
fn two_patches_of_one_series_are_not_read_like_two_series() {
    let definitions = json!({
        "policies": [
            policy("a", "", 0, json!({"max-length": 1})),
            policy("b", "", 0, json!({"max-length": 2, "ha-mode": "all"})),
        ],
        "queues": [queue("q", "classic")],
    });
    let found = |old, new| names(&inventory(&definitions, between(old, new)));
    assert_eq!(found("4.0.5", "4.0.9"), [""; 0]);
    assert!(found("4.0.5", "4.1.0").contains(&"answer:import-mirroring q".to_owned()));
    assert_eq!(between("4.4.2", "4.4.1").warnings(), [""; 0]);
}

#[test]
fn only_an_argument_gives_the_copy_of_a_stream_small_segments() {
    const KEY: &str = "stream-max-segment-size-bytes";
    let cases = [
        // The argument, the policy, and the copy.
        (Some(4095), None, 4000),
        (Some(4096), None, 100_000_000),
        (None, Some(4095), 100_000_000),
    ];
    for (argument, in_policy, expected) in cases {
        let mut stream = queue("log", "stream");
        if let Some(bytes) = argument {
            stream["arguments"][format!("x-{KEY}")] = bytes.into();
        }
        let policies =
            Vec::from_iter(in_policy.map(|bytes| policy("p", "", 0, json!({KEY: bytes}))));
        let definitions = json!({"queues": [stream], "policies": policies});

        let [_, new] = copies(&inventory(&definitions, between("4.3.6", "4.4.2")));
        assert_eq!(new, format!("stream x-{KEY}={expected}"));
    }
}

#[test]
fn a_binding_that_the_import_skips_is_a_remark() {
    let binding = |queue: &str| json!({"source": "amq.direct", "routing_key": "k", "destination": queue, "destination_type": "queue"});
    let definitions = json!({
        "queues": [queue("q", "classic")],
        "bindings": [binding("q"), binding("amq.gen-1")],
    });
    let left_out = |new| {
        let inventory = inventory(&definitions, between("4.3.7", new));
        Vec::from_iter(inventory.left_out.into_values().flatten())
    };
    assert_eq!(left_out("4.3.7"), [""; 0]);
    assert_eq!(left_out("4.3.8"), ["k from amq.direct to amq.gen-1"]);
}
