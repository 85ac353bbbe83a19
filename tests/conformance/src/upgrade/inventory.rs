//! The queues of an export, sorted by shape.

use std::collections::{BTreeMap, BTreeSet};

use amqp_broker::{Export, ExportedQueue};

use super::argument::{Argument, Value};
use super::shape::{Flag, QueueType, Shape, TYPE};

/// Stands in for an operator's export. Each queue is named for its shape.
pub(crate) const COMMON_QUEUES: &str = include_str!("common-queues.json");

/// What was not tried, in words, with the queues that this concerns.
pub(crate) type NotTried = BTreeMap<String, BTreeSet<String>>;

pub(crate) struct Inventory {
    pub(crate) shapes: BTreeMap<Shape, Vec<String>>,
    pub(crate) left_out: NotTried,
}

impl From<Export> for Inventory {
    fn from(export: Export) -> Self {
        let hosts = BTreeSet::from_iter(export.queues.iter().map(|queue| &queue.virtual_host));
        let (mut shapes, mut left_out) = (BTreeMap::<_, Vec<_>>::new(), NotTried::new());
        for queue in &export.queues {
            let name = match hosts.len() {
                1 => queue.declaration.queue.to_string(),
                _ => format!("{} in {}", queue.declaration.queue, queue.virtual_host),
            };
            let leave_out = |what| _ = left_out.entry(what).or_default().insert(name.clone());
            if let Some(shape) = shape_of(queue, leave_out) {
                shapes.entry(shape).or_default().push(name);
            }
        }

        for policy in export.ignored_policies {
            left_out.insert(format!("the {policy}"), BTreeSet::new());
        }
        Self { shapes, left_out }
    }
}

/// Tells in words what the shape leaves out of the queue. A plugin's queue has no shape.
fn shape_of(queue: &ExportedQueue, mut leave_out: impl FnMut(String)) -> Option<Shape> {
    let Some(queue_type) = QueueType::named(&queue.queue_type) else {
        leave_out(format!("the queue type {}", queue.queue_type));
        return None;
    };
    let mut shape = Shape {
        queue_type: Some(queue_type),
        ..Shape::default()
    };
    if !queue.declaration.durable {
        shape.flags.insert(Flag::Transient);
    }
    if queue.declaration.auto_delete {
        shape.flags.insert(Flag::AutoDelete);
    }

    for (key, value) in &queue.declaration.arguments {
        let key = key.to_string_lossy();
        match copy(Argument::named(&key), &value) {
            Some((argument, value)) => _ = shape.arguments.insert(argument, value),
            None if key == TYPE || value.as_bool() == Some(false) => {}
            None => leave_out(format!("the argument {key}")),
        }
    }

    for (key, value) in &queue.policy {
        let Some((argument, value)) = copy(Argument::for_policy_key(&key.to_string()), &value)
        else {
            leave_out(format!("the policy key {key}"));
            continue;
        };
        let own = shape.arguments.get(&argument);
        let is_unset = own.is_none_or(|own| *own == Value::Integer(-1));
        if is_unset || argument == Argument::Overflow && queue_type == QueueType::Quorum {
            shape.arguments.insert(argument, value);
        }
    }
    Some(shape)
}

fn copy(argument: Option<Argument>, value: &amqp_codec::Value<'_>) -> Option<(Argument, Value)> {
    Some((argument?, argument?.copy(value)?))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::upgrade::scenarios::TOPICS;
    use crate::upgrade::trial::Plan;

    fn inventory(definitions: &Value) -> Inventory {
        Export::read(definitions.to_string()).unwrap().into()
    }

    #[test]
    fn each_scenario_fits_a_common_shape() {
        let common = Inventory::from(Export::read(COMMON_QUEUES).unwrap());
        let trials = Plan::new(&common).scenarios;
        assert_eq!((common.shapes.len(), common.left_out.len()), (21, 0));
        for scenario in TOPICS.iter().flat_map(|topic| topic.scenarios) {
            assert!(
                trials.iter().any(|trial| trial.when == scenario.when),
                "{}",
                scenario.when
            );
        }
    }

    #[test]
    fn queues_that_differ_in_names_and_numbers_share_their_trials() {
        let queue = |number: u32| {
            let arguments = json!({"x-message-ttl": number, "x-max-length": number, "x-dead-letter-exchange": number.to_string()});
            json!({"name": number.to_string(), "arguments": arguments})
        };
        let [one, many] = [1, 1000]
            .map(|count| inventory(&json!({"queues": Vec::from_iter((0..count).map(queue))})));
        assert_eq!(
            (many.shapes.len(), Plan::new(&many).len()),
            (1, Plan::new(&one).len())
        );
    }

    #[test]
    fn a_copy_has_what_arguments_and_policies_mean_together() {
        #[rustfmt::skip]
        let rows = [
            // The type, the arguments, the policy, the operator policy, the copy, what is left out.
            ("classic", json!({"x-overflow": "drop-head"}), json!({"overflow": "reject-publish"}), json!({}), "x-overflow=drop-head", ""),
            ("quorum", json!({"x-overflow": "drop-head"}), json!({"overflow": "reject-publish"}), json!({}), "x-overflow=reject-publish", ""),
            ("quorum", json!({"x-delivery-limit": -7}), json!({}), json!({}), "x-delivery-limit=-1", ""),
            ("quorum", json!({"x-delivery-limit": -1}), json!({"delivery-limit": 9}), json!({"delivery-limit": -1}), "x-delivery-limit=5", ""),
            // As RabbitMQ 3.13 exports an operator policy.
            ("classic", json!({}), json!({"message-ttl": 1}), json!([["max-length", 1]]), "x-max-length=10 x-message-ttl=3600000", ""),
            // Such a policy does not apply to a classic queue at all.
            ("classic", json!({}), json!({"delivery-limit": 1, "max-length": 1}), json!({}), "", ""),
            ("classic", json!({}), json!({"consumer-timeout": 1, "ha-mode": "all"}), json!({}), "", "the policy key consumer-timeout, the policy key ha-mode"),
            ("classic", json!({"x-max-length": "1", "x-expires": -1, "x-single-active-consumer": false}), json!({}), json!({}), "", "the argument x-expires, the argument x-max-length"),
            ("stream", json!({"x-stream-max-segment-size-bytes": 2}), json!({}), json!({}), "x-stream-max-segment-size-bytes=100000000", ""),
            ("quorum", json!({"x-delayed-retry-min": 1}), json!({}), json!({}), "", "the argument x-delayed-retry-min"),
            ("mqtt", json!({}), json!({}), json!({}), "", "the queue type mqtt"),
        ];
        for (queue_type, arguments, users, operators, copy, left_out) in rows {
            let found = inventory(&json!({
                "vhosts": [{"name": "/", "default_queue_type": queue_type}],
                "queues": [{"name": "q", "arguments": arguments}],
                "policies": [{"name": "p", "pattern": "", "definition": users}],
                "parameters": [{"component": "operator_policy", "name": "o", "value": {"pattern": "", "definition": operators}}],
            }));
            assert!(
                found
                    .shapes
                    .keys()
                    .all(|shape| shape.queue_type == QueueType::named(queue_type))
            );
            let settings = found
                .shapes
                .keys()
                .flat_map(Shape::as_text)
                .filter(|(_, value)| value != queue_type);
            let settings = Vec::from_iter(settings.map(|(key, value)| format!("{key}={value}")));
            assert_eq!(
                (
                    &*settings.join(" "),
                    &*Vec::from_iter(found.left_out.into_keys()).join(", ")
                ),
                (copy, left_out)
            );
        }
    }
}
