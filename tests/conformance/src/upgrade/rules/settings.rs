//! Whether a queue's argument or its policy decides a setting.

use std::collections::BTreeMap;

use amqp_broker::effective_policy::{is_less, is_stricter_delivery_limit};
use amqp_codec::{Table, Value};

use super::validation::may_be_queue_key_of_plugin;
use super::{QueueType, Series};

/// The value that a queue goes by.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Setting {
    /// As it was written, unless the type takes it for another. An argument whose type the broker does not check can have any type.
    pub value: Value<'static>,
    pub source: Source,
}

/// Where the value of a [`Setting`] comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Argument,
    Policy,
}

/// Which value counts if both an argument and a policy give one.
#[derive(Debug, Clone, Copy)]
enum Winner {
    Argument,
    Policy,
    Lower,
    StricterDeliveryLimit,
}

/// From 4.0.
const DEFAULT_DELIVERY_LIMIT: u64 = 20;

/// Each of these keys does nothing without the key beside it.
const PREREQUISITES: [(&str, &str); 4] = [
    ("dead-letter-routing-key", "dead-letter-exchange"),
    ("dead-letter-strategy", "dead-letter-exchange"),
    ("delayed-retry-min", "delayed-retry-type"),
    ("delayed-retry-max", "delayed-retry-type"),
];

impl Series {
    /// The settings that decide what happens to a queue's messages and consumers, by their keys in
    /// policies. `policy` is the result of [`effective_policy`](Self::effective_policy).
    ///
    /// The result has no built-in default, no key that this type does not heed, and no key that
    /// only chooses storage or placement. A plugin's keys are taken from the policy.
    pub(crate) fn settings(
        self,
        queue_type: QueueType,
        arguments: &Table<'_>,
        policy: &BTreeMap<String, Value<'static>>,
    ) -> BTreeMap<String, Setting> {
        let mut settings = BTreeMap::new();
        for (key, winner) in self.heeded_keys(queue_type) {
            let argument = arguments.get(format!("x-{key}"));
            if let Some(setting) = winner.decide(argument, policy.get(key)) {
                settings.insert(key.to_owned(), setting);
            }
        }

        // A quorum queue accepts this value, and then drops its oldest messages.
        if let Some(overflow) = settings.get_mut("overflow")
            && queue_type == QueueType::Quorum
            && overflow.value.as_str() == Some("reject-publish-dlx")
        {
            overflow.value = "drop-head".into();
        }

        for (key, prerequisite) in PREREQUISITES {
            if !settings.contains_key(prerequisite) {
                settings.remove(key);
            }
        }

        for (key, value) in policy {
            if may_be_queue_key_of_plugin(key) {
                settings.insert(key.clone(), Setting::new(value.clone(), Source::Policy));
            }
        }
        settings
    }

    /// How often a queue with these [`settings`](Self::settings) lets a message come back.
    pub(crate) fn delivery_limit(
        self,
        queue_type: QueueType,
        settings: &BTreeMap<String, Setting>,
    ) -> Option<u64> {
        let limit = settings.get("delivery-limit").map(|setting| &setting.value);
        let limit = match limit {
            _ if queue_type != QueueType::Quorum => return None,
            None => return (self >= Self::V4_0).then_some(DEFAULT_DELIVERY_LIMIT),
            Some(limit) if self >= Self::V4_3 => match limit.as_i64() {
                Some(limit) => limit,
                None => return Some(DEFAULT_DELIVERY_LIMIT),
            },
            // No count exceeds a string.
            Some(limit) => limit
                .as_i64()
                .or(limit.as_f64().map(|limit| limit as i64))?,
        };
        // Before 4.0 a negative limit acts like 0.
        u64::try_from(limit)
            .ok()
            .or((self < Self::V4_0).then_some(0))
    }

    fn heeded_keys(self, queue_type: QueueType) -> Vec<(&'static str, Winner)> {
        let mut keys = match queue_type {
            QueueType::Classic => CLASSIC_KEYS.to_vec(),
            QueueType::Quorum => self.quorum_keys(),
            QueueType::Stream => STREAM_KEYS.to_vec(),
        };

        if self.has_consumer_timeout(queue_type) {
            keys.push(("consumer-timeout", Winner::Lower));
        }
        keys
    }

