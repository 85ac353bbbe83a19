//! The policies that one side refuses to import, and what is left of them without those keys.

use std::collections::BTreeMap;

use amqp_broker::{Export, ExportedPolicy};

use super::{SEGMENT_SIZE, Series, is_mirroring_key};

/// The virtual host and the name of a policy, and whether it is an operator policy.
type PolicyId<'p> = (&'p str, &'p str, bool);

pub(crate) struct Refusals<'e>(BTreeMap<PolicyId<'e>, Refusal>);

struct Refusal {
    keys: Vec<String>,
    rest: ExportedPolicy,
}

impl<'e> Refusals<'e> {
    /// What the new series refuses of the old one's policies.
    pub(crate) fn on_import(export: &'e Export, [old, new]: [Series; 2]) -> Self {
        Self::new(export, |policy| {
            // A node that was upgraded in place keeps its mirroring policies, and exports them.
            let refused_before = old.refused_keys(policy);
            let mut keys = new.refused_keys(policy);
            let is_other_series = old.first_release() != new.first_release();
            keys.retain(|key| {
                !refused_before.contains(key) || is_other_series && is_mirroring_key(key)
            });
            keys
        })
    }

    /// What only the new series accepts, such as a `delivery-limit` of -1 after RabbitMQ 3. The
    /// old node cannot have exported that, so the operator has added it for the new one.
    pub(crate) fn of_additions(export: &'e Export, [old, new]: [Series; 2]) -> Self {
        Self::new(export, |policy| {
            let refused_now = new.refused_keys(policy);
            let mut keys = old.refused_keys(policy);
            keys.retain(|key| old < new && !refused_now.contains(key));
            keys
        })
    }

    fn new(export: &'e Export, refused_keys: impl Fn(&ExportedPolicy) -> Vec<String>) -> Self {
        let mut refusals = BTreeMap::new();
        for policy in &export.policies {
            let keys = refused_keys(policy);
            if keys.is_empty() {
                continue;
            }

            let mut rest = policy.clone();
            // The remedy for a small segment is a larger one, so that key stays.
            for key in keys.iter().filter(|key| *key != SEGMENT_SIZE) {
                rest.definition.remove(key);
            }
            refusals.insert(id(policy), Refusal { keys, rest });
        }
        Self(refusals)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn keys<'a>(&'a self, policy: &'a ExportedPolicy) -> &'a [String] {
        self.of(policy).map_or(&[], |refusal| &refusal.keys)
    }

    /// The policy without its refused keys, unless it has no others.
    pub(crate) fn importable<'a>(
        &'a self,
        policy: &'a ExportedPolicy,
    ) -> Option<&'a ExportedPolicy> {
        match self.of(policy) {
            Some(Refusal { rest, .. }) => (!rest.definition.is_empty()).then_some(rest),
            None => Some(policy),
        }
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
