mod dead_letters;
mod patches;
mod unjudged;

use serde_json::{Value, json};

use super::*;
use crate::upgrade::rules::QueueType;
use crate::upgrade::scenarios::TOPICS;
use crate::upgrade::shape::Shape;
use crate::upgrade::side::{ClassicQueues, Side};
use crate::upgrade::trial::Plan;

fn sides(old: Series, new: Series) -> Sides {
    let [old, new] = [old, new].map(|series| Side {
        series: Some(series),
        ..Side::default()
    });
    Sides {
        old,
        new,
        classic_queues: ClassicQueues::Stay,
    }
}

fn upgrade() -> Sides {
    sides(Series::V3_13, Series::V4_3)
}

/// Without the entry that every classic queue gets on 4.3.
fn inventory(definitions: &Value, sides: Sides) -> Inventory {
    let mut inventory = whole_inventory(definitions, sides);
    let changes = &mut inventory.read;
    changes.retain(|change| change.kind.to_string() != "queues:consumer-timeout");
    inventory
}

fn whole_inventory(definitions: &Value, sides: Sides) -> Inventory {
    Inventory::new(
        Some(&Export::read(definitions.to_string()).unwrap()),
        &sides,
    )
}

/// Its type, and its settings.
fn words(shape: &Shape) -> String {
    let settings = shape.settings().map(|setting| format!(" {setting}"));
    shape.queue_type.unwrap().name().to_owned() + &String::from_iter(settings)
}

/// The old and the new copy of the only queue.
fn copies(inventory: &Inventory) -> [String; 2] {
    let [shapes] = Vec::from_iter(inventory.shapes.keys())[..] else {
        panic!("{:?}", inventory.shapes);
    };
    [words(&shapes.old), words(&shapes.new)]
}

/// A line for each case: the name, what was before, what is now, and the queues.
fn read(inventory: &Inventory) -> Vec<String> {
    let mut lines = Vec::new();
    for change in &inventory.read {
        for case in &change.cases {
            let queues = Vec::from_iter(case.queues.iter().cloned()).join(" ");
            lines.push(format!(
                "{} | {} | {} | {queues}",
                change.kind, case.before, case.now
            ));
        }
    }
    lines
}

/// The name of each change, with its queues.
fn names(inventory: &Inventory) -> Vec<String> {
    let line = |change: &Change| {
        let queues = BTreeSet::from_iter(change.cases.iter().flat_map(|case| &case.queues));
        let queues = queues.into_iter().map(|queue| format!(" {queue}"));
        change.kind.to_string() + &String::from_iter(queues)
    };
    inventory.read.iter().map(line).collect()
}

fn policy(name: &str, pattern: &str, priority: i64, definition: Value) -> Value {
    json!({"name": name, "pattern": pattern, "priority": priority, "definition": definition})
}

fn queue(name: &str, queue_type: &str) -> Value {
    json!({"name": name, "arguments": {"x-queue-type": queue_type}})
}

#[test]
fn each_scenario_fits_a_common_shape() {
    let common = Inventory::new(None, &upgrade());
    assert_eq!((common.shapes.len(), common.left_out.len()), (22, 0));

    let trials = Plan::new(&common).scenarios;
    for scenario in TOPICS.iter().flat_map(|topic| topic.scenarios) {
        let is_played = trials.iter().any(|trial| trial.when() == scenario.when);
        assert!(is_played, "{}", scenario.when);
    }
}

#[test]
fn queues_that_differ_in_names_and_numbers_share_their_trials() {
    let queue = |number: u32| {
        let arguments =
            json!({"x-max-length": number, "x-dead-letter-exchange": number.to_string()});
        json!({"name": number.to_string(), "arguments": arguments})
    };
    let [one, many] = [1, 1000].map(|count| {
        let queues = Vec::from_iter((0..count).map(queue));
        inventory(&json!({"queues": queues}), upgrade())
    });
    assert_eq!(many.shapes.len(), 1);
    assert_eq!(Plan::new(&many).len(), Plan::new(&one).len());
}

