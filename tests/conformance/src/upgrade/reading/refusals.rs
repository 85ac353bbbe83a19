//! The policies that the new side refuses to import, and what is left of them without those keys.

use std::collections::BTreeMap;

use amqp_broker::{Export, ExportedPolicy};

use crate::upgrade::rules::is_mirroring_key;
use crate::upgrade::side::Sides;

/// The virtual host and the name of a policy, and whether it is an operator policy.
type PolicyId<'p> = (&'p str, &'p str, bool);

pub(super) struct Refusals<'e>(BTreeMap<PolicyId<'e>, Refusal>);

struct Refusal {
    keys: Vec<String>,
    rest: ExportedPolicy,
}

impl<'e> Refusals<'e> {
    pub(super) fn new(export: &'e Export, sides: &Sides) -> Self {
        let [old, new] = sides.rules();
        let mut refusals = BTreeMap::new();
        for policy in export.policies.iter().filter(|_| old != new) {
            // A node that was upgraded in place keeps its mirroring policies, and exports them.
            let refused_before = old.refused_keys(policy);
            let mut keys = new.refused_keys(policy);
            keys.retain(|key| is_mirroring_key(key) || !refused_before.contains(key));
            if keys.is_empty() {
                continue;
            }

            let mut rest = policy.clone();
            for key in &keys {
                rest.definition.remove(key);
            }
            refusals.insert(id(policy), Refusal { keys, rest });
        }
        Self(refusals)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn keys<'a>(&'a self, policy: &'a ExportedPolicy) -> &'a [String] {
        self.of(policy).map_or(&[], |refusal| &refusal.keys)
    }

    /// The policy without its refused keys, unless it has no others.
    pub(super) fn importable<'a>(
        &'a self,
        policy: &'a ExportedPolicy,
    ) -> Option<&'a ExportedPolicy> {
        let rest = self.of(policy).map_or(policy, |refusal| &refusal.rest);
        (!rest.definition.is_empty()).then_some(rest)
    }

    fn of<'a>(&'a self, policy: &'a ExportedPolicy) -> Option<&'a Refusal> {
        self.0.get(&id(policy))
    }
}

fn id(policy: &ExportedPolicy) -> PolicyId<'_> {
    (
        &policy.virtual_host,
        &policy.name,
        policy.is_operator_policy,
    )
}
