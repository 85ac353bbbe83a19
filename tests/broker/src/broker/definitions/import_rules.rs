//! What the import of RabbitMQ refuses since 4.3, although this broker could make sense of it.

use amqp_codec::{Table, Value};

use super::super::host::Version;

const OPERATOR_KEYS: [&str; 15] = [
    "expires",
    "message-ttl",
    "max-length",
    "max-length-bytes",
    "max-in-memory-length",
    "max-in-memory-bytes",
    "delivery-limit",
    "queue-version",
    "overflow",
    "queue-master-locator",
    "target-group-size",
    "member-placement-tag",
    "delayed-retry-type",
    "delayed-retry-min",
    "delayed-retry-max",
];

const LEADER_LOCATORS: [&str; 4] = ["client-local", "balanced", "random", "least-leaders"];

/// What decides whether an import takes an item. A file is read before the version is known.
#[derive(Clone)]
pub(super) struct Checked {
    /// The result of the checks that all versions make.
    result: Result<(), String>,
    longest_pattern: usize,
    segment_bytes: Option<i64>,
}

impl From<Result<(), String>> for Checked {
    fn from(result: Result<(), String>) -> Self {
        Self {
            result,
            longest_pattern: 0,
            segment_bytes: None,
        }
    }
}

impl Checked {
    /// Adds the patterns of a policy or of permissions.
    pub(super) fn with_patterns(mut self, patterns: &[String]) -> Self {
        self.longest_pattern = patterns.iter().map(String::len).max().unwrap_or(0);
        self
    }

    /// Adds the definition of a policy.
    pub(super) fn with_definition(mut self, definition: &Table<'_>) -> Self {
        self.segment_bytes = definition.get_i64("stream-max-segment-size-bytes");
        self
    }

    /// Why the import of this version refuses the item.
    pub(super) fn refusal(&self, version: Version) -> Option<String> {
        let rules = version.rules();
        if self.longest_pattern > rules.pattern_bytes_max {
            return Some(format!(
                "a pattern exceeds {} bytes",
                rules.pattern_bytes_max
            ));
        }
        if self
            .segment_bytes
            .is_some_and(|bytes| bytes < rules.segment_bytes_min)
        {
            return Some("the value of stream-max-segment-size-bytes is not valid".to_owned());
        }
        self.result.clone().err()
    }
}

/// Compiles every pattern, however long. The user of an export may do that too, so its time must
/// count against the limit of the definitions.
pub(super) fn check_patterns(patterns: &[String]) -> Result<(), String> {
    patterns
        .iter()
        .map(|pattern| check_pattern(pattern))
        .fold(Ok(()), Result::and)
}

fn check_pattern(pattern: &str) -> Result<(), String> {
    match pcre2::bytes::Regex::new(pattern) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("only an older Erlang accepts the pattern: {error}")),
    }
}

/// Checks the arguments of an exchange, a queue or a binding.
pub(super) fn check_arguments(arguments: &Table<'_>) -> Result<(), String> {
    match arguments.iter().find(|(_, value)| has_null(value)) {
        Some((key, _)) => Err(format!("null is not allowed in the argument {key:?}")),
        None => Ok(()),
    }
}

/// The depth of a value is limited when the file is parsed.
fn has_null(value: &Value<'_>) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| has_null(&item)),
        Value::Table(entries) => entries.iter().any(|(_, value)| has_null(&value)),
        other => *other == Value::Void,
    }
}

/// Checks what holds for an operator policy beside [`check_policy`].
pub(super) fn check_operator_policy(
    definition: &Table<'_>,
    priority: Option<i64>,
) -> Result<(), String> {
    let mut keys = definition.iter().map(|(key, _)| key);
    match keys.find(|key| !OPERATOR_KEYS.iter().any(|known| key == known)) {
        Some(key) => Err(format!("an operator policy cannot set {key:?}")),
        None if priority.is_none() => Err("an operator policy needs a priority".to_owned()),
        None => Ok(()),
    }
}

/// Checks the definition of a policy as the file has it.
pub(super) fn check_policy(definition: &Table<'_>) -> Result<(), String> {
    if definition.is_empty() {
        return Err("the definition is empty".to_owned());
    }
    for (key, value) in definition {
        if !fits(&key.to_string_lossy(), &value) {
            return Err(format!("the value of {key} is not valid"));
        }
    }

    let retries = definition
        .get_str("delayed-retry-type")
        .is_some_and(|kind| kind != "disabled");
    let min = definition.get_i64("delayed-retry-min");
    match (min, definition.get_i64("delayed-retry-max")) {
        (None, _) if retries => Err("delayed-retry-type needs delayed-retry-min".to_owned()),
        (Some(min), Some(max)) if max < min => {
            Err("delayed-retry-max is smaller than delayed-retry-min".to_owned())
        }
        _ => Ok(()),
    }
}

/// Every version checks the values that have an effect here, when the policy is added.
fn fits(key: &str, value: &Value<'_>) -> bool {
    let one_of = |known: &[&str]| value.as_str().is_some_and(|text| known.contains(&text));
    let within = |min, max| {
        value
            .as_i64()
            .is_some_and(|number| (min..=max).contains(&number))
    };
    match key {
        "max-in-memory-length"
        | "max-in-memory-bytes"
        | "initial-cluster-size"
        | "consumer-disconnected-timeout" => within(0, i64::MAX),
        "target-group-size" | "delayed-retry-min" | "delayed-retry-max" => within(1, i64::MAX),
        "queue-version" => within(1, 2),
        "stream-filter-size-bytes" => within(16, 255),
        "stream-max-segment-size-bytes" => within(0, 3_000_000_000),
        "member-placement-tag" => value.as_str().is_some_and(|tag| !tag.is_empty()),
        "queue-mode" => one_of(&["default", "lazy"]),
        "queue-leader-locator" => one_of(&LEADER_LOCATORS),
        "queue-master-locator" => one_of(&LEADER_LOCATORS) || one_of(&["min-masters"]),
        // No key takes a float, not even 20.0.
        _ => !matches!(value, Value::F64(_)),
    }
}
