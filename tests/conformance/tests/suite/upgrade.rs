//! The command `upgrade-check`, with brokers in memory on both sides unless a test names a node.

mod on_rabbitmq;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use amqp_broker::{Broker, Permissions, Version};
use amqp_codec::{Method, MethodId, ReplyCode, basic, channel, connection, queue};
use amqp_tests::wrong::{
    Fault, Out, Passing, Unit, drops, fault, frames, nothing, rewrites, serve,
};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::compare::behind;
use crate::fuzz::{recorded, refusing};
use crate::program::program;

struct Checked {
    status: i32,
    text: String,
    json: Value,
    xml: String,
}

impl Checked {
    fn kinds(&self) -> Vec<&str> {
        let changes = self.json["changes"].as_array().expect(&self.text);
        changes
            .iter()
            .filter_map(|change| change["kind"].as_str())
            .collect()
    }

    fn change(&self, kind: &str) -> &Value {
        let mut changes = self.json["changes"].as_array().expect(&self.text).iter();
        let change = changes.find(|change| change["kind"] == kind);
        change.unwrap_or_else(|| panic!("no {kind} in {}", self.text))
    }

    /// The queues of all cases of a change, sorted.
    fn queues(&self, kind: &str) -> Vec<&str> {
        let cases = self.change(kind)["cases"].as_array().expect("a list");
        let queues = cases.iter().filter_map(|case| case["queues"].as_array());
        let mut names = Vec::from_iter(queues.flatten().filter_map(Value::as_str));
        names.sort_unstable();
        names
    }

    /// A field of the only case of a change.
    fn only(&self, kind: &str, field: &str) -> &Value {
        let cases = &self.change(kind)["cases"];
        assert!(cases[1].is_null(), "{}", self.text);
        &cases[0][field]
    }
}

async fn check(options: &str, definitions: &Value, accepted: &str) -> Checked {
    let folder = tempfile::tempdir().expect("a folder");
    let [export, accept, json, xml] =
        ["export", "accept", "json", "xml"].map(|name| folder.path().join(name));
    std::fs::write(&export, definitions.to_string()).expect("a file");
    std::fs::write(&accept, accepted).expect("a file");

    let files =
        format!("--definitions {export:?} --accept {accept:?} --json {json:?} --junit {xml:?}");
    let words = shlex::split(&format!("upgrade-check {options} --jobs 64 {files}")).expect("words");
    let (status, text) = program(&words.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let [json, xml] = [json, xml].map(|path| std::fs::read_to_string(path).unwrap_or_default());
    let json = serde_json::from_str(&json).unwrap_or_default();
    Checked {
        status,
        text,
        json,
        xml,
    }
}

/// A plugin's queue has no copy, which leaves the scenarios that are played once. Its entry is
/// `messages:unknown-type`.
fn no_copies() -> Value {
    json!({"queues": [{"name": "q", "type": "mqtt"}]})
}

/// Checks the upgrade from one faulty broker to another.
async fn between(old: Fault, new: Fault, definitions: &Value, options: &str) -> Checked {
    let ((_old, old), (_new, new)) = (behind(old).await, behind(new).await);
    check(
        &format!("amqp://{old} --with amqp://{new} {options}"),
        definitions,
        "messages:unknown-type",
    )
    .await
}

/// The URL of a relay at which the broker claims to be this RabbitMQ, on this Erlang. It ends a
/// run early, which leaves what is read from the export.
async fn claiming(broker: &Broker, version: &'static str, erlang: &'static str) -> String {
    let claim = rewrites(move |start: &mut connection::Start<'static>| {
        start.server_properties = amqp_codec::table! {
            "product" => "RabbitMQ",
            "version" => version,
            "platform" => format!("Erlang/OTP {erlang}"),
        };
    });
    let address = serve(broker.address(), claim).await;
    format!("amqp://{}", serve(address, at_a_limit()).await)
}

