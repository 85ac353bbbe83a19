//! Reads a topology from RabbitMQ's definitions.json.

use std::collections::BTreeSet;

use amqp_codec::{Table, Value, short};
use serde::Deserialize;

use super::{Item, Role, Topology};
use crate::declare::{Binding, ExchangeDeclare, QueueDeclare};

/// The size of the largest file, in bytes.
const MAX_LEN: usize = 32 << 20;
/// Only the broker may create exchanges and queues whose names begin like this.
const RESERVED: &str = "amq.";
/// The values of `type` that a queue can have.
const TYPES: [&str; 3] = ["classic", "quorum", "stream"];

/// Why [`Topology::from_definitions`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DefinitionsError {
    /// The file is larger than 32 MiB.
    #[error(
        "the definitions have {len} bytes, at most 32 MiB are possible: export a single virtual host"
    )]
    #[non_exhaustive]
    TooLarge {
        /// The size of the file in bytes.
        len: usize,
    },
    /// The file is neither UTF-8, nor UTF-16 with a byte order mark.
    #[error("the definitions are not Unicode text: save the file as UTF-8")]
    Encoding,
    /// The file is not a JSON object with `exchanges`, `queues` or `bindings`.
    #[error(
        "the definitions are not a JSON object with `exchanges`, `queues` or `bindings`, as `rabbitmqctl export_definitions` writes it, without comments"
    )]
    NotDefinitions,
    /// The JSON is malformed, or a field is missing or has the wrong type.
    #[error("the definitions are malformed: {0}")]
    Malformed(serde_json::Error),
    /// The file names virtual hosts, but not the one that was asked for.
    #[error("the definitions have no virtual host {name:?}, only {found:?}")]
    #[non_exhaustive]
    UnknownVirtualHost {
        /// The virtual host that was asked for.
        name: String,
        /// The virtual hosts of the file.
        found: Vec<String>,
    },
    /// The file names several virtual hosts, and an exchange, queue or binding names none.
    #[error("the definitions have several virtual hosts, so {item} needs a `vhost`")]
    #[non_exhaustive]
    NoVirtualHost {
        /// A description of the exchange, queue or binding.
        item: String,
    },
}

impl Topology {
    /// Reads the exchanges, queues and bindings of one virtual host from the content of a definitions.json, as
    /// `rabbitmqctl export_definitions` or the management plugin writes it. An export of a single virtual host does not
    /// name it, and is read for any `virtual_host`.
    ///
    /// Users, permissions, policies and parameters are ignored, because AMQP cannot set them. So is what only the broker
    /// may create: exchanges and queues whose names are empty or begin with `amq.`, the bindings of such queues, and those of
    /// the default exchange. An exchange or queue without `durable` is durable.
    ///
    /// A queue with a `type` but without the argument `x-queue-type` gets that type. **RabbitMQ's own import ignores
    /// `type`**, and gives such a queue the default type of its virtual host, usually classic. If the broker has imported
    /// the same file, declaring the queue then fails with 406. This function logs a warning for each queue whose type
    /// would differ, judging by the default type in the file. Add the argument to the file, and both make the same queue.
    ///
    /// Arguments get the field types that RabbitMQ's own import gives them, except that a whole number such as `1e+06`
    /// is an integer in the arguments of a queue. An export does not hold everything:
    /// - It leaves out internal exchanges, but not their bindings. Add such exchanges for a broker that lacks them.
    /// - It has no field types. If a client made a binding with other types, such as a 32-bit integer, declaring the
    ///   topology adds a second binding. A void value is exported as the text `undefined`, and is read as that text.
    ///
    /// # Errors
    /// The content has more than 32 MiB, is not a definitions file, or does not have the virtual host. A name that is too
    /// long is reported by the call that declares the topology.
    pub fn from_definitions(
        json: impl AsRef<[u8]>,
        virtual_host: &str,
    ) -> Result<Topology, DefinitionsError> {
        let file: File = File::parse(json.as_ref())?;
        file.warn_of_ignored_types(virtual_host);
        let listed: BTreeSet<String> = file.vhosts.into_iter().map(|it| it.name).collect();
        let mut hosts: BTreeSet<String> = listed.clone();
        let exchanges = file
            .exchanges
            .into_iter()
            .flatten()
            .map(Exchange::into_item);
        let queues = file.queues.into_iter().flatten().map(Queue::into_item);
        let bindings = file.bindings.into_iter().flatten().map(Bound::into_item);
        let mut items: Vec<Item> = Vec::new();
        let mut without_host: Option<String> = None;
        for (host, item) in exchanges.chain(queues).chain(bindings).flatten() {
            if host.is_none() {
                without_host.get_or_insert_with(|| item.to_string());
            }
            if host.as_ref().is_none_or(|host| host == virtual_host) {
                items.push(item);
            }
            hosts.extend(host);
        }
        for host in hosts.difference(&listed) {
            if !listed.is_empty() && host != virtual_host {
                tracing::warn!(
                    ?host,
                    "the definitions use a virtual host that they do not list: its items are left out"
                );
            }
        }
        match without_host {
            _ if !hosts.is_empty() && !hosts.contains(virtual_host) => {
                Err(DefinitionsError::UnknownVirtualHost {
                    name: virtual_host.to_owned(),
                    found: hosts.into_iter().collect(),
                })
            }
            Some(item) if hosts.len() > 1 => Err(DefinitionsError::NoVirtualHost { item }),
            Some(_) | None => Ok(Topology {
                items,
                ..Topology::new()
            }),
        }
    }
}

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    vhosts: Vec<VirtualHost>,
    /// The settings of the virtual host, in the export of a single one.
    #[serde(default)]
    metadata: serde_json::Value,
    exchanges: Option<Vec<Exchange>>,
    queues: Option<Vec<Queue>>,
    bindings: Option<Vec<Bound>>,
}

