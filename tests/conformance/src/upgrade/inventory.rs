//! The queues of an export, sorted by shape, and what is to be tried on them.

use std::collections::{BTreeMap, BTreeSet};

use amqp_broker::Export;

use super::scenarios::{ONCE, TOPICS, Topic};
use super::shape::{DEAD_LETTERS, Shape};
use super::step::{Form, Step};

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
            if let Some(shape) = Shape::of(queue, leave_out) {
                shapes.entry(shape).or_default().push(name);
            }
        }

        for policy in export.ignored_policies {
            left_out.insert(format!("the {policy}"), BTreeSet::new());
        }
        Self { shapes, left_out }
    }
}

/// A scenario on a shape.
#[derive(Clone)]
pub(crate) struct Trial<'a> {
    pub(super) topic: Topic,
    pub(super) when: String,
    pub(super) steps: &'static [Step],
    pub(super) shape: Shape,
    pub(super) queues: &'a [String],
}

impl Trial<'_> {
    /// Whether it publishes a message of a mebibyte or more.
    pub(super) fn is_large(&self) -> bool {
        let is_large =
            |step: &Step| matches!(step, Step::Publish(_, Form::Bytes(size)) if *size >= 1 << 20);
        self.steps.iter().any(is_large)
    }
}

impl Inventory {
    /// In the order of the table. The declarations come first.
    pub(crate) fn trials(&self) -> Vec<Trial<'_>> {
        // A report then shows a dropped message before a dead-lettered one.
        let mut shapes = Vec::from_iter(&self.shapes);
        shapes.sort_by_key(|(shape, _)| shape.has(DEAD_LETTERS));

        let mut trials = Vec::new();
        for &topic in TOPICS {
            for scenario in topic.scenarios {
                let trial = |shape, queues| Trial {
                    topic,
                    when: scenario.when.to_owned(),
                    steps: scenario.steps,
                    shape,
                    queues,
                };
                let fitting = shapes.iter().filter(|(shape, _)| shape.fits(scenario.on));
                trials.extend(fitting.map(|&(shape, queues)| trial(shape.clone(), queues)));
                trials.extend((scenario.on == ONCE).then(|| trial(Shape::default(), &[])));
            }
        }
        trials
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn inventory(definitions: &Value) -> Inventory {
        Export::read(definitions.to_string()).unwrap().into()
    }

    #[test]
    fn each_scenario_fits_a_common_shape() {
        let common = Inventory::from(Export::read(COMMON_QUEUES).unwrap());
        let trials = common.trials();
        assert_eq!((common.shapes.len(), common.left_out.len()), (21, 0));
        for scenario in TOPICS.iter().flat_map(|topic| topic.scenarios) {
            assert!(
                trials.iter().any(|trial| trial.when == scenario.when),
                "{}",
                scenario.when
            );
            let is_known = |word: &str| {
                common
                    .shapes
                    .keys()
                    .any(|shape| shape.has(word.trim_start_matches('!')))
            };
            assert!(
                scenario.on == ONCE || scenario.on.split_whitespace().all(is_known),
                "{}",
                scenario.on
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
            (many.shapes.len(), many.trials().len()),
            (1, one.trials().len())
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
            assert!(found.shapes.keys().all(|shape| shape.has(queue_type)));
            let settings = found
                .shapes
                .keys()
                .flat_map(|shape| &shape.0)
                .filter(|(_, value)| **value != queue_type);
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
