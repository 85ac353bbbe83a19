//! Policies: settings that an operator gives to all queues or exchanges with matching names.

use amqp_codec::{ShortStr, Table, Value};
use regex_lite::Regex;

use super::super::refusal::Refusal;
use super::arguments::age;
use super::rules::{Rules, Version};

/// A policy, as RabbitMQ exports it.
#[derive(Debug, Clone)]
pub(crate) struct Policy {
    pub(crate) name: String,
    pub(crate) pattern: Regex,
    pub(crate) apply_to: String,
    pub(crate) priority: i64,
    pub(crate) definition: Table<'static>,
    /// An operator policy limits what other policies set.
    pub(crate) is_operators: bool,
}

const APPLY_TO: [&str; 6] = [
    "all",
    "exchanges",
    "queues",
    "classic_queues",
    "quorum_queues",
    "streams",
];

/// Whether the value fits the key. `None` for a key that the broker cannot honour.
fn fits(key: &str, value: &Value<'_>) -> Option<bool> {
    let text = value.as_str();
    let one_of = |known: &[&str]| text.is_some_and(|text| known.contains(&text));
    let at_least = |least: i64| value.as_i64().is_some_and(|number| number >= least);
    Some(match key {
        "alternate-exchange" | "dead-letter-exchange" | "dead-letter-routing-key" => {
            text.is_some_and(|text| ShortStr::try_from(text).is_ok())
        }
        "message-ttl"
        | "max-length"
        | "max-length-bytes"
        | "consumer-timeout"
        | "delayed-retry-min"
        | "delayed-retry-max"
        | "stream-max-segment-size-bytes" => at_least(0),
        "expires" => at_least(1),
        "delivery-limit" => at_least(i64::MIN),
        "overflow" => one_of(&["drop-head", "reject-publish", "reject-publish-dlx"]),
        "dead-letter-strategy" => one_of(&["at-most-once", "at-least-once"]),
        "delayed-retry-type" => one_of(&["disabled", "all", "failed", "returned"]),
        "max-age" => text.and_then(age).is_some(),
        // These choose how and where messages are stored. A client of one node sees no effect.
        "queue-mode"
        | "queue-version"
        | "queue-leader-locator"
        | "queue-master-locator"
        | "max-in-memory-length"
        | "max-in-memory-bytes"
        | "initial-cluster-size"
        | "target-group-size"
        | "stream-filter-size-bytes"
        | "consumer-disconnected-timeout" => true,
        _ => return None,
    })
}

/// The policies of a virtual host.
#[derive(Debug, Default)]
pub(crate) struct Policies(Vec<Policy>);

/// The definitions that apply to one queue or exchange.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Applied<'p> {
    users: Option<&'p Table<'static>>,
    operators: Option<&'p Table<'static>>,
}

impl Policies {
    /// Adds or replaces a policy. Returns the keys that have no effect here.
    pub(crate) fn add(&mut self, policy: Policy) -> Result<Vec<String>, Refusal> {
        if !APPLY_TO.contains(&&*policy.apply_to) {
            let text = format!(
                "apply-to is {:?}, and none of {APPLY_TO:?}",
                policy.apply_to
            );
            return Err(Refusal::precondition(text));
        }
        let mut unknown = Vec::new();
        for (key, value) in &policy.definition {
            let key = key.to_string();
            match fits(&key, &value) {
                Some(true) => {}
                Some(false) => {
                    return Err(Refusal::precondition(format!(
                        "{value:?} is no valid {key}"
                    )));
                }
                None => unknown.push(key),
            }
        }
        self.0
            .retain(|old| (&old.name, old.is_operators) != (&policy.name, policy.is_operators));
        self.0.push(policy);
        Ok(unknown)
    }

    pub(super) fn of_queue(&self, name: &ShortStr<'_>, rules: &Rules) -> Applied<'_> {
        self.applied(name, |policy| {
            let is_foreign = |key: &&str| policy.definition.contains_key(key);
            ["all", "queues", rules.in_policies].contains(&&*policy.apply_to)
                && !rules.foreign_keys.iter().any(is_foreign)
        })
    }

    /// What the policies of a queue set together in RabbitMQ 4.0. An unknown type has none.
    pub(crate) fn merged(&self, name: &ShortStr<'_>, queue_type: &str) -> Table<'static> {
        let mut types = Version::V4_0.queue_types().iter();
        let rules = types.find(|rules| rules.name == queue_type);
        let applied = rules.map_or_else(Applied::default, |rules| self.of_queue(name, rules));

        let mut merged = Table::EMPTY;
        for (key, value) in applied.users.into_iter().chain(applied.operators).flatten() {
            let limits = applied.numbers(key.as_str().unwrap_or_default());
            let lowest = limits.filter(|limit| *limit >= 0).min();
            merged.remove(&key);
            merged.extend([(key.clone(), lowest.map_or(value, Value::from))]);
        }
        merged
    }

    pub(super) fn of_exchange(&self, name: &ShortStr<'_>) -> Applied<'_> {
        self.applied(name, |policy| {
            matches!(&*policy.apply_to, "all" | "exchanges")
        })
    }

    /// Of the matching policies of each sort, only the one with the highest priority counts.
    fn applied(&self, name: &ShortStr<'_>, applies: impl Fn(&Policy) -> bool) -> Applied<'_> {
        let name = name.to_string();
        let best = |is_operators: bool| {
            let sort = self.0.iter().filter(|it| it.is_operators == is_operators);
            let matching = sort.filter(|it| applies(it) && it.pattern.is_match(&name));
            matching
                .max_by_key(|it| it.priority)
                .map(|it| &it.definition)
        };
        Applied {
            users: best(false),
            operators: best(true),
        }
    }
}

impl<'p> Applied<'p> {
    /// The values of both policies. The lower one counts.
    pub(super) fn numbers(self, key: &str) -> impl Iterator<Item = i64> {
        let definitions = self.users.into_iter().chain(self.operators);
        definitions.filter_map(move |definition| definition.get_i64(key))
    }

    pub(super) fn text(self, key: &str) -> Option<&'p str> {
        let mut definitions = self.operators.into_iter().chain(self.users);
        definitions.find_map(|definition| definition.get_str(key))
    }
}
