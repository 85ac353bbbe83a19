//! What differs between the types of queues and between the brokers that this one plays. No other file asks for either.

use std::fmt::{self, Display};
use std::str::FromStr;
use std::time::Duration;

use amqp_codec::server::Quirk;

use super::deprecated::DeprecatedFeature;
use super::effective_policy::Series;
use super::held::Settlement;

/// The broker to behave like. The text form is `4.0`, `4.3`, `4.4`, `lavinmq` or `robustmq`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Version {
    /// RabbitMQ 4.0.
    #[default]
    V4_0,
    /// RabbitMQ 4.3. By default it refuses queues that are neither durable nor exclusive.
    V4_3,
    /// RabbitMQ 4.4.2: like 4.3, with [more limits and arguments](crate#rabbitmq-44).
    V4_4,
    /// RabbitMQ 4.0 with [some differences](crate#lavinmq-and-robustmq) of LavinMQ 2.9.1.
    LavinMq,
    /// RabbitMQ 4.0 with [some differences](crate#lavinmq-and-robustmq) of RobustMQ 0.4.11.
    RobustMq,
}

/// A text names no [`Version`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the broker behaves like RabbitMQ 4.0, 4.3 or 4.4, lavinmq or robustmq, not like {0:?}")]
pub struct UnknownVersion(String);

impl FromStr for Version {
    type Err = UnknownVersion;

    fn from_str(text: &str) -> Result<Self, UnknownVersion> {
        match text {
            "4.0" => Ok(Self::V4_0),
            "4.3" => Ok(Self::V4_3),
            "4.4" => Ok(Self::V4_4),
            "lavinmq" => Ok(Self::LavinMq),
            "robustmq" => Ok(Self::RobustMq),
            _ => Err(UnknownVersion(text.to_owned())),
        }
    }
}

impl Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::V4_0 => "4.0",
            Self::V4_3 => "4.3",
            Self::V4_4 => "4.4",
            Self::LavinMq => "lavinmq",
            Self::RobustMq => "robustmq",
        })
    }
}

/// The rules of a version that hold for all types of queues.
#[derive(Debug)]
pub(crate) struct NodeRules {
    /// The server property of this name. `None` for a broker that has no properties, and no mechanism but `PLAIN`.
    pub(crate) behaves_like: Option<&'static str>,
    pub(crate) quirks: &'static [Quirk],
    /// A client that asks for smaller frames is disconnected.
    pub(crate) frame_min: u32,
    /// How many channels a connection may have by default.
    pub(crate) channel_max: u16,
    /// Denies each `DeprecatedFeature` that is not permitted.
    refuses_deprecated: bool,
    /// Leaves out the definitions that RabbitMQ's import refuses. Otherwise it loads all that it
    /// can make sense of.
    pub(crate) checks_imports: bool,
    /// The longest pattern that such an import takes, in bytes.
    pub(crate) pattern_bytes_max: usize,
    /// The smallest segment of a stream, in bytes.
    pub(crate) segment_bytes_min: i64,
    /// The keys of policies that only some versions know, and that have no effect on one node.
    pub(super) idle_policy_keys: &'static [&'static str],
    /// The 406 for a body that is too large names basic.publish.
    pub(crate) names_large_publish: bool,
    /// How many entries each of the headers `CC` and `BCC` may have.
    pub(super) copies_max: usize,
    /// How many direct reply addresses one message reaches.
    pub(super) reply_addresses_max: usize,
    /// The argument `x-name-prefix` begins the name of a server-named queue.
    pub(super) takes_name_prefix: bool,
    /// The depth to which Erlang prints a wrong `x-match` in its refusal.
    pub(super) shown_match_depth: usize,
    /// After a consumer timeout, the consumer ends when the client has not answered basic.cancel
    /// for this time. A broker with such a time has the capability `accept_consumer_cancel_ok`.
    pub(crate) cancel_ok_timeout: Option<Duration>,
    /// The 406 after a consumer timeout has the value of the timeout.
    pub(crate) names_timeout: bool,
    /// How many publishes one transaction may have.
    pub(crate) transaction_messages_max: usize,
    /// How many words of a topic binding may be `#`.
    pub(super) hash_wildcards_max: usize,
    /// A passive declaration needs one of the three rights.
    pub(super) guards_passive: bool,
    /// A connection is closed when its credentials expire. Otherwise it loses its rights.
    pub(crate) closes_when_expired: bool,
    /// The lowest value of `x-queue-version`.
    pub(super) oldest_storage: i64,
    /// A reply to a direct reply-to has a route.
    pub(super) routes_replies: bool,
    /// The address of a direct reply counts as a queue, which is empty and cannot be bound or read.
    pub(super) has_volatile_queues: bool,
    /// Two values of `x-max-age` are compared as times, not as texts.
    pub(super) compares_ages: bool,
    /// `x-queue-mode` may have any value.
    pub(super) ignores_mode: bool,
    /// An empty `x-queue-type` makes a classic queue.
    pub(super) takes_empty_type: bool,
    /// A stream offset that is an unknown word gets 406. Otherwise it crashes the channel.
    pub(super) checks_offset: bool,
    /// How two error texts spell "quorum" and the space before `x-stream-filter-size-bytes`.
    pub(super) spelling: (&'static str, &'static str),
    /// The name of the default exchange in permissions.
    pub(crate) default_exchange: &'static str,
    /// The ack of an unroutable message comes before its basic.return.
    pub(crate) acks_before_return: bool,
    /// A mandatory message that all its queues refuse is returned before its nack. A commit succeeds all the same.
    pub(crate) returns_refused: bool,
    /// [`Broker::block`](crate::Broker::block) blocks nobody. Publishes and new queues get 406 instead.
    pub(crate) refuses_when_blocked: bool,
    /// A 406 for the properties of a message names class 0 and method 0.
    pub(crate) hides_refused_method: bool,
    /// Other words for a refused publish, for `Refusal::reworded`.
    pub(crate) publish_texts: &'static [(&'static str, &'static str)],
    /// The property `expiration` is delivered without a sign and leading zeros.
    pub(super) rewrites_expiration: bool,
    /// The value of each header becomes a text.
    pub(super) stores_headers_as_text: bool,
    /// A publish to the default exchange creates its queue.
    pub(crate) creates_missing_queues: bool,
    /// It has direct reply-to.
    pub(super) replies_directly: bool,
    /// The start of the routing key of each direct reply.
    pub(super) reply_prefix: &'static str,
    /// basic.get-ok says how many messages are left. Otherwise it says 0.
    pub(super) counts_in_get: bool,
    /// The types of exchanges that it has besides the four of AMQP.
    pub(super) exchange_types: &'static [&'static str],
}