    /// Whether a queue of this type can have a consumer timeout of its own.
    ///
    /// Up to 4.2 the channel times out a consumer of any type of queue (`rabbit_channel`). From 4.3
    /// the queue does, and only quorum queues can.
    pub(crate) fn has_consumer_timeout(self, queue_type: QueueType) -> bool {
        match queue_type {
            QueueType::Quorum => self >= Self::V3_12,
            QueueType::Classic | QueueType::Stream => (Self::V3_12..Self::V4_3).contains(&self),
        }
    }

    /// From `rabbit_quorum_queue`.
    fn quorum_keys(self) -> Vec<(&'static str, Winner)> {
        let mut keys = vec![
            ("message-ttl", Winner::Lower),
            ("max-length", Winner::Lower),
            ("max-length-bytes", Winner::Lower),
            ("overflow", Winner::Policy),
            ("dead-letter-exchange", Winner::Argument),
            ("dead-letter-routing-key", Winner::Argument),
            ("dead-letter-strategy", Winner::Argument),
        ];
        keys.extend(match self >= Self::V4_0 {
            true => [
                ("expires", Winner::Lower),
                ("delivery-limit", Winner::StricterDeliveryLimit),
            ],
            false => [
                ("expires", Winner::Policy),
                ("delivery-limit", Winner::Lower),
            ],
        });
        if self >= Self::V4_3 {
            keys.extend([
                ("consumer-disconnected-timeout", Winner::Lower),
                ("delayed-retry-type", Winner::Policy),
                ("delayed-retry-min", Winner::Lower),
                ("delayed-retry-max", Winner::Lower),
            ]);
        }
        keys
    }
}

/// From `rabbit_amqqueue_process`.
const CLASSIC_KEYS: [(&str, Winner); 7] = [
    ("expires", Winner::Lower),
    ("message-ttl", Winner::Lower),
    ("max-length", Winner::Lower),
    ("max-length-bytes", Winner::Lower),
    ("overflow", Winner::Argument),
    ("dead-letter-exchange", Winner::Argument),
    ("dead-letter-routing-key", Winner::Argument),
];

/// From `rabbit_stream_queue`. A stream that runs already does not take a new segment size from a
/// policy; these are the rules for one that is declared under the policy.
const STREAM_KEYS: [(&str, Winner); 3] = [
    ("max-length-bytes", Winner::Policy),
    ("max-age", Winner::Policy),
    ("stream-max-segment-size-bytes", Winner::Policy),
];

impl Winner {
    fn decide(self, argument: Option<Value<'_>>, policy: Option<&Value<'_>>) -> Option<Setting> {
        match (argument, policy) {
            (Some(argument), Some(policy)) if self.is_policy(&argument, policy) => {
                Some(Setting::new(policy.clone(), Source::Policy))
            }
            (Some(argument), _) => Some(Setting::new(argument, Source::Argument)),
            (None, Some(policy)) => Some(Setting::new(policy.clone(), Source::Policy)),
            (None, None) => None,
        }
    }

    /// Whether the policy's value counts, and differs from the argument.
    fn is_policy(self, argument: &Value<'_>, policy: &Value<'_>) -> bool {
        match self {
            Self::Argument => false,
            Self::Policy => match (argument.as_i64(), policy.as_i64()) {
                (Some(argument), Some(policy)) => argument != policy,
                _ => argument != policy,
            },
            Self::Lower => is_less(policy, argument),
            Self::StricterDeliveryLimit => is_stricter_delivery_limit(policy, argument),
        }
    }
}