#[test]
fn a_copy_has_what_arguments_and_policies_mean_together() {
    #[rustfmt::skip]
    let rows = [
        // The arguments, the policy, the operator policy; the copy, what is left out.
        (json!({"x-overflow": "drop-head"}), json!({"overflow": "reject-publish"}), json!(null),
            "classic x-overflow=drop-head", ""),
        (json!({"x-overflow": "drop-head"}), json!({"overflow": "reject-publish"}), json!(null),
            "quorum x-overflow=reject-publish", ""),
        (json!({"x-delivery-limit": -7}), json!(null), json!(null),
            "quorum x-delivery-limit=-1", ""),
        (json!({"x-delivery-limit": -1}), json!({"delivery-limit": 9}), json!({"delivery-limit": -1}),
            "quorum x-delivery-limit=5", ""),
        // As RabbitMQ 3.13 exports an operator policy.
        (json!({}), json!({"message-ttl": 1}), json!([["max-length", 1]]),
            "classic x-max-length=10 x-message-ttl=3600000", ""),
        // Such a policy does not apply to a classic queue at all.
        (json!({}), json!({"delivery-limit": 1, "max-length": 1}), json!(null),
            "classic", ""),
        // As an argument, this key would be refused without an exchange.
        (json!({}), json!({"dead-letter-routing-key": "a"}), json!(null),
            "classic", ""),
        (json!({}), json!({"consumer-timeout": 1, "ha-mode": "all"}), json!(null),
            "classic", "the policy key consumer-timeout, the policy key ha-mode"),
        (json!({"x-max-length": "1", "x-expires": -1, "x-single-active-consumer": false}), json!(null), json!(null),
            "classic", ""),
        (json!({"x-stream-max-segment-size-bytes": 5000}), json!(null), json!(null),
            "stream x-stream-max-segment-size-bytes=100000000", ""),
        (json!({"x-delayed-retry-min": 1}), json!(null), json!(null),
            "quorum", "the argument x-delayed-retry-min"),
        // The exporter takes any type for the first two, and only an integer for the TTL.
        (json!({"x-consumer-timeout": 1.8e6, "x-delivery-limit": "9", "x-message-ttl": 6e4}), json!(null), json!(null),
            "quorum x-consumer-timeout=3600000.0 x-delivery-limit=\"5\" x-message-ttl=3600000", ""),
        (json!({}), json!({"max-length": "many"}), json!(null),
            "classic", "the policy key max-length"),
    ];
    for (arguments, definition, operators, copy, left_out) in rows {
        let operator_policy = json!({
            "component": "operator_policy",
            "name": "o",
            "value": {"pattern": "", "definition": operators},
        });
        let definitions = json!({
            "vhosts": [{"name": "/", "default_queue_type": copy.split(' ').next()}],
            "queues": [{"name": "q", "arguments": arguments}],
            "policies": Vec::from_iter(definition.is_object().then(|| policy("p", "", 0, definition))),
            "parameters": Vec::from_iter((!operators.is_null()).then_some(operator_policy)),
        });

        let found = inventory(&definitions, sides(Series::V4_0, Series::V4_0));
        assert_eq!(copies(&found), [copy, copy]);
        assert_eq!(
            Vec::from_iter(found.left_out.into_keys()).join(", "),
            left_out
        );
    }
}

