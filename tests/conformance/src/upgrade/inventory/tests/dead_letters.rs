use super::*;

const CYCLE: &str = "messages:dead-letter-cycle jobs";
const STUCK: &str = "messages:stuck-in-cycle jobs";
const INHERITED: &str = "messages:inherited-delivery-count dead";
const UNROUTABLE: &str = "messages:unroutable-dead-letters jobs";
const OPEN: &str = "messages:undecided-route jobs";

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

/// Each line has a source, a key and a destination. Those that begin with `x` or `amq.` are
/// exchanges.
fn bindings<'l>(lines: impl IntoIterator<Item = &'l str>) -> Vec<Value> {
    let binding = |line: &str| {
        let [source, key, destination] = Vec::from_iter(line.split(' '))[..] else {
            panic!("{line}");
        };
        let is_exchange = destination.starts_with('x') || destination.starts_with("amq.");
        let sort = if is_exchange { "exchange" } else { "queue" };
        json!({"source": source, "routing_key": key, "destination": destination, "destination_type": sort})
    };
    lines.into_iter().map(binding).collect()
}

fn through(exchange: &str) -> Value {
    json!({"x-dead-letter-exchange": exchange})
}

fn judged(definitions: &Value, sides: Sides) -> Vec<String> {
    names(&inventory(definitions, sides))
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
    let rows: [(_, _, &[_], &[_]); 25] = [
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
        ("a.*", "topic", &["x a.# classic"], &[]),
        ("a.#.b", "topic", &["x *.# classic"], &[]),
        ("a.#", "topic", &["x a.* classic"], &[OPEN]),
        ("#.a", "topic", &["x #.b classic"], &[UNROUTABLE]),
        ("a", "direct", &["x a amq.fanout", "amq.fanout a x", "amq.fanout a dead"], &[INHERITED]),
        ("a", "direct", &["x a removed"], &[OPEN]),
        ("a", "direct", &["x a jobs"], &[CYCLE]),
        ("a", "direct", &["alternate b dead"], &[INHERITED]),
        ("a.#", "topic", &["x a.* classic", "alternate b classic"], &[]),
        ("a", "headers", &["x b classic", "alternate b classic"], &[]),
        ("a", "headers", &["x b jobs", "alternate b classic"], &[OPEN]),
        ("a", "direct", &["alternate b dead", "x a classic"], &[]),
    ];
    for (key, kind, lines, expected) in rows {
        let own = format!("amq.topic {key} jobs");
        let definitions = json!({
            "policies": [
                policy("dead", "^jobs$", 0, json!({"dead-letter-exchange": "x"})),
                policy("alternate", "^x$", 0, json!({"alternate-exchange": "alternate"})),
            ],
            "queues": [queue("jobs", "quorum"), queue("dead", "quorum"), queue("classic", "classic")],
            "exchanges": [{"name": "x", "type": kind}, {"name": "alternate", "type": "fanout"}],
            "bindings": bindings(lines.iter().copied().chain([&*own])),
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

#[test]
fn a_message_has_the_key_with_which_it_arrived_as_a_dead_letter() {
    let wait = |exchange, key: Option<&str>| {
        let arguments = json!({"x-message-ttl": 1, "x-dead-letter-exchange": exchange});
        let arguments = match key {
            Some(key) => with(arguments, "x-dead-letter-routing-key", key),
            None => arguments,
        };
        json!({"name": "wait", "arguments": arguments})
    };
    let own = "amq.topic job jobs";

    #[rustfmt::skip]
    let rows: [(_, &[_], &[_]); 6] = [
        // The queue that sends messages to jobs, the bindings; jobs dead-letters to amq.direct.
        (wait("", Some("jobs")), &[own, "amq.direct job dead"], &[UNROUTABLE]),
        (wait("", Some("jobs")), &[own, "amq.direct job dead", "amq.direct jobs dead"], &[]),
        (wait("", None), &[own, "amq.direct job dead", "amq.topic jobs wait"], &[UNROUTABLE]),
        (wait("", None), &[own, "amq.direct job dead", "amq.fanout a wait"], &[OPEN]),
        // One loss does not hide another.
        (wait("", Some("jobs")), &[own, "amq.direct job wait"], &[CYCLE, UNROUTABLE]),
        (wait("amq.topic", Some("a.b")), &["amq.topic a.* jobs", "amq.direct a.a dead"], &[UNROUTABLE, OPEN]),
    ];
    for (wait, lines, expected) in rows {
        let definitions = json!({
            "queues": [quorum("jobs", through("amq.direct")), wait, queue("dead", "classic")],
            "bindings": bindings(lines.iter().copied()),
        });
        assert_eq!(judged(&definitions, upgrade()), expected, "{definitions}");
    }
}

#[test]
fn an_alternate_exchange_is_followed_as_the_broker_does() {
    let alternate =
        |pattern, name: &str| policy(name, pattern, 0, json!({"alternate-exchange": name}));
    let tie = "messages:equal-priority";

    #[rustfmt::skip]
    let rows: [(_, _, &[_]); 7] = [
        // The dead letter exchange, the policies.
        ("x", json!([alternate("^x$", "")]), &[UNROUTABLE]),
        ("x", json!([alternate("^x$", ""), alternate("^$", "amq.fanout")]), &[]),
        ("amq.direct", json!([alternate("direct", "amq.fanout")]), &[]),
        ("amq.match", json!([alternate("match", "amq.fanout")]), &[]),
        ("amq.missing", json!([alternate("missing", "amq.fanout")]), &[UNROUTABLE]),
        ("x", json!([alternate("^x{,1}$", "amq.fanout")]), &[UNROUTABLE, "messages:undecided-policy"]),
        ("amq.direct", json!([alternate("direct", "gone"), alternate("direct", "amq.fanout")]), &[tie]),
    ];
    for (exchange, mut policies, expected) in rows {
        for policy in policies.as_array_mut().unwrap() {
            policy["apply-to"] = "exchanges".into();
        }
        let arguments = with(through(exchange), "x-dead-letter-routing-key", "dead");
        let definitions = json!({
            "policies": policies,
            "exchanges": [{"name": "x", "type": "direct"}],
            "queues": [quorum("jobs", arguments), queue("dead", "classic")],
            "bindings": bindings(["amq.fanout a dead"]),
        });
        assert_eq!(judged(&definitions, upgrade()), expected, "{definitions}");
    }
}

#[test]
fn at_least_once_lets_go_of_a_message_that_a_second_queue_takes() {
    let arguments = with(through("x"), "x-dead-letter-strategy", "at-least-once");
    let jobs = quorum("jobs", with(arguments, "x-overflow", "reject-publish"));
    let rows: [(_, &[_]); 3] = [
        ("x # dead", &[]),
        ("x a.a dead", &[OPEN]),
        ("x b dead", &[STUCK]),
    ];
    for (second, expected) in rows {
        let definitions = json!({
            "exchanges": [{"name": "x", "type": "topic"}],
            "queues": [jobs, queue("dead", "classic")],
            "bindings": bindings(["x a.* jobs", second]),
        });
        assert_eq!(judged(&definitions, upgrade()), expected, "{second}");
    }
}

/// Quorum queues that are bound with the first pattern, and whose dead letters take the second.
fn many_queues(count: usize, patterns: [&str; 2]) -> Value {
    let mut queues = Vec::new();
    let mut lines = Vec::new();
    for number in 0..count {
        let name = format!("q{number}");
        let [own, dead] = patterns.map(|pattern| pattern.replace('N', &name));
        lines.extend([
            format!("amq.topic {own} {name}"),
            format!("x {dead} {name}"),
        ]);
        queues.push(quorum(&name, through("x")));
    }
    json!({
        "exchanges": [{"name": "x", "type": "topic"}],
        "queues": queues,
        "bindings": bindings(lines.iter().map(String::as_str)),
    })
}

/// To look at each binding for each queue would use up the steps.
#[test]
fn the_steps_of_the_search_grow_with_the_size_of_the_export() {
    for (count, patterns) in [
        (5000, ["N.#", "N.#"]),
        (800, ["a.#.N", "a.#.N"]),
        (800, ["*.N.*", "*.N.#"]),
    ] {
        let found = inventory(&many_queues(count, patterns), upgrade());
        let [change] = &found.read[..] else {
            panic!("{patterns:?}: {} changes", found.read.len());
        };
        assert_eq!(change.kind.to_string(), "messages:dead-letter-cycle");
        assert_eq!(change.cases.len(), count, "{patterns:?}");
    }
}

#[test]
fn a_search_that_runs_out_of_steps_has_a_name_of_its_own() {
    let found = judged(&many_queues(150, ["N", "#"]), upgrade());
    let is_unfinished = |line: &String| line.starts_with("messages:unfinished-search q");
    assert!(found.iter().any(is_unfinished), "{found:?}");
}