fn at_a_limit() -> Fault {
    frames(|frame, out| match frame.method() {
        Some(Method::QueueBind(_)) => {
            let close = channel::Close::new(ReplyCode::NOT_ALLOWED, "the limit (1) is reached");
            out.tell_client(&Unit::method(frame.channel, &close));
        }
        _ => out.tell_server(&frame),
    })
}

/// Keeps all that clients send.
async fn overheard(address: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let sent = Arc::new(Mutex::new(Vec::new()));
    let all = Arc::clone(&sent);
    let fault = frames(move |frame, out| {
        if frame.payload.len() < 10_000 {
            all.lock().expect("no panic").extend(&frame.payload);
        }
        out.tell_server(&frame);
    });
    (serve(address, fault).await, sent)
}

#[tokio::test]
async fn the_changes_name_the_queues_of_the_export_and_the_broker_never_hears_of_them() {
    let rights = r"^(amqp-conformance\.|amq\.gen-|amq\.default$)";
    let rights = Permissions::new(rights, rights, rights).expect("a pattern");
    let old = Broker::builder().virtual_host("v").user("app", "xyzzy");
    let old = old
        .permissions("app", "v", rights)
        .start()
        .await
        .expect("a port");
    let (relay, declared) = recorded(&old).await;
    let (relay, sent) = overheard(relay).await;
    let definitions = json!({
        "users": [{"name": "admin", "password_hash": "c2VjcmV0aGFzaA=="}],
        "policies": [
            {"name": "p", "pattern": "^own-o", "definition": {"delivery-limit": 100, "consumer-timeout": 1}},
            {"name": "ha", "pattern": "^(?!own-[ob])", "definition": {"ha-mode": "all"}},
        ],
        "queues": [
            {"name": "own-orders<\u{1b}>", "type": "quorum", "arguments": {"x-dead-letter-exchange": "own-x"}},
            {"name": "own-mails", "arguments": {"x-queue-version": 1, "x-queue-master-locator": "random"}},
            {"name": "own-bills", "type": "quorum", "arguments": {"x-plugin": "own-value"}},
        ],
    });

    let url = format!("amqp://app:xyzzy@{relay}/v --like 4.3");
    let first = check(&url, &definitions, "").await;
    let Checked {
        text, json, xml, ..
    } = &first;
    #[rustfmt::skip]
    assert_eq!(first.kinds(), [
        // These name queues.
        "messages:repeated-nacks", "messages:undeclared-copy", "answer:import-mirroring",
        "answer:x-queue-master-locator", "answer:x-queue-version", "order:priorities",
        "queues:default-queue-type", "queues:consumer-timeout", "header:x-acquired-count",
        "header:x-delivery-count", "delivery:redelivered", "reply-code:global-prefetch",
        // These concern everybody.
        "answer:routing", "answer:frame-max", "answer:durable", "answer:transaction-size",
        "confirms:direct-reply-to",
    ], "{text}");
    assert_eq!((first.status, xml.matches("<failure ").count()), (1, 17));
    let [dropped, dead] = [0, 1].map(|index| &json["changes"][0]["cases"][index]);
    assert_eq!(dropped["before"], "dropped after 21 deliveries");
    assert_eq!(dropped["queues"], json!(["own-bills"]));
    assert_eq!(
        dead["before"],
        "dead-lettered after 6 deliveries, at the copy's limit of 5"
    );
    assert_eq!(dead["now"], "delivered more than 30 times");

    let not_tried = &json["not_tried"];
    let hidden = "all other scenarios, because the declaration is refused";
    assert_eq!(not_tried[hidden], json!(["own-mails"]));
    assert_eq!(not_tried["the argument x-plugin"], json!(["own-bills"]));
    assert!(text.contains("\n- the policy key consumer-timeout\n    for own-orders<\\u{1b}>\n"));
    assert!(text.contains("[answer:import-mirroring]\n  (read from the export, not tried)\n"));
    assert_eq!(json["changes"][2]["evidence"], "read");
    let last_line = text
        .lines()
        .rfind(|line| line.starts_with("- "))
        .expect(text);
    assert_eq!(not_tried[&last_line[2..]], json!([]));
    assert!(last_line.ends_with("other protocols") && xml.contains(&last_line[2..]));
    for output in [text, &json.to_string(), xml] {
        assert!(
            ["xyzzy", "c2VjcmV0", "\x1b"]
                .iter()
                .all(|secret| !output.contains(secret))
        );
    }
    assert!(!String::from_utf8_lossy(&sent.lock().expect("no panic")).contains("own-"));
    assert_eq!(*declared.lock().expect("no panic"), [""; 0]);

    let lines = "answer\nheader\nmessages:repeated-nacks # ours\norder:priorities\nany:global-prefetch\n\
        confirms\ndelivery\nqueues\nmessages:undeclared-copy";
    let second = check(&url, &definitions, lines).await;
    assert_eq!(
        (second.status, &second.json["accepted"]),
        (0, &json["changes"])
    );
    assert!(second.text.contains(": only accepted changes\n"));
}

