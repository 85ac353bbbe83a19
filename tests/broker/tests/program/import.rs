//! What loads, and with which effect. The expectations for 4.3 are the results of RabbitMQ 4.3.6.

use amqp_broker::{Broker, DeprecatedFeature, Version};
use serde_json::{Value as Json, json};

async fn left_out(version: Version, file: &Json) -> Vec<String> {
    let builder = Broker::builder().definitions(file.to_string()).unwrap();
    builder.version(version).start_partial().await.unwrap().1
}

fn policy(definition: Json) -> Json {
    json!({"policies": [{"name": "p", "pattern": "", "definition": definition}]})
}

fn operator_policy(definition: Json) -> Json {
    let value = json!({"pattern": "", "priority": 0, "definition": definition});
    json!({"parameters": [{"component": "operator_policy", "name": "p", "value": value}]})
}

fn queue(arguments: Json) -> Json {
    json!({"queues": [{"name": "q", "arguments": arguments}]})
}

/// A queue with `type`, in a virtual host with this default type.
fn typed_queue(default_type: &str, queue_type: &str, arguments: Json) -> Json {
    json!({
        "vhosts": [{"name": "/", "metadata": {"default_queue_type": default_type}}],
        "queues": [{"name": "q", "type": queue_type, "arguments": arguments}],
    })
}

fn binding(source: &str, key: &str, arguments: Json) -> Json {
    json!({"queues": [{"name": "q"}], "bindings": [{
        "source": source, "destination": "q", "destination_type": "queue",
        "routing_key": key, "arguments": arguments,
    }]})
}

fn with_pattern(pattern: &str) -> [Json; 2] {
    [
        json!({"policies": [{"name": "p", "pattern": pattern, "definition": {"max-length": 1}}]}),
        json!({"permissions": [{"user": "guest", "configure": "", "write": pattern, "read": ""}]}),
    ]
}

fn topic_permission(user: &str, host: &str, write: &str) -> Json {
    json!({"topic_permissions": [
        {"user": user, "vhost": host, "exchange": "amq.topic", "write": write, "read": ".*"},
    ]})
}

#[tokio::test]
async fn as_4_3_it_refuses_what_the_import_refuses() {
    let files = [
        policy(json!({})),
        policy(json!({"max-length": 20.0})),
        policy(json!({"max-in-memory-length": -1})),
        policy(json!({"consumer-disconnected-timeout": "x"})),
        policy(json!({"queue-mode": "x"})),
        policy(json!({"queue-version": 3})),
        policy(json!({"queue-leader-locator": "min-masters"})),
        policy(json!({"queue-master-locator": "client-local"})),
        policy(json!({"target-group-size": 0})),
        policy(json!({"stream-filter-size-bytes": 15})),
        policy(json!({"stream-max-segment-size-bytes": 3_000_000_001_u64})),
        policy(json!({"delayed-retry-min": 0})),
        policy(json!({"delayed-retry-type": "all"})),
        policy(json!({"delayed-retry-min": 5, "delayed-retry-max": 4})),
        operator_policy(json!({"dead-letter-exchange": "x"})),
        json!({"parameters": [{"component": "operator_policy", "name": "p", "value": {
            "pattern": "", "definition": {"max-length": 1},
        }}]}),
        queue(json!({"x-max-length": 1e6})),
        queue(json!({"own": [{"a": null}]})),
        typed_queue("undefined", "quorum", json!({"x-delivery-limit": 5})),
        typed_queue("quorum", "classic", json!({"x-max-priority": 5})),
        typed_queue("quorum", "stream", json!({"x-max-age": "1D"})),
        typed_queue("stream", "classic", json!({"x-message-ttl": 5})),
        // The import ignores a default type beside the `metadata`.
        json!({
            "vhosts": [{"name": "/", "default_queue_type": "quorum"}],
            "queues": [{"name": "q", "arguments": {"x-delivery-limit": 5}}],
        }),
        json!({"exchanges": [{"name": "e", "type": "direct", "arguments": {"a": null}}]}),
        binding("amq.headers", "", json!({"a": null})),
        binding("amq.topic", "#.#.#", json!({})),
        json!({"topic_permissions": [
            {"user": "guest", "exchange": "missing", "write": ".*", "read": ".*"},
        ]}),
    ];
    let patterns = [&"a".repeat(1025), r"^orders[\w-.]+$"];
    for file in files
        .into_iter()
        .chain(patterns.into_iter().flat_map(with_pattern))
    {
        assert_eq!(left_out(Version::V4_3, &file).await.len(), 1, "{file}");
        assert_eq!(left_out(Version::V4_0, &file).await, [""; 0], "{file}");
    }

    let locator = policy(json!({"queue-master-locator": "client-local"}));
    let builder = Broker::builder().definitions(locator.to_string()).unwrap();
    let builder = builder.permit_deprecated(DeprecatedFeature::QueueMasterLocator);
    builder.version(Version::V4_3).start().await.unwrap();
}

