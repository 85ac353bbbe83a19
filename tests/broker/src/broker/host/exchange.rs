use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use amqp_codec::{ShortStr, Table, Value, exchange, routing};

use super::super::refusal::Refusal;
use super::bindings::{Bindings, Destination};
use super::gauge::Gauge;
use super::held::QueueId;
use super::name::Name;
use super::rules::Version;
use super::value::{erlang_to_depth, type_name};

/// An exchange with the bindings that lead away from it.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) kind: Kind,
    pub(super) durable: bool,
    pub(super) auto_delete: bool,
    pub(super) internal: bool,
    /// The exchange for messages that no binding matches.
    pub(super) alternate: Option<Name>,
    /// The same from a policy. The argument wins over it.
    pub(super) policy_alternate: Option<Name>,
    pub(super) bindings: Bindings,
    pub(super) memory: Gauge,
}

/// How an exchange chooses among its bindings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Direct,
    Fanout,
    Topic,
    Headers,
    /// Any one of the classic queues that are up.
    LocalRandom,
    /// One destination, by a hash of the routing keys.
    ModulusHash,
}

impl Kind {
    fn from_name(name: &ShortStr<'_>, version: Version) -> Option<Self> {
        let is_built_in: bool = version.rules().exchange_types.iter().any(|it| *name == *it);
        Some(match name.as_bytes() {
            b"direct" => Self::Direct,
            b"fanout" => Self::Fanout,
            b"topic" => Self::Topic,
            b"headers" => Self::Headers,
            b"x-local-random" if is_built_in => Self::LocalRandom,
            b"x-modulus-hash" if is_built_in => Self::ModulusHash,
            _ => return None,
        })
    }

    /// The name in an error text. Erlang quotes a name with a hyphen.
    fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
            Self::LocalRandom => "'x-local-random'",
            Self::ModulusHash => "'x-modulus-hash'",
        }
    }
}

impl Exchange {
    /// Makes one of the exchanges that every virtual host has.
    pub(super) fn predeclared(kind: Kind, internal: bool) -> Self {
        Self {
            kind,
            durable: true,
            auto_delete: false,
            internal,
            alternate: None,
            policy_alternate: None,
            bindings: Bindings::default(),
            memory: Gauge::default(),
        }
    }

    /// Makes the exchange that a client declares.
    pub(super) fn declared(
        declare: &exchange::Declare<'_>,
        host: &str,
        version: Version,
    ) -> Result<Self, Refusal> {
        let kind = Kind::from_name(&declare.kind, version).ok_or_else(|| {
            // RabbitMQ says "invalid" of any word that Erlang knows. It always knows the empty one.
            let word: &str = if declare.kind.is_empty() {
                "invalid"
            } else {
                "unknown"
            };
            Refusal::precondition(format!("{word} exchange type '{}'", declare.kind))
        })?;
        let alternate = match declare.arguments.get("alternate-exchange") {
            None => None,
            Some(Value::LongStr(name)) => ShortStr::try_from(name.into_owned()).ok(),
            Some(value) => {
                return Err(Refusal::precondition(format!(
                    "invalid type '{}' for arg 'alternate-exchange' in exchange '{}' in vhost '{host}'",
                    type_name(&value),
                    declare.exchange,
                )));
            }
        };
        Ok(Self {
            kind,
            durable: declare.durable,
            auto_delete: declare.auto_delete,
            internal: declare.internal,
            alternate,
            policy_alternate: None,
            bindings: Bindings::default(),
            memory: Gauge::default(),
        })
    }

    /// Checks that another declaration has the same settings.
    pub(super) fn check_equivalent(
        &self,
        other: &Self,
        name: &Name,
        host: &str,
    ) -> Result<(), Refusal> {
        let refuse = |setting, values: String| {
            Err(Refusal::inequivalent(
                setting, "exchange", name, host, values,
            ))
        };
        if self.kind != other.kind {
            let (current, received) = (self.kind.name(), other.kind.name());
            let values = format!("received '{received}' but current is '{current}'");
            return refuse("type", values);
        }
        for (setting, current, received) in [
            ("durable", self.durable, other.durable),
            ("auto_delete", self.auto_delete, other.auto_delete),
            ("internal", self.internal, other.internal),
        ] {
            if current != received {
                let values = format!("received '{received}' but current is '{current}'");
                return refuse(setting, values);
            }
        }
        let value = |name: &Option<Name>| {
            name.as_ref()
                .map(|name| format!("the value '{name}' of type 'longstr'"))
        };
        let values = match (&self.alternate, &other.alternate) {
            (current, received) if current == received => return Ok(()),
            (Some(current), Some(received)) => {
                format!("received '{received}' but current is '{current}'")
            }
            (current, received) => format!(
                "received {} but current is {}",
                value(received).as_deref().unwrap_or("none"),
                value(current).as_deref().unwrap_or("none"),
            ),
        };
        refuse("alternate-exchange", values)
    }

