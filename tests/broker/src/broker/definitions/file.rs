//! The file as a whole: its encoding, its lists and its virtual hosts.

use std::collections::BTreeSet;

use amqp_codec::{Array, ShortStr, Table, Value};

use super::super::access::Users;
use super::super::builder::Builder;
use super::super::hashes::Hashing;
use super::super::pattern::{Compiler, OutOfTime, Work, check_size};
use super::import_rules::Checked;
use super::{Definitions, DefinitionsError, Item, Step};
use crate::json::{FromJson as _, Object, printable};

type Read = fn(&mut Reader<'_>, Object) -> Result<(), String>;

/// The lists of an export, each after those that it refers to.
const LISTS: [(&str, Read); 10] = [
    ("vhosts", |reader, item| reader.virtual_host(item)),
    ("users", |reader, item| reader.user(item)),
    ("permissions", |reader, item| reader.permission(item)),
    ("topic_permissions", |reader, item| {
        reader.topic_permission(item)
    }),
    // These describe the node, or concern other protocols.
    ("global_parameters", |_, _| Ok(())),
    ("parameters", |reader, item| reader.parameter(item)),
    ("policies", |reader, item| reader.policy(item)),
    ("exchanges", |reader, item| reader.exchange(item)),
    ("queues", |reader, item| reader.queue(item)),
    ("bindings", |reader, item| reader.binding(item)),
];

/// Keys that describe an export, and ask for nothing.
const DESCRIPTIONS: [&str; 5] = [
    "explanation",
    "original_cluster_name",
    "product_name",
    "product_version",
    "rabbitmq_definition_format",
];

/// Adds a file to what a builder has. Its errors are those of a malformed file.
pub(super) struct Reader<'b> {
    pub(super) definitions: &'b mut Definitions,
    pub(super) users: &'b mut Users,
    pub(super) hosts: BTreeSet<String>,
    /// The algorithm of password hashes that name none.
    pub(super) hashing: Hashing,
    /// The virtual host for everything, if the caller has chosen one.
    chosen: Option<&'b str>,
    /// The virtual hosts that the file has named so far. If it is one, items without `vhost` belong to it.
    named: BTreeSet<String>,
    /// The first pattern that is too large or too slow. Reading ends after its item.
    failure: Option<DefinitionsError>,
}

