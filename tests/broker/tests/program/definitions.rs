//! The files in `exports` are from live nodes, unchanged: `node-` from `rabbitmqctl export_definitions`, `http-` and
//! `limits-` from `/api/definitions`, and `host-` from `/api/definitions/shop`. Every password but guest's is "secret".

use amqp_broker::{Broker, Builder, DefinitionsError, Version};
use amqp_client::codec::{queue::Declare, table};
use amqp_client::{Connection, Message, Outcome, QueueDeclare};
use serde_json::json;

fn export(name: &str) -> String {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/program/exports");
    std::fs::read_to_string(format!("{directory}/{name}.json")).unwrap()
}

fn with(json: impl AsRef<[u8]>) -> Builder {
    Broker::builder().definitions(json).unwrap()
}

async fn log_in(
    broker: &Broker,
    credentials: &str,
    host: &str,
) -> Result<Connection, amqp_client::Error> {
    Connection::open(format!("amqp://{credentials}@{}/{host}", broker.address())).await
}

/// Three orders reach "audit" through two exchanges and "billing" directly. A policy and an operator policy limit them.
async fn check_topology(broker: &Broker, host: &str) {
    let channel = log_in(broker, "guest:guest", host)
        .await
        .unwrap()
        .open_channel()
        .await;
    let channel = channel.unwrap().confirm_select().await.unwrap();
    for _ in 0..3 {
        let message = Message::new("tea").header("audited", true);
        let outcome = channel
            .publish("orders", "order.created", message)
            .await
            .unwrap()
            .await;
        assert!(matches!(outcome, Outcome::Acked));
    }
    let ready = ["audit", "billing", "shipping"].map(|name| broker.queue_in(host, name).ready());
    assert_eq!(ready, [2, 1, 0]);
}

/// Whether a queue that is declared without a type is a quorum queue.
fn makes_quorum_queues(broker: &Broker, host: &str) -> bool {
    let queue = broker.queue_in(host, "new");
    let quorum = Declare {
        durable: true,
        arguments: table! { "x-queue-type" => "quorum" },
        ..Default::default()
    };
    queue.declare() && queue.declare_with(quorum).is_ok()
}

#[tokio::test]
async fn exports_of_whole_nodes_are_honoured() {
    for name in ["node-3.10", "node-4.0", "node-4.3", "http-4.0"] {
        for version in [Version::V4_0, Version::V4_3] {
            let broker = with(export(name)).version(version).start().await.unwrap();
            check_topology(&broker, "shop").await;
            assert!(
                makes_quorum_queues(&broker, "shop") && !makes_quorum_queues(&broker, "/"),
                "{name}"
            );
            for user in ["billing", "sha512", "md5"] {
                log_in(&broker, &format!("{user}:secret"), "shop")
                    .await
                    .unwrap();
                log_in(&broker, &format!("{user}:secreT"), "shop")
                    .await
                    .unwrap_err();
            }
            log_in(&broker, "billing:secret", "%2f").await.unwrap_err();
            // Its pattern for `configure` is empty.
            let channel = log_in(&broker, "billing:secret", "shop")
                .await
                .unwrap()
                .open_channel()
                .await;
            let error = channel
                .unwrap()
                .queue_declare(QueueDeclare::new("mine").durable())
                .await
                .unwrap_err();
            assert!(
                format!("{error:#}").contains("configure access"),
                "{name}: {error:#}"
            );
        }
    }
}

#[tokio::test]
async fn exports_of_one_virtual_host_go_where_they_came_from_or_where_they_are_sent() {
    for name in ["host-3.10", "host-4.0", "host-4.3"] {
        let own = with(export(name));
        let other = Broker::builder()
            .definitions_in("other", export(name))
            .unwrap();
        for (builder, host) in [(own, "shop"), (other, "other")] {
            let broker = builder.start().await.unwrap();
            check_topology(&broker, host).await;
            assert_eq!(
                makes_quorum_queues(&broker, host),
                name != "host-3.10",
                "{name}"
            );
        }
    }
}

#[tokio::test]
async fn files_add_up_as_people_write_and_save_them() {
    let bindings = r#"{"bindings": [{"source": "amq.direct", "destination": "q", "destination_type": "queue"}]}"#;
    let rest = "\u{feff}{\"queues\": [{\"name\": \"q\", \"arguments\": {\"x-max-length\": 1e+00}}],\
        \"policies\": null,\r\n\
        \"users\": [{\"name\": \"guest\", \"password\": \"plain\", \"tags\": \"administrator\"}],\r\n\
        \"permissions\": [{\"user\": \"guest\", \"configure\": \"\", \"write\": \".*\", \"read\": \"\"}]}";
    let utf16 = |bytes: fn(u16) -> [u8; 2]| rest.encode_utf16().flat_map(bytes).collect();
    for rest in [
        Vec::from(rest),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        let broker = with(bindings)
            .virtual_host("other")
            .definitions(rest)
            .unwrap()
            .start()
            .await
            .unwrap();
        let queue = broker.queue("q");
        assert!(queue.put("1") && queue.put("2") && queue.ready() == 1);
        let connection = log_in(&broker, "guest:plain", "%2f").await.unwrap();
        let channel = connection.open_channel().await.unwrap();
        let channel = channel.confirm_select().await.unwrap();
        let confirm = channel.publish("amq.direct", "", Message::new("3")).await;
        assert!(matches!(confirm.unwrap().await, Outcome::Acked));
        assert_eq!(queue.messages()[0].body(), b"3");
        log_in(&broker, "guest:guest", "%2f").await.unwrap_err();
        log_in(&broker, "guest:plain", "other").await.unwrap_err();
    }
}