    pub(super) fn is_bound(&self) -> bool {
        !self.bindings.is_empty()
    }

    /// Adds a binding, unless it exists.
    pub(super) fn bind(
        &mut self,
        key: &ShortStr<'_>,
        destination: Destination,
        arguments: &Table<'_>,
        version: Version,
        topology: &Gauge,
    ) -> Result<(), Refusal> {
        if self.kind == Kind::Headers {
            routing::check_headers_binding(arguments)
                .map_err(|_| invalid_match(arguments, version))?;
        }
        let bytes = 512 + 2 * key.len() + arguments.encoded_len();
        let memory = topology.add_topology(bytes)?;
        self.bindings
            .add((key.clone().into_owned(), destination), arguments, memory);
        Ok(())
    }

    /// Calls `found` with the destination of each matching binding. The same destination can come several times.
    pub(super) fn route<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        headers: &Table<'_>,
        is_up: impl Fn(QueueId) -> bool,
        mut found: impl FnMut(&Destination),
    ) {
        let all = self.bindings.all().map(|(destination, _)| destination);
        match self.kind {
            Kind::Direct => keys
                .flat_map(|key| self.bindings.with_key(key))
                .for_each(found),
            Kind::Fanout => all.for_each(found),
            Kind::Topic => keys.for_each(|key| self.bindings.match_topic(key, &mut found)),
            Kind::Headers => {
                // RabbitMQ converts the timestamps of a message to milliseconds, but not those of
                // a binding.
                let headers = with_timestamps_as_numbers(headers, 1000);
                for (destination, arguments) in self.bindings.all() {
                    let arguments = with_timestamps_as_numbers(arguments, 1);
                    if routing::headers_match(&arguments, &headers) {
                        found(destination);
                    }
                }
            }
            Kind::LocalRandom => {
                let up: Vec<&Destination> = all
                    .filter(
                        |destination| matches!(destination, Destination::Queue(id) if is_up(*id)),
                    )
                    .collect();
                fastrand::choice(up).into_iter().for_each(found);
            }
            Kind::ModulusHash => {
                let mut hasher = DefaultHasher::new();
                keys.for_each(|key| key.hash(&mut hasher));
                let index: Option<usize> =
                    (hasher.finish() as usize).checked_rem(all.clone().count());
                index
                    .and_then(|index| all.clone().nth(index))
                    .into_iter()
                    .for_each(found);
            }
        }
    }
}

/// Multiplies each timestamp by `factor`, and makes it equal to the integer of the same value.
fn with_timestamps_as_numbers<'t>(table: &'t Table<'_>, factor: u64) -> Table<'t> {
    if !table
        .iter()
        .any(|(_, value)| value.as_timestamp().is_some())
    {
        return table.as_borrowed();
    }
    let number = |seconds: u64| match seconds.checked_mul(factor) {
        Some(number) => i64::try_from(number).map_or(Value::Timestamp(number), Value::I64),
        // No binding can have so large a number, so only the presence of the header counts.
        None => Value::Void,
    };
    let entries = table.iter();
    entries
        .map(|(name, value)| (name, value.as_timestamp().map_or(value, number)))
        .collect()
}

/// Refuses the `x-match` of a binding in RabbitMQ's words.
fn invalid_match(arguments: &Table<'_>, version: Version) -> Refusal {
    let value: Value<'_> = arguments.get("x-match").unwrap_or(Value::Void);
    let kind = type_name(&value);
    let shown = erlang_to_depth(&value, version.rules().shown_match_depth);
    Refusal::precondition(match value {
        Value::LongStr(_) => format!(
            "Invalid x-match field value {shown}; expected all, any, all-with-x, or any-with-x"
        ),
        _ => format!("Invalid x-match field type {kind} (value {shown}); expected longstr"),
    })
}