#[test]
fn each_side_gives_a_queue_its_own_type() {
    use QueueType::{Classic, Quorum};

    #[rustfmt::skip]
    let rows = [
        // The queue, the default of its virtual host, those of the two nodes; its two types.
        (json!({}), "undefined", [Classic, Quorum], ["classic", "quorum"]),
        (json!({"type": "classic"}), "undefined", [Classic, Quorum], ["classic", "quorum"]),
        (json!({"arguments": {"x-queue-type": "undefined"}}), "undefined", [Classic, Quorum], ["classic", "quorum"]),
        (json!({"arguments": {"x-queue-type": "classic"}}), "undefined", [Classic, Quorum], ["classic", "classic"]),
        (json!({}), "classic", [Classic, Quorum], ["classic", "classic"]),
        (json!({"type": "classic"}), "quorum", [Classic, Classic], ["classic", "quorum"]),
        (json!({"auto_delete": true}), "undefined", [Classic, Quorum], ["classic auto-delete=true"; 2]),
        (json!({"type": "quorum"}), "undefined", [Quorum, Classic], ["quorum", "classic"]),
        // A default type would have given it the argument.
        (json!({}), "undefined", [Quorum, Quorum], ["classic", "quorum"]),
        // Written by hand.
        (json!({"type": "quorum"}), "undefined", [Classic, Classic], ["quorum", "quorum"]),
    ];
    for (mut queue, of_host, [old, new], types) in rows {
        let mut sides = upgrade();
        sides.old.default_type = Some(old);
        sides.new.default_type = Some(new);
        queue["name"] = "q".into();
        // RabbitMQ 4.0 exports the key beside the metadata, and no import reads it.
        let metadata = json!({"default_queue_type": of_host});
        let hosts = json!([{"name": "/", "metadata": metadata, "default_queue_type": "classic"}]);

        let found = inventory(&json!({"vhosts": hosts, "queues": [queue]}), sides);
        assert_eq!(copies(&found), types, "{queue}");
        // The copies keep a `type` that no default explains, although an import ignores it.
        let changes = types[0] != types[1] || types == ["quorum", "quorum"];
        let expected = changes.then_some("queues:default-queue-type q");
        assert_eq!(names(&found), Vec::from_iter(expected), "{queue}");
    }
}

#[test]
fn mirroring_ends_and_its_policy_is_refused() {
    let definition = json!({"ha-mode": "all", "queue-master-locator": "random"});
    let definitions = json!({
        "policies": [policy("ha", "^a", 0, definition)],
        "queues": [queue("a", "classic"), queue("a-quorum", "quorum"), queue("b", "classic")],
    });
    let names = |sides| names(&inventory(&definitions, sides));

    let on_4_0 = ["messages:mirroring a", "answer:import-mirroring a"];
    assert_eq!(names(sides(Series::V3_13, Series::V4_0)), on_4_0);
    assert_eq!(
        names(upgrade()),
        [on_4_0[0], on_4_0[1], "answer:import-queue-master-locator a"]
    );
    assert_eq!(names(sides(Series::V3_12, Series::V3_13)), [""; 0]);

    let mut to_quorum = sides(Series::V3_13, Series::V4_0);
    to_quorum.classic_queues = ClassicQueues::BecomeQuorumQueues;
    assert_eq!(names(to_quorum), [on_4_0[1]]);
}

#[test]
fn removing_the_mirroring_keys_changes_which_policy_applies() {
    let definitions = json!({
        "policies": [
            policy("only-ha", "^a", 5, json!({"ha-mode": "all"})),
            policy("hidden", "^a", 0, json!({"message-ttl": 1000})),
            policy("ha-and-limit", "^b", 0, json!({"ha-mode": "all", "max-length": 7})),
        ],
        "queues": [queue("a", "classic"), queue("b", "quorum"), queue("b-classic", "classic")],
    });
    let mut lines = read(&inventory(&definitions, upgrade()));
    lines.retain(|line| line.starts_with("messages:") && line.contains("settings"));
    assert_eq!(
        lines,
        [
            "messages:settings-after-import | no max-length | max-length = 7 | b",
            "messages:settings-after-import | no message-ttl | message-ttl = 1000 | a",
        ]
    );
}

