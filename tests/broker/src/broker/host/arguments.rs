//! Checks the arguments of queues and consumers, with the error texts of RabbitMQ.

use std::fmt::{self, Display};
use std::time::Duration;

use amqp_codec::{ReplyCode, ShortStr, Table, Value, queue};

use super::super::refusal::Refusal;
use super::deprecated::DeprecatedFeature;
use super::rules::{Order, Rules, Version};
use super::value::{erlang_latin1, same_value, shown, type_name};

/// A queue that a client asks something of. It shows as in RabbitMQ's errors.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) queue: &'a ShortStr<'a>,
    pub(super) host: &'a str,
    pub(super) version: Version,
}

impl Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "queue '{}' in vhost '{}'", self.queue, self.host)
    }
}

/// The values that an argument may have.
#[derive(Clone, Copy)]
enum Values {
    Integer,
    /// From 0 or 1 up to a maximum, with RabbitMQ's word for a value above it.
    Range(i64, i64, &'static str),
    /// One of these texts, with RabbitMQ's reason to refuse another, in which `{}` stands for it.
    OneOf(&'static [&'static str], &'static str),
    Mode,
    Storage,
    Flag,
    Text,
    DeadLetterKey,
    PlacementTag,
    Age,
    Offset,
}

/// Milliseconds, up to ten years.
const TIME_MAX: i64 = 315_360_000_000;
const INITIAL_OFFSET_MAX: u64 = (1 << 62) - 1;
const COUNT: Values = Values::Range(0, i64::MAX, "");
const POSITIVE: Values = Values::Range(1, i64::MAX, "");

/// In the order of RabbitMQ's checks. An argument without a row may have any value.
#[rustfmt::skip]
const VALUES: &[(&str, Values)] = &[
    ("x-expires", Values::Range(1, TIME_MAX, "value_too_large")),
    ("x-message-ttl", Values::Range(0, TIME_MAX, "value_too_large")),
    ("x-dead-letter-exchange", Values::Text),
    ("x-dead-letter-routing-key", Values::DeadLetterKey),
    ("x-dead-letter-strategy", Values::OneOf(&["at-most-once", "at-least-once"], "invalid_dlx_strategy")),
    ("x-max-length", COUNT),
    ("x-max-length-bytes", COUNT),
    ("x-max-in-memory-length", COUNT),
    ("x-max-in-memory-bytes", COUNT),
    ("x-max-priority", Values::Range(0, 255, "max_value_exceeded")),
    ("x-overflow", Values::OneOf(&["drop-head", "reject-publish", "reject-publish-dlx"], "invalid_overflow")),
    ("x-queue-mode", Values::Mode),
    ("x-queue-version", Values::Storage),
    ("x-single-active-consumer", Values::Flag),
    ("x-priority", Values::Integer),
    ("x-consumer-timeout", COUNT),
    ("x-consumer-disconnected-timeout", COUNT),
    ("x-quorum-initial-group-size", POSITIVE),
    ("x-max-age", Values::Age),
    ("x-stream-max-segment-size-bytes", COUNT),
    ("x-stream-filter-size-bytes", COUNT),
    ("x-stream-initial-offset", COUNT),
    ("x-initial-cluster-size", POSITIVE),
    ("x-queue-leader-locator", Values::OneOf(
        &["client-local", "balanced", "random", "least-leaders", "min-masters"], "invalid_queue_locator_arg")),
    ("x-member-placement-tag", Values::PlacementTag),
    ("x-stream-offset", Values::Offset),
];

impl Values {
    /// RabbitMQ's reason to refuse this value.
    fn objection(self, value: &Value<'_>, all: &Table<'_>, version: Version) -> Option<String> {
        let unacceptable = || Some(format!("{{unacceptable_type,{}}}", type_name(value)));
        match (self, value, value.as_i64()) {
            (Self::Integer | Self::Range(..) | Self::Storage, _, None) => {
                Some(format!("\"expected integer, got {}\"", type_name(value)))
            }
            (Self::Range(..) | Self::Storage, _, Some(number @ ..0)) => {
                Some(format!("{{value_negative,{number}}}"))
            }
            (Self::Range(1, ..), _, Some(0)) => Some("{value_zero,0}".to_owned()),
            (Self::Range(_, max, word), _, Some(number)) => {
                (number > max).then(|| format!("{{{word},{number}}}"))
            }
            (Self::Storage, _, Some(number)) => {
                let known = version.rules().oldest_storage..=2;
                (!known.contains(&number))
                    .then(|| format!("\"unsupported queue version '{number}'\""))
            }
            (Self::Mode, ..) if version.rules().ignores_mode => None,
            (Self::Mode, ..) => {
                Self::OneOf(&["default", "lazy"], "\"unsupported queue mode '{}'\"")
                    .objection(value, all, version)
            }
            (Self::OneOf(known, reason), Value::LongStr(text), _) => {
                let is_known = known.iter().any(|known| text == known);
                (!is_known).then(|| reason.replace("{}", &text.to_string()))
            }
            (Self::DeadLetterKey, Value::LongStr(_), _) => {
                let has_exchange = all.contains_key("x-dead-letter-exchange");
                (!has_exchange).then(|| "routing_key_but_no_dlx_defined".to_owned())
            }
            (Self::PlacementTag, Value::LongStr(tag), _) => tag
                .is_empty()
                .then(|| "invalid_member_placement_tag_arg".to_owned()),
            (Self::Age, Value::LongStr(text), _) => {
                let is_age = age(&text.to_string()).is_some();
                (!is_age).then(|| "invalid_max_age".to_owned())
            }
            (Self::Offset, Value::LongStr(_), _) if !is_offset(value) => Some(format!(
                "{{invalid_stream_offset_arg,{{longstr,{}}}}}",
                erlang_latin1(value)
            )),
            (Self::Integer, _, Some(_))
            | (Self::Offset, ..)
            | (Self::Flag, Value::Bool(_), _)
            | (Self::Text, Value::LongStr(_), _) => None,
            _ => unacceptable(),
        }
    }
}

/// Whether a consumer can begin to read a stream there.
pub(super) fn is_offset(value: &Value<'_>) -> bool {
    match value.as_str() {
        Some(text) => matches!(text, "first" | "last" | "next") || age(text).is_some(),
        None => matches!(value, Value::Timestamp(_)) || value.as_i64().is_some(),
    }
}

/// A time such as `7D`, in years, months, days, hours, minutes or seconds.
pub(super) fn age(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(|it: char| !it.is_ascii_digit())?);
    let seconds: u64 = match unit {
        "Y" => 365 * 86_400,
        "M" => 30 * 86_400,
        "D" => 86_400,
        "h" => 3600,
        "m" => 60,
        "s" => 1,
        _ => return None,
    };
    let number = number.parse::<u64>().ok().filter(|number| *number > 0)?;
    Some(Duration::from_secs(number.saturating_mul(seconds)))
}