impl Version {
    pub(crate) fn rules(self) -> &'static NodeRules {
        match self {
            Self::V4_0 => &NODE_4_0,
            Self::V4_3 => &NODE_4_3,
            Self::V4_4 => &NODE_4_4,
            Self::LavinMq => &NODE_LAVINMQ,
            Self::RobustMq => &NODE_ROBUSTMQ,
        }
    }

    pub(crate) fn denies(
        self,
        feature: DeprecatedFeature,
        permitted: &[DeprecatedFeature],
    ) -> bool {
        self.rules().refuses_deprecated && !permitted.contains(&feature)
    }

    /// The rules of classic queues, quorum queues and streams, in this order.
    pub(super) fn queue_types(self) -> &'static [Rules; 3] {
        match self {
            Self::V4_0 => &[CLASSIC_4_0, QUORUM_4_0, STREAM_4_0],
            Self::V4_3 => &[CLASSIC_4_3, QUORUM_4_3, STREAM_4_3],
            Self::V4_4 => &[CLASSIC_4_4, QUORUM_4_4, STREAM_4_4],
            Self::LavinMq => &[CLASSIC_LAVINMQ, QUORUM_LAVINMQ, STREAM_LAVINMQ],
            Self::RobustMq => &[CLASSIC_ROBUSTMQ, QUORUM_ROBUSTMQ, STREAM_ROBUSTMQ],
        }
    }
}

