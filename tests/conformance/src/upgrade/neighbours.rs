//! Warns of the operator's policies that also reach the private queues of a run.

use amqp_broker::{Export, ExportedPolicy};

use super::names;
use super::side::Side;
use crate::broker::live::Broker;

/// Keys with which a policy sends messages elsewhere, unless an argument overrides them.
const FORWARDING_KEYS: [&str; 2] = ["dead-letter-exchange", "alternate-exchange"];

/// A sentence for each such policy in the virtual host of the run.
pub(crate) fn warnings(export: &Export, broker: &Broker<'_>, side: Side) -> Vec<String> {
    let virtual_host = broker.target.vhost.to_string_lossy();
    let private_name = format!("{}00000000.queue", broker.prefix);
    let matches = export.policies_matching(&virtual_host, &private_name);

    let warning = |policy: &ExportedPolicy| {
        let forwards = FORWARDING_KEYS
            .iter()
            .any(|key| policy.definition.contains_key(key));
        let harm = match forwards && !side.lets_arguments_stop_forwarding() {
            true => "hand test messages to your queues",
            false => "cause or hide changes",
        };
        let name = names::of_policy(policy);
        format!(
            "the {name} also matches the private queues, and can {harm}; use a virtual host without policies"
        )
    };
    matches.matching.into_iter().map(warning).collect()
}
