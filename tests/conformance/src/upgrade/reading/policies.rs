//! What becomes of a policy: its import, its mirroring, and its place among the others.

use std::collections::BTreeMap;

use amqp_broker::ExportedPolicy;

use super::Reading;
use super::findings::{Finding, Text};
use crate::upgrade::names;
use crate::upgrade::rules::{QueueType, is_mirroring_key};
use crate::upgrade::side::ClassicQueues;

/// A case names so many policies of equal priority.
const TIED_MAX: usize = 8;

impl Reading<'_> {
    pub(super) fn mirroring(&mut self, policy: &ExportedPolicy, queue: Option<&str>) {
        let [old, new] = self.sides.rules();
        let Some(mode) = policy.definition.get_str("ha-mode") else {
            return;
        };
        let stays_classic = self.sides.classic_queues == ClassicQueues::Stay;
        if stays_classic && old.has_mirroring() && !new.has_mirroring() {
            let text = Text {
                when: format!("Under the {}", names::of_policy(policy)),
                before: format!("mirrored, with ha-mode = {mode}"),
                now: "one copy, on one node; to preview quorum queues, add --to quorum".to_owned(),
            };
            self.findings.add(Finding::Mirroring, text, queue);
        }
    }

    /// One refused policy stops the import of the whole file.
    pub(super) fn import(&mut self, policy: &ExportedPolicy, queue: Option<&str>) {
        let [_, new] = self.sides.rules();
        let keys = self.refusals.keys(policy).iter().cloned();
        let (mirroring, others): (Vec<_>, Vec<_>) = keys.partition(|key| is_mirroring_key(key));

        let mut add = |finding, keys: &str| {
            let text = Text {
                when: format!("Importing the {}", names::of_policy(policy)),
                before: "the node has this policy".to_owned(),
                now: format!("RabbitMQ {new} with its default settings refuses {keys}"),
            };
            self.findings.add(finding, text, queue);
        };
        if !mirroring.is_empty() {
            add(Finding::MirroringRefused, &mirroring.join(", "));
        }
        for key in others {
            add(Finding::KeyRefused(key.clone()), &key);
        }
    }

    /// This depends on the version of Erlang, so also two nodes of one series can differ.
    pub(super) fn pattern_syntax(&mut self) {
        let Some(new) = self.sides.changed_regex_library() else {
            return;
        };

        for policy in &self.export.policies {
            let Some(construct) = new.refused_construct(&policy.pattern) else {
                continue;
            };
            let name = names::of_policy(policy);
            let when = format!("Importing the {name}, with the pattern {}", policy.pattern);
            let text = Text::refused_construct(when, &construct, new);
            self.findings.add(Finding::PatternSyntax, text, None);
        }
    }

    /// These policies apply to one queue or exchange, and have the same priority.
    pub(super) fn equal_priority(&mut self, tied: &[&ExportedPolicy], queue: Option<&str>) {
        let [first, .., last] = tied else {
            return;
        };
        if tied.iter().all(|other| has_same_definition(first, other)) {
            return;
        }

        let shown = tied.iter().take(TIED_MAX);
        let mut when =
            Vec::from_iter(shown.map(|policy| format!("the {}", names::of_policy(policy))));
        if tied.len() > TIED_MAX {
            when.push(format!("{} more", tied.len() - TIED_MAX));
        }
        let copy = queue.map(|_| format!("; the copy was tried under \"{}\"", last.name));
        let text = Text {
            when: format!(
                "Under {}, each with priority {}",
                when.join(" and "),
                first.priority
            ),
            before: "the broker has picked one of them".to_owned(),
            now: format!("it can pick another{}", copy.unwrap_or_default()),
        };
        self.findings.add(Finding::EqualPriority, text, queue);
    }

    /// The applications declare the queues, so we know only that equal patterns match the same ones.
    pub(super) fn policies_without_queues(&mut self) {
        let mut by_pattern = BTreeMap::<_, Vec<_>>::new();
        for policy in &self.export.policies {
            self.mirroring(policy, None);
            let key = (&policy.virtual_host, &policy.pattern);
            by_pattern.entry(key).or_default().push(policy);
        }

        let [_, new] = self.sides.rules();
        for matching in by_pattern.values() {
            for queue_type in QueueType::ALL {
                let chosen = new.choose(queue_type, matching);
                self.equal_priority(&chosen.policies, None);
                self.equal_priority(&chosen.operator_policies, None);
            }
        }
    }
}

/// The order of the keys does not matter.
fn has_same_definition(one: &ExportedPolicy, other: &ExportedPolicy) -> bool {
    let is_within = |part: &ExportedPolicy, whole: &ExportedPolicy| {
        let mut entries = part.definition.iter();
        entries.all(|(key, value)| whole.definition.get(&key) == Some(value))
    };
    is_within(one, other) && is_within(other, one)
}
