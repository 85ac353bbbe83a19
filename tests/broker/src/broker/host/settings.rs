//! The settings of a queue, from its arguments and its policies.

use std::time::Duration;

use amqp_codec::{Table, Value, queue};

use super::arguments::age;
use super::name::Name;
use super::policy::Applied;
use super::rules::{Limit, Returns, Rules};

/// RabbitMQ's defaults.
const DELIVERY_LIMIT: u64 = 20;
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const SEGMENT_BYTES: usize = 500_000_000;

#[derive(Debug)]
pub(super) struct Settings {
    pub(super) rules: &'static Rules,
    /// With `x-queue-type`. An exclusive queue is not durable.
    pub(super) declared: queue::Declare<'static>,
    pub(super) ttl: Option<Duration>,
    /// The queue is deleted when it has not been used for this time.
    pub(super) expires: Option<Duration>,
    pub(super) max_length: Option<usize>,
    pub(super) max_bytes: Option<usize>,
    pub(super) max_age: Option<Duration>,
    pub(super) segment_bytes: usize,
    pub(super) overflow: Overflow,
    pub(super) dead_letters: Option<DeadLetters>,
    pub(super) max_priority: u8,
    pub(super) single_active: bool,
    /// How often a message may come back before it dies.
    pub(super) delivery_limit: Option<u64>,
    pub(super) consumer_timeout: Duration,
    pub(super) retry: Option<Retry>,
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
    /// Dead letters stay in their queue until all their targets have taken them.
    pub(super) at_least_once: bool,
}

/// How long a message that comes back is held before it is ready again.
#[derive(Debug, Clone, Copy)]
pub(super) struct Retry {
    pub(super) after_failure: bool,
    pub(super) after_return: bool,
    /// The delay for each failure so far.
    pub(super) step: Duration,
    pub(super) max: Duration,
}

/// Where settings come from. Keys are those of arguments; a policy has them without `x-`.
struct Sources<'s> {
    rules: &'static Rules,
    arguments: &'s Table<'s>,
    policy: Applied<'s>,
}

impl Sources<'_> {
    /// The value of the policy, and then that of the argument.
    fn numbers(&self, key: &str) -> impl Iterator<Item = i64> {
        let own = self.arguments.get_i64(key);
        let of_policy = self.by_policy(key).and_then(|value| value.as_i64());
        let numbers = of_policy.into_iter().chain(own);
        numbers.filter(move |_| self.rules.heeds(key))
    }

    /// The lowest value that is not negative.
    fn number(&self, key: &str) -> Option<u64> {
        self.numbers(key).filter_map(|it| it.try_into().ok()).min()
    }

    fn time(&self, key: &str) -> Option<Duration> {
        self.number(key).map(Duration::from_millis)
    }

    fn count(&self, key: &str) -> Option<usize> {
        let count = match self.rules.limit {
            Limit::Exact | Limit::Soft => self.number(key),
            // The policy of a stream wins, even if the argument is lower.
            Limit::Segments => self.numbers(key).find_map(|number| number.try_into().ok()),
        };
        count.map(|count| count.try_into().unwrap_or(usize::MAX))
    }

    fn by_policy(&self, key: &str) -> Option<Value<'_>> {
        self.policy.value(key.trim_start_matches("x-"))
    }

    fn argument_first(&self, key: &str) -> Option<String> {
        self.first_text(key, [self.arguments.get(key), self.by_policy(key)])
    }

    fn policy_first(&self, key: &str) -> Option<String> {
        self.first_text(key, [self.by_policy(key), self.arguments.get(key)])
    }

    fn first_text(&self, key: &str, values: [Option<Value<'_>>; 2]) -> Option<String> {
        let text = values.iter().flatten().find_map(Value::as_str);
        text.filter(|_| self.rules.heeds(key)).map(str::to_owned)
    }

    fn overflow(&self) -> Overflow {
        let chosen = match self.rules.policy_decides_overflow {
            true => self.policy_first("x-overflow"),
            false => self.argument_first("x-overflow"),
        };
        match chosen.as_deref() {
            Some("reject-publish") => Overflow::Reject,
            Some("reject-publish-dlx") if self.rules.limit == Limit::Exact => {
                Overflow::RejectAndDeadLetter
            }
            _ => Overflow::DropHead,
        }
    }

    fn dead_letters(&self, overflow: Overflow) -> Option<DeadLetters> {
        let name = |key| Name::try_from(self.argument_first(key)?).ok();
        Some(DeadLetters {
            exchange: name("x-dead-letter-exchange")?,
            key: name("x-dead-letter-routing-key"),
            at_least_once: self.argument_first("x-dead-letter-strategy").as_deref()
                == Some("at-least-once")
                && overflow == Overflow::Reject,
        })
    }

    fn delivery_limit(&self) -> Option<u64> {
        let other = match self.arguments.get("x-delivery-limit") {
            _ if !self.rules.takes_any_delivery_limit => None,
            Some(Value::F64(limit)) => Some(limit.floor() as i64),
            Some(Value::F32(limit)) => Some(limit.floor() as i64),
            // In Erlang, every number is less than a string.
            Some(Value::LongStr(_)) => Some(i64::MAX),
            _ => None,
        };
        let mut limits = self.numbers("x-delivery-limit").chain(other).peekable();
        match limits.peek() {
            None => (self.rules.returns != Returns::ToPlace).then_some(DELIVERY_LIMIT),
            Some(_) => limits.filter_map(|limit| limit.try_into().ok()).min(),
        }
    }

    fn retry(&self) -> Option<Retry> {
        let time = |key| self.time(key).filter(|time| !time.is_zero());
        let (when, step) = (
            self.policy_first("x-delayed-retry-type")?,
            time("x-delayed-retry-min")?,
        );
        Some(Retry {
            after_failure: matches!(&*when, "all" | "failed"),
            after_return: matches!(&*when, "all" | "returned"),
            step,
            max: time("x-delayed-retry-max").unwrap_or(step),
        })
    }
}

