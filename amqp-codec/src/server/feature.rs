//! The parts of the protocol that a broker may leave out.

/// An optional part of the protocol, for [`Config::new`](super::Config::new).
///
/// Confirms, basic.nack, prefetch, and the notices of cancelled consumers and blocked connections
/// are always there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Feature {
    /// The broker answers tx.commit, see [`take_commit`](super::Connection::take_commit). Without
    /// it, tx.select closes the connection with 540.
    Transactions,
    /// A client may pause the deliveries of a channel with channel.flow. Its consumers then have no
    /// room, so the broker has nothing to add. Without it, a pause closes the connection with 540,
    /// as on RabbitMQ.
    Flow,
    /// The broker answers exchange.bind and exchange.unbind, which is announced to clients. Without
    /// it, both close the connection with 540.
    ExchangeBindings,
    /// Announces that the broker heeds the argument `x-priority` of basic.consume.
    ConsumerPriorities,
    /// Announces that the broker has the pseudo-queue `amq.rabbitmq.reply-to`.
    DirectReplyTo,
}

/// The extensions of the specification by RabbitMQ's names, and the feature that each needs.
const CAPABILITIES: [(&str, Option<Feature>); 9] = [
    ("publisher_confirms", None),
    (
        "exchange_exchange_bindings",
        Some(Feature::ExchangeBindings),
    ),
    ("basic.nack", None),
    ("consumer_cancel_notify", None),
    ("connection.blocked", None),
    ("consumer_priorities", Some(Feature::ConsumerPriorities)),
    ("authentication_failure_close", None),
    ("per_consumer_qos", None),
    ("direct_reply_to", Some(Feature::DirectReplyTo)),
];

/// The capabilities that a broker with these features announces.
pub(super) fn capabilities(features: &[Feature]) -> impl Iterator<Item = &'static str> {
    CAPABILITIES
        .into_iter()
        .filter(|(_, needed)| needed.is_none_or(|feature| features.contains(&feature)))
        .map(|(name, _)| name)
}
