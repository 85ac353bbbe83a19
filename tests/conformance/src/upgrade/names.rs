//! What a report calls the parts of an export.

use std::collections::BTreeSet;

use amqp_broker::{Export, ExportedBinding, ExportedPermission, ExportedPolicy};

/// A name has its virtual host only if the export has queues in several.
#[derive(Clone, Copy)]
pub(super) struct Names {
    has_several_hosts: bool,
}

impl Names {
    pub(super) fn new(export: &Export) -> Self {
        let hosts = BTreeSet::from_iter(export.queues.iter().map(|queue| &queue.virtual_host));
        Self {
            has_several_hosts: hosts.len() > 1,
        }
    }

    /// For a queue or an exchange.
    pub(super) fn of(self, name: impl std::fmt::Display, virtual_host: &str) -> String {
        match self.has_several_hosts {
            true => format!("{name} in {virtual_host}"),
            false => name.to_string(),
        }
    }

    pub(super) fn of_binding(self, binding: &ExportedBinding) -> String {
        let ExportedBinding {
            source,
            destination,
            routing_key,
            ..
        } = binding;
        let name = format!("{routing_key} from {source} to {destination}");
        self.of(name, &binding.virtual_host)
    }
}

pub(super) fn of_policy(policy: &ExportedPolicy) -> String {
    let sort = match policy.is_operator_policy {
        true => "operator policy",
        false => "policy",
    };
    format!("{sort} \"{}\" in \"{}\"", policy.name, policy.virtual_host)
}

pub(super) fn of_permission(permission: &ExportedPermission) -> String {
    let owner = format!("\"{}\" in \"{}\"", permission.user, permission.virtual_host);
    match &permission.exchange {
        None => format!("permissions of {owner}"),
        Some(exchange) => format!("topic permissions of {owner} for {exchange}"),
    }
}
