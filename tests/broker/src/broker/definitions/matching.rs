//! Tries the policies on all names of the definitions, and refuses a pattern that is too slow.
//!
//! A broker or the user of an export later repeats these matches, or some of them. So this one
//! limit also bounds their time.

use std::collections::{BTreeSet, HashMap};

use amqp_codec::ShortStr;

use super::super::host::{cleaned, predeclared_exchanges};
use super::super::pattern::{OutOfTime, Verdict, Work};
use super::{Definitions, DefinitionsError, ExportedPolicy, Item, Step, policy_label};
use crate::json::printable;

/// The pairs of a name and a policy of its virtual host. So many would take minutes.
const PAIRS_MAX: usize = 300_000_000;
/// A policy counts once more for each so many bytes of its pattern.
const PATTERN_BYTES: usize = 256;

/// A virtual host, and the name of a queue or an exchange in it.
type Name<'d> = (&'d str, ShortStr<'static>);

impl Definitions {
    pub(super) fn check_matching(&mut self) -> Result<(), DefinitionsError> {
        let mut by_host = HashMap::<_, Vec<_>>::new();
        for (policy, pattern) in &self.policies {
            let policies = by_host.entry(&*policy.virtual_host).or_default();
            policies.extend(pattern.as_ref().map(|pattern| (policy, pattern)));
        }
        let names = names(&self.items, by_host.keys().copied());
        check_pairs(&names, self.policies.iter().map(|(policy, _)| policy))?;

        for (host, name) in names {
            let policies = by_host.get(host).map_or(&[][..], Vec::as_slice);
            for (policy, pattern) in policies {
                let work = Work::Match {
                    patterns: policies.len(),
                    bytes: policy.pattern.len(),
                };
                let verdict = self.budget.spend(work, || pattern.test(name.as_bytes()));
                if let Err(OutOfTime) | Ok(Verdict::TooSlow) = verdict {
                    return Err(too_slow(policy));
                }
            }
        }
        Ok(())
    }
}

/// Also counts the policies whose pattern is not supported, which an export lists for each name.
fn check_pairs<'p>(
    names: &[Name<'_>],
    policies: impl Iterator<Item = &'p ExportedPolicy>,
) -> Result<(), DefinitionsError> {
    let mut counts = HashMap::<_, usize>::new();
    for (host, _) in names {
        *counts.entry(*host).or_default() += 1;
    }

    let mut pairs_left = PAIRS_MAX;
    for policy in policies {
        let count = counts.get(&*policy.virtual_host).copied().unwrap_or(0);
        let pairs = count.saturating_mul(1 + policy.pattern.len() / PATTERN_BYTES);
        pairs_left = pairs_left
            .checked_sub(pairs)
            .ok_or_else(|| too_slow(policy))?;
    }
    Ok(())
}

fn too_slow(policy: &ExportedPolicy) -> DefinitionsError {
    DefinitionsError::PatternTooSlow(printable(&policy_label(policy)))
}

/// A name that is declared twice is matched twice, so it is listed twice.
fn names<'d>(items: &'d [Item], hosts: impl Iterator<Item = &'d str>) -> Vec<Name<'d>> {
    let mut declared = Vec::new();
    let mut undeclared = BTreeSet::new();
    for host in hosts {
        undeclared.extend(predeclared_exchanges().map(|name| (host, name)));
    }

    for Item { host, step, .. } in items {
        let name = |name: &ShortStr<'static>| (host.as_str(), name.clone());
        match step {
            Step::Queue { declare, .. } => declared.push(name(&declare.queue)),
            Step::Exchange(declare) => declared.push(name(&declare.exchange)),
            Step::BindQueue(bind) => _ = undeclared.insert(name(&bind.exchange)),
            Step::BindExchange(bind) => _ = undeclared.insert(name(&bind.source)),
            Step::DefaultQueueType(_) | Step::Policy(_) | Step::TopicPermission { .. } => {}
        }
    }

    // An export keeps the line breaks in a name, and a broker removes them.
    let mut without_breaks = Vec::new();
    for entry @ (host, name) in &declared {
        undeclared.remove(entry);
        let cleaned = cleaned(name);
        if cleaned != *name {
            without_breaks.push((*host, cleaned));
        }
    }
    declared.extend(without_breaks.into_iter().chain(undeclared));
    declared
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::super::access::Users;
    use super::super::super::pattern::Budget;
    use super::super::read;
    use super::*;

    fn read_into(definitions: &mut Definitions, file: &Value) -> Result<(), DefinitionsError> {
        let json = file.to_string();
        let mut users = Users::default();
        read(
            json.as_bytes(),
            None,
            definitions,
            &mut users,
            &mut Vec::new(),
        )
    }

    #[test]
    fn compiling_and_matching_end_when_their_time_is_used_up() {
        let too_slow = |label: &str| Err(DefinitionsError::PatternTooSlow(label.to_owned()));
        let policy = json!({"policies": [{"name": "p", "pattern": "", "definition": {}}]});
        let permission = json!({"user": "u", "configure": "", "write": "", "read": ""});
        let topic = json!({"user": "u", "exchange": "x", "write": "", "read": ""});

        #[rustfmt::skip]
        let rows = [
            (&policy, false, r#"policy "p" in "/""#),
            (&json!({"permissions": [permission]}), false, r#"permissions of "u" in "/""#),
            (&json!({"permissions": [permission]}), true, r#"permissions of "u" in "/""#),
            (&json!({"topic_permissions": [topic]}), true, r#"topic permissions of "u" for "x" in "/""#),
        ];
        for (file, is_export, label) in rows {
            let mut definitions = Definitions {
                budget: Budget::USED_UP,
                skips_permissions: is_export,
                ..Definitions::default()
            };
            assert_eq!(read_into(&mut definitions, file), too_slow(label));
        }

        let mut definitions = Definitions::default();
        read_into(&mut definitions, &policy).unwrap();
        definitions.budget = Budget::USED_UP;
        assert_eq!(
            definitions.check_matching(),
            too_slow(r#"policy "p" in "/""#)
        );
    }
}
