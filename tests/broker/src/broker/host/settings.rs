use std::fmt::Display;
use std::time::Duration;

use amqp_codec::{ShortStr, Table, Value, queue};

use super::super::refusal::Refusal;
use super::name::Name;
use super::value::{plain, same_value, type_name};

/// The settings of a queue, from its declaration.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) durable: bool,
    pub(super) auto_delete: bool,
    pub(super) kind: Kind,
    pub(super) ttl: Option<Duration>,
    /// The queue is deleted when it has not been used for this time.
    pub(super) expires: Option<Duration>,
    pub(super) max_length: Option<usize>,
    pub(super) max_bytes: Option<usize>,
    pub(super) overflow: Overflow,
    pub(super) dead_letters: Option<DeadLetters>,
    pub(super) max_priority: u8,
    pub(super) single_active: bool,
    /// How often a message is redelivered before it is dropped. `None` stands for no limit.
    pub(super) delivery_limit: Option<u32>,
    arguments: Table<'static>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Classic,
    /// Counts deliveries. Has one replica, in memory.
    Quorum,
}

/// What a full queue does with a new message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Overflow {
    DropHead,
    Reject,
    RejectAndDeadLetter,
}

/// The destination of a queue's dead letters.
#[derive(Debug, Clone)]
pub(super) struct DeadLetters {
    pub(super) exchange: Name,
    /// Replaces the routing keys of the message.
    pub(super) key: Option<Name>,
    /// Dead letters wait for room in a queue that refuses them.
    pub(super) at_least_once: bool,
}

/// The values that an argument may have.
#[derive(Clone, Copy)]
enum Rule {
    Integer {
        zero: bool,
        max: i64,
        too_large: &'static str,
    },
    OneOf(&'static [&'static str], Unknown),
    Version,
    Flag,
    Name,
    Any,
}