#[test]
fn policies_of_equal_priority_are_named_if_they_differ() {
    let ttl = json!({"message-ttl": 1, "expires": 1});
    let definitions = json!({
        "policies": [
            policy("dead", "^a", 0, json!({"dead-letter-exchange": "x"})),
            policy("ttl", ".*", 0, ttl.clone()),
            policy("same", "^b", 0, ttl),
            policy("above", "^ab", 1, json!({"max-length": 1})),
        ],
        "queues": [queue("a", "classic"), queue("ab", "classic"), queue("b", "classic")],
    });
    let found = inventory(&definitions, upgrade());
    assert_eq!(names(&found), ["messages:equal-priority a"]);
    let when = &found.read[0].cases[0].when[0];
    assert!(
        when.contains("\"dead\"") && when.contains("\"ttl\""),
        "{when}"
    );

    let same_series = inventory(&definitions, sides(Series::V4_3, Series::V4_3));
    assert_eq!(names(&same_series), [""; 0]);
}

#[test]
fn policies_of_equal_priority_matter_to_an_exchange_if_one_changes_its_routing() {
    for (key, expected) in [("alternate-exchange", 1), ("dead-letter-exchange", 0)] {
        let definitions = json!({
            "policies": [policy("a", "^x", 0, json!({key: "y"})), policy("b", "^x", 0, json!({"expires": 1}))],
            "exchanges": [{"name": "x", "type": "direct"}],
            "queues": [queue("q", "classic")],
        });
        assert_eq!(
            inventory(&definitions, upgrade()).read.len(),
            expected,
            "{key}"
        );
    }
}

#[test]
fn a_pattern_with_a_look_ahead_hides_a_lower_policy() {
    let definitions = json!({
        "policies": [
            policy("upper", r"^(?!amq\.)", 5, json!({"max-length": 1})),
            policy("lower", ".*", 0, json!({"delivery-limit": 1000})),
        ],
        "queues": [queue("q", "quorum")],
    });
    let found = inventory(&definitions, upgrade());
    assert_eq!(copies(&found), ["quorum x-max-length=10"; 2]);
}

#[test]
fn a_match_that_exceeds_its_bound_is_a_change_unless_the_policy_could_not_win() {
    let name = "a".repeat(100);
    for (priority, expected) in [(1, 1), (-1, 0)] {
        let definitions = json!({
            "policies": [
                policy("slow", r"^(a|aa)+\1(?=\d)", priority, json!({"max-length": 1})),
                policy("all", "", 0, json!({"expires": 1})),
            ],
            "queues": [queue(&name, "classic")],
        });
        for sides in [upgrade(), sides(Series::V4_3, Series::V4_3)] {
            assert_eq!(
                names(&inventory(&definitions, sides)),
                vec![format!("messages:undecided-policy {name}"); expected]
            );
        }
    }
}

#[test]
fn each_side_has_the_settings_of_its_own_rules() {
    let definition = json!({"queue-leader-locator": "balanced", "max-length": 2});
    let definitions =
        json!({"policies": [policy("p", "", 0, definition)], "queues": [{"name": "q"}]});
    let found = inventory(&definitions, upgrade());
    assert_eq!(copies(&found), ["classic", "classic x-max-length=10"]);
    assert_eq!(
        read(&found),
        ["messages:effective-settings | no max-length | max-length = 2 | q"]
    );

    // The copies are equal here, since each has the same number.
    let definitions = json!({
        "policies": [policy("p", "", 0, json!({"expires": 9}))],
        "queues": [{"name": "q", "arguments": {"x-queue-type": "quorum", "x-expires": 5}}],
    });
    let lines = read(&inventory(&definitions, upgrade()));
    assert_eq!(
        lines,
        ["messages:effective-settings | expires = 9 | x-expires = 5 | q"]
    );
}

