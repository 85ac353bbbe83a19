//! Policies: settings that an operator gives to all queues or exchanges with matching names.

use std::collections::{BTreeMap, HashMap};

use amqp_codec::{ShortStr, Table, Value};

use super::super::pattern::{Matcher, Pattern, Verdict};
use super::super::refusal::Refusal;
use super::arguments::age;
use super::effective_policy::{self, Series};
use super::rules::{Rules, Version};
use crate::json::printable;

/// A policy, as RabbitMQ exports it.
#[derive(Debug, Clone)]
pub(crate) struct Policy {
    pub(crate) name: String,
    pub(crate) pattern: Pattern,
    pub(crate) apply_to: String,
    pub(crate) priority: i64,
    pub(crate) definition: Table<'static>,
    /// An operator policy limits what other policies set.
    pub(crate) is_operators: bool,
}

impl Policy {
    pub(crate) fn sort(&self) -> &'static str {
        if self.is_operators {
            "operator policy"
        } else {
            "policy"
        }
    }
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
pub(crate) struct Policies {
    users: Ranking,
    operators: Ranking,
    /// Whether a policy sets `alternate-exchange`.
    has_alternates: bool,
}

/// The policies of one sort.
#[derive(Debug, Default)]
struct Ranking {
    policies: BTreeMap<Rank, Policy>,
    ranks: HashMap<String, Rank>,
    added: u64,
}

/// Of the matching policies of a sort, only the one with the highest rank counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    priority: i64,
    position: u64,
}

/// The definitions that apply to one queue or exchange.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Applied<'p> {
    series: Series,
    users: Option<&'p Table<'static>>,
    operators: Option<&'p Table<'static>>,
    /// A policy that would count if its pattern matched, and whose match exceeded its bound.
    undecided: Option<&'p Policy>,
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
        self.has_alternates |= policy.definition.contains_key("alternate-exchange");
        match policy.is_operators {
            true => self.operators.add(policy),
            false => self.users.add(policy),
        }
        Ok(unknown)
    }

    pub(super) fn of_queue(&self, name: &ShortStr<'_>, rules: &Rules) -> Applied<'_> {
        let series = rules.policy_series;
        let applied = self.applied(name, |policy| {
            let keys = policy.definition.iter().map(|(key, _)| key);
            let keys = keys.filter(|_| rules.skips_foreign_policies);
            effective_policy::applies(series, rules.in_policies, &policy.apply_to, keys)
        });
        Applied { series, ..applied }
    }

    /// What the policies of a queue set together in RabbitMQ 4.0. An unknown type has none.
    /// Fails with a policy whose match is undecided.
    pub(crate) fn merged(
        &self,
        name: &ShortStr<'_>,
        queue_type: &str,
    ) -> Result<Table<'static>, &Policy> {
        let mut types = Version::V4_0.queue_types().iter();
        let Some(rules) = types.find(|rules| rules.name == queue_type) else {
            return Ok(Table::EMPTY);
        };
        let applied = self.of_queue(name, rules);
        if let Some(policy) = applied.undecided {
            return Err(policy);
        }

        let mut merged = Table::EMPTY;
        for (key, _) in applied.users.into_iter().chain(applied.operators).flatten() {
            let value = applied.value(&key.to_string_lossy());
            merged.remove(&key);
            merged.extend(value.map(|value| (key, value)));
        }
        Ok(merged)
    }

    /// The alternate exchange that policies give to an exchange.
    pub(super) fn alternate(&self, name: &ShortStr<'_>) -> Option<ShortStr<'static>> {
        // No other key has an effect on exchanges, so without this key no match can matter.
        if !self.has_alternates {
            return None;
        }
        let applied = self.applied(name, |policy| {
            matches!(&*policy.apply_to, "all" | "exchanges")
        });
        let alternate = applied.value("alternate-exchange")?;
        alternate.as_str()?.to_owned().try_into().ok()
    }

    fn applied(&self, name: &ShortStr<'_>, applies: impl Fn(&Policy) -> bool) -> Applied<'_> {
        let matcher = Matcher::new(name.as_bytes());
        let mut undecided = None;
        let [users, operators] = [&self.users, &self.operators]
            .map(|sort| sort.best(&matcher, &applies, &mut undecided));

        if let Some(policy) = undecided {
            let text = format!(
                "it takes too long to match the pattern of {} '{}' against '{name}', so that policy is skipped",
                policy.sort(),
                policy.name
            );
            // The program shows this target without `--log`.
            tracing::warn!(target: "amqp_broker::definitions", "{}", printable(&text));
        }
        Applied {
            users,
            operators,
            undecided,
            ..Applied::default()
        }
    }
}

impl Ranking {
    fn add(&mut self, policy: Policy) {
        self.added += 1;
        let rank = Rank {
            priority: policy.priority,
            position: self.added,
        };
        if let Some(replaced) = self.ranks.insert(policy.name.clone(), rank) {
            self.policies.remove(&replaced);
        }
        self.policies.insert(rank, policy);
    }

    /// The definition that counts. Like RabbitMQ, this skips a policy whose match exceeds its bound,
    /// and notes the first one in `undecided`.
    fn best<'p>(
        &'p self,
        matcher: &Matcher<'_>,
        applies: impl Fn(&Policy) -> bool,
        undecided: &mut Option<&'p Policy>,
    ) -> Option<&'p Table<'static>> {
        for policy in self.policies.values().rev() {
            match matcher.test(&policy.pattern) {
                Verdict::NoMatch => {}
                _ if !applies(policy) => {}
                Verdict::Match => return Some(&policy.definition),
                Verdict::Undecided | Verdict::TooSlow => _ = undecided.get_or_insert(policy),
            }
        }
        None
    }
}

impl<'p> Applied<'p> {
    /// What the policy and the operator policy set together.
    pub(super) fn value(self, key: &str) -> Option<Value<'p>> {
        let definitions = self.users.into_iter().chain(self.operators);
        definitions
            .filter_map(|definition| definition.get(key))
            .reduce(|policy, operator| effective_policy::merge(self.series, key, policy, operator))
    }
}