pub(in super::super) fn read(
    json: &[u8],
    chosen: Option<&str>,
    definitions: &mut Definitions,
    users: &mut Users,
    hosts: &mut Vec<String>,
) -> Result<(), DefinitionsError> {
    let mut file = parse(json)?;
    let versions: [Option<Value<'_>>; 2] =
        ["rabbitmq_version", "rabbit_version"].map(|key| file.get(key).unwrap_or_default());
    let version: Option<&str> = versions.iter().flatten().find_map(Value::as_str);
    let mut reader = Reader {
        definitions,
        users,
        hosts: hosts.iter().cloned().collect(),
        hashing: default_hashing(version.unwrap_or_default()),
        chosen,
        named: BTreeSet::new(),
        failure: None,
    };
    let mut lists = Vec::new();
    for (key, read) in LISTS {
        let list: Option<Array<'_>> = file.get(key).map_err(DefinitionsError::Malformed)?;
        lists.extend(list.map(|list| (key, read, list)));
    }
    let is_whole = lists
        .iter()
        .any(|(key, _, list)| *key == "vhosts" && !list.is_empty());
    if lists.is_empty() {
        return Err(DefinitionsError::NotDefinitions);
    } else if is_whole && chosen.is_some() {
        return Err(DefinitionsError::WholeNode);
    }
    let original: Option<ShortStr<'_>> = file
        .get("original_vhost_name")
        .map_err(DefinitionsError::Malformed)?;
    reader.named.extend(original.map(|name| name.to_string()));
    reader.lists(lists)?;
    reader
        .rest(file, is_whole)
        .map_err(DefinitionsError::Malformed)?;
    *hosts = reader.hosts.into_iter().collect();
    Ok(())
}

/// The algorithm of a hash that names none. RabbitMQ used MD5 before 3.6.
fn default_hashing(version: &str) -> Hashing {
    match version.as_bytes() {
        [b'3', b'.', b'0'..=b'5', b'.', ..] => Hashing::Md5,
        _ => Hashing::Sha256,
    }
}

fn parse(json: &[u8]) -> Result<Object, DefinitionsError> {
    if json.len() > Builder::DEFINITIONS_MAX {
        return Err(DefinitionsError::TooLarge);
    }
    // A byte order mark can select UTF-16. Zeros are those of UTF-16 without one, or of UTF-32.
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(json);
    if is_malformed || text.contains('\0') {
        return Err(DefinitionsError::Encoding);
    }
    let text = text.trim_start_matches('\u{feff}');
    if !text.trim_ascii_start().starts_with('{') {
        let cause = "the file is empty, or begins with something else than `{`, such as a comment";
        return Err(DefinitionsError::Malformed(cause.to_owned()));
    }
    Object::parse(text).map_err(DefinitionsError::Malformed)
}

impl Reader<'_> {
    fn lists(&mut self, lists: Vec<(&str, Read, Array<'_>)>) -> Result<(), DefinitionsError> {
        for (key, read, list) in lists {
            for (index, item) in list.iter().enumerate() {
                Table::from_json(item.into_owned())
                    .ok_or_else(|| format!("`{key}[{index}]` must be an object"))
                    .and_then(|item| read(self, Object::new(format!("{key}[{index}]."), &item)))
                    .map_err(DefinitionsError::Malformed)?;
                if let Some(failure) = self.failure.take() {
                    return Err(failure);
                }
            }
        }
        Ok(())
    }

    /// Reads the keys beside the lists.
    fn rest(&mut self, mut file: Object, is_whole: bool) -> Result<(), String> {
        // The export of a single virtual host has the settings of that host at the top.
        if let Some(name) = self.home().filter(|_| !is_whole) {
            self.host_settings(name, &mut file)?;
        }
        ignore(&mut file, &DESCRIPTIONS)?;
        self.finish("the file", file);
        Ok(())
    }

    /// The virtual host of an item that names none.
    fn home(&self) -> Option<String> {
        let only = self.named.first().map_or("/", String::as_str);
        let name = self.chosen.or((self.named.len() <= 1).then_some(only));
        name.map(str::to_owned)
    }

    /// Takes the virtual host of an item.
    pub(super) fn host_of(&mut self, item: &mut Object) -> Result<String, String> {
        let name: Option<ShortStr<'_>> = item.get("vhost")?;
        match name.filter(|_| self.chosen.is_none()) {
            // 3.10 names the single virtual host of an export in its policies and parameters alone.
            Some(name) => {
                self.named.insert(name.to_string());
                Ok(name.to_string())
            }
            None => self.home().ok_or_else(|| {
                item.wrong("vhost", "given, because the file has several virtual hosts")
            }),
        }
    }

    fn virtual_host(&mut self, mut item: Object) -> Result<(), String> {
        let name = item.need::<ShortStr<'_>>("name")?.to_string();
        self.named.insert(name.clone());
        let label = self.host_settings(name, &mut item)?;
        self.finish(&label, item);
        Ok(())
    }

    /// Adds a virtual host, and returns its label.
    fn host_settings(&mut self, name: String, item: &mut Object) -> Result<String, String> {
        let label = format!("virtual host {name:?}");
        let mut metadata = item.object("metadata")?;
        // Some versions export a missing type as "undefined".
        let is_given = |kind: &String| kind != "undefined";
        let imported = metadata.get("default_queue_type")?.filter(is_given);
        let beside_metadata = item.get("default_queue_type")?.filter(is_given);
        if let Some(kind) = &imported {
            let types = &mut self.definitions.imported_default_types;
            types.insert(name.clone(), kind.clone());
        }
        if let Some(kind) = imported.or(beside_metadata) {
            self.add(&name, &label, Step::DefaultQueueType(kind), Ok(()));
        }
        self.limits(&label, item)?;
        if item.get("tracing")? == Some(true) {
            self.definitions
                .leave_out(&label, "tracing is not supported");
        }
        ignore(item, &["description", "tags"])?;
        ignore(
            &mut metadata,
            &["description", "tags", "protected_from_deletion"],
        )?;
        self.finish(&label, metadata);
        self.hosts.insert(name);
        Ok(label)
    }

    /// Names the limits of a user or virtual host.
    pub(super) fn limits(&mut self, label: &str, item: &mut Object) -> Result<(), String> {
        if item.get("limits")?.is_some_and(has_limit) {
            self.definitions
                .leave_out(label, "limits are not supported");
        }
        Ok(())
    }

    /// Runs `compile`, which compiles these patterns, within the limits on their size and time.
    /// Returns `None` once the file has exceeded a limit.
    pub(super) fn compile<T>(
        &mut self,
        label: &str,
        patterns: &[String],
        compile: impl FnOnce(&mut Compiler) -> T,
    ) -> Option<T> {
        if patterns.iter().any(|text| check_size(text).is_err()) {
            self.refuse_too_large(label);
        }
        if self.failure.is_some() {
            return None;
        }

        let work = Work::Compile {
            bytes: patterns.iter().map(String::len).sum(),
        };
        let compiler = &mut self.definitions.patterns;
        match self.definitions.budget.spend(work, || compile(compiler)) {
            Ok(compiled) => Some(compiled),
            Err(OutOfTime) => {
                self.failure = Some(DefinitionsError::PatternTooSlow(printable(label)));
                None
            }
        }
    }

    pub(super) fn refuse_too_large(&mut self, label: &str) {
        let failure = DefinitionsError::PatternTooLarge(printable(label));
        self.failure.get_or_insert(failure);
    }

    /// `checked` is the verdict of `import_rules`.
    pub(super) fn add(&mut self, host: &str, label: &str, step: Step, checked: impl Into<Checked>) {
        self.definitions.items.push(Item {
            host: host.to_owned(),
            label: label.to_owned(),
            step,
            checked: checked.into(),
        });
    }

    /// Names the keys that were not read, unless they ask for nothing.
    pub(super) fn finish(&mut self, label: &str, item: Object) {
        let unknown = item.rest().filter(|(_, value)| !is_empty(value));
        let keys: Vec<_> = unknown.map(|(key, _)| format!("{key:?}")).collect();
        if !keys.is_empty() {
            self.definitions
                .leave_out(label, &format!("unknown keys: {}", keys.join(", ")));
        }
    }
}

/// Whether the limits of a user or virtual host limit anything. A negative number does not.
pub(super) fn has_limit(limits: Value<'static>) -> bool {
    let is_lifted = |limit: Value<'_>| limit.as_i64().is_some_and(i64::is_negative);
    !Table::from_json(limits).is_some_and(|limits| limits.iter().all(|(_, limit)| is_lifted(limit)))
}

fn is_empty(value: &Value<'_>) -> bool {
    match value {
        Value::Array(list) => list.is_empty(),
        Value::Table(table) => table.is_empty(),
        other => *other == Value::Void,
    }
}

pub(super) fn ignore(item: &mut Object, keys: &[&str]) -> Result<(), String> {
    keys.iter()
        .try_for_each(|key| item.get::<Value<'_>>(key).map(drop))
}