#[tokio::test]
async fn the_changes_from_4_3_to_4_4_have_remedies() {
    let old = Broker::builder().version(Version::V4_3).start().await;
    let old = old.expect("a port");
    let stream = |name: &str, bytes: u32| json!({"name": name, "arguments": {"x-queue-type": "stream", "x-stream-max-segment-size-bytes": bytes}});
    let definitions = json!({"queues": [
        {"name": "jobs", "arguments": {"x-queue-type": "quorum", "x-member-placement-tag": "az"}},
        {"name": "mails"},
        {"name": "tagged", "arguments": {"x-member-placement-tag": "az"}},
        stream("small", 4095),
        stream("large", 4096),
    ]});

    let checked = check(&format!("{} --like 4.4", old.url()), &definitions, "").await;
    #[rustfmt::skip]
    let rows: [(_, _, _, _, &[&str]); 11] = [
        // The name, the evidence, a part of what happens now, a part of the remedy, the queues.
        ("messages:undeclared-copy", "tried", "refuses", "remove", &["small", "tagged"]),
        ("answer:x-member-placement-tag", "tried", "406", "remove", &["tagged"]),
        ("answer:x-stream-max-segment-size-bytes", "tried", "406", "4,096 or more", &["small"]),
        ("order:x-opt-delivery-time", "tried", "consumer A gets m2", "this header", &["jobs"]),
        ("header:decimal-in-stream", "known", "without", "string", &["large", "small"]),
        ("answer:pending-replies", "known", "connection.close 506", "one get", &[]),
        ("answer:changed-permissions", "known", "connection.close 320", "reconnect", &[]),
        ("answer:channel-max", "tried", "up to 256 channels", "raise channel_max", &[]),
        ("answer:cc-keys", "tried", "the limit is 64", "at most 64 keys", &[]),
        ("answer:empty-body-frame", "tried", "connection.close 501", "no empty body", &[]),
        ("reply-code:frame-max", "tried", "connection.close 530", "this error", &[]),
    ];
    let text = &checked.text;
    assert_eq!(checked.kinds(), rows.map(|(kind, ..)| kind), "{text}");
    for (kind, evidence, now, remedy, queues) in rows {
        let change = checked.change(kind);
        assert_eq!(change["evidence"], evidence, "{change}");
        assert!(
            change["cases"][0]["now"].to_string().contains(now),
            "{change}"
        );
        assert!(change["remedy"].to_string().contains(remedy), "{change}");
        assert_eq!(checked.queues(kind), queues, "{change}");
    }
    assert_eq!(
        checked.only("answer:channel-max", "before"),
        "up to 2047 channels"
    );
    assert!(
        checked.change("answer:cc-keys")["cases"][1]["now"]
            .to_string()
            .contains("'BCC'")
    );
    assert!(text.contains("[answer:pending-replies]\n  (known from the versions, not tried)\n"));
}

