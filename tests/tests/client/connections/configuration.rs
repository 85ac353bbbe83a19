//! Input as people type and save it.

use amqp_client::client::DefinitionsError;
use amqp_client::{Binding, Client, ConnectOptions, QueueDeclare, QueueType, Topology, Uri};
use amqp_tests::log::Log;
use amqp_tests::{Broker, Version};
use serde_json::{Value, json};
use tracing::Level;

use crate::support::soon;

const DEFINITIONS: &str = include_str!("definitions.json");

#[tokio::test]
async fn a_cluster_from_a_configuration_file_connects_to_the_node_that_is_up() {
    let broker = amqp_broker::Broker::start().await.unwrap();
    let down = amqp_tests::address::reserved();
    let hosts: String = format!("{down}, {}", broker.address());
    let uri: Uri =
        serde_json::from_value(json!(format!("amqp://guest:guest@{hosts}\r\n"))).unwrap();
    assert_eq!(ConnectOptions::from(&uri).addresses_or_default().len(), 2);
    soon("a borrowed URI", Client::connect(&uri)).await.unwrap();
    soon("an owned URI", Client::connect(uri)).await.unwrap();

    let error = serde_json::from_value::<Uri>(json!("amqp://app:secret@host:x")).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the port of the URI is not a number from 1 to 65535"
    );
}

#[test]
fn an_invisible_character_in_a_valid_uri_is_logged() {
    let log = Log::of_this_thread(Level::WARN);
    for (uri, expected) in [
        (
            "amqp://app:secret@mq/%2f\u{a0}",
            "U+00A0 (no-break space) at byte 24",
        ),
        ("amqps://mq?cacertfile=ca.pem\u{200b}", "U+200B"),
        ("amqp://app:secret\u{a0}@mq", "user name or password"),
        ("\u{a0}amqp://app:secret@mq/B\u{fc}cher%C2%A0", ""),
    ] {
        uri.parse::<Uri>().unwrap();
        let said: String = log.take();
        assert!(
            said.contains(expected) && !said.contains("secret"),
            "{said}"
        );
        assert_eq!(said.contains("U+"), expected.contains("U+"), "{said}");
        assert_eq!(said.is_empty(), expected.is_empty(), "{said}");
    }
}

#[tokio::test]
async fn errors_name_a_no_break_space_after_a_valid_uri() {
    let broker = amqp_broker::Broker::start().await.unwrap();
    let refused = Client::connect(format!("{}\u{a0}", broker.url()));
    let error = soon("the refusal", refused).await.unwrap_err();
    assert!(error.to_string().contains("invisible character"), "{error}");
    let shown: String = format!("{error:#}");
    assert!(shown.contains("U+00A0 (no-break space)"), "{shown}");

    let refused = Client::connect(format!(
        "amqps://{}?cacertfile=ca.pem\u{a0}",
        broker.address()
    ));
    let shown: String = format!("{:#}", soon("the refusal", refused).await.unwrap_err());
    assert!(shown.contains(r"ca.pem\u{a0}"), "{shown}");
}

on_each_version!(a_trailing_slash_is_named);

async fn a_trailing_slash_is_named(version: Version) {
    let address = Broker::shared(version).await.address();
    for (vhost, is_named) in [("", true), ("typo", false)] {
        let refused = Client::connect(format!("amqp://guest:guest@{address}/{vhost}"));
        let error = soon("the refusal", refused).await.unwrap_err();
        for text in [format!("{error}"), format!("{error:#}")] {
            assert_eq!(
                text.contains("trailing slash") && text.contains("%2f"),
                is_named,
                "{text}"
            );
        }
    }
}

/// RabbitMQ refuses an exchange or queue that is not equivalent, and adds a binding whose field types differ.
#[tokio::test]
async fn definitions_declare_what_v4_3_imports() {
    let node = Broker::shared(Version::V4_3).await;
    let contents = async |vhost: &str| -> String {
        node.eval(&format!(
            "V = <<\"{vhost}\">>, {{length(rabbit_exchange:list(V)), length(rabbit_amqqueue:list(V)), \
             length(rabbit_binding:list(V))}}"
        ))
        .await
    };
    let (imported, empty) = (node.vhost("imported").await, node.vhost("empty").await);
    let json: String = DEFINITIONS.replace("shop", &imported.name);
    let import: String = format!(
        "rabbit_definitions:import_raw(list_to_binary({:?}))",
        json.as_bytes()
    );
    assert_eq!(node.eval(&import).await, "ok");
    let expected: String = contents(&imported.name).await;
    assert_ne!(contents(&empty.name).await, expected);
    for vhost in [&imported, &empty] {
        let client: Client = soon("connecting", Client::connect(&vhost.uri))
            .await
            .unwrap();
        let topology: Topology = Topology::from_definitions(&json, &imported.name).unwrap();
        client.declare(topology).await.unwrap();
        assert_eq!(contents(&vhost.name).await, expected);
    }
}

fn read(json: impl AsRef<[u8]>, virtual_host: &str) -> String {
    format!(
        "{:?}",
        Topology::from_definitions(json, virtual_host).unwrap()
    )
}

#[test]
fn definitions_are_read_as_editors_and_shells_save_them() {
    let windows: String = format!("\u{feff}{}", DEFINITIONS.replace('\n', "\r\n"));
    let utf16 = |unit: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(unit).collect();
    let files: [Vec<u8>; 6] = [
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        windows.clone().into(),
        DEFINITIONS
            .replace("60000", "6e+04")
            .replace(": 7,", ": 7.0,")
            .into(),
        // An export of one virtual host.
        DEFINITIONS.replace("\"vhost\": \"shop\",", "").into(),
        DEFINITIONS.replace("{}", "[]").into(),
    ];
    for file in files {
        assert_eq!(read(file, "shop"), read(DEFINITIONS, "shop"));
    }
}

