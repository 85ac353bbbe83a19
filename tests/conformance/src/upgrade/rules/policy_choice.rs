//! Which of the policies that match a queue's name is the queue's policy (`rabbit_policy`).

use amqp_broker::{ExportedPolicy, effective_policy};

use super::{QueueType, Series};

/// The policies that apply to a queue and share the highest priority, in the order of the file.
///
/// RabbitMQ uses one of each list, and does not say which. We take the last.
#[derive(Debug, Clone, Default)]
pub(crate) struct Chosen<'p> {
    pub policies: Vec<&'p ExportedPolicy>,
    pub operator_policies: Vec<&'p ExportedPolicy>,
}

impl Series {
    /// Chooses among the policies whose pattern matches the name of a queue.
    pub(crate) fn choose<'p>(
        self,
        queue_type: QueueType,
        matching: &[&'p ExportedPolicy],
    ) -> Chosen<'p> {
        let (operator_policies, policies) = matching
            .iter()
            .filter(|policy| self.applies(policy, queue_type))
            .partition(|policy| policy.is_operator_policy);
        Chosen {
            policies: of_highest_priority(policies),
            operator_policies: of_highest_priority(operator_policies),
        }
    }

    /// Whether a queue of this type can have the policy, if the pattern matches.
    pub(crate) fn applies(self, policy: &ExportedPolicy, queue_type: QueueType) -> bool {
        let keys = policy.definition.iter().map(|(key, _)| key);
        effective_policy::applies(self.numbers(), queue_type.name(), &policy.apply_to, keys)
    }
}

/// Of the policies that match the name of an exchange, those that apply to it and share the highest
/// priority.
pub(crate) fn choose_for_exchange(mut matching: Vec<&ExportedPolicy>) -> Vec<&ExportedPolicy> {
    matching.retain(|policy| applies_to_exchanges(policy));
    of_highest_priority(matching)
}

pub(crate) fn applies_to_exchanges(policy: &ExportedPolicy) -> bool {
    !policy.is_operator_policy && matches!(&*policy.apply_to, "all" | "exchanges")
}

fn of_highest_priority(mut policies: Vec<&ExportedPolicy>) -> Vec<&ExportedPolicy> {
    let highest = policies.iter().map(|policy| policy.priority).max();
    policies.retain(|policy| Some(policy.priority) == highest);
    policies
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fixtures::{operator_policy, policy};
    use super::QueueType::{Classic, Quorum, Stream};
    use super::*;

    fn types_that_take(series: Series, policy: &ExportedPolicy) -> Vec<QueueType> {
        let mut types = QueueType::ALL.to_vec();
        types.retain(|queue_type| series.applies(policy, *queue_type));
        types
    }

    #[test]
    fn apply_to_names_the_types() {
        let cases: [(_, _, &[_]); 7] = [
            (Series::V4_3, "all", &QueueType::ALL),
            (Series::V4_3, "queues", &QueueType::ALL),
            (Series::V4_3, "exchanges", &[]),
            (Series::V4_3, "classic_queues", &[Classic]),
            (Series::V4_3, "streams", &[Stream]),
            (Series::V3_12, "quorum_queues", &[Quorum]),
            (Series::V3_11, "quorum_queues", &[]),
        ];
        for (series, apply_to, expected) in cases {
            let mut policy = policy(&json!({"max-length-bytes": 9}));
            policy.apply_to = apply_to.to_owned();
            let types = types_that_take(series, &policy);
            assert_eq!(types, expected, "{series} {apply_to}");
        }
    }

    #[test]
    fn one_key_makes_a_type_ignore_the_whole_policy() {
        let cases: [(_, _, &[_]); 13] = [
            (Series::V3_13, "queue-leader-locator", &[Quorum, Stream]),
            (Series::V4_0, "queue-leader-locator", &QueueType::ALL),
            (Series::V3_11, "max-in-memory-length", &[Classic, Quorum]),
            (Series::V3_12, "max-in-memory-length", &[Quorum]),
            (Series::V3_13, "ha-mode", &[Classic]),
            (Series::V4_3, "ha-mode", &[Classic]),
            (Series::V4_3, "queue-mode", &[Classic]),
            (Series::V4_3, "queue-version", &QueueType::ALL),
            (Series::V4_3, "delivery-limit", &[Quorum]),
            (Series::V4_3, "target-group-size", &[Quorum]),
            (Series::V4_3, "message-ttl", &[Classic, Quorum]),
            (Series::V4_3, "max-age", &[Stream]),
            (Series::V4_3, "delayed-retry-min", &QueueType::ALL),
        ];
        for (series, key, expected) in cases {
            let policy = policy(&json!({key: 1, "max-length-bytes": 9}));
            assert_eq!(types_that_take(series, &policy), expected, "{series} {key}");
        }
    }

    #[test]
    fn the_highest_priority_among_those_that_apply_is_chosen() {
        let policies = [
            ("first", 2, policy(&json!({"max-length": 1}))),
            ("lower", 1, policy(&json!({"max-length": 1}))),
            ("quorum", 3, policy(&json!({"delivery-limit": 1}))),
            ("operator", -1, operator_policy(&json!({"max-length": 1}))),
            ("second", 2, policy(&json!({"message-ttl": 1}))),
        ]
        .map(|(name, priority, mut policy)| {
            policy.name = name.to_owned();
            policy.priority = priority;
            policy
        });
        let names = |policies: &[&ExportedPolicy]| -> Vec<_> {
            policies.iter().map(|policy| policy.name.clone()).collect()
        };

        let cases: [(_, &[&str], &[&str]); 3] = [
            (Classic, &["first", "second"], &["operator"]),
            (Quorum, &["quorum"], &["operator"]),
            (Stream, &[], &[]),
        ];
        for (queue_type, expected, expected_of_operator) in cases {
            let chosen = Series::V4_3.choose(queue_type, &policies.each_ref());
            assert_eq!(names(&chosen.policies), expected);
            assert_eq!(names(&chosen.operator_policies), expected_of_operator);
        }
    }
}