const NODE_4_0: NodeRules = NodeRules {
    behaves_like: Some("RabbitMQ 4.0"),
    quirks: &[Quirk::QosEndsChannelPrefetch],
    frame_min: 4096,
    channel_max: 2047,
    refuses_deprecated: false,
    checks_imports: false,
    pattern_bytes_max: usize::MAX,
    segment_bytes_min: 0,
    idle_policy_keys: &[],
    names_large_publish: false,
    copies_max: usize::MAX,
    reply_addresses_max: usize::MAX,
    takes_name_prefix: false,
    shown_match_depth: usize::MAX,
    cancel_ok_timeout: None,
    names_timeout: true,
    transaction_messages_max: usize::MAX,
    hash_wildcards_max: usize::MAX,
    guards_passive: false,
    closes_when_expired: false,
    oldest_storage: 1,
    routes_replies: false,
    has_volatile_queues: false,
    compares_ages: false,
    ignores_mode: false,
    takes_empty_type: false,
    checks_offset: false,
    spelling: ("quorum", "  "),
    default_exchange: "amq.default",
    acks_before_return: false,
    returns_refused: false,
    refuses_when_blocked: false,
    hides_refused_method: false,
    publish_texts: &[],
    rewrites_expiration: true,
    stores_headers_as_text: false,
    creates_missing_queues: false,
    replies_directly: true,
    reply_prefix: "amq.rabbitmq.reply-to.",
    counts_in_get: true,
    exchange_types: &["x-local-random"],
};

const NODE_4_3: NodeRules = NodeRules {
    behaves_like: Some("RabbitMQ 4.3"),
    quirks: &[Quirk::QosEndsChannelPrefetch],
    frame_min: 8192,
    refuses_deprecated: true,
    checks_imports: true,
    pattern_bytes_max: 1024,
    transaction_messages_max: 10_000,
    hash_wildcards_max: 2,
    guards_passive: true,
    closes_when_expired: true,
    oldest_storage: 2,
    routes_replies: true,
    has_volatile_queues: true,
    compares_ages: true,
    ignores_mode: true,
    takes_empty_type: true,
    checks_offset: true,
    spelling: ("<<\"quorum\">>", " "),
    exchange_types: &["x-local-random", "x-modulus-hash"],
    ..NODE_4_0
};

const NODE_4_4: NodeRules = NodeRules {
    behaves_like: Some("RabbitMQ 4.4"),
    quirks: &[
        Quirk::QosEndsChannelPrefetch,
        Quirk::ClosesAtRefusedTune,
        Quirk::LimitsPendingReplies,
        Quirk::RefusesEmptyBodyFrames,
    ],
    channel_max: 256,
    pattern_bytes_max: 4096,
    segment_bytes_min: 4096,
    idle_policy_keys: &["member-placement-tag"],
    names_large_publish: true,
    copies_max: 64,
    reply_addresses_max: 2,
    takes_name_prefix: true,
    shown_match_depth: 10,
    cancel_ok_timeout: Some(Duration::from_secs(10)),
    names_timeout: false,
    ..NODE_4_3
};

#[rustfmt::skip]
const NODE_LAVINMQ: NodeRules = NodeRules {
    behaves_like: Some("LavinMQ 2.9.1"),
    quirks: &[Quirk::QosChangesConsumers, Quirk::DropsConfirmsAtClose],
    routes_replies: true,
    checks_offset: true,
    default_exchange: "",
    reply_prefix: "amq.direct.reply-to.",
    returns_refused: true,
    refuses_when_blocked: true,
    hides_refused_method: true,
    rewrites_expiration: false,
    exchange_types: &[],
    publish_texts: &[
        ("no exchange", "No exchange '{0}' in vhost '{1}'"),
        ("cannot publish to internal", "Exchange '{0}' in vhost '{1}' is internal"),
        ("write access", "User '{2}' not allowed to publish to exchange '{0}'"),
        ("user_id", "Message's user_id property '{0}' doesn't match actual user '{1}'"),
    ],
    ..NODE_4_0
};

const NODE_ROBUSTMQ: NodeRules = NodeRules {
    behaves_like: None,
    quirks: &[
        Quirk::OneBodyFrame,
        Quirk::QosChangesConsumers,
        Quirk::IgnoresTransactions,
    ],
    acks_before_return: true,
    rewrites_expiration: false,
    stores_headers_as_text: true,
    creates_missing_queues: true,
    replies_directly: false,
    counts_in_get: false,
    exchange_types: &[],
    ..NODE_4_0
};

