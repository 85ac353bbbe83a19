//! The changes that follow from an export and from RabbitMQ's rules, and that no scenario can try.

mod exchanges;
mod findings;
mod policies;
mod queues;
mod refusals;

use std::collections::BTreeSet;

use amqp_broker::Export;

use super::change::Change;
use super::side::{Queue, Sides};
use findings::Findings;
use refusals::Refusals;

pub(super) struct Reading<'e> {
    export: &'e Export,
    sides: Sides,
    refusals: Refusals<'e>,
    findings: Findings,
}

impl<'e> Reading<'e> {
    pub(super) fn new(export: &'e Export, sides: &Sides) -> Self {
        Self {
            export,
            sides: *sides,
            refusals: Refusals::new(export, sides),
            findings: Findings::default(),
        }
    }

    pub(super) fn add_queue(&mut self, queue: &Queue<'_>, name: &str) {
        if !self.sides.differ() {
            return;
        }

        self.undecided_policies(queue, name);
        self.default_type(queue, name);
        self.settings(queue, name);
        self.settings_after_import(queue, name);
        for policy in queue.old.policies() {
            self.mirroring(policy, Some(name));
            self.import(policy, Some(name));
        }
        for chosen in [&queue.old.chosen, &queue.new.chosen] {
            self.equal_priority(&chosen.policies, Some(name));
            self.equal_priority(&chosen.operator_policies, Some(name));
        }
    }

    /// `bindings` are those whose topic key has more than two `#`.
    pub(super) fn finish(mut self, bindings: &BTreeSet<String>) -> Vec<Change> {
        if self.sides.differ() {
            for policy in &self.export.policies {
                self.import(policy, None);
            }
            if self.export.queues.is_empty() {
                self.policies_without_queues();
            }
            self.policies_of_exchanges();
            self.delayed_messages();
            self.binding_keys(bindings);
        }
        self.findings.into_changes()
    }
}
