//! The parts of an export that we cannot judge. Each could hide a loss, so each is an entry, which
//! fails the run until it is accepted. What the command never tries is only a remark.

use std::collections::BTreeSet;

use amqp_broker::ExportedQueue;

use super::Reading;
use super::findings::{Finding, Findings, Text};
use crate::upgrade::argument::Argument;
use crate::upgrade::change::{Change, Evidence};
use crate::upgrade::copy;
use crate::upgrade::names::{self, Names};
use crate::upgrade::rules::{QueueType, is_mirroring_key, is_standard_exchange_type};
use crate::upgrade::side::{Queue, type_argument};

/// A queue is listed under so many undecided policies.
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
            let when = format!(
                "The {}, with the pattern {}",
                names::of_policy(policy),
                policy.pattern
            );
            let reason = match self.sides.may_read_as_latin1(&policy.pattern, &own_name) {
                true => OTHER_LETTERS,
                false => "the copy was tried without this policy",
            };
            let text = Text::unknown(when, reason);
            self.findings
                .add(Finding::UndecidedPolicy, text, Some(name));
        }
    }

    /// Only the key `type` says that this is a quorum queue or a stream.
    pub(super) fn ignored_type(&mut self, queue: &Queue<'_>, name: &str) {
        let queue_type = queue.old.queue_type;
        let is_ignored = queue.exported.written_type.is_some()
            && type_argument(queue.exported).is_none()
            && queue_type != QueueType::Classic
            && queue.new.queue_type == queue_type
            && self.sides.new.imported_type(self.export, queue.exported) != Ok(queue_type);
        if is_ignored {
            let when = format!("Importing a queue whose `type` is {}", queue_type.name());
            let text = Text::unknown(
                when,
                "the copy has this type, but an import ignores the key",
            );
            self.findings.add(Finding::IgnoredType, text, Some(name));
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
                self.findings.add(Finding::UnknownExchangeType, text, None);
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
            if !invalid.is_empty() {
                let reason = format!("both versions refuse its {}", invalid.join(", "));
                let text = Text::unknown(when(), &reason);
                self.findings.add(Finding::InvalidPolicy, text, None);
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
