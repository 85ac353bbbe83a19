//! What the client knows of a queue. What the topology does not state is unknown, not absent.

use std::time::Duration;

use crate::declare::{QueueDeclare, QueueType, checked};

/// Whether a queue has a property.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::client) enum Fact {
    Yes,
    /// Only a declaration that the broker has checked, or the type of the queue, rules one out.
    No,
    #[default]
    Unknown,
}

/// The default is for a queue that is not in the topology. A policy can add each number, and each
/// property except `single_active` and `auto_delete`.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::client) struct QueueFacts {
    /// Whether the topology has the queue at all.
    pub(in crate::client) is_stated: bool,
    /// Whether the topology has a declaration that is not passive. The broker checks no other.
    pub(in crate::client) is_declared: bool,
    /// A queue without `x-queue-type` has the default type of its virtual host, which is unknown.
    pub(in crate::client) queue_type: Option<QueueType>,
    pub(in crate::client) max_length: Option<u64>,
    pub(in crate::client) max_length_bytes: Option<u64>,
    /// Whether the overflow is `reject-publish`. `reject-publish-dlx` does not count.
    pub(in crate::client) rejects_publish: Fact,
    /// Whether it can hold dead letters or delayed retries. These count against the limits of a
    /// quorum queue, but not in the length that it reports.
    pub(in crate::client) hides_messages: Fact,
    /// Whether it gives its messages a time to live.
    pub(in crate::client) expires_messages: Fact,
    /// Whether a message that goes back may wait there, as a delayed retry of RabbitMQ 4.3.
    pub(in crate::client) delays_returns: Fact,
    pub(in crate::client) single_active: Fact,
    /// Whether it is declared with `x-max-priority`. A quorum queue needs no argument for that.
    pub(in crate::client) has_priorities: Fact,
    pub(in crate::client) auto_delete: Fact,
    /// Whether it ends with its connection, or after a time without use.
    pub(in crate::client) is_temporary: Fact,
    pub(in crate::client) consumer_timeout: Option<Duration>,
    /// A classic queue counts nothing, but a message in it can have a count from the quorum queue
    /// out of which it was forwarded.
    pub(in crate::client) counts_deliveries: Fact,
    pub(in crate::client) delivery_limit: Option<u64>,
    pub(in crate::client) dead_letter_exchange: Fact,
    /// Whether dead letters get a routing key in place of their own.
    pub(in crate::client) dead_letter_key: Fact,
    /// The argument `x-stream-initial-offset`, which no policy can set.
    pub(in crate::client) initial_offset: Option<u64>,
}

/// What the broker has said about a queue.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::client) struct Answers {
    pub(in crate::client) queue_type: Option<QueueType>,
    /// Can be known without the type, from what a consumer has met.
    pub(in crate::client) is_stream: Fact,
    pub(in crate::client) single_active: Fact,
}

impl Answers {
    pub(super) fn of_type(queue_type: Option<QueueType>) -> Self {
        let is_stream = match queue_type {
            Some(QueueType::Stream) => Fact::Yes,
            Some(_) => Fact::No,
            None => Fact::Unknown,
        };
        Answers {
            queue_type,
            is_stream,
            single_active: Fact::Unknown,
        }
    }
}

impl Fact {
    fn stated(is_stated: bool) -> Self {
        match is_stated {
            true => Fact::Yes,
            false => Fact::Unknown,
        }
    }

    pub(in crate::client) fn or(self, other: Fact) -> Self {
        match self {
            Fact::Unknown => other,
            Fact::Yes | Fact::No => self,
        }
    }
}

impl QueueFacts {
    pub(in crate::client) fn of(declare: &QueueDeclare) -> Self {
        let method = &declare.method;
        let arguments = &method.arguments;
        let number = |name| arguments.get_i64(name).and_then(|it| it.try_into().ok());
        let limit = arguments.get_i64("x-delivery-limit");
        let queue_type = checked::queue_type(method);
        let if_checked = match method.passive {
            true => Fact::Unknown,
            false => Fact::No,
        };

        let delays_returns =
            (arguments.get_str("x-delayed-retry-type")).is_some_and(|kind| kind != "disabled");
        let hides_messages =
            arguments.get_str("x-dead-letter-strategy") == Some("at-least-once") || delays_returns;
        let single_active = arguments.get_bool("x-single-active-consumer") == Some(true);
        QueueFacts {
            is_stated: true,
            is_declared: !method.passive,
            queue_type,
            max_length: number("x-max-length"),
            max_length_bytes: number("x-max-length-bytes"),
            rejects_publish: Fact::stated(
                arguments.get_str("x-overflow") == Some("reject-publish"),
            ),
            hides_messages: Fact::stated(hides_messages),
            expires_messages: Fact::stated(arguments.contains_key("x-message-ttl")),
            delays_returns: Fact::stated(delays_returns),
            is_temporary: Fact::stated(method.exclusive || arguments.contains_key("x-expires")),
            single_active: Fact::stated(single_active).or(if_checked),
            has_priorities: Fact::stated(arguments.contains_key("x-max-priority")),
            auto_delete: Fact::stated(method.auto_delete)
                .or(if_checked)
                .or(auto_delete_of(queue_type)),
            consumer_timeout: number("x-consumer-timeout").map(Duration::from_millis),
            counts_deliveries: Fact::stated(limit.is_some()).or(match queue_type {
                Some(QueueType::Quorum) => Fact::Yes,
                Some(_) => if_checked,
                None => Fact::Unknown,
            }),
            // A negative limit is no limit.
            delivery_limit: limit.map(|limit| limit.try_into().unwrap_or(u64::MAX)),
            dead_letter_exchange: Fact::stated(arguments.contains_key("x-dead-letter-exchange")),
            dead_letter_key: Fact::stated(arguments.contains_key("x-dead-letter-routing-key")),
            initial_offset: number("x-stream-initial-offset"),
        }
    }

    /// Fills in what is unknown.
    pub(in crate::client) fn with(self, answers: Answers) -> Self {
        QueueFacts {
            queue_type: answers.queue_type.or(self.queue_type),
            single_active: self.single_active.or(answers.single_active),
            auto_delete: self.auto_delete.or(auto_delete_of(answers.queue_type)),
            counts_deliveries: self.counts_deliveries.or(match answers.queue_type {
                Some(QueueType::Quorum) => Fact::Yes,
                Some(_) => Fact::No,
                None => Fact::Unknown,
            }),
            ..self
        }
    }

    pub(in crate::client) fn is_limited(&self) -> bool {
        self.max_length.or(self.max_length_bytes).is_some()
    }

    /// Whether this may be a quorum queue above 80 % of a limit. One that was full goes on refusing
    /// until it has drained to that.
    pub(in crate::client) fn may_still_refuse(&self, present: u64, limit: u64) -> bool {
        self.queue_type != Some(QueueType::Classic) && present > limit - limit.div_ceil(5)
    }

    /// Whether the queue has a known limit, and is not known to refuse what does not fit.
    pub(in crate::client) fn may_drop_head(&self) -> bool {
        self.is_limited() && self.rejects_publish != Fact::Yes
    }
}

fn auto_delete_of(queue_type: Option<QueueType>) -> Fact {
    match queue_type {
        Some(QueueType::Quorum | QueueType::Stream) => Fact::No,
        Some(_) | None => Fact::Unknown,
    }
}
