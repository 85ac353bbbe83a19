//! The arguments that the copy of a queue can have, and the values that it gets for them.

use std::fmt;

/// In milliseconds. No scenario takes so long.
pub(super) const HOUR: i64 = 3_600_000;
/// The delivery limit that stands for none.
const UNLIMITED: i64 = -1;
/// Stands for each segment size that newer versions refuse as too small.
pub(super) const SMALL_SEGMENT: Value = Value::Integer(4000);

/// In the alphabetical order of their names. Delayed retries are missing: they depend on time, and
/// can hang a queue with a length limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Argument {
    ConsumerDisconnectedTimeout,
    ConsumerTimeout,
    DeadLetterExchange,
    DeadLetterRoutingKey,
    DeadLetterStrategy,
    DeliveryLimit,
    Expires,
    InitialClusterSize,
    MaxAge,
    MaxInMemoryBytes,
    MaxInMemoryLength,
    MaxLength,
    MaxLengthBytes,
    MaxPriority,
    MemberPlacementTag,
    MessageTtl,
    Overflow,
    QueueLeaderLocator,
    QueueMasterLocator,
    QueueMode,
    QueueVersion,
    QuorumInitialGroupSize,
    SingleActiveConsumer,
    StreamFilterSizeBytes,
    StreamMaxSegmentSizeBytes,
}

/// A value of our own. None comes from an export, so no name of the operator's reaches a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    True,
    Integer(i64),
    /// This number as a double, as some client libraries send every number.
    Double(i32),
    /// This number as text, as it comes from a file of settings.
    Digits(i64),
    Text(&'static str),
}

/// How the value of an argument is copied.
enum Copied {
    /// Each number becomes this one, which suits a short test.
    AsNumber(i64),
    /// Each text becomes this one.
    AsText(&'static str),
    /// Unchanged, if it is one of these.
    IfOneOf(&'static [Value]),
}

impl Argument {
    const ALL: [Self; 25] = [
        Self::ConsumerDisconnectedTimeout,
        Self::ConsumerTimeout,
        Self::DeadLetterExchange,
        Self::DeadLetterRoutingKey,
        Self::DeadLetterStrategy,
        Self::DeliveryLimit,
        Self::Expires,
        Self::InitialClusterSize,
        Self::MaxAge,
        Self::MaxInMemoryBytes,
        Self::MaxInMemoryLength,
        Self::MaxLength,
        Self::MaxLengthBytes,
        Self::MaxPriority,
        Self::MemberPlacementTag,
        Self::MessageTtl,
        Self::Overflow,
        Self::QueueLeaderLocator,
        Self::QueueMasterLocator,
        Self::QueueMode,
        Self::QueueVersion,
        Self::QuorumInitialGroupSize,
        Self::SingleActiveConsumer,
        Self::StreamFilterSizeBytes,
        Self::StreamMaxSegmentSizeBytes,
    ];

    /// These mean the same as the key of a policy, which is their name without `x-`.
    const LIKE_POLICY_KEYS: [Self; 11] = [
        Self::DeadLetterExchange,
        Self::DeadLetterRoutingKey,
        Self::DeadLetterStrategy,
        Self::DeliveryLimit,
        Self::Expires,
        Self::MaxAge,
        Self::MaxLength,
        Self::MaxLengthBytes,
        Self::MessageTtl,
        Self::Overflow,
        Self::StreamMaxSegmentSizeBytes,
    ];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }

    /// The argument that can stand in for this key of a policy.
    pub(super) fn for_policy_key(key: &str) -> Option<Self> {
        let means_the_key = |known: &Self| known.name().strip_prefix("x-") == Some(key);
        Self::LIKE_POLICY_KEYS.into_iter().find(means_the_key)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::ConsumerDisconnectedTimeout => "x-consumer-disconnected-timeout",
            Self::ConsumerTimeout => "x-consumer-timeout",
            Self::DeadLetterExchange => "x-dead-letter-exchange",
            Self::DeadLetterRoutingKey => "x-dead-letter-routing-key",
            Self::DeadLetterStrategy => "x-dead-letter-strategy",
            Self::DeliveryLimit => "x-delivery-limit",
            Self::Expires => "x-expires",
            Self::InitialClusterSize => "x-initial-cluster-size",
            Self::MaxAge => "x-max-age",
            Self::MaxInMemoryBytes => "x-max-in-memory-bytes",
            Self::MaxInMemoryLength => "x-max-in-memory-length",
            Self::MaxLength => "x-max-length",
            Self::MaxLengthBytes => "x-max-length-bytes",
            Self::MaxPriority => "x-max-priority",
            Self::MemberPlacementTag => "x-member-placement-tag",
            Self::MessageTtl => "x-message-ttl",
            Self::Overflow => "x-overflow",
            Self::QueueLeaderLocator => "x-queue-leader-locator",
            Self::QueueMasterLocator => "x-queue-master-locator",
            Self::QueueMode => "x-queue-mode",
            Self::QueueVersion => "x-queue-version",
            Self::QuorumInitialGroupSize => "x-quorum-initial-group-size",
            Self::SingleActiveConsumer => "x-single-active-consumer",
            Self::StreamFilterSizeBytes => "x-stream-filter-size-bytes",
            Self::StreamMaxSegmentSizeBytes => "x-stream-max-segment-size-bytes",
        }
    }

