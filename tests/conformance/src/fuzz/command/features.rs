//! Which features a run has.

use amqp_codec::conversation::Feature;
use futures_util::{StreamExt as _, stream};

use super::FuzzArguments;
use crate::broker::live::Broker;
use crate::broker::probe::{self, Lack};

/// The feature without which this one has no effect.
fn needed_by(feature: Feature) -> Option<Feature> {
    match feature {
        Feature::Cuts => Some(Feature::Connections),
        Feature::Restarts => Some(Feature::DurableQueues),
        _ => None,
    }
}

pub(super) fn feature(name: &str) -> Result<Feature, String> {
    let mut all = Feature::ALL.iter().copied();
    all.find(|feature| feature.to_string() == name)
        .ok_or_else(|| format!("the features are {}", names(Feature::ALL, ", ")))
}

pub(super) fn names(features: &[Feature], separator: &str) -> String {
    let names: Vec<String> = features.iter().map(Feature::to_string).collect();
    names.join(separator)
}

/// Why the arguments leave this feature out, if they do.
pub(super) fn unwanted(arguments: &FuzzArguments, feature: Feature) -> Option<String> {
    match feature {
        _ if arguments.without.contains(&feature) => Some("--without names it".to_owned()),
        Feature::Connections | Feature::Cuts | Feature::Restarts
            if arguments.violations.is_some() =>
        {
            Some("--violations keeps to one connection".to_owned())
        }
        Feature::Restarts if arguments.restart.is_none() => {
            Some("there is no --restart".to_owned())
        }
        _ => needed_by(feature)
            .filter(|needed| arguments.without.contains(needed))
            .map(|needed| format!("it needs {needed}, which --without names")),
    }
}

/// An extension that the broker does not announce is tried only if `--require` names it.
async fn lack(arguments: &FuzzArguments, broker: &Broker<'_>, feature: Feature) -> Option<Lack> {
    let lack = probe::lack(broker, feature).await?;
    if feature.capability().is_none() {
        return Some(lack);
    }
    if arguments.require.contains(&feature) {
        return probe::lack_in_use(broker, feature).await;
    }
    let reason = format!("{}; --require {feature} tries it anyway", lack.reason);
    Some(Lack::new(reason))
}

/// Each feature that the run leaves out, with the reason.
pub(super) async fn left_out(
    arguments: &FuzzArguments,
    broker: &Broker<'_>,
) -> Vec<(Feature, Lack)> {
    let ask = async |feature: Feature| match unwanted(arguments, feature) {
        Some(reason) => Some((feature, Lack::new(reason))),
        None => Some((feature, lack(arguments, broker, feature).await?)),
    };
    let answers = stream::iter(Feature::ALL.iter().copied())
        .map(ask)
        .buffered(arguments.jobs);
    let mut left_out: Vec<(Feature, Lack)> = answers.flat_map(stream::iter).collect().await;
    for &feature in Feature::ALL {
        let lacks = |wanted: Feature| left_out.iter().any(|(absent, _)| *absent == wanted);
        if let Some(needed) = needed_by(feature)
            && lacks(needed)
            && !lacks(feature)
        {
            left_out.push((feature, Lack::new(format!("it needs {needed}"))));
        }
    }
    left_out
}