/// How RabbitMQ words the refusal of an unknown text.
#[derive(Clone, Copy)]
enum Unknown {
    Fixed(&'static str),
    Quoted(&'static str),
}

struct Argument {
    name: &'static str,
    rule: Rule,
    classic: bool,
    quorum: bool,
}

const COUNT: Rule = Rule::Integer {
    zero: true,
    max: i64::MAX,
    too_large: "",
};
/// Milliseconds, up to ten years.
const TIME_MAX: i64 = 315_360_000_000;
const TIME: Rule = Rule::Integer {
    zero: true,
    max: TIME_MAX,
    too_large: "value_too_large",
};
const POSITIVE_TIME: Rule = Rule::Integer {
    zero: false,
    max: TIME_MAX,
    too_large: "value_too_large",
};
const PRIORITY: Rule = Rule::Integer {
    zero: true,
    max: 255,
    too_large: "max_value_exceeded",
};
const OVERFLOWS: &[&str] = &["drop-head", "reject-publish", "reject-publish-dlx"];
const LOCATORS: &[&str] = &["client-local", "balanced", "random", "least-leaders"];

const fn argument(name: &'static str, rule: Rule, classic: bool, quorum: bool) -> Argument {
    Argument {
        name,
        rule,
        classic,
        quorum,
    }
}

/// The arguments that RabbitMQ 4.0 supports. It ignores all others.
#[rustfmt::skip]
const ARGUMENTS: &[Argument] = &[
    argument("x-message-ttl", TIME, true, true),
    argument("x-expires", POSITIVE_TIME, true, true),
    argument("x-max-length", COUNT, true, true),
    argument("x-max-length-bytes", COUNT, true, true),
    argument("x-overflow", Rule::OneOf(OVERFLOWS, Unknown::Fixed("invalid_overflow")), true, true),
    argument("x-dead-letter-exchange", Rule::Name, true, true),
    argument("x-dead-letter-routing-key", Rule::Name, true, true),
    argument("x-dead-letter-strategy", Rule::Any, false, true),
    argument("x-max-priority", PRIORITY, true, false),
    argument("x-single-active-consumer", Rule::Flag, true, true),
    argument("x-queue-mode", Rule::OneOf(&["default", "lazy"], Unknown::Quoted("mode")), true, false),
    argument("x-queue-version", Rule::Version, true, false),
    argument("x-queue-leader-locator", Rule::OneOf(LOCATORS, Unknown::Fixed("invalid_queue_locator_arg")), true, true),
    argument("x-delivery-limit", Rule::Any, false, true),
    argument("x-quorum-initial-group-size", Rule::Any, false, true),
    argument("x-quorum-target-group-size", Rule::Any, false, true),
    argument("x-initial-cluster-size", Rule::Any, false, false),
    argument("x-max-age", Rule::Any, false, false),
    argument("x-stream-max-segment-size-bytes", Rule::Any, false, false),
    argument("x-stream-filter-size-bytes", Rule::Any, false, false),
];

/// The default of `x-delivery-limit` for quorum queues of RabbitMQ 4.0.
const DELIVERY_LIMIT: u32 = 20;

impl Settings {
    /// Checks a declaration.
    pub(super) fn new(declare: &queue::Declare<'_>, host: &str) -> Result<Self, Refusal> {
        let (name, arguments) = (&declare.queue, &declare.arguments);
        let kind = Kind::of(name, arguments, host)?;
        for argument in ARGUMENTS {
            if let Some(value) = arguments.get(argument.name) {
                argument.check(kind, &value, name, host)?;
            }
        }
        if kind == Kind::Quorum {
            for (refused, property) in [
                (!declare.durable, "non-durable"),
                (declare.auto_delete, "auto-delete"),
                (declare.exclusive, "exclusive-owner"),
            ] {
                if refused {
                    let text = format!(
                        "invalid property '{property}' for queue '{name}' in vhost '{host}'"
                    );
                    return Err(Refusal::precondition(text));
                }
            }
        }
        let text = |argument| {
            arguments
                .get_str(argument)
                .and_then(|text| Name::try_from(text.to_owned()).ok())
        };
        let dead_letters = text("x-dead-letter-exchange").map(|exchange| DeadLetters {
            exchange,
            key: text("x-dead-letter-routing-key"),
            at_least_once: arguments.get_str("x-dead-letter-strategy") == Some("at-least-once")
                && arguments.get_str("x-overflow") == Some("reject-publish"),
        });
        if dead_letters.is_none() && arguments.contains_key("x-dead-letter-routing-key") {
            let reason = "routing_key_but_no_dlx_defined";
            return Err(invalid("x-dead-letter-routing-key", name, host, reason));
        }
        let time = |argument| arguments.get_u64(argument).map(Duration::from_millis);
        let count = |argument| {
            arguments
                .get_u64(argument)
                .map(|count| usize::try_from(count).unwrap_or(usize::MAX))
        };
        let limit = match arguments.get_i64("x-delivery-limit") {
            None => Some(DELIVERY_LIMIT),
            Some(limit) => u32::try_from(limit).ok(),
        };
        Ok(Self {
            durable: declare.durable,
            auto_delete: declare.auto_delete,
            kind,
            ttl: time("x-message-ttl"),
            expires: time("x-expires"),
            max_length: count("x-max-length"),
            max_bytes: count("x-max-length-bytes"),
            overflow: match arguments.get_str("x-overflow") {
                Some("reject-publish") => Overflow::Reject,
                Some("reject-publish-dlx") => Overflow::RejectAndDeadLetter,
                _ => Overflow::DropHead,
            },
            dead_letters,
            max_priority: arguments
                .get_i64("x-max-priority")
                .and_then(|it| it.try_into().ok())
                .unwrap_or(0),
            single_active: arguments
                .get_bool("x-single-active-consumer")
                .unwrap_or(false),
            delivery_limit: limit.filter(|_| kind == Kind::Quorum),
            arguments: arguments.clone().into_owned(),
        })
    }

    /// How much memory a queue with this name and these settings takes without messages.
    pub(super) fn cost(&self, name: &Name) -> usize {
        let levels = 32 * usize::from(self.max_priority);
        2048 + levels + 2 * (name.len() + self.arguments.encoded_len())
    }

    /// Checks that another declaration has the same settings. Its arguments need not be valid.
    pub(super) fn check_equivalent(
        &self,
        other: &queue::Declare<'_>,
        host: &str,
    ) -> Result<(), Refusal> {
        let name = &other.queue;
        let refuse = |setting: &str, values: String| {
            Err(Refusal::inequivalent(setting, "queue", name, host, values))
        };
        for (setting, current, received) in [
            ("durable", self.durable, other.durable),
            ("auto_delete", self.auto_delete, other.auto_delete),
        ] {
            if current != received {
                let values = format!("received '{received}' but current is '{current}'");
                return refuse(setting, values);
            }
        }
        let kind = Kind::of(name, &other.arguments, host)?;
        if self.kind != kind {
            let (current, received) = (self.kind.name(), kind.name());
            let values = format!("received '{received}' but current is '{current}'");
            return refuse("x-queue-type", values);
        }
        for Argument { name: setting, .. } in ARGUMENTS {
            let value = |value: &Value<'_>| {
                format!(
                    "the value '{}' of type '{}'",
                    plain(value),
                    type_name(value)
                )
            };
            let values = match (self.arguments.get(setting), other.arguments.get(setting)) {
                (None, None) => continue,
                (Some(current), Some(received)) if same_value(&current, &received) => continue,
                (Some(current), Some(received)) => {
                    format!(
                        "received '{}' but current is '{}'",
                        plain(&received),
                        plain(&current)
                    )
                }
                (Some(current), None) => {
                    format!("received none but current is {}", value(&current))
                }
                (None, Some(received)) => {
                    format!("received {} but current is none", value(&received))
                }
            };
            return refuse(setting, values);
        }
        Ok(())
    }
}

impl Kind {
    fn of(queue: &ShortStr<'_>, arguments: &Table<'_>, host: &str) -> Result<Self, Refusal> {
        let refuse = |reason: String| Err(invalid("x-queue-type", queue, host, reason));
        match arguments.get("x-queue-type") {
            None => Ok(Self::Classic),
            Some(Value::LongStr(name)) => match name.as_bytes() {
                b"classic" => Ok(Self::Classic),
                b"quorum" => Ok(Self::Quorum),
                b"stream" => {
                    refuse("\"this broker keeps all in memory and has no streams\"".to_owned())
                }
                _ => refuse(format!("\"unsupported queue type '{name}'\"")),
            },
            Some(value) => refuse(unacceptable(&value)),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
        }
    }
}

impl Argument {
    fn check(
        &self,
        kind: Kind,
        value: &Value<'_>,
        queue: &ShortStr<'_>,
        host: &str,
    ) -> Result<(), Refusal> {
        let name = self.name;
        let known = match kind {
            Kind::Classic => self.classic,
            Kind::Quorum => self.quorum,
        };
        if !known {
            return Err(Refusal::precondition(format!(
                "invalid arg '{name}' for queue '{queue}' in vhost '{host}' of queue type rabbit_{}_queue",
                kind.name()
            )));
        }
        let refuse = |reason: String| Err(invalid(name, queue, host, reason));
        match (self.rule, value) {
            (
                Rule::Integer {
                    zero,
                    max,
                    too_large,
                },
                _,
            ) => match value.as_i64() {
                None => refuse(format!("\"expected integer, got {}\"", type_name(value))),
                Some(number @ ..0) => refuse(format!("{{value_negative,{number}}}")),
                Some(0) if !zero => refuse("{value_zero,0}".to_owned()),
                Some(number) if number > max => refuse(format!("{{{too_large},{number}}}")),
                Some(_) => Ok(()),
            },
            (Rule::OneOf(known, unknown), Value::LongStr(text)) => {
                if known.iter().any(|known| text == known) {
                    return Ok(());
                }
                refuse(match unknown {
                    Unknown::Fixed(reason) => reason.to_owned(),
                    Unknown::Quoted(what) => format!("\"unsupported queue {what} '{text}'\""),
                })
            }
            (Rule::Version, _) => match value.as_i64() {
                Some(1 | 2) => Ok(()),
                _ => refuse(format!("\"unsupported queue version '{}'\"", plain(value))),
            },
            (Rule::Flag, Value::Bool(_)) | (Rule::Name, Value::LongStr(_)) | (Rule::Any, _) => {
                Ok(())
            }
            (Rule::Name, _) => Err(Refusal::precondition(format!(
                "invalid type '{}' for arg '{name}' in queue '{queue}' in vhost '{host}'",
                type_name(value)
            ))),
            (Rule::OneOf(..) | Rule::Flag, _) => refuse(unacceptable(value)),
        }
    }
}

/// 406: the argument of a queue or consumer has an impossible value.
pub(super) fn invalid(
    argument: &str,
    queue: &ShortStr<'_>,
    host: &str,
    reason: impl Display,
) -> Refusal {
    Refusal::precondition(format!(
        "invalid arg '{argument}' for queue '{queue}' in vhost '{host}': {reason}"
    ))
}

fn unacceptable(value: &Value<'_>) -> String {
    format!("{{unacceptable_type,{}}}", type_name(value))
}