#[tokio::test]
async fn a_cause_that_shows_in_many_scenarios_has_one_entry() {
    let no_consumers = refusing(|method| matches!(method, Method::BasicConsume(_)));
    let marks = rewrites(|deliver: &mut basic::Deliver<'static>| deliver.redelivered = true);
    let queues = no_copies();
    let (refused, marked) = tokio::join!(
        between(nothing(), no_consumers, &queues, ""),
        between(nothing(), marks, &queues, "")
    );
    assert_eq!(refused.kinds(), ["answer:routing"], "{}", refused.text);
    assert_eq!(marked.kinds(), ["delivery:redelivered"], "{}", marked.text);
}

#[tokio::test]
async fn an_accepted_consumer_timeout_does_not_accept_a_queue_that_cannot_be_declared() {
    let old = Broker::start().await.expect("a port");
    let definitions = json!({"queues": [
        {"name": "plain"},
        {"name": "later", "arguments": {"x-consumer-timeout": 1}},
    ]});
    let accepted = "answer:x-consumer-timeout\nanswer:exclusive+x-queue-master-locator";
    let checked = check(&old.url(), &definitions, accepted).await;

    assert_eq!(
        checked.only("answer:declare-x-consumer-timeout", "queues"),
        &json!(["later"])
    );
    assert_eq!(
        checked.only("order:raised-prefetch", "before"),
        "consumer A gets m3 m4 m5"
    );
    assert_eq!(checked.only("order:raised-prefetch", "now"), "no delivery");
    for kind in accepted.lines() {
        assert!(
            checked.text.contains(&format!("\naccepted: {kind}\n")),
            "{}",
            checked.text
        );
    }
}

#[tokio::test]
async fn a_queue_without_a_type_gets_the_default_type_of_the_new_broker() {
    let quorum_by_default = r#"{"vhosts": [{"name": "/", "default_queue_type": "quorum"}]}"#;
    let new = Broker::builder()
        .definitions(quorum_by_default)
        .expect("valid JSON");
    let new = new.start().await.expect("a port");
    let old = Broker::start().await.expect("a port");
    let queue = json!({"name": "q", "type": "classic", "arguments": {"x-max-priority": 5}});

    let brokers = format!("{} --with {}", old.url(), new.url());
    let checked = check(&brokers, &json!({"queues": [queue]}), "").await;
    assert_eq!(checked.only("queues:default-queue-type", "now"), "quorum");
    assert_eq!(
        checked.only("answer:x-max-priority", "queues"),
        &json!(["q"])
    );
    assert_eq!(
        checked.only("messages:delivery-limit-drop", "now"),
        "dropped after 21 deliveries"
    );
}

#[tokio::test]
async fn one_broker_previews_quorum_queues_without_the_settings_that_they_refuse() {
    let broker = Broker::builder()
        .version(Version::V4_3)
        .start()
        .await
        .expect("a port");
    let arguments =
        json!({"x-queue-mode": "lazy", "x-max-length": 1, "x-overflow": "reject-publish-dlx"});
    let stream = json!({"name": "log", "arguments": {"x-queue-type": "stream"}});
    let queues =
        json!({"queues": [{"name": "q", "auto_delete": true, "arguments": arguments}, stream]});
    let options = format!("{} --to quorum", broker.url());

    let checked = check(&options, &queues, "").await;
    assert!(
        checked
            .text
            .starts_with("from classic queues to quorum queues on "),
        "{}",
        checked.text
    );
    for kind in [
        "answer:auto-delete",
        "answer:x-queue-mode",
        "messages:delivery-limit-drop",
    ] {
        assert_eq!(checked.only(kind, "queues"), &json!(["q"]));
    }
    let overflow = "messages:length-limit-drop";
    assert_eq!(checked.only(overflow, "now"), "confirmed");
    assert_eq!(
        checked.change(overflow)["title"],
        "Publishing 13 messages to a queue for 10 now drops confirmed messages"
    );

    let nothing_to_do = check(&options, &json!({"queues": [stream]}), "").await;
    assert_eq!(
        (nothing_to_do.status, &nothing_to_do.json["scenarios"]),
        (0, &json!(0))
    );
    assert!(nothing_to_do.text.contains("as they are\n    for log\n"));
}

#[tokio::test]
async fn the_remedies_for_tried_changes_remove_them() {
    let broker = Broker::builder().version(Version::V4_3).start().await;
    let broker = broker.expect("a port");
    let options = format!("{} --to quorum", broker.url());
    let arguments = json!({"x-max-priority": 5, "x-queue-mode": "lazy"});
    let plain = json!({"queues": [{"name": "q", "auto_delete": true, "arguments": arguments}]});
    let remedied = json!({
        "policies": [{"name": "p", "pattern": "", "definition": {"delivery-limit": -1}}],
        "queues": [{"name": "q", "arguments": {"x-expires": 1}}],
    });

    let (before, after) = tokio::join!(check(&options, &plain, ""), check(&options, &remedied, ""));
    for (kind, words) in [
        (
            "messages:delivery-limit-drop",
            r#"set "delivery-limit": -1"#,
        ),
        ("answer:x-max-priority", "remove x-max-priority"),
        ("answer:x-queue-mode", "remove x-queue-mode"),
        (
            "answer:auto-delete",
            "without auto-delete, and with x-expires",
        ),
    ] {
        let remedy = before.change(kind)["remedy"].as_str().expect(kind);
        assert!(remedy.contains(words), "{remedy}");
        assert!(!after.kinds().contains(&kind), "{}", after.text);
    }
    assert!(!after.text.contains("[messages:"), "{}", after.text);
    let remedies = before.text.matches("\n  What to do: ").count();
    assert_eq!(remedies, before.kinds().len());
}

#[tokio::test]
async fn the_first_lines_tell_of_a_version_beyond_the_rules_and_of_a_downgrade() {
    let broker = Broker::builder().version(Version::V4_3).start().await;
    let broker = broker.expect("a port");
    let v4_3 = claiming(&broker, "4.3.6", "27.3").await;
    let v4_4 = claiming(&broker, "4.4.0", "29.0").await;
    let v5_0 = claiming(&broker, "5.0.0-rc.1", "29.0").await;
    let mut definitions = no_copies();
    definitions["policies"] =
        json!([{"name": "p", "pattern": r"^q[\w-.]", "definition": {"expires": 1}}]);

    let newer = |series| format!("RabbitMQ {series} is newer than this program's rules");
    let downgrade = "this is a downgrade, from 4.4 to 4.3; to check an upgrade".to_owned();
    let rows = [
        // The brokers, the warnings, and whether Erlang gets PCRE2.
        (format!("{v4_3} --with {v5_0}"), vec![newer("5.0")], true),
        (v4_4, vec![downgrade], false),
        (v4_3, vec![], true),
    ];
    let runs = rows
        .iter()
        .map(|(brokers, ..)| check(brokers, &definitions, ""));
    for (checked, (_, warnings, gets_pcre2)) in join_all(runs).await.iter().zip(&rows) {
        let lines = checked.text.lines().skip(2);
        let found = Vec::from_iter(lines.map_while(|line| line.strip_prefix("warning: ")));
        assert_eq!(found.len(), warnings.len(), "{}", checked.text);
        for (found, expected) in found.iter().zip(warnings) {
            assert!(found.starts_with(expected), "{found}");
        }
        assert_eq!(checked.json["warnings"], json!(found));
        let is_refused = checked.kinds().contains(&"answer:pattern-syntax");
        assert_eq!(is_refused, *gets_pcre2, "{}", checked.text);
    }
}

#[tokio::test]
async fn an_entry_whose_cases_differ_has_a_title_that_fits_them_all() {
    // The old broker refuses a global prefetch only on a quorum queue, and the new one the reverse.
    let old = Broker::start().await.expect("a port");
    let new = Broker::builder()
        .version(Version::V4_3)
        .start()
        .await
        .expect("a port");
    let reverse = fault(|| {
        let mut is_quorum = false;
        move |passing, out: &mut Out| {
            if let Passing::Client(frame) = &passing {
                match frame.method() {
                    Some(Method::QueueDeclare(declare)) => {
                        is_quorum |= declare.arguments.get_str("x-queue-type") == Some("quorum");
                    }
                    Some(Method::BasicQos(qos)) if qos.global && !is_quorum => {
                        let close = channel::Close::new(ReplyCode::PRECONDITION_FAILED, "no");
                        return out.tell_client(&Unit::method(frame.channel, &close));
                    }
                    _ => {}
                }
            }
            out.pass(passing);
        }
    });
    let brokers = format!(
        "{} --with amqp://{}",
        old.url(),
        serve(new.address(), reverse).await
    );
    let definitions = json!({"queues": [{"name": "a"}, {"name": "b", "type": "quorum"}]});

    let checked = check(&brokers, &definitions, "").await;
    let change = checked.change("answer:global-prefetch");
    assert_eq!(change["cases"][1]["now"], "accepted", "{change}");
    assert_eq!(
        change["title"],
        "Adding two consumers under a global prefetch of 2 has another result, like 1 other scenario"
    );
}

#[tokio::test]
async fn the_entry_on_wildcards_names_the_bindings_that_it_concerns() {
    let refusing_wildcards = || {
        refusing(
            |method| matches!(method, Method::QueueBind(bind) if bind.routing_key == "#.a.#.b.#"),
        )
    };
    let unconcerned = no_copies();
    let mut concerned = no_copies();
    concerned["bindings"] = json!([
        {"source": "amq.topic", "destination": "q", "destination_type": "queue", "routing_key": "#.#.#"},
    ]);
    let (unconcerned, concerned) = tokio::join!(
        between(nothing(), refusing_wildcards(), &unconcerned, ""),
        between(nothing(), refusing_wildcards(), &concerned, ""),
    );

    assert!(
        unconcerned
            .text
            .contains("\n    bindings: none in the export\n"),
        "{}",
        unconcerned.text
    );
    assert_eq!(
        concerned.only("answer:routing", "bindings"),
        &json!(["#.#.# from amq.topic to q"])
    );
}

#[tokio::test]
async fn a_policy_hands_no_test_message_to_a_neighbour_or_the_run_warns_of_it() {
    let definition =
        json!({"dead-letter-exchange": "amq.fanout", "alternate-exchange": "amq.fanout"});
    let definitions = json!({
        "policies": [{"name": "all", "pattern": "^amqp-conformance", "definition": definition}],
        "queues": [
            {"name": "neighbour"},
            {"name": "q", "arguments": {"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once"}},
        ],
        "bindings": [{"source": "amq.fanout", "destination": "neighbour", "destination_type": "queue"}],
    });
    let start = async || {
        let builder = Broker::builder().definitions(definitions.to_string());
        builder.expect("valid JSON").start().await.expect("a port")
    };
    let known = start().await;
    let unknown = start().await;
    let as_another_product = rewrites(|start: &mut connection::Start<'static>| {
        start.server_properties.remove("behaves_like");
    });
    let relay = serve(unknown.address(), as_another_product).await;

    let urls = [known.url(), format!("amqp://{relay}")].map(|url| format!("{url} --like 4.0"));
    let (guarded, unguarded) = tokio::join!(
        check(&urls[0], &definitions, ""),
        check(&urls[1], &definitions, "")
    );
    assert_eq!(
        (guarded.status, known.queue("neighbour").ready()),
        (0, 0),
        "{}",
        guarded.text
    );
    assert!(unknown.queue("neighbour").ready() > 0);
    let warning =
        "warning: the policy \"all\" in \"/\" also matches the private queues, and can hand";
    assert!(
        unguarded.text.contains(warning) && !guarded.text.contains(warning),
        "{}",
        unguarded.text
    );
}

