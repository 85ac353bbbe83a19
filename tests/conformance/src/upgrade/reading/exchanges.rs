//! What becomes of exchanges and bindings.

use std::collections::{BTreeMap, BTreeSet};

use amqp_broker::ExportedPolicy;

use super::Reading;
use super::findings::{Finding, Text};
use super::routing::{ALTERNATE, BUILT_IN};
use crate::upgrade::names::Names;
use crate::upgrade::rules::{Series, applies_to_exchanges, choose_for_exchange};

const DELAYED_MESSAGE: &str = "x-delayed-message";

impl Reading<'_> {
    /// The choice among policies matters to an exchange only if one of them changes its routing.
    pub(super) fn policies_of_exchanges(&mut self) {
        let export = self.export;
        let routing = export.policies.iter().filter(changes_routing);
        let hosts = BTreeSet::from_iter(routing.map(|policy| &*policy.virtual_host));

        let exported = export.exchanges.iter().filter_map(|exchange| {
            let host = hosts.get(&*exchange.virtual_host)?;
            Some((*host, exchange.declaration.exchange.as_str().ok()?))
        });
        let built_in = hosts
            .iter()
            .flat_map(|host| BUILT_IN.map(|(name, _)| (*host, name)));
        for (host, name) in exported.chain(built_in) {
            let matches = self.sides.policies_matching(export, host, name);
            let may_be_rerouted = matches.matching.iter().any(changes_routing);
            let tied = choose_for_exchange(matches.matching);
            if tied.iter().any(changes_routing) && self.sides.differ() {
                self.equal_priority(&tied, None);
            }

            let mut rivals = matches.undecided;
            rivals.retain(|policy| {
                applies_to_exchanges(policy)
                    && tied.iter().all(|own| own.priority <= policy.priority)
                    && (may_be_rerouted || changes_routing(policy))
            });
            self.undecided_policies_of_exchange(&rivals, name);
        }
    }

    pub(super) fn delayed_messages(&mut self) {
        let [old, new] = self.sides.rules();
        if new.has_mnesia() || !old.has_mnesia() {
            return;
        }

        let names = Names::new(self.export);
        let mut bound = BTreeMap::<_, Vec<_>>::new();
        for binding in self
            .export
            .bindings
            .iter()
            .filter(|binding| binding.is_to_queue)
        {
            let queues = bound
                .entry((&binding.virtual_host, binding.source.clone()))
                .or_default();
            queues.push(names.of(&binding.destination, &binding.virtual_host));
        }

        let exchanges = self.export.exchanges.iter();
        for exchange in exchanges.filter(|exchange| exchange.declaration.kind == DELAYED_MESSAGE) {
            let name = exchange.declaration.exchange.to_string();
            let text = || Text {
                when: format!(
                    "Using the exchange {}",
                    names.of(&name, &exchange.virtual_host)
                ),
                before: format!("the plugin for {DELAYED_MESSAGE} keeps its messages in Mnesia"),
                now: format!("RabbitMQ {new} has no Mnesia"),
            };
            self.findings.add(Finding::DelayedMessages, text(), None);
            for queue in bound
                .get(&(&exchange.virtual_host, name.clone()))
                .into_iter()
                .flatten()
            {
                self.findings
                    .add(Finding::DelayedMessages, text(), Some(queue));
            }
        }
    }

    /// A real node shows this in a scenario, but the broker in memory accepts such keys.
    pub(super) fn binding_keys(&mut self, bindings: &BTreeSet<String>) {
        let [old, new] = self.sides.rules();
        if !self.sides.new.is_imitation || new < Series::V4_3 || old >= Series::V4_3 {
            return;
        }

        for binding in bindings {
            let text = Text {
                when: format!("Binding {binding}"),
                before: "accepted".to_owned(),
                now: "RabbitMQ 4.3.5 and later refuse a key with more than two #".to_owned(),
            };
            self.findings.add(Finding::BindingKey, text, None);
        }
    }
}

fn changes_routing(policy: &&ExportedPolicy) -> bool {
    let mut keys = policy.definition.iter().map(|(key, _)| key.to_string());
    keys.any(|key| key == ALTERNATE || key.starts_with("federation-"))
}
