//! RabbitMQ's definitions: reads a file when it is given to the builder, and declares its content at the start.

mod accounts;
mod export;
mod exported_permission;
mod exported_policy;
mod file;
mod import_rules;
mod matching;
mod topology;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use amqp_codec::{ShortStr, Table, exchange, queue, short};

use super::access::{Access, Users};
use super::host::{
    Client, ConnectionId, Policy, Subscriber, Version, VirtualHost, type_by_default,
};
use super::pattern::{Budget, Compiler, Pattern};
use super::refusal::Refusal;
use super::server::Shared;
use crate::json::printable;
pub use export::{Export, ExportedBinding, ExportedExchange, ExportedQueue, PolicyMatches};
pub use exported_permission::ExportedPermission;
pub use exported_policy::ExportedPolicy;
pub(super) use file::read;
use import_rules::Checked;

/// Why definitions were not loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DefinitionsError {
    /// The file is larger than [`Builder::DEFINITIONS_MAX`](crate::Builder::DEFINITIONS_MAX).
    #[error("the definitions have more than 32 MiB: export a single virtual host")]
    TooLarge,
    /// The file is neither UTF-8, nor UTF-16 with a byte order mark.
    #[error("the definitions are not Unicode text: save the file as UTF-8")]
    Encoding,
    /// The file is not a JSON object with one of the lists of an export.
    #[error(
        "the definitions are not a JSON object with `users`, `queues` or the like, \
         as `rabbitmqctl export_definitions` writes it"
    )]
    NotDefinitions,
    /// The JSON is malformed, or a key is missing or has the wrong type. The text says where.
    #[error("the definitions are malformed: {0}")]
    Malformed(String),
    /// [`Builder::definitions_in`](crate::Builder::definitions_in) got a file that lists virtual hosts.
    #[error(
        "the definitions list their own virtual hosts, so they cannot be loaded into another one"
    )]
    WholeNode,
    /// The regular expression of a policy or a permission is too large, alone or together with
    /// those before it. The text names the policy or the permissions. The crate's documentation
    /// lists the limits.
    #[error(
        "{0}: the pattern is too large: one may have 128 KiB and compile to 64 KiB, \
         and those of all policies may take 256 MiB"
    )]
    PatternTooLarge(String),
    /// The regular expression of a policy or a permission takes too long to compile, or that of a
    /// policy to match the names of the definitions, alone or together with the others. The text
    /// names the policy or the permissions. The crate's documentation lists the limits.
    #[error(
        "{0}: the pattern takes too long, alone or together with the others: simplify it, \
         begin it with `^` and a literal text, or split the definitions"
    )]
    PatternTooSlow(String),
    /// The broker cannot honour these parts of the definitions. Each is one line that names the part and the reason.
    #[error("the broker cannot honour these definitions:{}", lines(.0))]
    NotHonoured(Vec<String>),
}

fn lines(items: &[String]) -> String {
    items.iter().fold(String::new(), |mut text, item| {
        // A string takes all that is written to it.
        let _ = write!(text, "\n  {item}");
        text
    })
}

/// What the files of a builder have left to do at the start.
#[derive(Clone, Default)]
pub(super) struct Definitions {
    items: Vec<Item>,
    not_honoured: Vec<String>,
    /// Those lines of `not_honoured` that stand for a whole policy.
    ignored_policies: Vec<String>,
    /// Every policy, with its pattern if that is supported.
    policies: Vec<(ExportedPolicy, Option<Pattern>)>,
    patterns: Compiler,
    budget: Budget,
    /// Whether RabbitMQ's import takes the permissions of a user in a virtual host.
    checked_permissions: BTreeMap<(String, String), Checked>,
    /// The default queue types that are in the `metadata` of their virtual hosts.
    imported_default_types: BTreeMap<String, String>,
    /// An export has no users, so it only lists their permissions.
    skips_permissions: bool,
    /// The permissions that were skipped.
    exported_permissions: Vec<ExportedPermission>,
}

#[derive(Clone)]
struct Item {
    host: String,
    /// What a user calls it: `queue "orders" in "/"`.
    label: String,
    step: Step,
    checked: Checked,
}