fn refusing_argument(key: &'static str) -> Fault {
    frames(move |frame, out| match frame.method() {
        Some(Method::QueueDeclare(queue::Declare { arguments, .. }))
            if arguments.contains_key(key) =>
        {
            let close = channel::Close::new(ReplyCode::PRECONDITION_FAILED, "no");
            out.tell_client(&Unit::method(frame.channel, &close));
        }
        _ => out.tell_server(&frame),
    })
}

#[tokio::test]
async fn the_same_refusal_for_another_reason_is_a_change() {
    let arguments = json!({"x-expires": 1, "x-max-priority": 1});
    let definitions = json!({"queues": [{"name": "q", "arguments": arguments}]});
    let (old, new) = (
        refusing_argument("x-expires"),
        refusing_argument("x-max-priority"),
    );
    let checked = between(old, new, &definitions, "").await;
    assert_eq!(
        checked.kinds(),
        [
            "messages:undeclared-copy",
            "answer:x-max-priority",
            "reply-code:x-expires"
        ]
    );
}

#[tokio::test]
async fn what_could_not_be_judged_fails_the_run_until_it_is_accepted() {
    let broker = Broker::start().await.expect("a port");
    let options = format!("{} --like 4.0", broker.url());
    let definitions = json!({"queues": [
        {"name": "template", "arguments": {"x-queue-type": "${TYPE}"}},
        {"name": "refused", "durable": false, "arguments": {"x-queue-type": "quorum"}},
    ]});
    let kinds = ["messages:unknown-type", "messages:undeclared-copy"];
    let lines = kinds.join("\n");

    let (failed, passed) = tokio::join!(
        check(&options, &definitions, ""),
        check(&options, &definitions, &lines)
    );
    assert_eq!((failed.status, failed.kinds()), (1, kinds.to_vec()));
    assert_eq!(failed.only(kinds[1], "queues"), &json!(["refused"]));
    assert_eq!(passed.status, 0, "{}", passed.text);
}