/// The results are those of RabbitMQ 4.3.
#[tokio::test]
async fn a_hash_is_read_by_its_algorithm_or_by_the_version_of_the_file() {
    // The password "stamp" with the salt 1, 2, 3, 4.
    let md5 = "AQIDBEFd17sS8Tc2V2CBuHZ/8OY=";
    let sha256 = "AQIDBPG0ENo6kG4+EJsYO6WIXytYoD2K73fFz4eM6s/i7JaP";
    let wrapped = "AQIDBFKvzy0HmldW5cj9VBzp4TrWuIDb30eJ8hIuKLWuqXBOtNwn0gFSkRc0HdoBX2YEgJbVbxDQ\naRfYwuyzC6sljW0=\n";
    let old = json!({"rabbit_version": "3.5.7"});
    for (mut file, hash, algorithm, logs_in) in [
        (old.clone(), md5, None, true),
        (old.clone(), sha256, None, false),
        (old, sha256, Some("rabbit_password_hashing_sha256"), true),
        (
            json!({"rabbitmq_version": "3.0.1", "rabbit_version": "4.0.0"}),
            md5,
            None,
            true,
        ),
        (json!({"rabbit_version": "3.6.0"}), sha256, None, true),
        (json!({"rabbit_version": 3.5}), sha256, None, true),
        (json!({}), md5, None, false),
        (json!({}), md5, Some("undefined"), true),
        (
            json!({}),
            wrapped,
            Some("rabbit_password_hashing_sha512"),
            true,
        ),
    ] {
        file["users"] =
            json!([{"name": "clerk", "password_hash": hash, "hashing_algorithm": algorithm}]);
        file["permissions"] = json!([{"user": "clerk", "configure": "", "write": "", "read": ""}]);
        let broker = with(file.to_string()).start().await.unwrap();
        let login = log_in(&broker, "clerk:stamp", "%2f").await;
        assert_eq!(login.is_ok(), logs_in, "{file}");
        log_in(&broker, "clerk:stamP", "%2f").await.unwrap_err();
    }
}

#[tokio::test]
async fn what_rabbitmq_imports_or_skips_loads() {
    let binding = |source| json!({"source": source, "destination": "q", "destination_type": "queue", "properties_key": "~"});
    let file = json!({
        "users": [{
            "name": "clerk", "password": "stamp", "administrator": true,
            "permissions": {"/": {"configure": "", "write": "", "read": ""}},
        }],
        "exchanges": [
            {"name": "amq.direct", "type": "topic"},
            {"name": "amq.rabbitmq.event", "type": "topic"},
            {"name": "twice", "type": "direct"},
            {"name": "twice", "type": "topic"},
        ],
        "queues": [
            {"name": "amq.gen-1"},
            {"name": "q", "exclusive": false, "arguments": {"x-max-length": 1}},
            {"name": "q", "arguments": {"x-max-length": 2}},
            {"name": "vans", "type": "classic", "arguments": {"x-queue-type": "quorum"}},
        ],
        "bindings": [binding(""), binding("amq.rabbitmq.log"), binding("twice")],
    });
    let broker = with(file.to_string()).start().await.unwrap();
    log_in(&broker, "clerk:stamp", "%2f").await.unwrap();
    let queue = broker.queue("q");
    assert!(queue.put("1") && queue.put("2") && queue.ready() == 1);
    assert!(broker.queue("vans").exists() && !broker.queue("amq.gen-1").exists());
}

#[tokio::test]
async fn the_program_warns_of_what_loads_but_may_surprise() {
    let program = crate::Program::start("0 --control --definitions ../surprises.json").await;
    let (code, _, said) = crate::end(program.child).await;
    let expected = [
        r#"user "clerk": nobody can log in"#,
        r#"queue "amq.gen-1" in "/": it is skipped"#,
        r#"queue "both" in "/": `type` is ignored"#,
        r#"queue "vans" in "/": RabbitMQ's import ignores `type`, and makes a classic queue"#,
        r#"queue "limited" in "/": without the argument x-queue-type, RabbitMQ's import makes a classic queue, and refuses it"#,
        r#"queue "old" in "shop": RabbitMQ's import ignores `type`, and makes a quorum queue"#,
        r#"queue "old" in "/": the first definition counts"#,
    ];
    assert_eq!((code, said.lines().count()), (0, expected.len()), "{said}");
    for warning in expected {
        assert!(said.contains(warning), "{warning}: {said}");
    }
}

