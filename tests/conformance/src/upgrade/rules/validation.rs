//! Which policies a node with default settings refuses to import (`rabbit_policy`, and each key's
//! `validate_policy`). One refused policy fails the import of the whole file.

use amqp_broker::ExportedPolicy;
use amqp_codec::{Table, Value};

use super::{Series, is_mirroring_key};

const DEFINITION_BYTES_MAX: usize = 65_536;

/// The key for the size of a stream's segments.
pub(crate) const SEGMENT_SIZE: &str = "stream-max-segment-size-bytes";
/// For the series that have a smallest size.
pub(crate) const SEGMENT_BYTES_MIN: i64 = 4096;
const SEGMENT_BYTES_MAX: i64 = 3_000_000_000;

/// The values that a key of a policy can have.
#[derive(Debug, Clone, Copy)]
enum Values {
    /// The series does not have the key, or denies it by default.
    None,
    Text,
    NonEmptyText,
    OneOf(&'static [&'static str]),
    AtLeast(i64),
    Between(i64, i64),
    /// A positive number with a unit, such as `7D`.
    Age,
    /// Another key decides, or the plugin that has the key.
    Any,
}

impl Series {
    /// The keys of a policy's definition for which this series refuses the policy, in their order.
    /// Before them come `pattern`, `apply-to` and `definition`, if that field is refused, and
    /// `definition-size`. No `Export` has a name beyond the 1,024 bytes that 4.4.1 allows.
    ///
    /// A key that we do not know may belong to a plugin, and is not refused.
    pub(crate) fn refused_keys(self, policy: &ExportedPolicy) -> Vec<String> {
        let mut refused = Vec::new();
        if self.refuses_length_of(&policy.pattern) {
            refused.push("pattern".to_owned());
        }
        if !self.knows_apply_to(&policy.apply_to) {
            refused.push("apply-to".to_owned());
        }
        if policy.definition.is_empty() {
            refused.push("definition".to_owned());
        }
        if self.limits_size_of_definition()
            && erlang_size(&policy.definition) > DEFINITION_BYTES_MAX
        {
            refused.push("definition-size".to_owned());
        }

        for (key, value) in &policy.definition {
            let key = key.to_string();
            let Some(values) = self.values_of(&key) else {
                continue;
            };
            let is_accepted = values.contains(&value)
                && fits_other_keys(&key, &value, &policy.definition)
                && (!policy.is_operator_policy || self.allows_in_operator_policy(&key));
            if !is_accepted {
                refused.push(key);
            }
        }
        refused
    }

    /// For the pattern of a policy or of a permission.
    pub(crate) fn refuses_length_of(self, pattern: &str) -> bool {
        self.pattern_bytes_max()
            .is_some_and(|max| pattern.len() > max)
    }

    fn knows_apply_to(self, apply_to: &str) -> bool {
        match apply_to {
            "all" | "queues" | "exchanges" => true,
            "classic_queues" | "quorum_queues" | "streams" => self >= Self::V3_12,
            _ => false,
        }
    }

