//! What the broker in memory needs beyond the public interface, to behave like one particular broker.

#![cfg_attr(
    not(feature = "broker"),
    allow(dead_code, reason = "only the broker in memory uses it")
)]

/// How a broker departs from the default rules of a connection.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Dialect {
    pub(crate) global_prefetch: GlobalPrefetch,
    /// A client that asks for smaller frames is disconnected.
    pub(crate) frame_min: u32,
    /// A transaction keeps basic.nack and basic.reject apart.
    pub(crate) tells_nack_from_reject: bool,
    /// Each body is sent in exactly one frame, even if it is empty or exceeds `frame_max`.
    pub(crate) sends_one_body_frame: bool,
    /// basic.qos also changes the prefetch of the consumers that the channel has already.
    pub(crate) changes_running_consumers: bool,
    /// The methods of the class tx are answered, and have no effect.
    pub(crate) ignores_transactions: bool,
    /// Confirms that have not been written yet end with their channel.
    pub(crate) drops_confirms_at_close: bool,
}

/// What basic.qos with `global` does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum GlobalPrefetch {
    /// It limits the channel, beside the limits of the consumers.
    #[default]
    Beside,
    /// It limits the channel until a basic.qos without `global`.
    UntilNextQos,
    /// The flag is ignored.
    PerConsumer,
}

/// The limits that a new consumer of a channel gets; 0 for none.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Prefetch {
    pub(crate) consumer: u16,
    pub(crate) channel: u16,
}
