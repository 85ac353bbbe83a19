//! The changes that follow from an export and from RabbitMQ's rules, and that no scenario can try.

mod dead_letters;
mod exchanges;
mod findings;
mod keys;
mod permissions;
mod policies;
mod queues;
mod routes;
mod routing;
mod unjudged;

use std::collections::{BTreeMap, BTreeSet};

use amqp_broker::Export;

use super::change::Change;
use super::rules::Refusals;
use super::side::{Queue, Sides};
use findings::Findings;
use routes::Disposal;
use routing::Id;
pub(super) use unjudged::undeclared_copies;

pub(super) struct Reading<'e> {
    export: &'e Export,
    sides: Sides,
    refusals: Refusals<'e>,
    /// The exchanges for which a topic permission limits the keys that a user may write.
    restricted_exchanges: BTreeSet<Id<'e>>,
    /// Of each queue, on the old side and on the new one.
    disposals: [BTreeMap<Id<'e>, Disposal>; 2],
    findings: Findings,
}

impl<'e> Reading<'e> {
    pub(super) fn new(export: &'e Export, sides: &Sides) -> Self {
        Self {
            export,
            sides: *sides,
            refusals: Refusals::on_import(export, sides.rules()),
            restricted_exchanges: permissions::restricted_exchanges(export),
            disposals: Default::default(),
            findings: Findings::default(),
        }
    }

    pub(super) fn add_queue(&mut self, queue: &Queue<'e>, name: &str) {
        self.undecided_policies(queue, name);
        self.unknown_values(queue.exported, name);
        self.dead_letter_permission(queue.exported, name);
        for policy in queue.old.policies() {
            self.import(policy, Some(name));
        }
        if !self.sides.differ() {
            return;
        }

        self.default_type(queue, name);
        self.settings(queue, name);
        self.settings_after_import(queue, name);
        for policy in queue.old.policies() {
            self.mirroring(policy, Some(name));
        }
        for chosen in [&queue.old.chosen, &queue.new.chosen] {
            self.equal_priority(&chosen.policies, Some(name));
            self.equal_priority(&chosen.operator_policies, Some(name));
        }

        let own_name = queue.exported.declaration.queue.as_str();
        let id = (&*queue.exported.virtual_host, own_name.unwrap_or_default());
        let [old, new] = self.sides.rules();
        self.disposals[0].insert(id, Disposal::new(old, &queue.old));
        self.disposals[1].insert(id, Disposal::new(new, &queue.new));
    }

    /// `bindings` are those whose topic key has more than two `#`.
    pub(super) fn finish(mut self, bindings: &BTreeSet<String>) -> Vec<Change> {
        self.pattern_syntax();
        self.refused_permissions();
        self.undecided_permissions();
        self.unknown_exchange_types();
        self.unjudged_policies();
        self.policies_of_exchanges();
        // Two patches of one series can differ in what they import.
        for policy in &self.export.policies {
            self.import(policy, None);
        }

        if self.sides.differ() {
            if self.export.queues.is_empty() {
                self.policies_without_queues();
            }
            self.delayed_messages();
            self.binding_keys(bindings);
            self.dead_letter_routes();
        }
        self.findings.into_changes()
    }
}