    /// Returns `None` for a key that no series and no bundled plugin has.
    fn values_of(self, key: &str) -> Option<Values> {
        use Values::{Age, Any, AtLeast, Between, NonEmptyText, OneOf, Text};

        let since = |first, values| match self >= first {
            true => values,
            false => Values::None,
        };
        Some(match key {
            "alternate-exchange" | "dead-letter-exchange" | "dead-letter-routing-key" => Text,
            "dead-letter-strategy" => OneOf(&["at-most-once", "at-least-once"]),
            "overflow" => OneOf(&["drop-head", "reject-publish", "reject-publish-dlx"]),
            "message-ttl" | "max-length" | "max-length-bytes" => AtLeast(0),
            "max-in-memory-length" | "max-in-memory-bytes" | "initial-cluster-size" => AtLeast(0),
            "expires" => AtLeast(1),
            "delivery-limit" if self >= Self::V4_0 => AtLeast(i64::MIN),
            "delivery-limit" => AtLeast(0),
            "consumer-timeout" => since(Self::V3_12, AtLeast(0)),
            "consumer-disconnected-timeout" => since(Self::V4_3, AtLeast(0)),
            "delayed-retry-type" => since(Self::V4_3, OneOf(&DELAYED_RETRY_TYPES)),
            "delayed-retry-min" | "delayed-retry-max" => since(Self::V4_3, AtLeast(1)),
            "max-age" => Age,
            SEGMENT_SIZE if self.refuses_small_segments() => {
                Between(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
            }
            SEGMENT_SIZE => Between(0, SEGMENT_BYTES_MAX),
            "stream-filter-size-bytes" => since(Self::V3_13, Between(16, 255)),
            "target-group-size" => since(Self::V3_13, AtLeast(1)),
            "member-placement-tag" => since(Self::V4_4, NonEmptyText),
            "queue-mode" => OneOf(&["default", "lazy"]),
            "queue-version" => Between(1, 2),
            "queue-leader-locator" => OneOf(&LEADER_LOCATORS),
            "queue-master-locator" => self.master_locators(),
            _ if is_mirroring_key(key) && !self.has_mirroring() => Values::None,
            "ha-mode" => OneOf(&["all", "exactly", "nodes"]),
            "ha-params" => Any,
            "ha-sync-mode" => OneOf(&["manual", "automatic"]),
            "ha-sync-batch-size" => AtLeast(1),
            "ha-promote-on-shutdown" | "ha-promote-on-failure" => OneOf(&["always", "when-synced"]),
            _ if argument_as_key(key).is_some() => Values::None,
            // These belong to the sharding plugin.
            "shards-per-node" | "routing-key" => Any,
            _ if FEDERATION_KEYS.contains(&key) => Text,
            _ => return None,
        })
    }

    fn master_locators(self) -> Values {
        if self >= Self::V4_3 {
            Values::None
        } else if self >= Self::V4_0 {
            Values::OneOf(&MASTER_LOCATORS_FROM_4_0)
        } else {
            Values::OneOf(&["client-local", "random", "min-masters"])
        }
    }

    fn allows_in_operator_policy(self, key: &str) -> bool {
        match key {
            "expires"
            | "message-ttl"
            | "max-length"
            | "max-length-bytes"
            | "max-in-memory-length"
            | "max-in-memory-bytes"
            | "delivery-limit"
            | "target-group-size"
            | "member-placement-tag"
            | "delayed-retry-type"
            | "delayed-retry-min"
            | "delayed-retry-max" => true,
            "queue-version" | "ha-mode" | "ha-params" | "ha-sync-mode" => self >= Self::V3_11,
            "overflow" => self >= Self::V3_12,
            "queue-master-locator" => self >= Self::V4_0,
            _ => false,
        }
    }
}

const DELAYED_RETRY_TYPES: [&str; 4] = ["all", "failed", "returned", "disabled"];
const LEADER_LOCATORS: [&str; 4] = ["client-local", "balanced", "random", "least-leaders"];
const MASTER_LOCATORS_FROM_4_0: [&str; 5] = [
    "client-local",
    "balanced",
    "random",
    "least-leaders",
    "min-masters",
];
const FEDERATION_KEYS: [&str; 3] = [
    "federation-upstream",
    "federation-upstream-set",
    "federation-upstream-pattern",
];

/// Queue arguments that no policy can set, without their `x-`.
const ARGUMENTS_ONLY: [&str; 4] = [
    "max-priority",
    "queue-type",
    "quorum-initial-group-size",
    "single-active-consumer",
];

/// What was meant by a key of a policy that RabbitMQ knows only as a queue argument.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ArgumentAsKey {
    /// No policy can replace this argument.
    Argument(String),
    /// This key, which is the argument without its `x-`.
    Key(String),
}

pub(crate) fn argument_as_key(key: &str) -> Option<ArgumentAsKey> {
    let name = key.trim_start_matches("x-");
    if ARGUMENTS_ONLY.contains(&name) {
        return Some(ArgumentAsKey::Argument(format!("x-{name}")));
    }
    if name == key {
        return None;
    }
    // A key that is gone, or that needs a plugin, would be refused too.
    match Series::NEWEST.values_of(name)? {
        Values::None | Values::Any => None,
        _ => Some(ArgumentAsKey::Key(name.to_owned())),
    }
}

