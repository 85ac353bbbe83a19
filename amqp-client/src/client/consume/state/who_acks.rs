//! Who settles the deliveries of a subscription, and how.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::client) enum WhoAcks {
    /// The application takes deliveries whenever it likes, and settles them.
    #[default]
    Plain,
    /// Like `Plain`, but the channels of the consumers are in transaction mode.
    InTransactions,
    /// A worker or a server settles each delivery when its handler returns.
    ByWorker,
    /// The same, for a worker with `ordered_by`.
    InKeyOrder,
    /// A worker takes each delivery at once, and collects batches.
    InBatches,
}

impl WhoAcks {
    /// Whether the reader can be made to wait for its own settlements. An application may not
    /// settle anything before it has got more.
    pub(in crate::client::consume) fn come_unasked(self) -> bool {
        matches!(
            self,
            WhoAcks::ByWorker | WhoAcks::InKeyOrder | WhoAcks::InBatches
        )
    }
}
