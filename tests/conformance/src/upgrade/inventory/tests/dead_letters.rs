use super::*;

const CYCLE: &str = "messages:dead-letter-cycle jobs";
const STUCK: &str = "messages:stuck-in-cycle jobs";
const INHERITED: &str = "messages:inherited-delivery-count dead";
const UNROUTABLE: &str = "messages:unroutable-dead-letters jobs";
const OPEN: &str = "open: jobs";

fn quorum(name: &str, mut arguments: Value) -> Value {
    arguments["x-queue-type"] = "quorum".into();
    json!({"name": name, "arguments": arguments})
}

fn to(queue: &str) -> Value {
    json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue})
}

fn with(mut arguments: Value, key: &str, value: impl Into<Value>) -> Value {
    arguments[key] = value.into();
    arguments
}

fn waiting(name: &str, next: &str) -> Value {
    json!({"name": name, "arguments": with(to(next), "x-message-ttl", 1)})
}

/// The changes, and the queues whose route is left open.
fn judged(definitions: &Value, sides: Sides) -> Vec<String> {
    let found = inventory(definitions, sides);
    let open = found
        .left_out
        .iter()
        .filter(|(what, _)| what.contains("dead letter"));
    let open = open.flat_map(|(_, queues)| queues);
    let mut lines = names(&found);
    lines.extend(open.map(|queue| format!("open: {queue}")));
    lines
}

#[test]
fn a_route_is_judged_as_a_whole() {
    let jobs = |next| quorum("jobs", to(next));
    let limited = |limit: i64| quorum("dead", json!({"x-delivery-limit": limit}));
    let dead = || queue("dead", "quorum");
    let at_least_once = |next| {
        let arguments = with(to(next), "x-dead-letter-strategy", "at-least-once");
        with(arguments, "x-overflow", "reject-publish")
    };
    let inherited_jobs = "messages:inherited-delivery-count jobs";

    #[rustfmt::skip]
    let rows: [(_, &[_], &[_], &[_]); 17] = [
        // The queues; the changes from 3.13 to 4.3, from 3.13 to 4.2, and from 4.0 to 4.3.
        (json!([jobs("dead"), dead()]), &[INHERITED], &[], &[INHERITED]),
        (json!([jobs("dead"), limited(1_000_000)]), &[], &[], &[]),
        (json!([jobs("dead"), limited(-1)]), &[], &[], &[]),
        (json!([jobs("dead"), queue("dead", "classic")]), &[], &[], &[]),
        (json!([jobs("wait"), waiting("wait", "dead"), dead()]), &[INHERITED], &[], &[INHERITED]),
        (json!([jobs("next"), quorum("next", to("dead")), dead()]), &[INHERITED], &[], &[INHERITED]),
        (json!([{"name": "jobs", "arguments": to("dead")}, dead()]), &[INHERITED], &[], &[INHERITED]),
        (json!([jobs("wait"), waiting("wait", "jobs")]), &[CYCLE], &[CYCLE], &[inherited_jobs]),
        (json!([jobs("a"), waiting("a", "b"), waiting("b", "a")]), &[CYCLE], &[CYCLE], &[]),
        (json!([quorum("jobs", json!({"x-dead-letter-exchange": ""}))]), &[CYCLE], &[CYCLE], &[inherited_jobs]),
        (json!([waiting("wait", "dead"), dead()]), &[], &[], &[]),
        // Only a consumer can reject a message out of this queue, and that is no cycle.
        (json!([jobs("dead"), {"name": "dead", "arguments": to("jobs")}]), &[], &[], &[]),
        (json!([jobs("gone")]), &[UNROUTABLE], &[UNROUTABLE], &[]),
        (json!([jobs("wait"), waiting("wait", "gone")]), &[UNROUTABLE], &[UNROUTABLE], &[]),
        (json!([quorum("jobs", with(to("gone"), "x-delivery-limit", 5))]), &[], &[], &[]),
        (json!([quorum("jobs", at_least_once("gone"))]), &[], &[], &[]),
        (json!([quorum("jobs", at_least_once("jobs"))]), &[STUCK], &[STUCK], &[]),
    ];
    for (queues, to_4_3, to_4_2, from_4_0) in rows {
        let judged = |old, new| judged(&json!({"queues": queues}), sides(old, new));
        assert_eq!(judged(Series::V3_13, Series::V4_3), to_4_3, "{queues}");
        assert_eq!(judged(Series::V3_13, Series::V4_2), to_4_2, "{queues}");
        assert_eq!(judged(Series::V4_0, Series::V4_3), from_4_0, "{queues}");
        assert_eq!(judged(Series::V4_3, Series::new(4, 4)), [""; 0], "{queues}");
    }
}

