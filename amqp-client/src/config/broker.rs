//! The brokers that the client can tell apart.

/// A broker whose behaviour the client knows. The client normally recognizes the broker by the properties that it
/// announces. If a proxy hides those, name the broker with [`ConnectOptions::broker`](crate::ConnectOptions::broker).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BrokerKind {
    /// RabbitMQ. For a cluster with mixed versions, name the oldest.
    RabbitMq {
        /// The first number of the version, such as the 4 of 4.3.6.
        major: u16,
        /// The second number of the version, such as the 3 of 4.3.6.
        minor: u16,
    },
    /// LavinMQ.
    LavinMq,
    /// Any other broker. Wherever brokers differ, the client takes the side that cannot lose a message.
    Other,
}
