//! What becomes of a queue's type and settings.

use std::collections::BTreeSet;

use super::Reading;
use super::findings::{Finding, Text};
use crate::upgrade::names;
use crate::upgrade::rules::{QueueType, Setting, Source};
use crate::upgrade::side::{ClassicQueues, Effective, Queue, type_argument};

const CONSUMER_TIMEOUT: &str = "consumer-timeout";

impl Reading<'_> {
    pub(super) fn default_type(&mut self, queue: &Queue<'_>, name: &str) {
        let old = queue.old.queue_type;
        let is_intended = self.sides.classic_queues == ClassicQueues::BecomeQuorumQueues
            && old == QueueType::Classic;
        // The copy keeps a `type` that was written by hand, but an import ignores that key.
        let is_ignored = old != QueueType::Classic
            && queue.exported.written_type.is_some()
            && type_argument(queue.exported).is_none();
        let now = match is_ignored {
            true => self.sides.new.imported_type(self.export, queue.exported),
            false => Ok(queue.new.queue_type),
        };
        if now == Ok(old) || is_intended {
            return;
        }

        let text = Text {
            when: "Importing the queue, or declaring it anew".to_owned(),
            before: old.name().to_owned(),
            now: now.map_or_else(str::to_owned, |now| now.name().to_owned()),
        };
        self.findings.add(Finding::DefaultType, text, Some(name));
    }

    /// The copies have numbers of their own, so no scenario shows that a queue's number changes.
    pub(super) fn settings(&mut self, queue: &Queue<'_>, name: &str) {
        let Queue { old, new, .. } = queue;
        let mut keys = differing_keys(old, new);

        let [old_rules, rules] = self.sides.rules();
        // A limit of -1 says what was the default before.
        if old_rules
            .delivery_limit(old.queue_type, &old.settings)
            .is_none()
            && rules
                .delivery_limit(new.queue_type, &new.settings)
                .is_none()
        {
            keys.remove("delivery-limit");
        }
        let has_lost_own_timeout =
            !rules.has_consumer_timeout(new.queue_type) && keys.remove(CONSUMER_TIMEOUT);
        let has_lost_timeout_of_node = new.queue_type == QueueType::Classic
            && old_rules.times_out_classic_consumers()
            && !rules.times_out_classic_consumers();
        if has_lost_own_timeout || has_lost_timeout_of_node {
            let before = match has_lost_own_timeout {
                true => describe(old, CONSUMER_TIMEOUT),
                false => {
                    "requeued after the node's consumer_timeout, by default 30 minutes".to_owned()
                }
            };
            let text = Text {
                when: "Holding a message without acking it".to_owned(),
                before,
                now: "the consumer holds it for as long as it is connected".to_owned(),
            };
            self.findings
                .add(Finding::ConsumerTimeout, text, Some(name));
        }
        if !keys.is_empty() {
            self.findings
                .add(Finding::OtherSettings, compare(old, new, &keys), Some(name));
        }
    }

    /// Without `ha-mode`, a policy applies to quorum queues too. If it has no other key, it goes,
    /// and a policy of a lower priority takes its place.
    pub(super) fn settings_after_import(&mut self, queue: &Queue<'_>, name: &str) {
        if self.refusals.is_empty() {
            return;
        }
        let importable = queue
            .matching
            .iter()
            .filter_map(|&policy| self.refusals.importable(policy));
        let importable = Vec::from_iter(importable);
        let [_, rules] = self.sides.rules();
        let imported = Effective::new(rules, queue.new.queue_type, queue.exported, &importable);

        let mut keys = differing_keys(&queue.new, &imported);
        keys.retain(|key| value_of(&queue.old, key) != value_of(&imported, key));
        if !keys.is_empty() {
            let text = compare(&queue.old, &imported, &keys);
            self.findings
                .add(Finding::OtherSettingsAfterImport, text, Some(name));
        }
    }
}

fn differing_keys<'k>(one: &'k Effective<'_>, other: &'k Effective<'_>) -> BTreeSet<&'k str> {
    let keys = one
        .settings
        .keys()
        .chain(other.settings.keys())
        .map(String::as_str);
    keys.filter(|key| value_of(one, key) != value_of(other, key))
        .collect()
}

fn compare(old: &Effective<'_>, new: &Effective<'_>, keys: &BTreeSet<&str>) -> Text {
    let [before, now] = [old, new].map(|effective| {
        Vec::from_iter(keys.iter().map(|key| describe(effective, key))).join(", ")
    });
    let when = match [policies(old), policies(new)] {
        [before, now] if before == now => format!("Under {now}"),
        [before, now] => format!("Before under {before}, now under {now}"),
    };
    Text { when, before, now }
}

fn policies(effective: &Effective<'_>) -> String {
    let policies = effective
        .policies()
        .map(|policy| format!("the {}", names::of_policy(policy)));
    match Vec::from_iter(policies).join(" and ") {
        none if none.is_empty() => "no policy".to_owned(),
        policies => policies,
    }
}

fn describe(effective: &Effective<'_>, key: &str) -> String {
    match effective.settings.get(key) {
        Some(setting) if setting.source == Source::Argument => {
            format!("x-{key} = {}", value(setting))
        }
        Some(setting) => format!("{key} = {}", value(setting)),
        None => format!("no {key}"),
    }
}

fn value_of(effective: &Effective<'_>, key: &str) -> Option<String> {
    effective.settings.get(key).map(value)
}

fn value(setting: &Setting) -> String {
    match (setting.value.as_i64(), setting.value.as_str()) {
        (Some(number), _) => number.to_string(),
        (_, Some(text)) => format!("\"{text}\""),
        _ => format!("{:?}", setting.value),
    }
}
