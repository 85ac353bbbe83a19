//! What becomes of the patterns of permissions (`rabbit_auth_backend_internal`).

use std::collections::BTreeSet;

use amqp_broker::ExportedPermission;

use super::Reading;
use super::findings::{Finding, Text};
use super::unjudged::OTHER_LETTERS;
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
                if new.refuses_length_of(pattern) && !old.refuses_length_of(pattern) {
                    let text = Text {
                        when: when(),
                        before: format!("a pattern has {} bytes", pattern.len()),
                        now: format!("RabbitMQ {new} refuses more than 1,024"),
                    };
                    self.findings.add(Finding::PermissionPattern, text, None);
                }
            }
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
