//! RabbitMQ's rules for the effective policy of a queue: which policies the queue can have, and how
//! an operator policy limits a policy (`rabbit_policy`).
//!
//! The broker shares them with `amqp-conformance upgrade-check`, whose tests compare them with a
//! real node. They are not part of this crate's API.

use amqp_codec::{ShortStr, Value};

/// The major and minor version of RabbitMQ.
pub(super) type Series = (u32, u32);

const CLASSIC: &str = "classic";
const QUORUM: &str = "quorum";
const STREAM: &str = "stream";

/// Whether a queue with this `x-queue-type` can have a policy with this `apply-to` and these keys.
pub fn applies<'k>(
    series: Series,
    queue_type: &str,
    apply_to: &str,
    mut keys: impl Iterator<Item = ShortStr<'k>>,
) -> bool {
    let is_covered = match (apply_to, queue_type) {
        ("all" | "queues", _) => true,
        ("classic_queues", CLASSIC) | ("quorum_queues", QUORUM) | ("streams", STREAM) => {
            series >= (3, 12)
        }
        _ => false,
    };
    is_covered && !keys.any(|key| ignores_policies_with(series, &key.to_string_lossy(), queue_type))
}

/// Whether this key makes the type pass over the whole policy, so that one of a lower priority
/// applies. Each type lists such keys as `unsupported_policies`.
fn ignores_policies_with(series: Series, key: &str, queue_type: &str) -> bool {
    match key {
        "max-age" | "stream-max-segment-size-bytes" | "initial-cluster-size" => {
            queue_type != STREAM
        }
        "delivery-limit" | "dead-letter-strategy" => queue_type != QUORUM,
        "ha-mode"
        | "ha-params"
        | "ha-sync-mode"
        | "ha-promote-on-shutdown"
        | "ha-promote-on-failure"
        | "queue-master-locator"
        | "queue-mode"
        | "max-priority" => queue_type != CLASSIC,
        "expires"
        | "message-ttl"
        | "dead-letter-exchange"
        | "dead-letter-routing-key"
        | "max-length"
        | "overflow" => queue_type == STREAM,
        "max-in-memory-length" | "max-in-memory-bytes" => {
            queue_type == STREAM || queue_type == CLASSIC && series >= (3, 12)
        }
        "target-group-size" => queue_type != QUORUM && series >= (3, 12),
        "queue-leader-locator" => queue_type == CLASSIC && series < (4, 0),
        "single-active-consumer" => queue_type != CLASSIC && series < (4, 2),
        "selector-fields" | "selector-field-max-bytes" => series >= (4, 3),
        _ => false,
    }
}

/// The value that counts if both a policy and an operator policy have the key (each key's
/// `merge_policy_value`).
#[must_use]
pub fn merge<'v>(series: Series, key: &str, policy: Value<'v>, operator: Value<'v>) -> Value<'v> {
    let policy_wins = match key {
        "delivery-limit" if series >= (4, 0) => is_stricter_delivery_limit(&policy, &operator),
        "delivery-limit"
        | "expires"
        | "message-ttl"
        | "max-length"
        | "max-length-bytes"
        | "max-in-memory-length"
        | "max-in-memory-bytes"
        | "delayed-retry-max" => is_less(&policy, &operator),
        "target-group-size" | "delayed-retry-min" => is_less(&operator, &policy),
        "ha-mode" => mirroring_mode_rank(&policy) > mirroring_mode_rank(&operator),
        "ha-params" => mirror_count_rank(&policy) > mirror_count_rank(&operator),
        _ => false,
    };
    if policy_wins { policy } else { operator }
}

fn mirroring_mode_rank(mode: &Value<'_>) -> Option<usize> {
    ["nodes", "exactly", "all"]
        .iter()
        .position(|name| mode.as_str() == Some(name))
}

/// A number of mirrors wins over any list of nodes. Otherwise the larger number or list wins.
fn mirror_count_rank(parameters: &Value<'_>) -> (Option<i64>, Option<usize>) {
    let node_count = parameters.as_array().map(|nodes| nodes.len());
    (parameters.as_i64(), node_count)
}

/// Whether `value` is less than `other`. As in Erlang, any number is less than a string.
#[must_use]
pub fn is_less(value: &Value<'_>, other: &Value<'_>) -> bool {
    if let (Some(integer), Some(other)) = (value.as_i64(), other.as_i64()) {
        return integer < other;
    }
    match (number(value), number(other)) {
        (Some(number), Some(other)) => number < other,
        (Some(_), None) => true,
        (None, _) => false,
    }
}

/// Whether `limit` wins over `other` as a delivery limit of 4.0 or later. A negative limit means
/// no limit, so the greater value wins if either is negative.
#[must_use]
pub fn is_stricter_delivery_limit(limit: &Value<'_>, other: &Value<'_>) -> bool {
    let is_negative = |value| is_less(value, &Value::I64(0));
    match is_negative(limit) || is_negative(other) {
        true => is_less(other, limit),
        false => is_less(limit, other),
    }
}

fn number(value: &Value<'_>) -> Option<f64> {
    let integer = value.as_i64().map(|integer| integer as f64);
    integer.or_else(|| value.as_f64())
}