#[test]
fn a_dead_letter_has_the_deliveries_that_its_count_leaves() {
    for (limit, now) in [
        (20, "1 delivery: it arrives with a count of 21"),
        (19, "1 delivery: it arrives with a count of 20"),
        (5, "15 deliveries: it arrives with a count of 6"),
    ] {
        let jobs = quorum("jobs", with(to("dead"), "x-delivery-limit", limit));
        let definitions = json!({"queues": [jobs, queue("dead", "quorum")]});
        let found = inventory(&definitions, upgrade());
        let expected = format!("dropped after {now}, and the limit is 20");
        assert_eq!(found.read[0].cases[0].now, expected);
    }
}

#[test]
fn a_dead_letter_keeps_its_key_and_takes_the_bindings_of_the_export() {
    #[rustfmt::skip]
    let rows: [(_, _, &[_], &[_]); 18] = [
        // The key of jobs on amq.topic, the type of its dead letter exchange x, the bindings.
        ("a", "direct", &["x a dead"], &[INHERITED]),
        ("a", "direct", &["x b dead"], &[UNROUTABLE]),
        ("a", "fanout", &["x b dead"], &[INHERITED]),
        ("a", "fanout", &[], &[UNROUTABLE]),
        ("a.b", "topic", &["x a.* dead", "x b.* removed"], &[INHERITED]),
        ("a.#", "topic", &["x a.# dead", "x b.# removed"], &[INHERITED]),
        ("a.*", "topic", &["x *.b dead"], &[INHERITED, OPEN]),
        ("a.*", "direct", &["x a.b dead"], &[INHERITED, OPEN]),
        ("a.*", "direct", &["x a.* dead"], &[UNROUTABLE]),
        ("a", "headers", &["x b dead"], &[INHERITED, OPEN]),
        ("a", "headers", &["x b classic", "x c jobs"], &[OPEN]),
        ("a.*", "topic", &["x a.* classic", "x a.*.* dead"], &[]),
        ("a.*", "topic", &["x a.* classic", "x a.*.# dead"], &[INHERITED]),
        ("a", "direct", &["x a amq.fanout", "amq.fanout a x", "amq.fanout a dead"], &[INHERITED]),
        ("a", "direct", &["x a removed"], &[OPEN]),
        ("a", "direct", &["x a jobs"], &[CYCLE]),
        ("a", "direct", &["alternate b dead"], &[INHERITED]),
        ("a", "direct", &["alternate b dead", "x a classic"], &[]),
    ];
    for (key, kind, bindings, expected) in rows {
        let own = format!("amq.topic {key} jobs");
        let bindings = bindings.iter().copied().chain([&*own]).map(|line| {
            let [source, key, destination] = Vec::from_iter(line.split(' '))[..] else {
                panic!("{line}");
            };
            let is_exchange = ["x", "amq.fanout"].contains(&destination);
            let sort = if is_exchange { "exchange" } else { "queue" };
            json!({"source": source, "routing_key": key, "destination": destination, "destination_type": sort})
        });
        let definitions = json!({
            "policies": [
                policy("dead", "^jobs$", 0, json!({"dead-letter-exchange": "x"})),
                policy("alternate", "^x$", 0, json!({"alternate-exchange": "alternate"})),
            ],
            "queues": [queue("jobs", "quorum"), queue("dead", "quorum"), queue("classic", "classic")],
            "exchanges": [{"name": "x", "type": kind}, {"name": "alternate", "type": "fanout"}],
            "bindings": Vec::from_iter(bindings),
        });
        assert_eq!(judged(&definitions, upgrade()), expected, "{definitions}");
    }
}

#[test]
fn a_route_that_is_too_long_is_left_open() {
    let name = |number: u32| number.to_string();
    let chain = (0..1000).map(|number| waiting(&name(number), &name(number + 1)));
    let queues = Vec::from_iter(chain.chain([quorum("jobs", to("0"))]));
    assert_eq!(judged(&json!({"queues": queues}), upgrade()), [OPEN]);
}

#[test]
fn a_limit_that_the_new_node_refuses_loses_nothing_on_a_route() {
    let definitions = json!({
        "policies": [policy("p", "^jobs$", 0, json!({"delivery-limit": -1}))],
        "queues": [quorum("jobs", to("wait")), waiting("wait", "jobs")],
    });
    let found = judged(&definitions, sides(Series::V4_3, Series::V3_13));
    assert!(!found.contains(&CYCLE.to_owned()), "{found:?}");
    assert!(
        found
            .iter()
            .any(|name| name.starts_with("answer:import-delivery-limit"))
    );
}

#[test]
fn a_limit_that_only_the_new_node_accepts_is_not_on_the_old_one() {
    let definition = json!({"dead-letter-exchange": "amq.fanout", "delivery-limit": -1});
    let definitions =
        json!({"policies": [policy("p", "", 0, definition)], "queues": [queue("q", "quorum")]});
    let found = inventory(&definitions, upgrade());
    let old = "quorum x-dead-letter-exchange=dead-letters";
    assert_eq!(copies(&found), [old, &format!("{old} x-delivery-limit=-1")]);
    assert_eq!(names(&found), [""; 0]);
}