#[tokio::test]
async fn the_import_of_4_4_has_other_limits() {
    let segment = |bytes: u32| policy(json!({"stream-max-segment-size-bytes": bytes}));
    // How many parts 4.3 and 4.4 leave out.
    let mut cases = vec![
        (segment(4095), [0, 1]),
        (segment(4096), [0, 0]),
        (policy(json!({"member-placement-tag": "zone"})), [1, 0]),
        (policy(json!({"member-placement-tag": ""})), [1, 1]),
        (
            operator_policy(json!({"member-placement-tag": "zone"})),
            [1, 0],
        ),
    ];
    cases.extend(with_pattern(&"a".repeat(4096)).map(|file| (file, [1, 0])));
    cases.extend(with_pattern(&"a".repeat(4097)).map(|file| (file, [1, 1])));
    for (file, expected) in cases {
        let old = left_out(Version::V4_3, &file).await;
        let new = left_out(Version::V4_4, &file).await;
        assert_eq!([old.len(), new.len()], expected, "{file}");
    }
}

#[tokio::test]
async fn what_is_valid_or_has_no_effect_loads() {
    let parameter = |component, value| json!({"parameters": [{"component": component, "name": "limits", "value": value}]});
    let files = [
        policy(json!({"queue-mode": "lazy", "queue-version": 1, "stream-filter-size-bytes": 16})),
        policy(
            json!({"delayed-retry-type": "all", "delayed-retry-min": 5, "delayed-retry-max": 5}),
        ),
        operator_policy(json!({"overflow": "reject-publish", "delivery-limit": -1})),
        queue(json!({"own": 1.0})),
        typed_queue("quorum", "quorum", json!({"x-delivery-limit": 5})),
        typed_queue(
            "quorum",
            "quorum",
            json!({"x-delivery-limit": 5, "x-queue-type": "undefined"}),
        ),
        typed_queue(
            "classic",
            "quorum",
            json!({"x-delivery-limit": 5, "x-queue-type": "quorum"}),
        ),
        typed_queue("quorum", "classic", json!({"x-message-ttl": 5})),
        topic_permission("guest", "/", ".*"),
        topic_permission("guest", "/", "^.*$"),
        queue(json!({"x-queue-type": "undefined"})),
        json!({"users": [{"name": "a", "password": "a", "limits": {"max-connections": -1}}]}),
        json!({"vhosts": [{"name": "a", "limits": {"max-queues": -1}}]}),
        parameter("vhost-limits", json!({"max-queues": -1})),
        parameter("federation-upstream", json!({"uri": "amqp://"})),
        json!({"global_parameters": [{"name": "mqtt_port_to_vhost_mapping", "value": {}}]}),
        json!({"queues": [], "shovels": [], "other": null}),
    ];
    let patterns = [&"a".repeat(1024), r"^orders[\w.-]+$", r"^(?!amq\.)"];
    for file in files
        .into_iter()
        .chain(patterns.into_iter().flat_map(with_pattern))
    {
        for version in [Version::V4_0, Version::V4_3] {
            assert_eq!(left_out(version, &file).await, [""; 0], "{file}");
        }
    }

    for file in [
        topic_permission("guest", "/", ""),
        topic_permission("nobody", "/", ".*"),
        topic_permission("guest", "nowhere", ".*"),
        parameter(
            "vhost-limits",
            json!({"max-queues": -1, "max-connections": 0}),
        ),
    ] {
        assert_eq!(left_out(Version::V4_0, &file).await.len(), 1, "{file}");
    }
}

#[tokio::test]
async fn the_policy_of_a_stream_wins_over_smaller_arguments() {
    for version in [Version::V4_0, Version::V4_3] {
        for key in ["max-length-bytes", "stream-max-segment-size-bytes"] {
            let mut file = policy(json!({key: 1_000_000}));
            file["queues"] = json!([{"name": "q", "arguments": {
                "x-queue-type": "stream",
                "x-max-length-bytes": 2000,
                "x-stream-max-segment-size-bytes": 1000,
            }}]);
            let builder = Broker::builder().definitions(file.to_string()).unwrap();
            let broker = builder.version(version).start().await.unwrap();
            let stream = broker.queue("q");
            assert!((0..50).all(|_| stream.put("a".repeat(500))));
            assert_eq!(stream.ready(), 50, "{version} {key}");
        }
    }
}