/// The rules of one type of queue in one version.
#[derive(Debug)]
pub(super) struct Rules {
    /// The value of `x-queue-type`.
    pub(super) name: &'static str,
    /// The type that such a queue counts as for policies.
    pub(super) in_policies: &'static str,
    /// The arguments of a declaration, in the order in which they are compared. Those of other types are refused.
    pub(super) arguments: &'static [&'static str],
    /// The arguments of a consumer. Those of other types are refused.
    pub(super) consumer_arguments: &'static [&'static str],
    /// Arguments outside these two lists, and their keys in policies, are accepted and have no effect.
    pub(super) ignores_other_arguments: bool,
    /// The series of RabbitMQ whose rules for policies hold.
    pub(super) policy_series: Series,
    /// A policy with a key for another type does not apply at all.
    pub(super) skips_foreign_policies: bool,
    /// The queue must have a name, be durable, and be neither exclusive nor auto-delete. It keeps transient messages over
    /// a restart, ignores that a consumer is exclusive, and does not know a global prefetch.
    pub(super) is_replicated: bool,
    pub(super) order: Order,
    pub(super) limit: Limit,
    /// The properties of a message count towards `x-max-length-bytes`.
    pub(super) weighs_properties: bool,
    /// The messages that one step drops for length are dead-lettered in reverse order.
    pub(super) reverses_drops: bool,
    pub(super) returns: Returns,
    /// An `x-delivery-limit` that is no integer is compared with the count as it is. Otherwise it is
    /// ignored.
    pub(super) takes_any_delivery_limit: bool,
    /// The ways to settle that count as a failure. A dead letter keeps its count.
    pub(super) failures: &'static [Settlement],
    pub(super) turns: Turns,
    pub(super) timeout: Timeout,
    pub(super) deletion: Deletion,
    /// The policy's `overflow` counts before the argument.
    pub(super) policy_decides_overflow: bool,
    /// A purge also removes the at-least-once dead letters that wait for their target.
    pub(super) purges_dead_letters: bool,
    /// A new message is delayed until the time in its header `x-opt-delivery-time`.
    pub(super) heeds_delivery_time: bool,
    /// If no message is ready, `drop-head` takes the delayed one that is due first.
    pub(super) drops_delayed: bool,
    /// A stream drops each decimal in the headers.
    pub(super) drops_decimals: bool,
    pub(super) outage: Outage,
    pub(super) offsets: Offsets,
}

impl Rules {
    /// Whether this argument of a declaration has an effect, if it is accepted.
    pub(super) fn heeds(&self, argument: &str) -> bool {
        !self.ignores_other_arguments || self.arguments.contains(&argument)
    }
}

/// How a stream numbers its messages, and where a consumer begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Offsets {
    /// With a gap after each segment. A consumer without an offset begins at the end.
    FromZero,
    /// Without gaps. A consumer without an offset begins at the oldest message, or behind all that its tag had received at
    /// its last ack. An interval is no offset. After `first` or `last` on an empty stream, a consumer sees offsets from 0,
    /// and does not get the newest message.
    FromOne,
}

/// The order of deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// By priority, up to `x-max-priority`.
    UpToMaxPriority,
    /// Priorities above 4 are high. Every third delivery is the oldest message, whatever its priority.
    TwoToOne,
    /// By priority, up to 31. A message without one has 4.
    Strict,
    /// Messages stay. Each consumer reads from its own offset.
    Log,
}

/// How the limits of length work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    /// A message that would exceed a limit is refused. A returning message is dropped before a consumer can take it.
    Exact,
    /// The message that exceeds a limit is taken. The channels that have published are then refused until the queue is
    /// down to 80 %. A commit sees the queue as it was before, and succeeds even if its messages are refused.
    /// `reject-publish-dlx` means `drop-head`.
    Soft,
    /// Whole segments are dropped.
    Segments,
}

/// What becomes of a message that comes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Returns {
    /// It takes its old place.
    ToPlace,
    /// It goes before all that were never delivered, and counts towards the delivery limit. Without a limit, one that
    /// the client requeues goes to the end.
    AllCount,
    /// It goes before all that were never delivered. Only failures count towards the delivery limit.
    FailuresCount,
    /// Nothing: it never left.
    Ignored,
}

/// How consumers take turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turns {
    /// A full consumer loses its place when its turn comes. A single active consumer stays until it ends.
    Classic,
    /// A consumer loses its place as soon as it is full. No prefetch means 2,000. A single active consumer gives way to a
    /// higher priority once it holds nothing, and basic.get is refused beside it.
    Quorum {
        /// The successor also begins if the last message is requeued, not only if it is acked or dropped.
        after_requeue: bool,
    },
}

/// What happens when a delivery is not settled in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    Nothing,
    ClosesChannel,
    /// The message is requeued, and the client gets basic.cancel. The consumer rests until it has settled the message.
    CancelsConsumer,
}

/// What `if-empty` and `if-unused` do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletion {
    Checked,
    NotImplemented,
    Ignored,
}

