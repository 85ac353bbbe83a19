//! A node judges the rules on the types of arguments, on binding keys and on dead-letter keys.

use amqp_codec::{MethodFields, MethodId, queue};
use serde_json::json;

use super::super::QueueType::{Classic, Quorum, Stream};
use super::super::fixtures::table;
use super::node::{CHANNEL, Node, short};

/// Returns a line for each mismatch between the node and the rules.
pub(super) async fn compare(node: &Node) -> Vec<String> {
    let mut mismatches = compare_types_of_arguments(node).await;
    mismatches.extend(compare_binding_keys(node).await);
    mismatches.extend(compare_dead_letter_key(node).await);
    mismatches
}

async fn compare_types_of_arguments(node: &Node) -> Vec<String> {
    // `x-stream-filter-size-bytes` is missing, because the patches of 4.2 differ in it.
    let arguments = [
        (Classic, "x-expires"),
        (Classic, "x-message-ttl"),
        (Classic, "x-max-length"),
        (Classic, "x-max-length-bytes"),
        (Classic, "x-max-priority"),
        (Classic, "x-queue-version"),
        (Quorum, "x-max-in-memory-length"),
        (Quorum, "x-max-in-memory-bytes"),
        (Quorum, "x-quorum-initial-group-size"),
        (Quorum, "x-delivery-limit"),
        (Quorum, "x-consumer-timeout"),
        (Quorum, "x-consumer-disconnected-timeout"),
        (Quorum, "x-delayed-retry-min"),
        (Quorum, "x-delayed-retry-max"),
        (Stream, "x-initial-cluster-size"),
        (Stream, "x-stream-max-segment-size-bytes"),
    ];
    let mut mismatches = Vec::new();
    for (queue_type, argument) in arguments {
        let declare = queue::Declare {
            queue: short(argument),
            durable: true,
            arguments: table(&json!({"x-queue-type": queue_type.name(), argument: 2.0})),
            ..Default::default()
        };
        let is_refused = is_refused(node, declare).await;
        if is_refused != node.series.checks_type_of(argument) {
            mismatches.push(format!("a double for {argument} is refused: {is_refused}"));
        }
    }
    mismatches
}

async fn compare_binding_keys(node: &Node) -> Vec<String> {
    let mut client = node.connect().await;
    client.declare(CHANNEL, "bound", table(&json!({}))).await;

    let mut mismatches = Vec::new();
    for key in ["#.a.#", "#.#.#", "#.a.#.b.#", "#.#.a#.##"] {
        let bind = queue::Bind {
            queue: short("bound"),
            exchange: short("amq.topic"),
            routing_key: short(key),
            ..Default::default()
        };
        let is_refused = is_refused(node, bind).await;
        if is_refused != node.series.refuses_binding_key(key) {
            mismatches.push(format!("the binding key {key} is refused: {is_refused}"));
        }
    }
    mismatches
}

async fn compare_dead_letter_key(node: &Node) -> Option<String> {
    const RESTRICT: &str = r#"ok = rabbit_auth_backend_internal:set_topic_permissions(
        <<"guest">>, <<"/">>, <<"amq.topic">>, <<"^allowed$">>, <<".*">>, <<"test">>)"#;
    node.call(RESTRICT, &json!({})).await;

    let arguments =
        json!({"x-dead-letter-exchange": "amq.topic", "x-dead-letter-routing-key": "other"});
    let declare = queue::Declare {
        queue: short("dead-lettering"),
        durable: true,
        arguments: table(&arguments),
        ..Default::default()
    };
    let is_refused = is_refused(node, declare).await;
    (is_refused != node.series.authorizes_dead_letter_key())
        .then(|| format!("a dead-letter key without a permission is refused: {is_refused}"))
}

async fn is_refused(node: &Node, request: impl MethodFields) -> bool {
    let mut client = node.connect().await;
    client.send(CHANNEL, request).await;
    let answer = client.expect_where(CHANNEL, "an answer", |_| true).await;
    answer.id() == MethodId::CHANNEL_CLOSE
}