/// Whether the key is one of federation, or one that we do not know.
pub(super) fn may_be_queue_key_of_plugin(key: &str) -> bool {
    // Each series knows the same keys here, also those that it refuses.
    FEDERATION_KEYS.contains(&key) || Series::NEWEST.values_of(key).is_none()
}

/// The size of a definition as a list of pairs in Erlang's external term format, which is how a
/// node measures it. The result is exact for texts, and a few bytes too large for each number.
fn erlang_size(definition: &Table<'_>) -> usize {
    // What that format needs beyond the encoding of AMQP.
    const FOR_THE_LIST: usize = 3;
    const FOR_EACH_PAIR: usize = 6;
    definition.encoded_len() + FOR_THE_LIST + FOR_EACH_PAIR * definition.iter().count()
}

/// Whether the other keys of the definition allow this one.
fn fits_other_keys(key: &str, value: &Value<'_>, definition: &Table<'_>) -> bool {
    match key {
        "ha-mode" => value.as_str() == Some("all") || definition.contains_key("ha-params"),
        "ha-params" => match definition.get_str("ha-mode") {
            Some("exactly") => Values::AtLeast(1).contains(value),
            Some("nodes") => value.as_array().is_some_and(|nodes| {
                !nodes.is_empty() && nodes.iter().all(|node| Values::Text.contains(&node))
            }),
            _ => false,
        },
        _ if is_mirroring_key(key) => definition.contains_key("ha-mode"),
        "delayed-retry-type" => {
            value.as_str() == Some("disabled") || definition.contains_key("delayed-retry-min")
        }
        "delayed-retry-max" => definition
            .get_i64("delayed-retry-min")
            .is_none_or(|minimum| Values::AtLeast(minimum).contains(value)),
        _ => true,
    }
}

impl Values {
    fn contains(self, value: &Value<'_>) -> bool {
        match self {
            Self::None => false,
            Self::Text => value.as_str().is_some(),
            Self::NonEmptyText => value.as_str().is_some_and(|text| !text.is_empty()),
            Self::OneOf(names) => value.as_str().is_some_and(|name| names.contains(&name)),
            Self::AtLeast(lowest) => Self::Between(lowest, i64::MAX).contains(value),
            Self::Between(lowest, highest) => value
                .as_i64()
                .is_some_and(|integer| (lowest..=highest).contains(&integer)),
            Self::Age => value.as_str().is_some_and(is_age),
            Self::Any => true,
        }
    }
}

