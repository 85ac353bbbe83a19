//! What becomes of the patterns of permissions (`rabbit_auth_backend_internal`).

use std::collections::BTreeSet;

use amqp_broker::{Export, ExportedPermission, ExportedQueue};

use super::Reading;
use super::findings::{Finding, Text};
use super::routing::Id;
use super::unjudged::OTHER_LETTERS;
use crate::upgrade::argument::Argument;
use crate::upgrade::names;
use crate::upgrade::rules::latin1_prefix;

impl Reading<'_> {
    /// One refused pattern stops the import of the whole file.
    pub(super) fn refused_permissions(&mut self) {
        let [old, new] = self.sides.rules();
        let library = self.sides.changed_regex_library();
        for permission in &self.export.permissions {
            let when = || format!("Importing the {}", names::of_permission(permission));
            for pattern in &permission.patterns {
                if let Some(library) = library
                    && let Some(construct) = library.refused_construct(pattern)
                {
                    let text = Text::refused_construct(when(), &construct, library);
                    self.findings.add(Finding::PermissionPattern, text, None);
                }
                if let Some(max) = new.pattern_bytes_max()
                    && pattern.len() > max
                    && !old.refuses_length_of(pattern)
                {
                    let max = format!("{},{:03}", max / 1000, max % 1000);
                    let text = Text {
                        when: when(),
                        before: format!("a pattern has {} bytes", pattern.len()),
                        now: format!("RabbitMQ {new} refuses more than {max}"),
                    };
                    self.findings.add(Finding::PermissionPattern, text, None);
                }
            }
        }
    }

    /// The export does not show which user declares a queue, so no pattern is matched with its key.
    pub(super) fn dead_letter_permission(&mut self, queue: &ExportedQueue, name: &str) {
        let [old, new] = self.sides.rules();
        let arguments = &queue.declaration.arguments;
        if !old.authorizes_dead_letter_key()
            && new.authorizes_dead_letter_key()
            && arguments.contains_key(Argument::DeadLetterRoutingKey.name())
            && let Some(exchange) = arguments.get_str(Argument::DeadLetterExchange.name())
            && self
                .restricted_exchanges
                .contains(&(&*queue.virtual_host, exchange))
        {
            let text = Text {
                when: format!(
                    "Declaring a new queue that dead-letters to {exchange}, as a user with topic \
                     permissions for that exchange"
                ),
                before: "any x-dead-letter-routing-key is accepted".to_owned(),
                now: "channel.close 403, unless the user may write that key".to_owned(),
            };
            self.findings
                .add(Finding::DeadLetterPermission, text, Some(name));
        }
    }

    /// Topic permissions are matched against routing keys, which the export does not show.
    pub(super) fn undecided_permissions(&mut self) {
        if self.sides.changed_regex_library().is_none() || !self.sides.has_latin1_classes() {
            return;
        }

        let queues = self.export.queues.iter();
        let queues = queues.map(|queue| (&queue.virtual_host, &queue.declaration.queue));
        let exchanges = self.export.exchanges.iter();
        let exchanges = exchanges.map(|own| (&own.virtual_host, &own.declaration.exchange));
        let all = queues.chain(exchanges);
        let all = all.filter_map(|(host, name)| Some((host.as_str(), name.as_str().ok()?)));
        let non_ascii = BTreeSet::from_iter(all.filter(|(_, name)| !name.is_ascii()));

        let example = |permission: &ExportedPermission, pattern| {
            let host = permission.virtual_host.as_str();
            let prefix = latin1_prefix(pattern)?;
            let (own_host, name) = non_ascii.range((host, prefix.as_str())..).next()?;
            (*own_host == host && name.starts_with(&prefix)).then(|| name.to_string())
        };
        let permissions = self.export.permissions.iter();
        for permission in permissions.filter(|permission| permission.exchange.is_none()) {
            let mut patterns = permission.patterns.iter();
            if let Some(name) = patterns.find_map(|pattern| example(permission, pattern)) {
                let permission = names::of_permission(permission);
                let when = format!("Using a name such as {name} under the {permission}");
                let text = Text::unknown(when, OTHER_LETTERS);
                self.findings.add(Finding::UndecidedPermission, text, None);
            }
        }
    }
}

/// The first pattern of a topic permission is the one for writing.
pub(super) fn restricted_exchanges(export: &Export) -> BTreeSet<Id<'_>> {
    let allows_all = |pattern: &String| matches!(&**pattern, ".*" | "^.*" | "^.*$");
    let restricting = export.permissions.iter();
    restricting
        .filter(|permission| !permission.patterns.first().is_some_and(allows_all))
        .filter_map(|permission| Some((&*permission.virtual_host, permission.exchange.as_deref()?)))
        .collect()
}