    /// Whether this argument has an effect only together with a dead letter exchange.
    pub(super) fn needs_dead_letter_exchange(self) -> bool {
        matches!(self, Self::DeadLetterRoutingKey | Self::DeadLetterStrategy)
    }

    /// The value of the copy, unless the queue's value is of a kind that we do not know.
    pub(super) fn copy(self, value: &amqp_codec::Value<'_>) -> Option<Value> {
        match self.copied() {
            Copied::AsNumber(number) => match value.as_i64()? {
                0.. => Some(Value::Integer(number)),
                _ if self == Self::DeliveryLimit => Some(Value::Integer(UNLIMITED)),
                _ => None,
            },
            Copied::AsText(text) => value.as_str().map(|_| Value::Text(text)),
            Copied::IfOneOf(known) => {
                let value = value.as_i64().map_or(value.clone(), amqp_codec::Value::I64);
                known.iter().copied().find(|known| known.on_wire() == value)
            }
        }
    }

    /// Like [`copy`](Self::copy), but a number that is written as a double or as text stays so.
    pub(super) fn copy_with_type(self, value: &amqp_codec::Value<'_>) -> Option<Value> {
        let number = |written: i64| match (self.copied(), self.copy(&written.into())?) {
            (Copied::AsNumber(_), Value::Integer(number)) => Some(number),
            _ => None,
        };

        if let amqp_codec::Value::F64(double) = value {
            return Some(Value::Double(number(*double as i64)?.try_into().ok()?));
        }
        let digits = value.as_str().and_then(|text| number(text.parse().ok()?));
        digits.map(Value::Digits).or_else(|| self.copy(value))
    }

    fn copied(self) -> Copied {
        use Copied::{AsNumber, AsText, IfOneOf};
        use Value::{Integer, Text, True};

        match self {
            Self::ConsumerDisconnectedTimeout
            | Self::ConsumerTimeout
            | Self::Expires
            | Self::MessageTtl => AsNumber(HOUR),
            Self::DeliveryLimit => AsNumber(5),
            Self::InitialClusterSize | Self::QuorumInitialGroupSize => AsNumber(3),
            Self::MaxInMemoryBytes => AsNumber(1_000_000),
            Self::MaxInMemoryLength => AsNumber(1000),
            Self::MaxLength | Self::MaxPriority => AsNumber(10),
            Self::MaxLengthBytes => AsNumber(10_000),
            Self::StreamFilterSizeBytes => AsNumber(32),
            Self::StreamMaxSegmentSizeBytes => AsNumber(100_000_000),
            Self::DeadLetterExchange => AsText("dead-letters"),
            Self::DeadLetterRoutingKey => AsText("dead"),
            Self::MaxAge => AsText("1D"),
            Self::MemberPlacementTag => AsText("zone"),
            Self::DeadLetterStrategy => IfOneOf(&[Text("at-most-once"), Text("at-least-once")]),
            Self::Overflow => IfOneOf(&[
                Text("drop-head"),
                Text("reject-publish"),
                Text("reject-publish-dlx"),
            ]),
            Self::QueueLeaderLocator => IfOneOf(&[
                Text("client-local"),
                Text("balanced"),
                Text("random"),
                Text("least-leaders"),
            ]),
            Self::QueueMasterLocator => IfOneOf(&[
                Text("client-local"),
                Text("balanced"),
                Text("random"),
                Text("min-masters"),
            ]),
            Self::QueueMode => IfOneOf(&[Text("default"), Text("lazy")]),
            Self::QueueVersion => IfOneOf(&[Integer(1), Integer(2)]),
            Self::SingleActiveConsumer => IfOneOf(&[True]),
        }
    }
}

impl Value {
    pub(super) fn on_wire(self) -> amqp_codec::Value<'static> {
        match self {
            Self::True => true.into(),
            Self::Integer(number) => amqp_codec::Value::I64(number),
            Self::Double(number) => f64::from(number).into(),
            Self::Digits(number) => number.to_string().into(),
            Self::Text(text) => text.into(),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::True => f.write_str("true"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Double(number) => write!(f, "{number}.0"),
            Self::Digits(number) => write!(f, "\"{number}\""),
            Self::Text(text) => f.write_str(text),
        }
    }
}