impl Subject<'_> {
    /// 406: the argument has an impossible value.
    fn invalid(&self, argument: &str, reason: impl Display) -> Refusal {
        Refusal::precondition(format!("invalid arg '{argument}' for {self}: {reason}"))
    }

    /// The type that the arguments name.
    pub(super) fn queue_type(&self, arguments: &Table<'_>) -> Result<&'static Rules, Refusal> {
        let reason = match arguments.get("x-queue-type").unwrap_or(Value::Void) {
            Value::LongStr(name) => {
                let mut types = self.version.queue_types().iter();
                let is_first = name.is_empty() && self.version.rules().takes_empty_type;
                match types.find(|rules| is_first || name == rules.name) {
                    Some(rules) => return Ok(rules),
                    None => format!("\"unsupported queue type '{name}'\""),
                }
            }
            value => format!("{{unacceptable_type,{}}}", type_name(&value)),
        };
        Err(self.invalid("x-queue-type", reason))
    }

    /// Checks the values of a type's own arguments, and that none belongs to other types alone.
    pub(super) fn check_arguments(
        &self,
        rules: &Rules,
        arguments: &Table<'_>,
        of: fn(&Rules) -> &'static [&'static str],
    ) -> Result<(), Refusal> {
        for (name, values) in VALUES.iter().filter(|(name, _)| of(rules).contains(name)) {
            let value = arguments.get(name);
            let reason = value.and_then(|it| values.objection(&it, arguments, self.version));
            if let Some(reason) = reason {
                return Err(self.invalid(name, reason));
            }
        }
        for (name, _) in arguments.iter().filter(|_| !rules.ignores_other_arguments) {
            let takes_it = |rules: &Rules| of(rules).iter().any(|known| name == *known);
            if !takes_it(rules) && self.version.queue_types().iter().any(takes_it) {
                return Err(Refusal::precondition(format!(
                    "invalid arg '{name}' for {self} of queue type rabbit_{}_queue",
                    rules.name
                )));
            }
        }
        Ok(())
    }

    /// Checks the declaration of a queue that does not exist yet. Returns its type.
    pub(super) fn check_new(
        &self,
        declare: &queue::Declare<'_>,
        permitted: &[DeprecatedFeature],
    ) -> Result<&'static Rules, Refusal> {
        let arguments = &declare.arguments;
        let rules = self.queue_type(arguments)?;
        self.check_arguments(rules, arguments, |rules| rules.arguments)?;
        let is_transient = !declare.durable && !declare.exclusive;
        for (is_used, feature) in [
            (is_transient, DeprecatedFeature::TransientQueues),
            (
                arguments.contains_key("x-queue-master-locator"),
                DeprecatedFeature::QueueMasterLocator,
            ),
        ] {
            if is_used && self.version.denies(feature, permitted) {
                return Err(deprecated(feature));
            }
        }
        for (is_set, property) in [
            (declare.auto_delete, "auto-delete"),
            (declare.exclusive, "exclusive-owner"),
            (!declare.durable, "non-durable"),
        ] {
            if is_set && rules.is_replicated {
                let text = format!("invalid property '{property}' for {self}");
                return Err(Refusal::precondition(text));
            }
        }
        if rules.order == Order::Log {
            check_stream(arguments, rules, self.version)?;
        }
        Ok(rules)
    }

    /// An argument in the form in which it is compared.
    fn compared<'d>(&self, declare: &'d queue::Declare<'_>, setting: &str) -> Option<Value<'d>> {
        let value = declare.arguments.get(setting)?;
        let is_age = setting == "x-max-age" && self.version.rules().compares_ages;
        let age = value.as_str().filter(|_| is_age).and_then(age);
        Some(
            age.and_then(|age| age.as_millis().try_into().ok())
                .map_or(value, Value::I64),
        )
    }

    /// Checks that two declarations agree. The arguments of the second one need not be valid.
    pub(super) fn check_equivalent(
        &self,
        rules: &Rules,
        current: &queue::Declare<'_>,
        received: &queue::Declare<'_>,
    ) -> Result<(), Refusal> {
        let refuse = |setting: &str, values: String| {
            Err(Refusal::inequivalent(
                setting, "queue", self.queue, self.host, values,
            ))
        };
        let both = |received: &dyn Display, current: &dyn Display| {
            format!("received '{received}' but current is '{current}'")
        };
        for (setting, current, received) in [
            ("durable", current.durable, received.durable),
            ("auto_delete", current.auto_delete, received.auto_delete),
        ] {
            if current != received {
                return refuse(setting, both(&received, &current));
            }
        }
        for setting in rules.arguments {
            let declarations = [current, received];
            let one = |it: &Value<'_>| {
                let written = declarations.iter().find_map(|it| it.arguments.get(setting));
                format!(
                    "the value '{}' of type '{}'",
                    shown(it),
                    type_name(written.as_ref().unwrap_or(it))
                )
            };
            let values = match (
                self.compared(current, setting),
                self.compared(received, setting),
            ) {
                (None, None) => continue,
                (Some(current), Some(received)) if same_value(&current, &received) => continue,
                (Some(current), Some(Value::Void)) => {
                    format!("received none but current is '{}'", shown(&current))
                }
                (Some(current), Some(received)) => both(&shown(&received), &shown(&current)),
                (Some(current), None) => format!("received none but current is {}", one(&current)),
                (None, Some(received)) => {
                    format!("received {} but current is none", one(&received))
                }
            };
            return refuse(setting, values);
        }
        Ok(())
    }
}