impl Settings {
    /// Reads a declaration that has been checked.
    pub(super) fn new(
        rules: &'static Rules,
        declared: queue::Declare<'static>,
        policy: Applied<'_>,
    ) -> Self {
        let arguments = &declared.arguments;
        let sources = Sources {
            rules,
            arguments,
            policy,
        };
        let overflow = sources.overflow();
        let max_priority = arguments
            .get_u64("x-max-priority")
            .filter(|_| rules.heeds("x-max-priority"))
            .map_or(0, |max| max.max(1));
        let has_retry = rules.arguments.contains(&"x-delayed-retry-type");
        Self {
            rules,
            ttl: sources.time("x-message-ttl"),
            expires: sources.time("x-expires"),
            max_length: sources.count("x-max-length"),
            max_bytes: sources.count("x-max-length-bytes"),
            max_age: sources.policy_first("x-max-age").as_deref().and_then(age),
            segment_bytes: sources
                .count("x-stream-max-segment-size-bytes")
                .unwrap_or(SEGMENT_BYTES),
            overflow,
            dead_letters: sources.dead_letters(overflow),
            max_priority: max_priority.try_into().unwrap_or(u8::MAX),
            single_active: arguments.get_bool("x-single-active-consumer") == Some(true)
                && rules.heeds("x-single-active-consumer"),
            delivery_limit: sources.delivery_limit(),
            consumer_timeout: sources
                .time("x-consumer-timeout")
                .unwrap_or(CONSUMER_TIMEOUT),
            retry: sources.retry().filter(|_| has_retry),
            declared,
        }
    }

    /// How much memory a queue with these settings takes without messages.
    pub(super) fn cost(&self) -> usize {
        let levels = 32 * usize::from(self.max_priority);
        2048 + levels + 2 * (self.declared.queue.len() + self.declared.arguments.encoded_len())
    }
}

#[cfg(test)]
mod tests {
    use amqp_codec::table;

    use super::super::super::pattern::Compiler;
    use super::super::policy::{Policies, Policy};
    use super::super::rules::Version;
    use super::*;

    #[test]
    fn the_larger_of_two_lower_bounds_counts() {
        let mut policies = Policies::default();
        for (is_operators, minimum, size) in [(false, 5, 3), (true, 3, 5)] {
            let policy = Policy {
                name: "p".to_owned(),
                pattern: Compiler::default().policy("").unwrap(),
                apply_to: "all".to_owned(),
                priority: 0,
                definition: table! {
                    "delayed-retry-type" => "all",
                    "delayed-retry-min" => minimum,
                    "target-group-size" => size,
                },
                is_operators,
            };
            policies.add(policy).unwrap();
        }

        let declared = queue::Declare::default();
        let merged = policies.merged(&declared.queue, "quorum").unwrap();
        assert_eq!(merged.get_i64("target-group-size"), Some(5));

        let [_, quorum, _] = Version::V4_3.queue_types();
        let applied = policies.of_queue(&declared.queue, quorum);
        let retry = Settings::new(quorum, declared, applied).retry.unwrap();
        assert_eq!(retry.step, Duration::from_millis(5));
    }
}