fn is_age(text: &str) -> bool {
    text.strip_suffix(['Y', 'M', 'D', 'h', 'm', 's'])
        .is_some_and(|count| {
            count.bytes().all(|byte| byte.is_ascii_digit())
                && count.bytes().any(|digit| digit != b'0')
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fixtures::{operator_policy, policy};
    use super::*;

    #[test]
    fn keys_and_values_come_and_go() {
        let old = Series::V3_13;
        let new = Series::V4_3;
        let cases = [
            (old, "ha-mode", json!("all"), true),
            (Series::V4_0, "ha-mode", json!("all"), false),
            (Series::V4_2, "queue-master-locator", json!("random"), true),
            (new, "queue-master-locator", json!("random"), false),
            (old, "queue-master-locator", json!("balanced"), false),
            (old, "delivery-limit", json!(-1), false),
            (Series::V4_0, "delivery-limit", json!(-1), true),
            (Series::V3_11, "consumer-timeout", json!(1), false),
            (Series::V3_12, "consumer-timeout", json!(1), true),
            (Series::V4_2, "delayed-retry-min", json!(1), false),
            (new, "delayed-retry-min", json!(1), true),
            (new, "queue-mode", json!("lazy"), true),
            (new, "queue-version", json!(1), true),
            (new, "expires", json!(0), false),
            (new, "message-ttl", json!(0), true),
            (new, "message-ttl", json!("5"), false),
            (new, "max-age", json!("7D"), true),
            (new, "max-age", json!("0D"), false),
            (new, "max-age", json!("7d"), false),
            (new, "max-priority", json!(5), false),
            (new, "federation-upstream-set", json!("all"), true),
            (new, "key-of-a-plugin", json!(1), true),
            (new, "member-placement-tag", json!("az"), false),
            (Series::V4_4, "member-placement-tag", json!("az"), true),
            (Series::V4_4, "member-placement-tag", json!(""), false),
            (new.at_patch(7), SEGMENT_SIZE, json!(4095), true),
            (new.at_patch(8), SEGMENT_SIZE, json!(4095), false),
            (new.at_patch(8), SEGMENT_SIZE, json!(4096), true),
            (Series::V4_4, SEGMENT_SIZE, json!(4095), true),
            (Series::V4_4.at_patch(1), SEGMENT_SIZE, json!(4095), false),
        ];
        for (series, key, value, is_accepted) in cases {
            let refused = series.refused_keys(&policy(&json!({key: value, "max-length": 1})));
            let expected = Vec::from_iter((!is_accepted).then_some(key));
            assert_eq!(refused, expected, "{series} {key} {value}");
        }
    }

    #[test]
    fn an_operator_policy_takes_fewer_keys() {
        let cases = [
            (Series::V4_3, "max-length", json!(1), true),
            (Series::V4_3, "dead-letter-exchange", json!("dead"), false),
            (Series::V4_3, "consumer-timeout", json!(1), false),
            (Series::V3_11, "overflow", json!("drop-head"), false),
            (Series::V3_12, "overflow", json!("drop-head"), true),
            (Series::new(3, 10), "ha-mode", json!("all"), false),
            (Series::V3_11, "ha-mode", json!("all"), true),
        ];
        for (series, key, value, is_accepted) in cases {
            let refused = series.refused_keys(&operator_policy(&json!({key: value})));
            assert_eq!(refused.is_empty(), is_accepted, "{series} {key}");
        }
    }

    #[test]
    fn some_keys_need_others() {
        let old = Series::V3_13;
        let new = Series::V4_3;
        let two_mirrors = || json!({"ha-mode": "exactly", "ha-params": 2});
        let inverted_delays = json!({"delayed-retry-min": 2, "delayed-retry-max": 1});
        let cases: [(_, _, &[&str]); 8] = [
            (old, two_mirrors(), &[]),
            (new, two_mirrors(), &["ha-mode", "ha-params"]),
            (old, json!({"ha-mode": "exactly"}), &["ha-mode"]),
            (
                old,
                json!({"ha-mode": "all", "ha-params": 2}),
                &["ha-params"],
            ),
            (old, json!({"ha-sync-mode": "manual"}), &["ha-sync-mode"]),
            (new, json!({"delayed-retry-type": "disabled"}), &[]),
            (
                new,
                json!({"delayed-retry-type": "all"}),
                &["delayed-retry-type"],
            ),
            (new, inverted_delays, &["delayed-retry-max"]),
        ];
        for (series, definition, expected) in cases {
            let refused = series.refused_keys(&policy(&definition));
            assert_eq!(refused, expected, "{series} {definition}");
        }
    }

    #[test]
    fn the_fields_of_a_policy_can_be_refused() {
        let mut policy = policy(&json!({}));
        policy.pattern = "a".repeat(1025);
        policy.apply_to = "streams".to_owned();
        let refused_by = |series: Series| series.refused_keys(&policy);
        assert_eq!(refused_by(Series::V3_11), ["apply-to", "definition"]);
        assert_eq!(refused_by(Series::V4_3), ["pattern", "definition"]);
        assert_eq!(refused_by(Series::V4_3.at_patch(8)), ["definition"]);
        assert_eq!(refused_by(Series::V4_4), ["pattern", "definition"]);
        assert_eq!(refused_by(Series::V4_4.at_patch(1)), ["definition"]);
    }
}