#[test]
fn another_product_gets_no_rule_of_rabbitmq() {
    let definition = json!({"ha-mode": "all", "queue-leader-locator": "balanced", "max-length": 2});
    let definitions =
        json!({"policies": [policy("p", "", 0, definition)], "queues": [{"name": "q"}]});
    let mut sides = upgrade();
    sides.new.series = None;
    assert_eq!(names(&inventory(&definitions, sides)), [""; 0]);
}

#[test]
fn only_quorum_queues_keep_their_consumer_timeout() {
    let definitions = json!({
        "policies": [policy("p", "", 0, json!({"consumer-timeout": 1}))],
        "queues": [queue("a", "classic"), queue("b", "quorum")],
    });
    assert_eq!(
        names(&whole_inventory(&definitions, upgrade())),
        ["queues:consumer-timeout a"]
    );
}

#[test]
fn each_classic_queue_loses_the_consumer_timeout_of_the_node() {
    let queues = QueueType::ALL.map(|own| queue(own.name(), own.name()));
    let definitions = json!({"queues": queues});
    let names = |old, new| names(&whole_inventory(&definitions, sides(old, new)));

    for old in [Series::V3_11, Series::V3_13, Series::V4_2] {
        assert_eq!(
            names(old, Series::V4_3),
            ["queues:consumer-timeout classic"]
        );
    }
    assert_eq!(names(Series::V3_13, Series::V4_2), [""; 0]);
    assert_eq!(names(Series::V4_3, Series::new(4, 4)), [""; 0]);
}

#[test]
fn policies_are_matched_again_for_a_quorum_queue() {
    let mut for_quorum_queues = policy("quorum", "", 0, json!({"delivery-limit": 3}));
    for_quorum_queues["apply-to"] = "quorum_queues".into();
    let definitions = json!({
        "policies": [for_quorum_queues, policy("lazy", "", 1, json!({"queue-mode": "lazy", "max-length": 1}))],
        "queues": [queue("q", "classic")],
    });
    let mut sides = sides(Series::V4_3, Series::V4_3);
    sides.classic_queues = ClassicQueues::BecomeQuorumQueues;

    let found = inventory(&definitions, sides);
    assert_eq!(
        copies(&found),
        ["classic x-max-length=10", "quorum x-delivery-limit=5"]
    );
    assert_eq!(names(&found), ["messages:effective-settings q"]);
}

#[test]
fn a_quorum_queue_takes_reject_publish_dlx_for_drop_head() {
    let queue = json!({"name": "q", "arguments": {"x-overflow": "reject-publish-dlx"}});
    let mut sides = sides(Series::V4_3, Series::V4_3);
    sides.classic_queues = ClassicQueues::BecomeQuorumQueues;
    assert_eq!(
        read(&inventory(&json!({"queues": [queue]}), sides)),
        [
            r#"messages:effective-settings | x-overflow = "reject-publish-dlx" | x-overflow = "drop-head" | q"#
        ]
    );
}

#[test]
fn the_types_of_plugins_are_named() {
    let definitions = json!({
        "exchanges": [{"name": "later", "type": "x-delayed-message"}, {"name": "hash", "type": "x-consistent-hash"}],
        "bindings": [{"source": "later", "destination": "q", "destination_type": "queue"}],
        "queues": [queue("q", "classic"), queue("sensor", "mqtt")],
    });
    let found = inventory(&definitions, upgrade());
    let unknown_type = "messages:unknown-type sensor";
    assert_eq!(names(&found), [unknown_type, "answer:x-delayed-message q"]);
    assert!(found.read[1].remedy.contains("guide/delays.md"));
    assert_eq!(
        json!(found.left_out),
        json!({
            "the exchange type x-consistent-hash": ["hash"],
            "the exchange type x-delayed-message": ["later"],
        })
    );
    assert_eq!(
        names(&inventory(&definitions, sides(Series::V3_13, Series::V4_2))),
        [unknown_type]
    );
}

