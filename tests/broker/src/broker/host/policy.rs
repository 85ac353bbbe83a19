//! Policies: settings that an operator gives to all queues or exchanges with matching names.

use std::collections::{BTreeMap, HashMap};

use amqp_codec::{ShortStr, Table, Value};

use super::super::pattern::{Matcher, Pattern, Verdict};
use super::super::refusal::Refusal;
use super::arguments::age;
use super::effective_policy::{self, Series};
use super::matching::{Matching, OnUndecided};
use super::rules::{Rules, Version};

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
    pub(crate) matching: Matching,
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

/// A policy would count if its pattern matched, and that match exceeded its bound.
#[derive(Debug)]
pub(crate) struct Undecided {
    pub(crate) policy: String,
    is_operators: bool,
}

impl Undecided {
    pub(crate) fn sort(&self) -> &'static str {
        if self.is_operators {
            "operator policy"
        } else {
            "policy"
        }
    }

    /// `kind` is `queue` or `exchange`.
    pub(super) fn refusal(&self, kind: &str, name: &ShortStr<'_>) -> Refusal {
        Refusal::precondition(format!(
            "it takes too long to match the pattern of {} '{}' against {kind} '{name}'",
            self.sort(),
            self.policy
        ))
    }

    fn warning(&self, name: &ShortStr<'_>) -> String {
        format!(
            "it takes too long to match the pattern of {} '{}' against '{name}', so that policy is skipped",
            self.sort(),
            self.policy
        )
    }
}

/// The definitions that apply to one queue or exchange.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Applied<'p> {
    series: Series,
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
        self.has_alternates |= policy.definition.contains_key("alternate-exchange");
        match policy.is_operators {
            true => self.operators.add(policy),
            false => self.users.add(policy),
        }
        Ok(unknown)
    }

    pub(super) fn of_queue(
        &self,
        name: &ShortStr<'_>,
        rules: &Rules,
    ) -> Result<Applied<'_>, Undecided> {
        let series = rules.policy_series;
        let applied = self.applied(name, |policy| {
            let keys = policy.definition.iter().map(|(key, _)| key);
            let keys = keys.filter(|_| rules.skips_foreign_policies);
            effective_policy::applies(series, rules.in_policies, &policy.apply_to, keys)
        })?;
        Ok(Applied { series, ..applied })
    }

    /// What the policies of a queue set together in RabbitMQ 4.0. An unknown type has none.
    pub(crate) fn merged(
        &self,
        name: &ShortStr<'_>,
        queue_type: &str,
    ) -> Result<Table<'static>, Undecided> {
        let mut types = Version::V4_0.queue_types().iter();
        let Some(rules) = types.find(|rules| rules.name == queue_type) else {
            return Ok(Table::EMPTY);
        };
        let applied = self.of_queue(name, rules)?;

        let mut merged = Table::EMPTY;
        for (key, _) in applied.users.into_iter().chain(applied.operators).flatten() {
            let value = applied.value(&key.to_string_lossy());
            merged.remove(&key);
            merged.extend(value.map(|value| (key, value)));
        }
        Ok(merged)
    }

    /// The alternate exchange that policies give to an exchange.
    pub(super) fn alternate(
        &self,
        name: &ShortStr<'_>,
    ) -> Result<Option<ShortStr<'static>>, Undecided> {
        // No other key has an effect on exchanges, so without this key no match can matter.
        if !self.has_alternates {
            return Ok(None);
        }
        let applied = self.applied(name, |policy| {
            matches!(&*policy.apply_to, "all" | "exchanges")
        })?;
        let alternate = applied.value("alternate-exchange");
        Ok(alternate.and_then(|alternate| alternate.as_str()?.to_owned().try_into().ok()))
    }

    fn applied(
        &self,
        name: &ShortStr<'_>,
        applies: impl Fn(&Policy) -> bool,
    ) -> Result<Applied<'_>, Undecided> {
        if self.users.policies.is_empty() && self.operators.policies.is_empty() {
            return Ok(Applied::default());
        }
        let mut matcher = Matcher::new(name.as_bytes());
        let mut skipped = None;
        let mut on_undecided = |undecided| match self.matching.on_undecided {
            OnUndecided::Refuse => Err(undecided),
            OnUndecided::SkipPolicy => {
                skipped.get_or_insert(undecided);
                Ok(())
            }
        };
        let [users, operators] = [&self.users, &self.operators]
            .map(|sort| sort.best(&mut matcher, &applies, &mut on_undecided));

        self.matching.count(matcher.steps());
        if let Some(undecided) = skipped {
            self.matching.warn(undecided.warning(name));
        }
        Ok(Applied {
            users: users?,
            operators: operators?,
            ..Applied::default()
        })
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

    /// The definition that counts.
    fn best(
        &self,
        matcher: &mut Matcher<'_>,
        applies: impl Fn(&Policy) -> bool,
        mut on_undecided: impl FnMut(Undecided) -> Result<(), Undecided>,
    ) -> Result<Option<&Table<'static>>, Undecided> {
        for policy in self.policies.values().rev() {
            match matcher.test(&policy.pattern) {
                Verdict::NoMatch => {}
                _ if !applies(policy) => {}
                Verdict::Match => return Ok(Some(&policy.definition)),
                Verdict::Undecided => on_undecided(Undecided {
                    policy: policy.name.clone(),
                    is_operators: policy.is_operators,
                })?,
            }
        }
        Ok(None)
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