fn check_stream(arguments: &Table<'_>, rules: &Rules, version: Version) -> Result<(), Refusal> {
    let segment = arguments.get_i64("x-stream-max-segment-size-bytes");
    if segment.is_some_and(|bytes| bytes > 3_000_000_000) {
        let text = "Exceeded max value for x-stream-max-segment-size-bytes";
        return Err(Refusal::precondition(text));
    }
    let min = version.rules().segment_bytes_min;
    if segment.is_some_and(|bytes| bytes < min) {
        return Err(Refusal::precondition(format!(
            "Value for x-stream-max-segment-size-bytes is below the minimum of {min}"
        )));
    }
    let filter = arguments.get("x-stream-filter-size-bytes");
    if filter.is_some_and(|bytes| !matches!(bytes.as_i64(), Some(16..=255))) {
        let text = format!(
            "Invalid value for{}x-stream-filter-size-bytes",
            version.rules().spelling.1
        );
        return Err(Refusal::precondition(text));
    }
    if initial_offset(arguments, rules).is_some_and(|offset| offset > INITIAL_OFFSET_MAX) {
        let text = "Exceeded max value for x-stream-initial-offset";
        return Err(Refusal::precondition(text));
    }
    Ok(())
}

/// The offset of a stream's first message, if the declaration sets one and the type knows that.
pub(super) fn initial_offset(arguments: &Table<'_>, rules: &Rules) -> Option<u64> {
    const KEY: &str = "x-stream-initial-offset";
    arguments
        .get_u64(KEY)
        .filter(|_| rules.arguments.contains(&KEY))
}

/// 541. Clients read this text to tell the refusal from a fault of the node.
fn deprecated(feature: DeprecatedFeature) -> Refusal {
    let text = format!(
        "Feature `{feature}` is deprecated.\nBy default, this feature is not permitted anymore.\nThe feature will be \
         removed from a future major RabbitMQ version, regardless of the configuration; actual version to be \
         determined.\nTo continue using this feature, set it to permitted in the configuration."
    );
    Refusal::new(ReplyCode::INTERNAL_ERROR, text)
}