#[test]
fn an_export_without_queues_gets_the_common_shapes_and_its_policies_are_read() {
    let definitions = json!({
        "policies": [policy("ha", ".*", 0, json!({"ha-mode": "all"})), policy("ttl", ".*", 0, json!({"message-ttl": 1}))],
        "queues": [],
    });
    let found = inventory(&definitions, upgrade());
    assert_eq!(found.shapes.len(), 22);
    assert_eq!(
        names(&found),
        [
            "messages:mirroring",
            "messages:equal-priority",
            "messages:policies-without-queues",
            "answer:import-mirroring"
        ]
    );
}

#[test]
fn only_a_topic_binding_has_wildcards_and_the_imitation_gets_them_read() {
    let binding = |source, key| json!({"source": source, "destination": "q", "destination_type": "queue", "routing_key": key});
    let definitions = json!({
        "exchanges": [{"name": "t", "type": "topic"}, {"name": "d", "type": "direct"}],
        "bindings": [binding("t", "#.#.#"), binding("t", "#.a#.#"), binding("d", "#.#.#"), binding("amq.topic", "#.#.#")],
        "queues": [queue("q", "classic")],
    });
    let mut sides = upgrade();
    let found = inventory(&definitions, sides);
    assert_eq!(
        json!(found.bindings),
        json!(["#.#.# from amq.topic to q", "#.#.# from t to q"])
    );
    assert_eq!(names(&found), [""; 0]);

    sides.new.is_imitation = true;
    assert_eq!(names(&inventory(&definitions, sides)), ["answer:routing"]);
}

#[test]
fn each_remedy_removes_its_entry() {
    let mirrored = || json!({"ha-mode": "all", "max-length": 1});
    let locator = || json!({"queue-master-locator": "random", "max-length": 1});
    let length = |length: u32| json!({"max-length": length});
    let one = |definition| json!([policy("p", "", 0, definition)]);
    let two = |priority| {
        json!([
            policy("p", "", 0, length(1)),
            policy("q", "", priority, length(2))
        ])
    };
    let only_for = |apply_to: &str, definition| {
        let mut policy = policy("own", "", 1, definition);
        policy["apply-to"] = apply_to.into();
        json!([policy])
    };
    let timeout = || one(json!({"consumer-timeout": 1}));
    let expires = || json!({"expires": 9});
    let classic = || queue("q", "classic");
    let quorum = || queue("q", "quorum");
    let expiring = json!({"name": "q", "arguments": {"x-queue-type": "quorum", "x-expires": 5}});

    #[rustfmt::skip]
    let rows = [
        // The entry, words of its remedy; the policies and the queue before, and after.
        ("messages:mirroring", "x-queue-type = quorum", (one(mirrored()), classic()), (one(mirrored()), quorum())),
        ("answer:import-mirroring", "remove the ha- keys", (one(mirrored()), classic()), (one(length(1)), classic())),
        ("answer:import-queue-master-locator", "remove queue-master-locator", (one(locator()), classic()), (one(length(1)), classic())),
        ("messages:settings-after-import", "apply-to", (one(mirrored()), quorum()), (only_for("classic_queues", mirrored()), quorum())),
        ("messages:effective-settings", "remove the arguments", (one(expires()), expiring), (only_for("quorum_queues", expires()), quorum())),
        ("messages:equal-priority", "a higher priority", (two(0), classic()), (two(1), classic())),
        ("queues:consumer-timeout", "x-queue-type = quorum", (timeout(), classic()), (timeout(), quorum())),
    ];
    for (kind, words, before, after) in rows {
        let [before, after] = [before, after].map(|(policies, queue)| {
            let definitions = json!({"policies": policies, "queues": [queue]});
            let found = whole_inventory(&definitions, upgrade());
            let mut changes = found.read.into_iter();
            changes.find(|change| change.kind.to_string() == kind)
        });
        assert!(before.expect(kind).remedy.contains(words), "{kind}");
        assert!(after.is_none(), "{after:?}");
    }
}
