//! What a queue is like, without its name and with numbers that suit a short test.

use std::collections::BTreeMap;
use std::mem::discriminant as type_of;

use amqp_broker::ExportedQueue;
use amqp_codec::Value;

use Rule::{OneOf, Replaced};

pub(super) const TYPE: &str = "x-queue-type";
const TYPES: [&str; 3] = ["classic", "quorum", "stream"];
pub(super) const DEAD_LETTERS: &str = "x-dead-letter-exchange";
pub(super) const DELIVERY_LIMIT: &str = "x-delivery-limit";
/// In milliseconds. No scenario takes so long.
pub(super) const HOUR: &str = "3600000";

/// How an argument is copied. No rule lets a name or a harmful value through.
enum Rule {
    /// Any value of the same type becomes this one.
    Replaced(&'static str),
    OneOf(&'static [&'static str]),
}

/// A policy's key without the `x-` means the same as these arguments.
#[rustfmt::skip]
const ARGUMENTS_OR_POLICIES: [(&str, Rule); 11] = [
    ("x-message-ttl", Replaced(HOUR)),
    ("x-expires", Replaced(HOUR)),
    ("x-max-length", Replaced("10")),
    ("x-max-length-bytes", Replaced("10000")),
    ("x-overflow", OneOf(&["drop-head", "reject-publish", "reject-publish-dlx"])),
    (DEAD_LETTERS, Replaced("dead-letters")),
    ("x-dead-letter-routing-key", Replaced("dead")),
    ("x-dead-letter-strategy", OneOf(&["at-most-once", "at-least-once"])),
    (DELIVERY_LIMIT, Replaced("5")),
    ("x-max-age", Replaced("1D")),
    ("x-stream-max-segment-size-bytes", Replaced("100000000")),
];

/// Delayed retries are missing: they depend on time, and can hang a queue with a length limit.
#[rustfmt::skip]
const ARGUMENTS: [(&str, Rule); 13] = [
    ("x-max-priority", Replaced("10")),
    ("x-single-active-consumer", OneOf(&["true"])),
    ("x-consumer-timeout", Replaced(HOUR)),
    ("x-consumer-disconnected-timeout", Replaced(HOUR)),
    ("x-queue-mode", OneOf(&["default", "lazy"])),
    ("x-queue-version", OneOf(&["1", "2"])),
    ("x-queue-master-locator", OneOf(&["client-local", "balanced", "random", "min-masters"])),
    ("x-queue-leader-locator", OneOf(&["client-local", "balanced", "random", "least-leaders"])),
    ("x-max-in-memory-length", Replaced("1000")),
    ("x-max-in-memory-bytes", Replaced("1000000")),
    ("x-quorum-initial-group-size", Replaced("3")),
    ("x-initial-cluster-size", Replaced("3")),
    ("x-stream-filter-size-bytes", Replaced("32")),
];

/// The key of an argument or flag, and its value as text.
pub(super) type Setting = (&'static str, &'static str);

/// The arguments of a private copy of a queue, and those flags that a lasting queue lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shape(pub(super) BTreeMap<&'static str, &'static str>);

impl Shape {
    /// Tells in words what the shape leaves out of the queue. A plugin's queue has no shape.
    pub(super) fn of(queue: &ExportedQueue, mut leave_out: impl FnMut(String)) -> Option<Self> {
        let Some(name) = TYPES.into_iter().find(|name| *name == queue.queue_type) else {
            leave_out(format!("the queue type {}", queue.queue_type));
            return None;
        };
        let (mut shape, declared) = (Self([(TYPE, name)].into()), &queue.declaration);
        if !declared.durable {
            shape.0.insert("durable", "false");
        }
        if declared.auto_delete {
            shape.0.insert("auto-delete", "true");
        }

        for (key, value) in &declared.arguments {
            let key = key.to_string_lossy();
            match copy(&ARGUMENTS, &key, &value).or(copy(&ARGUMENTS_OR_POLICIES, &key, &value)) {
                Some(setting) => shape.0.extend([setting]),
                None if key == TYPE || value == Value::Bool(false) => {}
                None => leave_out(format!("the argument {key}")),
            }
        }

        for (key, value) in &queue.policy {
            match copy(&ARGUMENTS_OR_POLICIES, &format!("x-{key}"), &value) {
                Some(setting) if shape.yields_to_policy(setting.0) => shape.0.extend([setting]),
                Some(_) => {}
                None => leave_out(format!("the policy key {key}")),
            }
        }
        Some(shape)
    }

    fn yields_to_policy(&self, key: &str) -> bool {
        let is_unset = self.0.get(key).is_none_or(|value| *value == "-1");
        is_unset || key == "x-overflow" && self.has("quorum")
    }

    /// Whether this is its type, or the key of one of its settings.
    pub(super) fn has(&self, word: &str) -> bool {
        self.0.contains_key(word) || self.0.get(TYPE) == Some(&word)
    }

    /// Whether it has each of the words, and none that begins with `!`.
    pub(super) fn fits(&self, words: &str) -> bool {
        let fits = |word: &str| self.has(word.trim_start_matches('!')) != word.starts_with('!');
        words.split_whitespace().all(fits)
    }

    /// Keeps this setting, and what it cannot do without.
    pub(super) fn keep_only(&mut self, setting: &str) {
        let is_needed = |key| key == DEAD_LETTERS && setting.starts_with("x-dead-letter");
        let is_kept = |key| key == TYPE || key == setting || is_needed(key);
        self.0.retain(|&key, _| is_kept(key));
    }
}

fn copy(rules: &[(&'static str, Rule)], key: &str, value: &Value<'_>) -> Option<Setting> {
    let (key, rule) = rules.iter().find(|(name, _)| *name == key)?;
    let value = value.as_i64().map_or(value.clone(), Value::I64);
    let text = match (rule, &value) {
        (OneOf(texts), _) => texts.iter().find(|text| parse(text) == value)?,
        (Replaced(_), Value::I64(..0)) => (*key == DELIVERY_LIMIT).then_some(&"-1")?,
        (Replaced(text), _) => (type_of(&parse(text)) == type_of(&value)).then_some(text)?,
    };
    Some((key, text))
}

/// The value that the text of a setting stands for.
pub(super) fn parse(text: &str) -> Value<'_> {
    match text {
        "true" => true.into(),
        _ => text.parse().map_or(text.into(), Value::I64),
    }
}
