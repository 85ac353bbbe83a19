//! How an operator policy limits a policy.

use std::collections::BTreeMap;

use amqp_broker::ExportedPolicy;
use amqp_broker::effective_policy::merge;
use amqp_codec::Value;

use super::{Chosen, Series};

impl Series {
    /// The keys of a queue's policy and operator policy together: what the management UI shows as
    /// the effective policy definition.
    pub(crate) fn effective_policy(self, chosen: &Chosen<'_>) -> BTreeMap<String, Value<'static>> {
        let mut effective: BTreeMap<_, _> = entries_of_last(&chosen.policies).collect();
        for (key, operator_value) in entries_of_last(&chosen.operator_policies) {
            let value = match effective.remove(&key) {
                Some(value) => merge(self.numbers(), &key, value, operator_value),
                None => operator_value,
            };
            effective.insert(key, value);
        }
        effective
    }
}

fn entries_of_last<'p>(
    policies: &[&'p ExportedPolicy],
) -> impl Iterator<Item = (String, Value<'static>)> + use<'p> {
    let last = policies.last().copied();
    last.into_iter()
        .flat_map(|policy| &policy.definition)
        .map(|(key, value)| (key.to_string(), value.into_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fixtures::{map, operator_policy, policy};
    use super::*;

    #[test]
    fn each_key_has_its_way_to_merge() {
        let old = Series::V3_13;
        let new = Series::V4_3;
        let cases = [
            // policy, operator policy, effective
            (old, "max-length", json!([2, 3, 2])),
            (old, "message-ttl", json!([3, 2, 2])),
            (old, "delivery-limit", json!([2, 3, 2])),
            (new, "delivery-limit", json!([2, 3, 2])),
            (new, "delivery-limit", json!([-1, 3, 3])),
            (new, "delivery-limit", json!([3, -1, 3])),
            (new, "delivery-limit", json!([-1, -2, -1])),
            (new, "target-group-size", json!([5, 3, 5])),
            (new, "delayed-retry-min", json!([5, 3, 5])),
            (new, "delayed-retry-max", json!([3, 5, 3])),
            (
                new,
                "delayed-retry-type",
                json!(["all", "failed", "failed"]),
            ),
            (old, "queue-version", json!([1, 2, 2])),
            (old, "queue-version", json!([2, 1, 1])),
            (old, "ha-mode", json!(["all", "exactly", "all"])),
            (old, "ha-mode", json!(["nodes", "exactly", "exactly"])),
            (old, "ha-params", json!([3, 2, 3])),
            (old, "ha-params", json!([1, ["a", "b"], 1])),
            (old, "ha-params", json!([["a"], ["b"], ["b"]])),
        ];
        for (series, key, values) in cases {
            let policy = policy(&json!({key: values[0]}));
            let operator_policy = operator_policy(&json!({key: values[1]}));
            let effective = series.effective_policy(&Chosen {
                policies: vec![&policy],
                operator_policies: vec![&operator_policy],
            });
            assert_eq!(
                effective,
                map(&json!({key: values[2]})),
                "{series} {values}"
            );
        }
    }

    #[test]
    fn the_last_of_each_list_gives_its_keys() {
        let first = policy(&json!({"expires": 1}));
        let last = policy(&json!({"max-length": 2}));
        let operator_policy = operator_policy(&json!({"message-ttl": 3}));
        let effective = Series::V4_3.effective_policy(&Chosen {
            policies: vec![&first, &last],
            operator_policies: vec![&operator_policy],
        });
        assert_eq!(effective, map(&json!({"max-length": 2, "message-ttl": 3})));
    }
}
