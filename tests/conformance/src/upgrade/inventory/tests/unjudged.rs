//! What the command cannot judge about an export is a change, and not a remark.

use super::*;
use crate::upgrade::rules::RegexLibrary::{self, Pcre, Pcre2};

fn on_libraries(old: RegexLibrary, new: RegexLibrary) -> Sides {
    let mut sides = upgrade();
    sides.old.regex_library = Some(old);
    sides.new.regex_library = Some(new);
    sides
}

fn permission(pattern: &str) -> Value {
    json!([{"user": "app", "configure": "", "write": ".*", "read": pattern}])
}

#[test]
fn a_part_that_cannot_be_read_has_a_name_even_if_the_brokers_are_alike() {
    let with_argument =
        |key: &str| json!({"queues": [{"name": "q", "arguments": {key: "${VALUE}"}}]});
    let plain = json!([{"name": "q"}]);

    #[rustfmt::skip]
    let rows: [(_, &[_]); 8] = [
        (with_argument("x-queue-type"), &["messages:unknown-type q"]),
        (json!({"vhosts": [{"name": "/", "metadata": {"default_queue_type": "${TYPE}"}}], "queues": plain}),
            &["messages:unknown-type q"]),
        (json!({"exchanges": [{"name": "x", "type": "${TYPE}"}], "queues": plain}), &["messages:unknown-value"]),
        (with_argument("x-max-length"), &["messages:unknown-value q"]),
        (json!({"policies": [policy("p", "", 0, json!({"max-length": "${MAX}"}))], "queues": plain}),
            &["messages:unknown-value"]),
        (json!({"policies": [policy("p", "", 0, json!({"max-length": 1}))]}), &["messages:policies-without-queues"]),
        // The command never tries plugins.
        (with_argument("x-plugin"), &[]),
        (json!({"exchanges": [{"name": "x", "type": "x-random"}], "queues": plain}), &[]),
    ];
    for (definitions, expected) in rows {
        for sides in [upgrade(), sides(Series::V4_3, Series::V4_3)] {
            let found = inventory(&definitions, sides);
            assert_eq!(names(&found), expected, "{definitions}");
        }
    }
}

#[test]
fn a_policy_with_a_queue_argument_as_a_key_is_told_where_it_belongs() {
    #[rustfmt::skip]
    let rows = [
        // The key, what the entry is named for, and a part of its remedy.
        ("max-priority", "x-max-priority", "the argument x-max-priority,"),
        ("x-max-priority", "x-max-priority", "the argument x-max-priority,"),
        ("single-active-consumer", "x-single-active-consumer", "the argument x-single-active-consumer,"),
        ("queue-type", "x-queue-type", "the argument x-queue-type,"),
        ("quorum-initial-group-size", "x-quorum-initial-group-size", "the argument x-quorum-initial-group-size,"),
        ("x-message-ttl", "message-ttl", "rename this key to message-ttl,"),
    ];
    for (key, name, remedy) in rows {
        let policies = [policy("p", "", 0, json!({key: 5}))];
        let definitions = json!({"policies": policies, "queues": [{"name": "q"}]});
        let found = inventory(&definitions, upgrade());
        assert_eq!(names(&found), [format!("messages:policy-{name}")]);
        assert!(found.read[0].remedy.contains(remedy), "{key}");
    }

    // RabbitMQ 4.3 also refuses these without their `x-`.
    for key in ["x-ha-mode", "x-queue-master-locator", "x-routing-key"] {
        assert_eq!(crate::upgrade::rules::argument_as_key(key), None);
    }
}

#[test]
fn a_class_of_letters_is_undecided_for_a_name_that_is_not_ascii() {
    #[rustfmt::skip]
    let rows = [
        // The pattern, the name, whether the match depends on Erlang.
        (r"^\w+$", "fête", true),
        (r"^f\W", "fête", true),
        (r"f\b", "fête", true),
        (r"^[[:alpha:]]+$", "fête", true),
        (r"^x?\w+$", "fête", true),
        (r"^x|^\w+$", "fête", true),
        (r"^a\.\w+$", "a.fête", true),
        (r"^a\.\w+$", "b.fête", false),
        (r"^\w+$", "fete", false),
        (r"^f\\w", "fête", false),
        (r"^f.*\d?", "fête", false),
    ];
    for (pattern, name, depends) in rows {
        let definitions = json!({
            "permissions": permission(pattern),
            "policies": [policy("p", pattern, 0, json!({"max-length": 1}))],
            "queues": [queue(name, "quorum")],
        });
        let judged = |old, new| names(&inventory(&definitions, on_libraries(old, new)));
        let of_policy = depends.then(|| format!("messages:undecided-policy {name}"));
        let of_permission = depends.then(|| "answer:undecided-permission".to_owned());

        let both = Vec::from_iter(of_policy.clone().into_iter().chain(of_permission));
        assert_eq!(judged(Pcre, Pcre2), both, "{pattern}");
        // The copy follows the policy, but the permissions only have to stay as they are.
        assert_eq!(judged(Pcre, Pcre), Vec::from_iter(of_policy), "{pattern}");
        assert_eq!(judged(Pcre2, Pcre2), [""; 0], "{pattern}");
    }
}

#[test]
fn a_policy_that_may_change_the_routing_of_an_exchange_is_undecided() {
    let alternate = json!({"alternate-exchange": "spare"});
    let of_letters = |definition: &Value| policy("letters", r"^f\w+$", 1, definition.clone());
    let of_all = |priority| policy("all", "", priority, alternate.clone());
    let limit = json!({"max-length": 1});

    for (policies, is_undecided) in [
        (json!([of_letters(&alternate)]), true),
        (json!([of_letters(&limit)]), false),
        (json!([of_letters(&limit), of_all(0)]), true),
        (json!([of_letters(&alternate), of_all(2)]), false),
    ] {
        let definitions = json!({
            "policies": policies,
            "exchanges": [{"name": "fête", "type": "direct"}],
            "queues": [queue("q", "classic")],
        });
        let found = inventory(&definitions, on_libraries(Pcre, Pcre2));
        let expected = is_undecided.then_some("messages:undecided-policy");
        assert_eq!(names(&found), Vec::from_iter(expected), "{definitions}");
    }
}

#[test]
fn a_permission_with_a_refused_pattern_stops_the_import() {
    let long = "a".repeat(1025);
    for (pattern, is_refused) in [(r"^[\w-.]+$", true), (&long, true), (r"^[\w.-]+$", false)] {
        let patterns = json!({"configure": pattern, "write": "", "read": ""});
        let topic = json!([{"user": "app", "exchange": "x", "write": pattern, "read": ""}]);
        for definitions in [
            json!({"permissions": permission(pattern)}),
            json!({"topic_permissions": topic}),
            json!({"users": [{"name": "app", "permissions": {"/": patterns}}]}),
        ] {
            let found = inventory(&definitions, on_libraries(Pcre, Pcre2));
            let expected = is_refused.then_some("answer:permission-pattern");
            assert_eq!(names(&found), Vec::from_iter(expected), "{definitions}");
        }
    }
}