impl Setting {
    fn new(value: Value<'_>, source: Source) -> Self {
        Self {
            value: value.into_owned(),
            source,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::super::fixtures::{map, table, value};
    use super::QueueType::{Classic, Quorum, Stream};
    use super::Source::{Argument, Policy};
    use super::*;

    #[test]
    fn the_winner_depends_on_key_type_and_series() {
        let old = Series::V3_13;
        let new = Series::V4_3;
        let overflows = || json!(["reject-publish", "drop-head"]);
        let cases = [
            // argument, policy
            (new, Classic, "max-length", json!([2, 3]), Argument),
            (new, Classic, "max-length", json!([3, 2]), Policy),
            (new, Classic, "max-length", json!([2, 2]), Argument),
            (new, Classic, "overflow", overflows(), Argument),
            (new, Quorum, "overflow", overflows(), Policy),
            (old, Classic, "expires", json!([2, 3]), Argument),
            (old, Quorum, "expires", json!([2, 3]), Policy),
            (new, Quorum, "expires", json!([2, 3]), Argument),
            (old, Quorum, "delivery-limit", json!([-1, 3]), Argument),
            (new, Quorum, "delivery-limit", json!([-1, 3]), Policy),
            (new, Quorum, "delivery-limit", json!([3, -1]), Argument),
            (new, Quorum, "delivery-limit", json!([3, 2]), Policy),
            (old, Quorum, "consumer-timeout", json!([2.5, 3]), Argument),
            (old, Quorum, "consumer-timeout", json!(["2", 3]), Policy),
            (new, Quorum, "max-length-bytes", json!([2, 3]), Argument),
            (new, Stream, "max-length-bytes", json!([2, 3]), Policy),
            (new, Stream, "max-length-bytes", json!([2, 2]), Argument),
            (new, Stream, "max-age", json!(["1h", "2h"]), Policy),
        ];
        for (series, queue_type, key, values, source) in cases {
            let arguments = table(&json!({format!("x-{key}"): values[0]}));
            let settings = series.settings(queue_type, &arguments, &map(&json!({key: values[1]})));

            let value = match source {
                Argument => value(&values[0]),
                Policy => value(&values[1]),
            };
            let expected = BTreeMap::from([(key.to_owned(), Setting { value, source })]);
            assert_eq!(settings, expected, "{series} {queue_type:?} {values}");
        }
    }

    fn keys(series: Series, queue_type: QueueType, arguments: &Json, policy: &Json) -> Vec<String> {
        let settings = series.settings(queue_type, &table(arguments), &map(policy));
        settings.into_keys().collect()
    }

    #[test]
    fn a_key_counts_only_where_it_is_heeded() {
        let cases = [
            (Series::V3_11, Quorum, "consumer-timeout", false),
            (Series::V3_12, Classic, "consumer-timeout", true),
            (Series::V4_2, Stream, "consumer-timeout", true),
            (Series::V4_3, Classic, "consumer-timeout", false),
            (Series::V4_3, Stream, "consumer-timeout", false),
            (Series::V4_3, Quorum, "consumer-timeout", true),
            (Series::V4_2, Quorum, "delayed-retry-type", false),
            (Series::V4_3, Quorum, "delayed-retry-type", true),
            (Series::V4_3, Classic, "delayed-retry-type", false),
            (Series::V4_3, Quorum, "delayed-retry-min", false),
            (Series::V4_3, Quorum, "dead-letter-routing-key", false),
            (Series::V4_3, Quorum, "dead-letter-strategy", false),
            (Series::V3_13, Classic, "ha-mode", false),
            (Series::V3_13, Classic, "queue-mode", false),
            (Series::V3_13, Classic, "alternate-exchange", false),
            (Series::V3_13, Classic, "shards-per-node", false),
            (Series::V3_13, Classic, "federation-upstream", true),
            (Series::V3_13, Classic, "key-of-a-plugin", true),
        ];
        for (series, queue_type, key, is_heeded) in cases {
            let keys = keys(series, queue_type, &json!({}), &json!({key: 1}));
            assert_eq!(keys == [key], is_heeded, "{series} {queue_type:?} {key}");
        }
    }

    #[test]
    fn a_policy_completes_the_dead_letter_arguments() {
        let arguments = json!({"x-dead-letter-exchange": "", "x-custom": 1, "x-max-priority": 1});
        let policy = json!({"dead-letter-routing-key": "parked"});
        assert_eq!(
            keys(Series::V4_3, Classic, &arguments, &policy),
            ["dead-letter-exchange", "dead-letter-routing-key"]
        );
    }
}