/// What clients see of a queue that is unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    /// Consumers are cancelled, and all methods get 404.
    NodeDown,
    /// Consumers get nothing. basic.consume, basic.get and queue.purge close the connection with 541.
    NoMajority,
    /// Consumers get nothing. basic.consume gets 406.
    NoReplica,
}

#[rustfmt::skip]
const CLASSIC_4_0: Rules = Rules {
    name: "classic",
    in_policies: "classic",
    arguments: &[
        "x-expires", "x-message-ttl", "x-dead-letter-exchange", "x-dead-letter-routing-key", "x-max-length",
        "x-max-length-bytes", "x-max-priority", "x-overflow", "x-queue-mode", "x-queue-version",
        "x-single-active-consumer", "x-queue-type", "x-queue-master-locator", "x-queue-leader-locator",
    ],
    consumer_arguments: &["x-priority"],
    ignores_other_arguments: false,
    takes_any_delivery_limit: false,
    policy_series: (4, 0),
    skips_foreign_policies: true,
    is_replicated: false,
    order: Order::UpToMaxPriority,
    limit: Limit::Exact,
    weighs_properties: false,
    reverses_drops: false,
    returns: Returns::ToPlace,
    failures: &[],
    turns: Turns::Classic,
    timeout: Timeout::ClosesChannel,
    deletion: Deletion::Checked,
    policy_decides_overflow: false,
    purges_dead_letters: false,
    heeds_delivery_time: false,
    drops_delayed: false,
    drops_decimals: false,
    outage: Outage::NodeDown,
    offsets: Offsets::FromZero,
};

const CLASSIC_4_3: Rules = Rules {
    failures: &[
        Settlement::Failed,
        Settlement::Rejected,
        Settlement::Abandoned,
    ],
    timeout: Timeout::Nothing,
    policy_series: (4, 3),
    ..CLASSIC_4_0
};

const CLASSIC_4_4: Rules = Rules {
    policy_series: (4, 4),
    ..CLASSIC_4_3
};

#[rustfmt::skip]
const QUORUM_4_0: Rules = Rules {
    name: "quorum",
    in_policies: "quorum",
    arguments: &[
        "x-dead-letter-exchange", "x-dead-letter-routing-key", "x-dead-letter-strategy", "x-expires", "x-max-length",
        "x-max-length-bytes", "x-max-in-memory-length", "x-max-in-memory-bytes", "x-overflow",
        "x-single-active-consumer", "x-queue-type", "x-quorum-initial-group-size", "x-delivery-limit", "x-message-ttl",
        "x-queue-leader-locator",
    ],
    consumer_arguments: &["x-priority"],
    ignores_other_arguments: false,
    policy_series: (4, 0),
    skips_foreign_policies: true,
    is_replicated: true,
    order: Order::TwoToOne,
    limit: Limit::Soft,
    weighs_properties: false,
    reverses_drops: true,
    returns: Returns::AllCount,
    takes_any_delivery_limit: true,
    failures: &[Settlement::Dropped, Settlement::Rejected, Settlement::Abandoned],
    turns: Turns::Quorum { after_requeue: false },
    timeout: Timeout::ClosesChannel,
    deletion: Deletion::NotImplemented,
    policy_decides_overflow: true,
    purges_dead_letters: false,
    heeds_delivery_time: false,
    drops_delayed: false,
    drops_decimals: false,
    outage: Outage::NoMajority,
    offsets: Offsets::FromZero,
};

#[rustfmt::skip]
const QUORUM_4_3: Rules = Rules {
    arguments: &[
        "x-dead-letter-exchange", "x-dead-letter-routing-key", "x-dead-letter-strategy", "x-expires", "x-max-length",
        "x-max-length-bytes", "x-max-in-memory-length", "x-max-in-memory-bytes", "x-overflow",
        "x-single-active-consumer", "x-queue-type", "x-quorum-initial-group-size", "x-delivery-limit", "x-message-ttl",
        "x-queue-leader-locator", "x-consumer-disconnected-timeout", "x-consumer-timeout", "x-delayed-retry-type",
        "x-delayed-retry-min", "x-delayed-retry-max",
    ],
    consumer_arguments: &["x-priority", "x-consumer-timeout"],
    order: Order::Strict,
    weighs_properties: true,
    reverses_drops: false,
    returns: Returns::FailuresCount,
    takes_any_delivery_limit: false,
    failures: CLASSIC_4_3.failures,
    turns: Turns::Quorum { after_requeue: true },
    timeout: Timeout::CancelsConsumer,
    purges_dead_letters: true,
    policy_series: (4, 3),
    ..QUORUM_4_0
};