#[test]
fn definitions_in_utf16_need_their_byte_order_mark() {
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        let file = Vec::from_iter(DEFINITIONS.encode_utf16().flat_map(unit));
        let error = Topology::from_definitions(file, "shop").unwrap_err();
        assert!(matches!(error, DefinitionsError::Encoding), "{error}");
    }
}

#[test]
fn definitions_give_what_a_client_may_declare_in_one_virtual_host() {
    let binding = |source: &str, queue: &str| -> Value {
        json!({ "vhost": "/", "source": source, "destination": queue, "destination_type": "queue" })
    };
    let file: Value = json!({
        "vhosts": [{ "name": "/" }, { "name": "other" }, { "name": "empty" }],
        "exchanges": [
            { "vhost": "/", "name": "amq.rabbitmq.log", "type": "topic" },
            { "vhost": "/", "name": "", "type": "direct" },
        ],
        "queues": [
            { "vhost": "/", "name": "a", "type": "quorum" },
            { "vhost": "/", "name": "amq.gen-1" },
            { "vhost": "other", "name": "b" },
        ],
        "bindings": [binding("amq.topic", "a"), binding("amq.topic", "amq.gen-1"), binding("", "a")],
    });
    let expected: Topology = Topology::new()
        .queue(
            QueueDeclare::new("a")
                .durable()
                .queue_type(QueueType::Quorum),
        )
        .binding(Binding::queue("a").to("amq.topic"));
    assert_eq!(read(file.to_string(), "/"), format!("{expected:?}"));
    assert_eq!(
        read(file.to_string(), "empty"),
        format!("{:?}", Topology::new())
    );
}

#[test]
fn a_queue_type_that_an_import_would_ignore_is_logged() {
    let log = Log::of_this_thread(Level::WARN);
    let (none, argument) = (json!({}), json!({ "x-queue-type": "quorum" }));
    // The default of the virtual host, the queue, and the type of RabbitMQ's import if that is another one.
    for (default, kind, durable, arguments, imported) in [
        (None, "quorum", true, &none, Some("classic")),
        (Some("undefined"), "stream", true, &none, Some("classic")),
        (Some("quorum"), "classic", true, &none, Some("quorum")),
        (Some("quorum"), "classic", false, &none, None),
        (Some("quorum"), "quorum", true, &none, None),
        (None, "classic", true, &none, None),
        (None, "quorum", true, &argument, None),
    ] {
        let metadata: Value = json!({ "default_queue_type": default });
        let queue: Value =
            json!({ "name": "vans", "type": kind, "durable": durable, "arguments": arguments });
        for file in [
            json!({ "vhosts": [{ "name": "/", "metadata": metadata }], "queues": [queue] }),
            json!({ "metadata": metadata, "queues": [queue] }),
        ] {
            assert!(read(file.to_string(), "/").contains(kind), "{file}");
            let said: String = log.take();
            match imported {
                Some(it) => assert!(
                    said.contains("vans") && said.contains(&format!("makes a {it} queue")),
                    "{file}: {said}"
                ),
                None => assert_eq!(said, "", "{file}"),
            }
        }
    }
    let elsewhere: Value = json!({
        "vhosts": [{ "name": "/", "metadata": [] }, { "name": "other" }],
        "queues": [{ "vhost": "other", "name": "vans", "type": "quorum" }],
    });
    read(elsewhere.to_string(), "/");
    assert_eq!(log.take(), "");
}

#[test]
fn a_misspelled_type_or_virtual_host_is_logged() {
    let log = Log::of_this_thread(Level::WARN);
    let file: Value = json!({
        "vhosts": [{ "name": "shop" }, { "name": "other" }],
        "queues": [
            { "vhost": "shop", "name": "a", "type": "Quorum" },
            { "vhost": "Shop", "name": "b" },
            { "vhost": "other", "name": "c" },
        ],
    });
    read(file.to_string(), "shop");
    let said: String = log.take();
    assert_eq!(said.lines().count(), 2, "{said}");
    assert!(
        said.contains("\"Quorum\"") && said.contains("\"Shop\""),
        "{said}"
    );
}

#[test]
fn faulty_definitions_name_their_fault() {
    let changed = |from: &str, to: &str| -> Vec<u8> { DEFINITIONS.replacen(from, to, 1).into() };
    for (file, expected) in [
        (vec![0; (32 << 20) + 1], "33554433 bytes, at most 32 MiB"),
        (
            b"{\"queues\": [{\"name\": \"B\xFCcher\"}]}".into(),
            "save the file as UTF-8",
        ),
        (b"\xFF\xFE{".into(), "save the file as UTF-8"),
        (b"".into(), "not a JSON object"),
        (b"{\"users\": []}".into(), "not a JSON object"),
        (b"\"secret\"".into(), "not a JSON object"),
        (changed("true", "\"yes\""), "expected a boolean at line 6"),
        (
            changed("\"queue\"", "\"a\\nb\""),
            r#"`destination_type` is "a\nb""#,
        ),
        (
            changed("x-max-length", "x-max-priority"),
            "the key occurs twice at line 6",
        ),
        (
            DEFINITIONS.replace("shop", "/").into(),
            r#"no virtual host "shop", only ["/"]"#,
        ),
        (
            br#"{"vhosts": [{"name": "/"}, {"name": "shop"}], "queues": [{"name": "a"}]}"#.into(),
            "the queue 'a' needs a `vhost`",
        ),
    ] {
        let error: DefinitionsError = Topology::from_definitions(file, "shop").unwrap_err();
        let shown: String = format!("{error} {error:?}");
        assert!(
            shown.contains(expected) && !shown.contains("secret"),
            "{shown}"
        );
    }
}
