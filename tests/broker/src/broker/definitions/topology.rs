//! Policies, exchanges, queues and bindings.

use amqp_codec::{ShortStr, Table, exchange, queue};

use super::super::host::Policy;
use super::super::pattern::PatternError;
use super::file::{Reader, has_limit, ignore};
use super::import_rules::{
    Checked, check_arguments, check_operator_policy, check_patterns, check_policy,
};
use super::{ExportedPolicy, Step, policy_label, warn};
use crate::json::{Object, whole};

type Name = ShortStr<'static>;

/// Merging two policies takes time in the square of this. RabbitMQ knows fewer than 50 keys.
const POLICY_KEYS_MAX: usize = 100;

impl Reader<'_> {
    pub(super) fn parameter(&mut self, mut item: Object) -> Result<(), String> {
        let (component, name): (String, Name) = (item.need("component")?, item.need("name")?);
        let host = self.host_of(&mut item)?;
        let has_effect = match &*component {
            "vhost-limits" => item.get("value")?.is_none_or(has_limit),
            // Only a policy puts these to use.
            "federation-upstream" | "federation-upstream-set" => false,
            _ => true,
        };
        if !has_effect {
            return Ok(());
        }
        if component != "operator_policy" {
            // Not the value: that of a shovel has passwords.
            let label = format!("parameter {name:?} in {host:?}");
            self.definitions.leave_out(
                &label,
                &format!("the component {component:?} is not supported"),
            );
            return Ok(());
        }
        let label = self.read_policy(host, &name, item.object("value")?, true)?;
        self.finish(&label, item);
        Ok(())
    }

    pub(super) fn policy(&mut self, mut item: Object) -> Result<(), String> {
        let (name, host): (Name, _) = (item.need("name")?, self.host_of(&mut item)?);
        self.read_policy(host, &name, item, false).map(drop)
    }

    /// Returns the label of the policy.
    fn read_policy(
        &mut self,
        host: String,
        name: &Name,
        mut item: Object,
        is_operator_policy: bool,
    ) -> Result<String, String> {
        let pattern = item.need("pattern")?;
        let priority = item.get("priority")?;
        let definition = item.need("definition")?;
        let written = ExportedPolicy {
            virtual_host: host,
            name: name.to_string(),
            pattern,
            apply_to: item.get("apply-to")?.unwrap_or_else(|| "all".to_owned()),
            priority: priority.unwrap_or(0),
            definition: with_integers(&definition),
            is_operator_policy,
        };
        if written.definition.len() > POLICY_KEYS_MAX {
            return Err(item.wrong("definition", "an object with at most 100 keys"));
        }
        let label = policy_label(&written);
        self.finish(&label, item);

        let texts = std::slice::from_ref(&written.pattern);
        let compiled = self.compile(&label, texts, |compiler| {
            (compiler.policy(&written.pattern), check_patterns(texts))
        });
        let Some((pattern, checked)) = compiled else {
            return Ok(label);
        };
        match &pattern {
            Ok(pattern) => {
                let policy = Policy {
                    name: written.name.clone(),
                    pattern: pattern.clone(),
                    apply_to: written.apply_to.clone(),
                    priority: written.priority,
                    definition: written.definition.clone(),
                    is_operators: is_operator_policy,
                };
                let mut checked = checked.and(check_policy(&definition));
                if is_operator_policy {
                    checked = checked.and(check_operator_policy(&definition, priority));
                }
                let checked = Checked::from(checked)
                    .with_patterns(texts)
                    .with_definition(&definition);
                self.add(&written.virtual_host, &label, Step::Policy(policy), checked);
            }
            Err(error @ PatternError::Unsupported(_)) => {
                let reason = error.to_string();
                self.definitions.leave_out(&label, &reason);
                let line = format!("{label}: {reason}");
                self.definitions.ignored_policies.push(line);
            }
            Err(PatternError::TooLarge) => self.refuse_too_large(&label),
        }
        self.definitions.policies.push((written, pattern.ok()));
        Ok(label)
    }

    pub(super) fn exchange(&mut self, mut item: Object) -> Result<(), String> {
        let (name, host): (Name, _) = (item.need("name")?, self.host_of(&mut item)?);
        let label = format!("exchange {name:?} in {host:?}");
        // These are the node's own, and its import skips them too. Every export of 4.3 has `amq.rabbitmq.log`.
        if name.is_empty() || is_reserved(&name) {
            return Ok(());
        }
        let declare = exchange::Declare {
            exchange: name,
            kind: item.need("type")?,
            durable: item.get("durable")?.unwrap_or(true),
            auto_delete: item.get("auto_delete")?.unwrap_or(false),
            internal: item.get("internal")?.unwrap_or(false),
            arguments: item.get("arguments")?.unwrap_or_default(),
            ..Default::default()
        };
        let checked = check_arguments(&declare.arguments);
        self.add(&host, &label, Step::Exchange(declare), checked);
        self.finish(&label, item);
        Ok(())
    }

    pub(super) fn queue(&mut self, mut item: Object) -> Result<(), String> {
        let (name, host): (Name, _) = (item.need("name")?, self.host_of(&mut item)?);
        if name.is_empty() {
            return Err(item.wrong("name", "a name that is not empty"));
        }
        let label = format!("queue {name:?} in {host:?}");
        if is_reserved(&name) {
            warn(
                &label,
                "it is skipped, because its name begins with \"amq.\"",
            );
            return Ok(());
        }
        let written_arguments = item.get("arguments")?.unwrap_or_default();
        let arguments = with_integers(&written_arguments);
        let mut kind: Option<String> = item.get("type")?;
        if let Some(argument) = arguments.get("x-queue-type")
            && let Some(kind) = kind.take()
            && argument.as_str() != Some(&kind)
        {
            warn(
                &label,
                "`type` is ignored, because x-queue-type differs from it",
            );
        }
        // An imported queue has no connection that could own it.
        ignore(&mut item, &["exclusive"])?;
        let declare = queue::Declare {
            queue: name,
            durable: item.get("durable")?.unwrap_or(true),
            auto_delete: item.get("auto_delete")?.unwrap_or(false),
            arguments,
            ..Default::default()
        };
        let checked = check_arguments(&written_arguments);
        let step = Step::Queue {
            declare,
            written_arguments,
            written_type: kind,
        };
        self.add(&host, &label, step, checked);
        self.finish(&label, item);
        Ok(())
    }

    pub(super) fn binding(&mut self, mut item: Object) -> Result<(), String> {
        let host = self.host_of(&mut item)?;
        let (source, destination): (Name, Name) = (item.need("source")?, item.need("destination")?);
        let kind: String = item.need("destination_type")?;
        let routing_key: Name = item.get("routing_key")?.unwrap_or_default();
        let arguments = item.get("arguments")?.unwrap_or_default();
        // The management interface names a binding by this key.
        ignore(&mut item, &["properties_key"])?;
        let label = format!(
            "binding of {kind} {destination:?} to {source:?} with key {routing_key:?} in {host:?}"
        );
        let checked = check_arguments(&arguments);
        let step = match kind.as_str() {
            // The default exchange does not look at bindings, and this broker publishes no log.
            "queue" | "exchange" if source.is_empty() || source == "amq.rabbitmq.log" => {
                return Ok(());
            }
            "queue" => Step::BindQueue(queue::Bind {
                queue: destination,
                exchange: source,
                routing_key,
                arguments,
                ..Default::default()
            }),
            "exchange" => Step::BindExchange(exchange::Bind {
                destination,
                source,
                routing_key,
                arguments,
                ..Default::default()
            }),
            _ => return Err(item.wrong("destination_type", "\"queue\" or \"exchange\"")),
        };
        self.add(&host, &label, step, checked);
        self.finish(&label, item);
        Ok(())
    }
}

fn is_reserved(name: &Name) -> bool {
    name.as_bytes().starts_with(b"amq.")
}

fn with_integers(table: &Table<'static>) -> Table<'static> {
    table
        .iter()
        .map(|(key, value)| (key, whole(value)))
        .collect()
}
