//! Makes an export from a seed, without regard to what a series accepts in a policy.

use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha12Rng;
use serde_json::{Map, Value as Json, json};

use super::super::Series;

/// Each is named for its default queue type. They outlive an export, since a virtual host takes
/// long to create.
const VIRTUAL_HOSTS: [&str; 4] = ["none", "classic", "quorum", "stream"];

const QUEUE_NAMES: [&str; 6] = [
    "orders",
    "orders.retry",
    "orders.dead",
    "mail.retry",
    "Mail-7",
    "log",
];

const PATTERNS: [&str; 12] = [
    "",
    ".*",
    "^orders",
    "^orders$",
    r"\.retry$",
    "(?i)^mail",
    r"^(log|orders\.dead)$",
    r"-\d+",
    r"^(?!amq\.)",
    r"^(?!.*\.dead$).*",
    r"^orders(?=\.)",
    r"(?<!\.retry)$",
];

const APPLY_TO: [&str; 10] = [
    "all",
    "all",
    "all",
    "queues",
    "queues",
    "queues",
    "exchanges",
    "classic_queues",
    "quorum_queues",
    "streams",
];

/// The keys that most operator policies have. They come up more often, so that the two policies of
/// a queue share some.
const COMMON_KEYS: [&str; 6] = [
    "max-length-bytes",
    "max-length",
    "message-ttl",
    "expires",
    "overflow",
    "delivery-limit",
];

/// The parts of a definitions file, as `fixtures::definitions` takes them.
pub(super) struct Generated {
    pub virtual_hosts: Vec<Json>,
    pub policies: Vec<Json>,
    pub queues: Vec<Json>,
}

pub(super) fn generate(seed: u64, series: Series) -> Generated {
    let mut generator = Generator(ChaCha12Rng::seed_from_u64(seed));
    // An import of 3.10 does not apply default queue types.
    let hosts = match series >= Series::V3_11 {
        true => &VIRTUAL_HOSTS[..],
        false => &VIRTUAL_HOSTS[..2],
    };
    let host = *generator.pick(hosts);
    let other_host = *generator.pick(hosts);

    // All policies of an export draw on a few keys, so that they compete.
    let mut keys = Vec::from_iter(COMMON_KEYS.sample(&mut generator.0, 2).copied());
    let values = values_by_key();
    let all_keys = Vec::from_iter(values.keys().map(String::as_str));
    keys.extend(all_keys.sample(&mut generator.0, 3));

    let policies = (0..generator.0.random_range(4..12))
        .map(|index| {
            let host = *generator.pick(&[host, host, host, host, other_host]);
            generator.policy(host, index, &keys, &values)
        })
        .collect();
    let names = Vec::from_iter(QUEUE_NAMES.sample(&mut generator.0, 4));
    Generated {
        virtual_hosts: vec![virtual_host(host), virtual_host(other_host)],
        policies,
        queues: Vec::from_iter(names.iter().map(|name| generator.queue(host, name))),
    }
}

struct Generator(ChaCha12Rng);

impl Generator {
    fn policy(&mut self, host: &str, index: u8, keys: &[&str], values: &Map<String, Json>) -> Json {
        let mut definition = Map::new();
        for _ in 0..self.0.random_range(1..4) {
            let key = *self.pick(keys);
            let choices = values[key].as_array().expect("each key has a list");
            match self.pick(choices) {
                Json::Object(entries) => definition.extend(entries.clone()),
                value => definition.extend([(key.to_owned(), value.clone())]),
            }
        }

        // From 4.0 an operator policy can have `queue-master-locator`, but the node has no rule to
        // merge the key, and raises an exception if the queue's policy has it too.
        let is_operator_policy = self.0.random_bool(0.4);
        let pattern = match is_operator_policy && definition.contains_key("queue-master-locator") {
            true => "^no-queue$",
            false => self.pick(&PATTERNS),
        };
        json!({
            "vhost": host,
            "name": format!("policy-{index}"),
            "pattern": pattern,
            "apply-to": self.pick(&APPLY_TO),
            "priority": self.0.random_range(-1..3),
            "definition": definition,
            "operator": is_operator_policy,
        })
    }

