//! The parts of an export that we cannot judge. Each could hide a loss, so each is an entry, which
//! fails the run until it is accepted. What the command never tries is only a remark.

use std::collections::BTreeSet;

use amqp_broker::{ExportedPolicy, ExportedQueue};

use super::Reading;
use super::findings::{Finding, Findings, Text};
use crate::upgrade::argument::Argument;
use crate::upgrade::change::{Change, Evidence};
use crate::upgrade::copy;
use crate::upgrade::names::{self, Names};
use crate::upgrade::rules::{argument_as_key, is_mirroring_key, is_standard_exchange_type};
use crate::upgrade::side::Queue;

/// A queue or an exchange is listed under so many undecided policies.
const UNDECIDED_MAX: usize = 8;
pub(super) const OTHER_LETTERS: &str =
    "Erlang 27 and older take some bytes outside ASCII for letters, and later versions do not";

impl Reading<'_> {
    pub(in crate::upgrade) fn unknown_type(&mut self, queue_type: &str, name: &str) {
        let when = format!("A queue of the type {queue_type}");
        let text = Text::unknown(when, "nothing was tried for these queues");
        self.findings.add(Finding::UnknownType, text, Some(name));
    }

    pub(super) fn unknown_values(&mut self, queue: &ExportedQueue, name: &str) {
        let [exporter, _] = self.sides.rules();
        for (key, value) in &queue.declaration.arguments {
            let Some(argument) = Argument::named(&key.to_string_lossy()) else {
                continue;
            };
            if copy::is_set(&value) && copy::value(queue, argument, exporter).is_none() {
                let when = format!("The value of {}", argument.name());
                let text = Text::unknown(when, "the copy was tried without this argument");
                self.findings.add(Finding::UnknownValue, text, Some(name));
            }
        }
    }

    pub(super) fn undecided_policies(&mut self, queue: &Queue<'_>, name: &str) {
        let own_name = queue.exported.declaration.queue.to_string_lossy();
        for policy in queue.undecided.iter().take(UNDECIDED_MAX) {
            let text = self.undecided(policy, &own_name, "the copy was tried without this policy");
            self.findings
                .add(Finding::UndecidedPolicy, text, Some(name));
        }
    }

    pub(super) fn undecided_policies_of_exchange(
        &mut self,
        policies: &[&ExportedPolicy],
        name: &str,
    ) {
        for policy in policies.iter().take(UNDECIDED_MAX) {
            let mut text = self.undecided(policy, name, "routes were followed without this policy");
            text.when += &format!(", for the exchange \"{name}\"");
            self.findings.add(Finding::UndecidedPolicy, text, None);
        }
    }

    /// `consequence` is what we have done if our matcher has no result.
    fn undecided(&self, policy: &ExportedPolicy, name: &str, consequence: &str) -> Text {
        let label = names::of_policy(policy);
        let when = format!("The {label}, with the pattern {}", policy.pattern);
        match self.sides.may_read_as_latin1(&policy.pattern, name) {
            true => Text::unknown(when, OTHER_LETTERS),
            false => Text::unknown(when, consequence),
        }
    }

    /// The type of a plugin begins with `x-`.
    pub(super) fn unknown_exchange_types(&mut self) {
        let names = Names::new(self.export);
        for exchange in &self.export.exchanges {
            let kind = exchange.declaration.kind.to_string_lossy();
            if !is_standard_exchange_type(&kind) && !kind.starts_with("x-") {
                let name = names.of(&exchange.declaration.exchange, &exchange.virtual_host);
                let when = format!("The exchange {name}, of the type {kind}");
                let text = Text::unknown(when, "RabbitMQ has no such type");
                self.findings.add(Finding::UnknownValue, text, None);
            }
        }
    }

    pub(super) fn unjudged_policies(&mut self) {
        let [old, new] = self.sides.rules();
        for policy in &self.export.policies {
            let when = || format!("The {}", names::of_policy(policy));
            if self.export.queues.is_empty() {
                let text = Text::unknown(when(), "no copy was tried under this policy");
                self.findings
                    .add(Finding::PoliciesWithoutQueues, text, None);
            }

            let mut invalid = old.refused_keys(policy);
            let refused_now = new.refused_keys(policy);
            invalid.retain(|key| refused_now.contains(key) && !is_mirroring_key(key));

            let mut others = Vec::new();
            for key in invalid {
                let Some(meant) = argument_as_key(&key) else {
                    others.push(key);
                    continue;
                };
                let text = Text::unknown(when(), &format!("RabbitMQ has no policy key {key}"));
                self.findings
                    .add(Finding::ArgumentInPolicy(meant), text, None);
            }
            if !others.is_empty() {
                let reason = format!("both versions refuse its {}", others.join(", "));
                let text = Text::unknown(when(), &reason);
                self.findings.add(Finding::UnknownValue, text, None);
            }
        }
    }
}

/// The entry for the queues of an export whose copies a broker has refused, if there are any.
pub(in crate::upgrade) fn undeclared_copies(queues: &BTreeSet<String>) -> Option<Change> {
    let mut findings = Findings::default();
    for queue in queues {
        let when = "Each scenario after the declaration".to_owned();
        let text = Text::unknown(when, "a broker refuses to declare the copy");
        findings.add(Finding::UndeclaredCopy, text, Some(queue));
    }
    let change = findings.into_changes().pop()?;
    Some(Change {
        evidence: Evidence::Tried,
        ..change
    })
}
