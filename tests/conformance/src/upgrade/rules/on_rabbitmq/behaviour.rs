//! Queues get two values for one key, from an argument, a policy or an operator policy. What they
//! then do shows which value counts.

use std::time::Duration;

use amqp_broker::ExportedPolicy;
use futures_util::StreamExt as _;
use serde_json::{Value as Json, json};

use super::super::QueueType::{self, Classic, Quorum, Stream};
use super::super::fixtures::{definitions, operator_policy, policy, table, value};
use super::super::{Series, Setting};
use super::declarations;
use super::node::Node;
use super::probe::{HOUR, Probe};

/// Most probes only wait.
const PROBES_AT_ONCE: usize = 48;

/// A key, and two values that a probe can tell apart. The first has the sooner effect.
struct Contest {
    key: &'static str,
    values: Json,
    types: &'static [QueueType],
}

/// One queue of a [`Contest`].
#[derive(Debug, Clone)]
struct Case {
    key: &'static str,
    queue_type: QueueType,
    argument: Option<Json>,
    policy: Json,
    operator_policy: Option<Json>,
}

#[tokio::test]
async fn v4_3_goes_by_the_settings_that_the_rules_say() {
    let node = Node::start().await;
    hasten_timers(&node).await;
    let cases = Vec::from_iter(
        contests()
            .iter()
            .flat_map(|contest| contest.cases(node.series)),
    );
    let names = Vec::from_iter((0..cases.len()).map(|index| format!("case-{index}")));

    let mut policies = Vec::new();
    let mut queues = Vec::new();
    for (case, name) in cases.iter().zip(&names) {
        policies.extend(case.policies(name));
        queues.push(json!({
            "vhost": "/",
            "name": name,
            "durable": true,
            "auto_delete": false,
            "arguments": case.arguments(name),
        }));
    }
    let outcomes = node.import(&[definitions(&[], &policies, &queues)]).await;
    assert_eq!(outcomes, [Ok(())]);

    let mut mismatches: Vec<_> = futures_util::stream::iter(cases.iter().zip(&names))
        .map(|(case, name)| case.compare(&node, name))
        .buffer_unordered(PROBES_AT_ONCE)
        .filter_map(std::future::ready)
        .collect()
        .await;
    // These run here to save the start of another node.
    mismatches.extend(declarations::compare(&node).await);

    eprintln!("RabbitMQ {}: {} cases", node.series, cases.len());
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// By default a channel looks for stuck consumers once a minute, and a quorum queue looks at its
/// expiry every five seconds.
async fn hasten_timers(node: &Node) {
    let settings = "application:set_env(rabbit, channel_tick_interval, 250), \
                    application:set_env(rabbit, quorum_tick_interval, 1000)";
    node.broker.eval(settings).await;
    let delay = Duration::from_millis(250);
    node.broker.repeat_dead_letters_after(delay).await;
}

fn contests() -> Vec<Contest> {
    const ALL: &[QueueType] = &QueueType::ALL;
    const QUEUES: &[QueueType] = &[Classic, Quorum];

    let strategies = json!(["at-least-once", "at-most-once"]);
    let contests: [(_, _, &[_]); 18] = [
        ("expires", json!([500, HOUR]), QUEUES),
        ("message-ttl", json!([1, HOUR]), QUEUES),
        ("consumer-timeout", json!([250, HOUR]), ALL),
        ("delayed-retry-type", json!(["all", "disabled"]), QUEUES),
        ("delayed-retry-min", json!([1, HOUR]), &[Quorum]),
        ("delayed-retry-max", json!([1, HOUR]), &[Quorum]),
        ("dead-letter-strategy", strategies, &[Quorum]),
        (
            "dead-letter-exchange",
            json!(["amq.direct", "amq.topic"]),
            QUEUES,
        ),
        (
            "dead-letter-routing-key",
            json!(["first", "second"]),
            QUEUES,
        ),
        ("max-length", json!([2, 4]), QUEUES),
        ("max-length-bytes", json!([2500, 4500]), ALL),
        ("overflow", json!(["reject-publish", "drop-head"]), QUEUES),
        (
            "overflow",
            json!(["reject-publish", "reject-publish-dlx"]),
            &[Quorum],
        ),
        ("delivery-limit", json!([1, 3]), &[Quorum]),
        ("delivery-limit", json!([3, -1]), &[Quorum]),
        (
            "consumer-disconnected-timeout",
            json!([1000, HOUR]),
            &[Quorum],
        ),
        ("max-age", json!(["100s", "200s"]), &[Stream]),
        (
            "stream-max-segment-size-bytes",
            json!([10_000, 20_000]),
            &[Stream],
        ),
    ];
    contests
        .into_iter()
        .map(|(key, values, types)| Contest { key, values, types })
        .collect()
}

impl Contest {
    /// For each type: a policy alone, and in both orders a policy against an argument and against
    /// an operator policy. Cases that the series refuses are left out.
    fn cases(&self, series: Series) -> Vec<Case> {
        let first = &self.values[0];
        let second = &self.values[1];
        let mut cases = Vec::new();
        for &queue_type in self.types {
            let case = |argument: Option<&Json>, policy, operator_policy: Option<&Json>| Case {
                key: self.key,
                queue_type,
                argument: argument.cloned(),
                policy: Json::clone(policy),
                operator_policy: operator_policy.cloned(),
            };
            let policy_alone = case(None, first, None);
            let is_heeded = policy_alone.setting(series, "").is_some();
            cases.push(policy_alone);

            // A type that does not heed a key may refuse the argument.
            if is_heeded {
                for (one, other) in [(first, second), (second, first)] {
                    cases.push(case(Some(one), other, None));
                    cases.push(case(None, one, Some(other)));
                }
            }
        }
        cases.retain(|case| case.is_accepted_by(series));
        assert!(
            !cases.is_empty() || series < Series::V4_3,
            "{series} has {}, but the rules refuse each case",
            self.key
        );
        cases
    }
}

impl Case {
    /// Returns a line about the mismatch, if the queue does not go by the expected setting.
    async fn compare(&self, node: &Node, name: &str) -> Option<String> {
        let expected = self.setting(node.series, name).map(|setting| {
            let mut values = self
                .argument
                .iter()
                .chain([&self.policy])
                .chain(&self.operator_policy);
            values
                .find(|given| value(given) == setting.value)
                .cloned()
                .or(setting.value.as_str().map(Json::from))
                .expect("a setting is a text, or one of the given values")
        });
        let probe = Probe::new(node, name, self.queue_type).await;
        let outcome = probe.check(self.key, &expected.unwrap_or_default()).await;
        outcome
            .err()
            .map(|mismatch| format!("{self:?}: {mismatch}"))
    }

    fn setting(&self, series: Series, name: &str) -> Option<Setting> {
        let policies = self.exported_policies();
        let chosen = series.choose(self.queue_type, &Vec::from_iter(&policies));
        let arguments = table(&self.arguments(name));
        let mut settings = series.settings(
            self.queue_type,
            &arguments,
            &series.effective_policy(&chosen),
        );
        settings.remove(self.key)
    }

    fn is_accepted_by(&self, series: Series) -> bool {
        self.exported_policies()
            .iter()
            .all(|policy| series.refused_keys(policy).is_empty())
    }

    fn exported_policies(&self) -> Vec<ExportedPolicy> {
        let policies = self.policies("");
        Vec::from_iter(policies.iter().map(|json| match json["operator"] == true {
            true => operator_policy(&json["definition"]),
            false => policy(&json["definition"]),
        }))
    }

    fn policies(&self, name: &str) -> Vec<Json> {
        let mut policies = Vec::new();
        for (value, is_operator) in [
            (Some(&self.policy), false),
            (self.operator_policy.as_ref(), true),
        ] {
            let Some(value) = value else { continue };
            let mut definition = json!({self.key: value});
            if self.key == "delayed-retry-type" {
                definition["delayed-retry-min"] = json!(HOUR);
            }
            policies.push(json!({
                "vhost": "/",
                "name": name,
                "pattern": format!("^{name}$"),
                "apply-to": "queues",
                "priority": 0,
                "definition": definition,
                "operator": is_operator,
            }));
        }
        policies
    }

    fn arguments(&self, name: &str) -> Json {
        let mut arguments = Probe::arguments_for(self.key, name);
        arguments["x-queue-type"] = json!(self.queue_type.name());
        if let Some(argument) = &self.argument {
            arguments[format!("x-{}", self.key)] = argument.clone();
        }
        arguments
    }
}
