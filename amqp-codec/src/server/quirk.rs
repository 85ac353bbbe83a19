//! Where existing brokers depart from the usual rules of a connection.

/// A habit of an existing broker, for a server that imitates it in tests. A new broker needs none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Quirk {
    /// `channel_max` limits how many channels are open, but not their numbers.
    AnyChannelNumber,
    /// A confirm that the broker gives before the return of its message is also sent before it.
    ConfirmsBeforeReturn,
    /// basic.qos without `global` removes the prefetch of the whole channel.
    QosEndsChannelPrefetch,
    /// The flag `global` of basic.qos is ignored.
    QosIgnoresGlobal,
    /// basic.qos also changes the prefetch of the consumers that the channel has already.
    QosChangesConsumers,
    /// Each body is sent in exactly one frame, even if it is empty or exceeds `frame_max`.
    OneBodyFrame,
    /// tx.select is answered, and has no effect. tx.commit and tx.rollback are always passed on.
    IgnoresTransactions,
    /// Confirms that have not been sent yet end with their channel.
    DropsConfirmsAtClose,
    /// A consumer with `no_ack` gets nothing while the prefetch of the whole channel is used up,
    /// unless it consumes from `amq.rabbitmq.reply-to`.
    ChannelPrefetchHoldsNoAck,
    /// A heartbeat on a channel other than 0 gets 505 instead of 501.
    HeartbeatOnChannelIsUnexpected,
    /// A refused connection.tune-ok gets connection.close with 530. Otherwise the connection ends
    /// without a close.
    ClosesAtRefusedTune,
    /// A method closes the connection with 506 while too many replies of its channel wait to be
    /// written: 4,000, or the larger of 32 MiB and twice `message_max`. Deliveries and returns do
    /// not count. The connection goes on reading until the replies of all channels have eight
    /// times that size, whatever `output_max` is.
    LimitsPendingReplies,
    /// An empty body frame amid a body closes the connection with 501.
    RefusesEmptyBodyFrames,
}
