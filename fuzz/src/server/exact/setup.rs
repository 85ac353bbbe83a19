//! The settings that the first bytes stand for. Each limit is low now and then.

use amqp_codec::server::{Config, Decision, Feature, Quirk};

use super::reading::EMPTY_COST;
use crate::bit;

const FEATURES: [Feature; 3] = [
    Feature::Transactions,
    Feature::Flow,
    Feature::ExchangeBindings,
];
const QUIRKS: [Quirk; 5] = [
    Quirk::AnyChannelNumber,
    Quirk::ConfirmsBeforeReturn,
    Quirk::QosEndsChannelPrefetch,
    Quirk::QosIgnoresGlobal,
    Quirk::QosChangesConsumers,
];

#[derive(Debug)]
pub(super) struct Setup {
    pub(super) config: Config,
    pub(super) features: Vec<Feature>,
    /// The client understands connection.blocked and basic.cancel.
    pub(super) takes_notices: bool,
}

impl Setup {
    pub(super) fn new(bytes: [u8; 9], decisions: Vec<Decision>) -> Self {
        let [
            flags,
            quirk,
            channels,
            message,
            consumers,
            unconfirmed,
            unanswered,
            transaction,
            gets,
        ] = bytes;
        let count = |byte: u8| (byte >= 192).then_some(usize::from(byte % 4));
        // So many empty messages, and from one byte less to two bytes more.
        let size = |byte: u8| {
            (usize::from(byte % 4) * EMPTY_COST + usize::from(byte / 4 % 4)).saturating_sub(1)
        };
        let mut features: Vec<Feature> = FEATURES.to_vec();
        features.retain(|feature| FEATURES.get(usize::from(flags % 32)) != Some(feature));
        let config: Config = Config::new(&features)
            .decisions(decisions)
            .quirks(Vec::from_iter(QUIRKS.get(usize::from(quirk % 8)).copied()))
            .read_ahead_max(if bit(flags, 6) { 0 } else { usize::MAX })
            .channel_max(count(channels.saturating_sub(32)).unwrap_or(3) as u16)
            .message_max(count(message).unwrap_or(8192) as u64)
            .consumer_max(count(consumers).unwrap_or(usize::MAX))
            .unconfirmed_max(count(unconfirmed).unwrap_or(usize::MAX))
            .unanswered_max((unanswered >= 176).then(|| size(unanswered)))
            .transaction_max(
                (transaction >= 64)
                    .then(|| size(transaction) + usize::from(transaction < 160) * 9000),
            )
            .get_max(count(gets));
        Setup {
            config,
            features,
            takes_notices: !bit(flags, 5),
        }
    }

    pub(super) fn takes(&self, decision: Decision) -> bool {
        self.config.decisions.contains(&decision)
    }

    pub(super) fn imitates(&self, quirk: Quirk) -> bool {
        self.config.quirks.contains(&quirk)
    }
}