#[derive(Clone)]
enum Step {
    DefaultQueueType(String),
    Policy(Policy),
    Exchange(exchange::Declare<'static>),
    Queue {
        declare: queue::Declare<'static>,
        written_arguments: Table<'static>,
        /// Its `type`, if it has no `x-queue-type`.
        written_type: Option<String>,
    },
    BindExchange(exchange::Bind<'static>),
    BindQueue(queue::Bind<'static>),
    /// One that allows all. It has no effect, but the import of 4.3 needs its exchange.
    TopicPermission {
        exchange: String,
    },
}

impl Step {
    /// A step may depend on those of a lower rank, also from another file.
    fn rank(&self) -> u8 {
        match self {
            Self::DefaultQueueType(_) | Self::Policy(_) => 0,
            Self::Exchange(_) | Self::Queue { .. } => 1,
            Self::BindExchange(_) | Self::BindQueue(_) | Self::TopicPermission { .. } => 2,
        }
    }
}

impl Definitions {
    fn leave_out(&mut self, label: &str, reason: &str) {
        self.not_honoured
            .push(printable(&format!("{label}: {reason}")));
    }

    /// Leaves out what the import of this version refuses.
    pub(super) fn leave_out_refused(&mut self, users: &mut Users, version: Version) {
        for ((user, host), checked) in std::mem::take(&mut self.checked_permissions) {
            if let Some(reason) = checked.refusal(version) {
                users.revoke(&user, &host);
                self.leave_out(&permissions_label(&user, &host), &reason);
            }
        }
        for mut item in std::mem::take(&mut self.items) {
            // The import does not take 1e6 for an integer, so the declaration refuses it.
            if let Step::Queue {
                declare,
                written_arguments,
                ..
            } = &mut item.step
            {
                declare.arguments = written_arguments.clone();
            }
            match &item.checked.refusal(version) {
                Some(reason) => self.leave_out(&item.label, reason),
                None => self.items.push(item),
            }
        }
    }

    /// Declares all that the broker accepts. Returns the rest.
    pub(super) fn apply(mut self, broker: &Shared) -> Result<Vec<String>, DefinitionsError> {
        self.check_matching()?;

        let mut items = std::mem::take(&mut self.items);
        items.sort_by_key(|item| item.step.rank());
        let topology = items.split_off(items.partition_point(|item| item.step.rank() == 0));
        self.take_all(items, broker);

        for host in broker.hosts.values() {
            host.with(|host, _| host.apply_policies_to_exchanges());
        }

        self.take_all(topology, broker);
        Ok(self.not_honoured)
    }

    fn take_all(&mut self, items: Vec<Item>, broker: &Shared) {
        let client = Client::new(ConnectionId::NONE, Access::everything());
        for Item {
            host, label, step, ..
        } in items
        {
            let default_type = self.imported_default_types.get(&host);
            let default_type = default_type.map_or("classic", String::as_str);
            match take(step, &label, broker, &host, default_type, &client) {
                Ok(keys) if keys.is_empty() => {}
                Ok(keys) => self.leave_out(&label, &format!("unsupported keys: {keys:?}")),
                Err(refusal) => self.leave_out(&label, &refusal.text),
            }
        }
    }
}

fn policy_label(policy: &ExportedPolicy) -> String {
    let sort = match policy.is_operator_policy {
        true => "operator policy",
        false => "policy",
    };
    format!("{sort} {:?} in {:?}", policy.name, policy.virtual_host)
}

fn permissions_label(user: &str, host: &str) -> String {
    format!("permissions of {user:?} in {host:?}")
}

/// Logs what loads, but not as the author of the file may expect. The program shows this target without `--log`.
fn warn(label: &str, text: &str) {
    tracing::warn!(target: "amqp_broker::definitions", "{}", printable(&format!("{label}: {text}")));
}

/// RabbitMQ's import leaves an exchange or queue alone if it exists.
fn keep_first(label: &str, refusal: &Refusal) {
    warn(
        label,
        &format!("the first definition counts: {}", refusal.text),
    );
}

/// RabbitMQ's import gives a queue without `x-queue-type` the default type in the `metadata` of its
/// virtual host, whatever else the file says. Fails if that type refuses an argument.
fn check_imported_type(
    host: &VirtualHost<impl Subscriber>,
    label: &str,
    declare: &queue::Declare<'static>,
    written_type: Option<&str>,
    default_type: &str,
) -> Result<(), Refusal> {
    let argument = declare.arguments.get("x-queue-type");
    if argument.is_some_and(|argument| argument.as_str() != Some("undefined")) {
        return Ok(());
    }

    let imported = type_by_default(declare, default_type);
    if let Err(refusal) = host.check_arguments_as(declare, imported) {
        return Err(Refusal::precondition(format!(
            "without the argument x-queue-type, RabbitMQ's import makes a {imported} queue, \
             and refuses it: {}",
            refusal.text
        )));
    }
    if written_type.is_some_and(|written| written != imported) {
        let text = format!(
            "RabbitMQ's import ignores `type`, and makes a {imported} queue: \
             add the argument x-queue-type"
        );
        warn(label, &text);
    }
    Ok(())
}

/// Returns the keys of a policy that have no effect. `default_type` is the one that RabbitMQ's
/// import gives to the virtual host.
fn take(
    step: Step,
    label: &str,
    broker: &Shared,
    host: &str,
    default_type: &str,
    client: &Client,
) -> Result<Vec<String>, Refusal> {
    let host = broker
        .hosts
        .get(host)
        .ok_or_else(|| Refusal::no_host(host))?;
    let checks_imports = broker.version.rules().checks_imports;
    host.with(|host, now| {
        match step {
            Step::Policy(policy) => return host.add_policy(policy),
            Step::DefaultQueueType(kind) => host.set_default_queue_type(&kind)?,
            Step::Exchange(declare) => match host.exchange_declare(client, &declare) {
                Err(refusal) if host.has_exchange(&declare.exchange) => keep_first(label, &refusal),
                declared => declared?,
            },
            Step::Queue {
                mut declare,
                written_type: kind,
                ..
            } => {
                let imported =
                    check_imported_type(host, label, &declare, kind.as_deref(), default_type);
                declare
                    .arguments
                    .extend(kind.map(|kind| (short!("x-queue-type"), kind)));

                let declared = match &imported {
                    Err(refusal) if checks_imports => Err(refusal.clone()),
                    _ => host.queue_declare(client, &declare, now),
                };
                let exists = host.queue_id(declare.queue.as_bytes()).is_some();
                match (declared, imported) {
                    (Ok(_), Ok(())) => {}
                    (Ok(_), Err(refusal)) => warn(label, &refusal.text),
                    (Err(refusal), _) if exists => keep_first(label, &refusal),
                    (Err(refusal), _) => return Err(refusal),
                }
            }
            Step::BindExchange(bind) => host.exchange_bind(client, &bind, true)?,
            Step::BindQueue(bind) => host.queue_bind(client, &bind)?,
            Step::TopicPermission { exchange } => {
                if checks_imports && !host.has_exchange(&ShortStr::cut(&exchange)) {
                    return Err(Refusal::precondition("there is no such exchange"));
                }
            }
        }
        Ok(Vec::new())
    })
}
