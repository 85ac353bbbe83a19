//! Finds the features that a comparison must do without.

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;

use super::CompareArguments;
use crate::compare::Brokers;
use crate::compare::features::{self, QUEUE_TYPE, QueueTypes};
use crate::difference::kind::{Class, Kind};
use crate::output::lines::cut;

#[derive(Debug, Serialize)]
pub(super) struct LeftOut {
    pub(super) feature: &'static str,
    pub(super) reason: String,
    /// The other broker, if only one refuses the feature.
    pub(super) offered_by: Option<String>,
    /// The reason in a few words, for the end of the report.
    #[serde(skip)]
    pub(super) cause: &'static str,
}

impl LeftOut {
    /// Its name for an accept file, if only one broker refuses the feature.
    pub(super) fn kind(&self) -> Option<Kind> {
        let kind = Kind::new(Class::Feature).with([self.feature]);
        self.offered_by.is_some().then_some(kind)
    }
}

const DEAD_LETTERS: &str = "dead-letters";

/// The features that crash or hang a whole broker, by the start of its name.
const HARMFUL: [(&str, &str); 2] = [("garagemq 0.1", "rare-types"), ("garagemq 0.1", "delete")];

/// What is known to harm one of the brokers, unless `--only` asks for it.
fn harmful(
    arguments: &CompareArguments,
    labels: &[String],
    feature: &'static str,
) -> Option<LeftOut> {
    let is_asked_for = arguments
        .only
        .as_ref()
        .is_some_and(|only| only.contains(&feature));
    let is_harmed = |label: &&String| {
        HARMFUL
            .iter()
            .any(|(broker, harm)| label.starts_with(broker) && *harm == feature)
    };
    let label = labels.iter().find(is_harmed).filter(|_| !is_asked_for)?;
    Some(LeftOut {
        feature,
        reason: format!("{label}: it is known to stop this broker"),
        offered_by: None,
        cause: "it would harm a broker",
    })
}

/// Dead letters with the key of a policy could reach any queue through the default exchange.
async fn forwarded(
    arguments: &CompareArguments,
    brokers: &Brokers<'_>,
    labels: &[String],
) -> Option<LeftOut> {
    let quorum = arguments.uses("quorum", &[]).then_some("quorum");
    for (endpoint, label) in brokers.live.iter().zip(labels) {
        for queue_type in ["classic"].into_iter().chain(quorum) {
            if let Some(policy) = endpoint.broker.dead_letter_policy(queue_type).await {
                return Some(LeftOut {
                    feature: DEAD_LETTERS,
                    reason: format!("{label}: {}", cut(&policy, 300)),
                    offered_by: None,
                    cause: "a policy sets dead-letter-routing-key",
                });
            }
        }
    }
    None
}

/// Tries each wanted feature on both brokers, which have these labels.
pub(super) async fn find(
    arguments: &CompareArguments,
    brokers: &Brokers<'_>,
    labels: &[String],
) -> Vec<LeftOut> {
    let endpoints = [
        &brokers.live[0],
        brokers.live.get(1).unwrap_or(&brokers.memory),
    ];
    let probe = async |feature: &'static str, types: QueueTypes| {
        if let Some(harmful) = harmful(arguments, labels, feature) {
            return Some(harmful);
        }

        let lacks = endpoints.map(|endpoint| features::lack(&endpoint.broker, feature, types));
        let lacks = join_all(lacks).await;
        let answers = || labels.iter().zip(&lacks);
        let refusal = answers().find_map(|(label, lack)| Some((label, lack.as_ref()?)));
        let (label, reason) = match refusal {
            None if feature == DEAD_LETTERS => return forwarded(arguments, brokers, labels).await,
            refusal => refusal?,
        };
        let other = answers().find(|(_, lack)| lack.is_none());
        Some(LeftOut {
            feature,
            reason: format!("{label}: {}", cut(reason, 300)),
            offered_by: other.map(|(label, _)| label.clone()),
            cause: "a broker refuses it",
        })
    };

    // The other probes depend on this one.
    let mut left_out = Vec::new();
    if arguments.uses(QUEUE_TYPE, &[]) {
        left_out.extend(probe(QUEUE_TYPE, QueueTypes::Named).await);
    }
    let types = arguments.queue_types(&left_out);

    let wanted = features::all().filter(|feature| arguments.uses(feature, &[]));
    let answers = stream::iter(wanted).map(|feature| probe(feature, types));
    let answers = answers.buffered(arguments.jobs).flat_map(stream::iter);
    left_out.extend(answers.collect::<Vec<LeftOut>>().await);
    left_out
}