#[tokio::test]
async fn all_that_is_not_honoured_is_named() {
    let all = |user, host, read| json!({"user": user, "vhost": host, "configure": "", "write": "", "read": read});
    let file = json!({
        "vhosts": [{"name": "/", "limits": {"max-queues": 1}, "tracing": true}],
        "users": [
            {"name": "a", "password_hash": "secret!", "tags": ["impersonator"]},
            {"name": "b", "password_hash": "c2VjcmV0", "hashing_algorithm": "bcrypt"},
        ],
        "permissions": [all("nobody", "/", ""), all("a", "nowhere", ""), all("a", "/", "^(?!amq")],
        "topic_permissions": [{"user": "a", "vhost": "/", "exchange": "amq.topic", "write": "^a", "read": ".*"}],
        "parameters": [{"vhost": "/", "component": "shovel", "name": "s", "value": {"src-uri": "amqp://a:secret@b"}}],
        "policies": [
            {"vhost": "/", "name": "p", "pattern": "", "definition": {"federation-upstream": "u", "max-length": 1}},
            {"vhost": "/", "name": "malformed", "pattern": "(a", "definition": {"max-length": 1}},
        ],
        "exchanges": [{"vhost": "/", "name": "later\u{1b}[2J", "type": "x-delayed-message\u{1b}[2J"}],
        "queues": [{"vhost": "/", "name": "q", "durabel": false}, {"vhost": "nowhere", "name": "q"}],
        "bindings": [{"vhost": "/", "source": "gone", "destination": "q", "destination_type": "queue"}],
        "shovels": [{}],
    });
    let expected = [
        r#"virtual host "/": limits"#,
        r#"virtual host "/": tracing"#,
        r#"user "a": the password hash"#,
        r#"user "a": the tag "impersonator""#,
        r#"user "b": the hashing algorithm "bcrypt""#,
        r#"permissions of "nobody" in "/": there is no such user"#,
        r#"permissions of "a" in "nowhere": there is no such virtual host"#,
        r#"permissions of "a" in "/": a pattern is not supported"#,
        r#"topic permissions of "a" for "amq.topic" in "/""#,
        r#"parameter "s" in "/": the component "shovel""#,
        r#"policy "malformed" in "/": the pattern is not supported"#,
        r#"queue "q" in "/": unknown keys: "durabel""#,
        r#"the file: unknown keys: "shovels""#,
        r#"policy "p" in "/": unsupported keys: ["federation-upstream"]"#,
        r#"exchange "later\u{1b}[2J" in "/": "#,
        r#"queue "q" in "nowhere": vhost nowhere not found"#,
        r#"binding of queue "q" to "gone" with key "" in "/": no exchange 'gone'"#,
    ];
    let (broker, named) = with(file.to_string()).start_partial().await.unwrap();
    assert_eq!(named.len(), expected.len(), "{named:#?}");
    for (line, start) in named.iter().zip(expected) {
        assert!(
            line.starts_with(start) && !line.contains('\x1b') && !line.contains("secret"),
            "{line}"
        );
    }
    assert!(broker.queue("q").exists());
    let error = with(file.to_string()).start().await.unwrap_err();
    assert_eq!(
        error.downcast::<DefinitionsError>().unwrap(),
        DefinitionsError::NotHonoured(named)
    );
}

#[test]
fn a_malformed_file_is_refused_with_the_place_and_without_its_values() {
    let large = vec![b' '; Builder::DEFINITIONS_MAX + 1];
    for (json, cause) in [
        (&large[..], "more than 32 MiB"),
        (
            b"{\"queues\": [{\"name\": \"caf\xe9\"}]}",
            "save the file as UTF-8",
        ),
        (b"{\0}\0", "save the file as UTF-8"),
        (b"", "is empty"),
        (b"// ours\n{}", "a comment"),
        (br#""secret""#, "something else than `{`"),
        (br#"{"error": "not_authorised"}"#, "not a JSON object with"),
        (b"{\"queues\": [\n,", "line 2"),
        (br#"{"queues": [], "queues": []}"#, "twice"),
        (br#"{"users": "secret"}"#, "`users` must be an array"),
        (br#"{"users": ["secret"]}"#, "`users[0]` must be an object"),
        (
            br#"{"queues": [{"name": "a"}, {"name": "b", "durable": "secret"}]}"#,
            "`queues[1].durable` must be true",
        ),
        (br#"{"queues": [{"name": ""}]}"#, "not empty"),
        (
            br#"{"exchanges": [{"name": "a"}]}"#,
            "`exchanges[0].type` is missing",
        ),
        (
            br#"{"vhosts": [{"name": "a"}, {"name": "b"}], "queues": [{"name": "q"}]}"#,
            "`queues[0].vhost` must be",
        ),
    ] {
        let error = Broker::builder().definitions(json).unwrap_err().to_string();
        assert!(
            error.contains(cause) && !error.contains("secret"),
            "{cause}: {error}"
        );
    }
}