#[tokio::test]
async fn what_has_no_result_does_not_pass() {
    let deaf = || drops(MethodId::BASIC_DELIVER);
    let queue = no_copies();
    let brief = "--timeout-factor 0.3";
    let (silent, losing, limited) = tokio::join!(
        between(deaf(), deaf(), &queue, brief),
        between(nothing(), deaf(), &queue, brief),
        between(nothing(), at_a_limit(), &queue, ""),
    );

    assert!(
        silent.status == 1 && silent.text.contains(": the check is incomplete\n"),
        "{}",
        silent.text
    );
    assert!(
        losing.kinds().contains(&"messages:missing"),
        "{}",
        losing.text
    );
    assert!(
        limited.status == 3 && limited.text.contains("a lower --jobs"),
        "{}",
        limited.text
    );
}

#[tokio::test]
async fn a_bad_export_is_refused_before_any_connection() {
    let flags = [
        "x-expires",
        "x-max-length",
        "x-max-length-bytes",
        "x-message-ttl",
        "x-max-priority",
        "x-delivery-limit",
        "x-consumer-timeout",
        "x-max-in-memory-bytes",
    ];
    let queues = (0..256).map(|number| {
        let chosen = (0..8)
            .filter(|bit| number >> bit & 1 == 1)
            .map(|bit| (flags[bit].to_owned(), json!(1)));
        json!({"name": number.to_string(), "arguments": serde_json::Map::from_iter(chosen)})
    });
    for (definitions, complaint) in [
        (
            json!({"queues": Vec::from_iter(queues)}),
            "256 shapes, but --max-shapes is 200",
        ),
        (
            json!({"queues": [{"name": "a"}, {"name": 1}]}),
            "`queues[1].name` must be a string",
        ),
        (
            json!({"bindings": [{"source": "x", "destination": "q", "destination_type": "stream"}]}),
            "`bindings[0].destination_type` must be",
        ),
        (
            json!({"asyncapi": "3.0.0"}),
            "not a JSON object with `users`, `queues`",
        ),
    ] {
        let checked = check("amqp://a..b", &definitions, "").await;
        assert!(
            checked.status == 2 && checked.text.contains(complaint),
            "{}",
            checked.text
        );
    }
}