impl File {
    fn parse(bytes: &[u8]) -> Result<File, DefinitionsError> {
        if bytes.len() > MAX_LEN {
            return Err(DefinitionsError::TooLarge { len: bytes.len() });
        }
        // A byte order mark can select UTF-16. Zeros are those of UTF-16 without one, or of UTF-32.
        let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
        if is_malformed || text.contains('\0') {
            return Err(DefinitionsError::Encoding);
        }
        let text = text.trim_start_matches('\u{feff}');
        // serde would quote a file that is one string, with the password hashes in it.
        if !text.trim_ascii_start().starts_with('{') {
            return Err(DefinitionsError::NotDefinitions);
        }
        let file: File = serde_json::from_str(text).map_err(DefinitionsError::Malformed)?;
        if file.exchanges.is_none() && file.queues.is_none() && file.bindings.is_none() {
            return Err(DefinitionsError::NotDefinitions);
        }
        Ok(file)
    }

    fn warn_of_ignored_types(&self, virtual_host: &str) {
        let host: Option<&VirtualHost> = self.vhosts.iter().find(|it| it.name == virtual_host);
        let metadata: &serde_json::Value = host.map_or(&self.metadata, |it| &it.metadata);
        let default: Option<&str> = metadata
            .get("default_queue_type")
            .and_then(|it| it.as_str());
        let is_read = |queue: &&Queue| {
            !is_reserved(&queue.name) && queue.vhost.as_ref().is_none_or(|it| it == virtual_host)
        };
        for queue in self.queues.iter().flatten().filter(is_read) {
            let must_be_classic: bool =
                queue.durable == Some(false) || queue.auto_delete == Some(true);
            let imported: &str = match default {
                Some(kind @ ("quorum" | "stream")) if !must_be_classic => kind,
                _ => "classic",
            };
            match queue.type_without_argument() {
                Some(kind) if !TYPES.contains(&kind) => {
                    tracing::warn!(queue = ?queue.name, "the unknown `type` {kind:?} in the definitions is ignored");
                }
                Some(kind) if kind != imported => tracing::warn!(
                    queue = ?queue.name,
                    "the client declares a {kind} queue, but RabbitMQ's import ignores `type` and makes a {imported} \
                     queue: add the argument x-queue-type to the definitions"
                ),
                Some(_) | None => {}
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(expecting = "a virtual host")]
struct VirtualHost {
    name: String,
    #[serde(default)]
    metadata: serde_json::Value,
}

/// An item with its virtual host, or `None` if only the broker may create it.
type Placed = Option<(Option<String>, Item)>;

fn is_reserved(name: &str) -> bool {
    name.is_empty() || name.starts_with(RESERVED)
}

#[derive(Deserialize)]
#[serde(expecting = "an exchange")]
struct Exchange {
    vhost: Option<String>,
    name: String,
    r#type: String,
    durable: Option<bool>,
    auto_delete: Option<bool>,
    internal: Option<bool>,
    arguments: Option<Table<'static>>,
}

impl Exchange {
    fn into_item(self) -> Placed {
        let mut declare: ExchangeDeclare = ExchangeDeclare::new(&self.name, &self.r#type)
            .arguments(self.arguments.unwrap_or_default());
        declare.method.durable = self.durable.unwrap_or(true);
        declare.method.auto_delete = self.auto_delete.unwrap_or(false);
        declare.method.internal = self.internal.unwrap_or(false);
        (!is_reserved(&self.name)).then_some((self.vhost, Item::Exchange(declare)))
    }
}

#[derive(Deserialize)]
#[serde(expecting = "a queue")]
struct Queue {
    vhost: Option<String>,
    name: String,
    r#type: Option<String>,
    durable: Option<bool>,
    auto_delete: Option<bool>,
    arguments: Option<Table<'static>>,
}

impl Queue {
    fn type_without_argument(&self) -> Option<&str> {
        match &self.arguments {
            Some(arguments) if arguments.contains_key("x-queue-type") => None,
            _ => self.r#type.as_deref(),
        }
    }

    fn into_item(self) -> Placed {
        let kind: Option<&str> = TYPES
            .into_iter()
            .find(|it| self.type_without_argument() == Some(it));
        let written: Table<'static> = self.arguments.unwrap_or_default();
        let entries = written.iter().map(|(name, value)| (name, whole(value)));
        let mut arguments: Table<'static> = entries.collect();
        // Without the argument, the queue would get the default type of the virtual host.
        arguments.extend(kind.map(|kind| (short!("x-queue-type"), kind)));
        let mut declare: QueueDeclare = QueueDeclare::new(&self.name).arguments(arguments);
        declare.method.durable = self.durable.unwrap_or(true);
        declare.method.auto_delete = self.auto_delete.unwrap_or(false);
        let local = declare.method.queue.clone();
        let queue = Item::Queue {
            local,
            declare,
            role: Role::Application,
        };
        (!is_reserved(&self.name)).then_some((self.vhost, queue))
    }
}

/// Templates write 1000000 as `1e+06`, but RabbitMQ takes only integers for the numbers of a queue.
fn whole(value: Value<'_>) -> Value<'_> {
    // Above this limit, a float may be a rounded integer.
    const EXACT: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
    match value {
        Value::F64(number) if number.fract() == 0.0 && number.abs() < EXACT => {
            Value::I64(number as i64)
        }
        other => other,
    }
}

#[derive(Deserialize)]
#[serde(expecting = "a binding")]
struct Bound {
    vhost: Option<String>,
    source: String,
    destination: String,
    destination_type: Destination,
    routing_key: Option<String>,
    arguments: Option<Table<'static>>,
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
enum Destination {
    Queue,
    Exchange,
}

/// A derived implementation would not escape the text in its error.
impl TryFrom<String> for Destination {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.as_str() {
            "queue" => Ok(Destination::Queue),
            "exchange" => Ok(Destination::Exchange),
            _ => Err(format!(
                "`destination_type` is {text:?}, expected \"queue\" or \"exchange\""
            )),
        }
    }
}

impl Bound {
    fn into_item(self) -> Placed {
        let binding: Binding = match self.destination_type {
            Destination::Queue if is_reserved(&self.destination) => return None,
            Destination::Queue => Binding::queue(&self.destination),
            Destination::Exchange => Binding::exchange(&self.destination),
        };
        let binding: Binding = binding
            .to(&self.source)
            .key(self.routing_key.unwrap_or_default())
            .arguments(self.arguments.unwrap_or_default());
        (!self.source.is_empty()).then_some((self.vhost, Item::Binding(binding)))
    }
}