#[rustfmt::skip]
const QUORUM_4_4: Rules = Rules {
    arguments: &[
        "x-dead-letter-exchange", "x-dead-letter-routing-key", "x-dead-letter-strategy", "x-expires", "x-max-length",
        "x-max-length-bytes", "x-max-in-memory-length", "x-max-in-memory-bytes", "x-overflow",
        "x-single-active-consumer", "x-queue-type", "x-quorum-initial-group-size", "x-member-placement-tag",
        "x-delivery-limit", "x-message-ttl", "x-queue-leader-locator", "x-consumer-disconnected-timeout",
        "x-consumer-timeout", "x-delayed-retry-type", "x-delayed-retry-min", "x-delayed-retry-max",
    ],
    heeds_delivery_time: true,
    drops_delayed: true,
    policy_series: (4, 4),
    ..QUORUM_4_3
};

#[rustfmt::skip]
const STREAM_4_0: Rules = Rules {
    name: "stream",
    in_policies: "stream",
    arguments: &[
        "x-max-length-bytes", "x-queue-type", "x-max-age", "x-stream-max-segment-size-bytes", "x-initial-cluster-size",
        "x-queue-leader-locator",
    ],
    consumer_arguments: &["x-stream-offset", "x-stream-filter", "x-stream-match-unfiltered"],
    ignores_other_arguments: false,
    policy_series: (4, 0),
    skips_foreign_policies: true,
    is_replicated: true,
    order: Order::Log,
    limit: Limit::Segments,
    weighs_properties: true,
    reverses_drops: false,
    returns: Returns::Ignored,
    takes_any_delivery_limit: false,
    failures: &[],
    turns: Turns::Classic,
    timeout: Timeout::ClosesChannel,
    deletion: Deletion::Ignored,
    policy_decides_overflow: false,
    purges_dead_letters: false,
    heeds_delivery_time: false,
    drops_delayed: false,
    drops_decimals: false,
    outage: Outage::NoReplica,
    offsets: Offsets::FromZero,
};

#[rustfmt::skip]
const STREAM_4_3: Rules = Rules {
    arguments: &[
        "x-max-length-bytes", "x-queue-type", "x-max-age", "x-stream-max-segment-size-bytes",
        "x-stream-filter-size-bytes", "x-initial-cluster-size", "x-queue-leader-locator",
    ],
    timeout: Timeout::Nothing,
    policy_series: (4, 3),
    ..STREAM_4_0
};

#[rustfmt::skip]
const STREAM_4_4: Rules = Rules {
    arguments: &[
        "x-max-length-bytes", "x-queue-type", "x-max-age", "x-stream-max-segment-size-bytes",
        "x-stream-filter-size-bytes", "x-stream-initial-offset", "x-initial-cluster-size", "x-queue-leader-locator",
    ],
    drops_decimals: true,
    policy_series: (4, 4),
    ..STREAM_4_3
};

#[rustfmt::skip]
const CLASSIC_LAVINMQ: Rules = Rules {
    arguments: &[
        "x-expires", "x-message-ttl", "x-dead-letter-exchange", "x-dead-letter-routing-key", "x-max-length",
        "x-max-length-bytes", "x-max-priority", "x-overflow", "x-single-active-consumer", "x-queue-type",
        "x-delivery-limit", "x-consumer-timeout",
    ],
    ignores_other_arguments: true,
    skips_foreign_policies: false,
    ..CLASSIC_4_0
};

const QUORUM_LAVINMQ: Rules = Rules {
    name: "quorum",
    ..CLASSIC_LAVINMQ
};

const STREAM_LAVINMQ: Rules = Rules {
    offsets: Offsets::FromOne,
    ..STREAM_4_0
};

const CLASSIC_ROBUSTMQ: Rules = Rules {
    arguments: &[],
    consumer_arguments: &[],
    ignores_other_arguments: true,
    ..CLASSIC_4_0
};

const QUORUM_ROBUSTMQ: Rules = Rules {
    name: "quorum",
    ..CLASSIC_ROBUSTMQ
};

const STREAM_ROBUSTMQ: Rules = Rules {
    name: "stream",
    ..CLASSIC_ROBUSTMQ
};
