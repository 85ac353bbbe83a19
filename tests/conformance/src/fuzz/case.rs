//! What decides a valid conversation, and its text for `--choices`.

use std::error::Error;
use std::fmt;
use std::str::FromStr;

use amqp_codec::conversation::{self, Feature};

/// RabbitMQ 4.3 refuses shared queues that are not durable. Without basic.qos, the client's round
/// trip is a question about `amq.direct`, to which the user may have no rights. The conversation
/// of a seed is stored data, and always has `expiration`.
const NEVER_THINNED_OUT: [Feature; 4] = [
    Feature::DurableQueues,
    Feature::Prefetch,
    Feature::Restarts,
    Feature::Expiration,
];

/// This bit is set if the feature is left out, so that a mask without the bit has the feature.
const INVERTED: u64 = 1 << Feature::Expiration as u64;

/// The bit of [`Case::ignores_capabilities`]. It leaves room for more features.
const IGNORES_CAPABILITIES: u64 = 1 << 47;

/// Its text is `FEATURES:CHOICES` in hexadecimal digits, with a bit for each of [`Feature::ALL`].
/// The choices alone stand for [`Feature::BASIC`] and [`Feature::Expiration`].
#[derive(Debug, Clone)]
pub(crate) struct Case {
    pub(crate) features: Vec<Feature>,
    /// Whether an extension among the features is used even if the broker does not announce it.
    pub(crate) ignores_capabilities: bool,
    pub(crate) choices: Vec<u8>,
}

impl Case {
    pub(crate) fn new(seed: u64, features: &[Feature]) -> Self {
        Self {
            features: features.to_vec(),
            ignores_capabilities: false,
            choices: conversation::seed(seed),
        }
    }

    /// Leaves out about half of the features. Otherwise a bug that ends each conversation early
    /// would hide all others.
    pub(crate) fn thin_out(&mut self) {
        // No step reaches the last choices.
        for (feature, choice) in Feature::ALL.iter().zip(self.choices.iter().rev()) {
            if choice.is_multiple_of(2) && !NEVER_THINNED_OUT.contains(feature) {
                self.features.retain(|kept| kept != feature);
            }
        }
    }
}

fn bits() -> impl Iterator<Item = (Feature, u64)> {
    Feature::ALL
        .iter()
        .zip(0..)
        .map(|(feature, position)| (*feature, 1 << position))
}

impl FromStr for Case {
    type Err = Box<dyn Error + Send + Sync>;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A copy from a terminal or a file often has a space or a line end.
        let text: &str = text.trim();
        let Some((mask, choices)) = text.split_once(':') else {
            return Ok(Self {
                features: [Feature::BASIC, &[Feature::Expiration]].concat(),
                ignores_capabilities: false,
                choices: hex::decode(text)?,
            });
        };
        let mask = u64::from_str_radix(mask, 16)? ^ INVERTED;
        if (mask & !IGNORES_CAPABILITIES) >> Feature::ALL.len() != 0 {
            return Err("it needs a feature that this version does not know".into());
        }
        let features = bits().filter_map(|(feature, bit)| (mask & bit != 0).then_some(feature));
        Ok(Self {
            features: features.collect(),
            ignores_capabilities: mask & IGNORES_CAPABILITIES != 0,
            choices: hex::decode(choices)?,
        })
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let chosen = bits().filter(|(feature, _)| self.features.contains(feature));
        let mut mask: u64 = chosen.map(|(_, bit)| bit).sum();
        if self.ignores_capabilities {
            mask |= IGNORES_CAPABILITIES;
        }
        write!(f, "{:x}:{}", mask ^ INVERTED, hex::encode(&self.choices))
    }
}