    fn queue(&mut self, host: &str, name: &str) -> Json {
        let stated_types = ["classic", "classic", "quorum", "quorum", "stream"];
        let stated_type = self.0.random_bool(0.6).then(|| *self.pick(&stated_types));
        let may_auto_delete = matches!(stated_type, None | Some("classic"));

        let mut arguments = Map::new();
        if let Some(stated_type) = stated_type {
            arguments.insert("x-queue-type".to_owned(), json!(stated_type));
        }
        // Each type takes this argument.
        if self.0.random_bool(0.3) {
            arguments.insert("x-max-length-bytes".to_owned(), json!(1_500_000));
        }
        json!({
            "vhost": host,
            "name": name,
            "durable": true,
            "auto_delete": may_auto_delete && self.0.random_bool(0.3),
            "arguments": arguments,
        })
    }

    fn pick<'c, T>(&mut self, choices: &'c [T]) -> &'c T {
        choices.choose(&mut self.0).expect("there is a choice")
    }
}

fn virtual_host(name: &str) -> Json {
    match name {
        "none" => json!({"name": name}),
        _ => json!({"name": name, "metadata": {"default_queue_type": name}}),
    }
}

/// Each key that some series has without plugins, with valid and invalid values. An object stands
/// for several keys that belong together. No queue expires during a test.
fn values_by_key() -> Map<String, Json> {
    const VALUES: &str = r#"{
        "alternate-exchange": ["unrouted", 1],
        "consumer-disconnected-timeout": [0, 60000, -1],
        "consumer-timeout": [0, 1800000, -1],
        "dead-letter-exchange": ["dead", ""],
        "dead-letter-routing-key": ["parked"],
        "dead-letter-strategy": ["at-least-once", "at-most-once", "twice"],
        "delayed-retry-max": [500, 5000, 0],
        "delayed-retry-min": [100, 1000, 0],
        "delayed-retry-type": [
            "disabled", "all",
            {"delayed-retry-type": "all", "delayed-retry-min": 100, "delayed-retry-max": 900},
            {"delayed-retry-type": "failed", "delayed-retry-min": 200, "delayed-retry-max": 800},
            {"delayed-retry-type": "returned", "delayed-retry-min": 300, "delayed-retry-max": 1}
        ],
        "delivery-limit": [0, 3, 50, -1, -2],
        "expires": [3600000, 7200000, 9000000, 0],
        "ha-mode": [
            "all", "exactly",
            {"ha-mode": "exactly", "ha-params": 2},
            {"ha-mode": "exactly", "ha-params": 3, "ha-sync-mode": "automatic"},
            {"ha-mode": "nodes", "ha-params": ["rabbit@localhost"], "ha-sync-mode": "manual"}
        ],
        "ha-params": [
            2, {"ha-mode": "all", "ha-params": 2}, {"ha-mode": "exactly", "ha-params": 1}
        ],
        "ha-promote-on-failure": ["always", {"ha-mode": "all", "ha-promote-on-failure": "always"}],
        "ha-promote-on-shutdown": [{"ha-mode": "all", "ha-promote-on-shutdown": "when-synced"}],
        "ha-sync-batch-size": [50, {"ha-mode": "all", "ha-sync-batch-size": 50}],
        "ha-sync-mode": ["manual", {"ha-mode": "all", "ha-sync-mode": "automatic"}],
        "initial-cluster-size": [1, 3, -1],
        "max-age": ["7D", "90m", "0s", "7d"],
        "max-in-memory-bytes": [0, 1000, 2000],
        "max-in-memory-length": [0, 10, 20],
        "max-length": [0, 2, 100, 1000, -1, "5"],
        "max-length-bytes": [1000000, 2000000, 5000000000],
        "max-priority": [5],
        "message-ttl": [0, 1000, 60000, 2.5],
        "overflow": ["drop-head", "reject-publish", "reject-publish-dlx", "block"],
        "queue-leader-locator": ["client-local", "balanced", "least-leaders", "min-masters"],
        "queue-master-locator": ["client-local", "min-masters", "random", "balanced"],
        "queue-mode": ["lazy", "default"],
        "queue-version": [1, 2, 3],
        "single-active-consumer": [true],
        "stream-filter-size-bytes": [16, 255, 15],
        "stream-max-segment-size-bytes": [1000000, 3000000000, 3000000001],
        "target-group-size": [1, 3, 5, 0]
    }"#;
    serde_json::from_str(VALUES).expect("the values are a JSON object")
}