#[tokio::test]
async fn no_error_shows_a_password_or_the_content_of_a_file() {
    let broker = Broker::start().await.expect("a port");
    let url = format!("amqp://app:xyzzy@{}", broker.address());
    let user = json!({"users": [{"name": "app", "password_hash": ["xyzzy"]}]});
    let permission =
        json!({"topic_permissions": [{"user": "app", "exchange": "x", "read": ["xyzzy"]}]});

    for (options, definitions, accepted, status) in [
        (url.clone(), json!("xyzzy"), "", 2),
        (url.clone(), user, "", 2),
        (url.clone(), permission, "", 2),
        (url.clone(), no_copies(), "password = xyzzy", 2),
        (format!("{url} --like {url}"), no_copies(), "", 2),
        (format!("{url} --accept {url}"), no_copies(), "", 2),
        (format!("{url} {url}"), no_copies(), "", 2),
        (format!("{} --with {url}", broker.url()), no_copies(), "", 3),
    ] {
        let checked = check(&options, &definitions, accepted).await;
        assert_eq!(checked.status, status, "{}", checked.text);
        assert!(!checked.text.contains("xyzzy"), "{}", checked.text);
    }
}

/// Returns the names of the quorum queues that are declared, and "-NAME" for each deletion.
async fn quorum_queues_of(options: &str) -> Vec<String> {
    let log = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&log);
    let (_broker, address) = behind(frames(move |frame, out| {
        let mut seen = seen.lock().expect("no panic");
        match frame.method() {
            Some(Method::QueueDeclare(declare))
                if declare.arguments.get_str("x-queue-type") == Some("quorum") =>
            {
                seen.push(declare.queue.to_string());
            }
            Some(Method::QueueDelete(delete)) if seen.contains(&delete.queue.to_string()) => {
                seen.push(format!("-{}", delete.queue))
            }
            _ => {}
        }
        out.tell_server(&frame);
    }))
    .await;
    let as_rabbitmq = rewrites(|start: &mut connection::Start<'static>| {
        start
            .server_properties
            .insert("product", "RabbitMQ")
            .expect("a short key");
    });
    let address = serve(address, as_rabbitmq).await;
    program(&Vec::from_iter(
        format!("{options} amqp://{address}").split(' '),
    ))
    .await;
    log.lock().expect("no panic").clone()
}

#[tokio::test]
async fn each_tool_keeps_one_quorum_queue_while_its_others_come_and_go() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let refused = json!({"queues": [{"name": "q", "type": "quorum", "durable": false}]});
    std::fs::write(&file, refused.to_string()).expect("a file");
    for options in [
        &format!("upgrade-check --definitions {}", file.path().display()),
        "compare --like=4.0 --seed=0 --sequences=1 --only=quorum",
        "--filter=queue.quorum/reject-is-counted --url",
    ] {
        let log = quorum_queues_of(options).await;
        assert!(log.len() > 2 && log[0].ends_with(".anchor"), "{log:?}");
        assert_eq!(log.last(), Some(&format!("-{}", log[0])), "{log:?}");
    }
}
