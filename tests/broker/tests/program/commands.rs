use std::time::{Duration, Instant};

use amqp_client::codec::{Decimal, Value};
use amqp_client::{ConfirmChannel, Consume, Message, Outcome};
use serde_json::{Value as Json, json};

use crate::{Program, end, in_time};

/// A program with the queue "orders", and a channel of the connection "shop".
async fn shop() -> (Program, ConfirmChannel) {
    let mut program = Program::start("0 --control").await;
    assert_eq!(program.ask("queue.declare", orders()).await, true);
    let channel = program.connect("shop").await.unwrap().open_channel().await;
    (program, channel.unwrap().confirm_select().await.unwrap())
}

fn orders() -> Json {
    json!({"queue": "orders"})
}

async fn order(channel: &ConfirmChannel) -> Outcome {
    let message = Message::new("tea").mandatory();
    in_time(channel.publish("", "orders", message).await.unwrap()).await
}

#[tokio::test]
async fn each_fault_of_a_publish_has_its_outcome() {
    for (mut fault, outcome, ready) in [
        (
            json!({"fault": "nack", "name": "orders", "key": "orders", "connection": "shop"}),
            "Nacked",
            0,
        ),
        (json!({"fault": "nack", "name": "other"}), "Acked", 1),
        (json!({"fault": "nack", "key": "other"}), "Acked", 1),
        (json!({"fault": "nack", "connection": "other"}), "Acked", 1),
        (json!({"fault": "return_message"}), "Returned", 0),
        (json!({"fault": "ack_before_return"}), "Acked", 0),
        (json!({"fault": "delay", "milliseconds": 80.0}), "Acked", 1),
        (
            json!({"fault": "close", "code": 406, "text": "sold out"}),
            "sold out",
            0,
        ),
        (json!({"fault": "cut"}), "Unknown", 1),
    ] {
        let (mut program, channel) = shop().await;
        fault["often"] = "once".into();
        program.ask("on_publish", fault.clone()).await;
        let began = Instant::now();
        let found = format!("{:?}", order(&channel).await);
        assert!(found.contains(outcome), "{fault}: {found}");
        let delay = fault["milliseconds"].as_f64().unwrap_or(0.0) / 1000.0;
        assert!(began.elapsed() >= Duration::from_secs_f64(delay), "{fault}");
        assert_eq!(program.ask("queue.ready", orders()).await, ready, "{fault}");
    }

    // These have no outcome, so the test waits for the confirm of the next message. That confirm is
    // delayed, or it could overtake one that the broker sends from a timer.
    for (fault, ready) in [("lose", 1), ("hold", 2)] {
        let (mut program, channel) = shop().await;
        let keys = json!({"fault": fault, "often": "once"});
        let first = program.ask("on_publish", keys).await;
        let message = Message::new("tea");
        let _confirm = channel.publish("", "orders", message).await.unwrap();
        let applied = json!({"fault": first, "times": 1});
        program.ask("fault.wait_until_applied", applied).await;
        let delay = json!({"fault": "delay", "milliseconds": 80, "often": "once"});
        program.ask("on_publish", delay).await;
        assert!(matches!(order(&channel).await, Outcome::Acked));
        assert_eq!(program.ask("queue.ready", orders()).await, ready, "{fault}");
        assert_eq!(channel.status().in_flight, 1, "{fault}");
    }
}

#[tokio::test]
async fn faults_happen_as_often_as_asked() {
    let (mut program, channel) = shop().await;
    for (often, expected) in [
        (json!("once"), "n..."),
        (json!("always"), "nnnn"),
        (json!({"times": 2}), "nn.."),
        (json!({"nth": 3}), "..n."),
        (json!({"fraction": 0.5}), ".n.n"),
    ] {
        let fault = program
            .ask("on_publish", json!({"fault": "nack", "often": often}))
            .await;
        let mut found = String::new();
        for _ in 0..4 {
            found.push(if matches!(order(&channel).await, Outcome::Acked) {
                '.'
            } else {
                'n'
            });
        }
        assert_eq!(found, expected);
        let times = program
            .ask("fault.times_applied", json!({"fault": fault}))
            .await;
        assert_eq!(times, expected.matches('n').count());
        program.ask("fault.release", json!({"fault": fault})).await;
    }
}

#[tokio::test]
async fn the_broker_works_while_a_command_waits() {
    let (mut program, channel) = shop().await;
    let held = program
        .ask("on_publish", json!({"fault": "hold", "often": "always"}))
        .await;
    let release = async {
        program
            .ask(
                "fault.wait_until_applied",
                json!({"fault": held, "times": 1}),
            )
            .await;
        let messages = program
            .ask("queue.wait_for", json!({"queue": "orders", "messages": 1}))
            .await;
        program.ask("fault.release", json!({"fault": held})).await;
        messages
    };
    let (messages, outcome) = tokio::join!(release, order(&channel));
    assert!(matches!(outcome, Outcome::Acked));
    assert_eq!(messages[0]["body"], "tea");
}

#[tokio::test]
async fn deliveries_are_spoiled_and_counted() {
    let (mut program, channel) = shop().await;
    for (fault, n) in [("lose", 1), ("repeat", 2)] {
        program
            .ask(
                "on_deliver",
                json!({"queue": "orders", "fault": fault, "often": {"nth": n}}),
            )
            .await;
    }
    for body in ["lost", "twice"] {
        program
            .ask("queue.put", json!({"queue": "orders", "body": body}))
            .await;
    }
    let mut consumer = channel.consume(Consume::new("orders")).await.unwrap();
    let first = in_time(consumer.next()).await.unwrap().unwrap();
    let second = in_time(consumer.next()).await.unwrap().unwrap();
    assert_eq!([first.body(), second.body()], [b"twice"; 2]);
    for (count, expected) in [
        ("queue.ready", 0),
        ("queue.unacked", 1),
        ("queue.consumers", 1),
    ] {
        assert_eq!(program.ask(count, orders()).await, expected, "{count}");
    }
    first.ack().unwrap();
    second.ack().unwrap();
    program.ask("queue.wait_until_empty", orders()).await;
    assert_eq!(program.ask("queue.unacked", orders()).await, 0);
    assert_eq!(program.ask("queue.consumers", orders()).await, 1);
    assert_eq!(program.ask("queue.delete", orders()).await, true);
    assert_eq!(program.ask("queue.exists", orders()).await, false);
}

#[tokio::test]
async fn connections_are_refused_cut_and_closed() {
    let mut program = Program::start("0 --control").await;
    let refuse = json!({"connection": "late", "fault": "refuse", "reason": "closed today", "often": "always"});
    program.ask("on_connect", refuse).await;
    let error = program.connect("late").await.unwrap_err();
    assert!(format!("{error:#}").contains("closed today"), "{error:#}");

    let mut connections = Vec::new();
    for name in ["twin", "twin", "other"] {
        connections.push(program.connect(name).await.unwrap());
    }
    let names = program.ask("clients", json!({})).await;
    let twin = names
        .as_array()
        .unwrap()
        .iter()
        .position(|name| name == "twin");
    program
        .ask(
            "client.close",
            json!({"client": twin, "code": 320, "text": "the older"}),
        )
        .await;
    let reason = in_time(connections[0].closed()).await;
    assert!(format!("{reason:?}").contains("the older"), "{reason:?}");
    program
        .ask(
            "client.cut_at",
            json!({"client": "other", "method": "channel.open-ok"}),
        )
        .await;
    connections[2].open_channel().await.unwrap_err();

    connections[1].open_channel().await.unwrap();
    assert_eq!(end(program.child).await, (0, String::new(), String::new()));
    let reason = in_time(connections[1].closed()).await;
    assert!(
        format!("{reason:?}").contains("CONNECTION_FORCED"),
        "{reason:?}"
    );
}

#[tokio::test]
async fn an_exchange_is_deleted() {
    let (mut program, channel) = shop().await;
    let events = || amqp_client::ExchangeDeclare::new("events", "fanout");
    channel.exchange_declare(events()).await.unwrap();
    program
        .ask("delete_exchange", json!({"exchange": "events"}))
        .await;
    channel
        .exchange_declare(events().passive())
        .await
        .unwrap_err();
}

#[tokio::test]
async fn passwords_change_queues_fail_and_the_broker_restarts() {
    let (mut program, channel) = shop().await;
    program.ask("queue.make_unavailable", orders()).await;
    channel.consume(Consume::new("orders")).await.unwrap_err();
    program.ask("queue.make_available", orders()).await;
    for mode in [1, 2] {
        let message = json!({"queue": "orders", "body": "", "properties": {"delivery_mode": mode}});
        assert_eq!(program.ask("queue.put_message", message).await, true);
    }
    program.ask("restart", json!({})).await;
    assert_eq!(program.ask("queue.purge", orders()).await, 1);

    program
        .ask("add_password", json!({"user": "guest", "password": "new"}))
        .await;
    program
        .ask(
            "expire_password",
            json!({"user": "guest", "password": "guest"}),
        )
        .await;
    program.connect("old").await.unwrap_err();
    program.url = program.url.replace(":guest@", ":new@");
    program.connect("new").await.unwrap();
}

#[tokio::test]
async fn binary_bodies_and_all_properties_go_both_ways() {
    let (mut program, channel) = shop().await;
    let message = json!({
        "exchange": "e", "routing_key": "k\u{202e}\u{7f}\u{1f600}", "body": null, "body_base64": "AP8=",
        "properties": {
            "content_type": "a", "content_encoding": "b", "delivery_mode": 2, "priority": 3,
            "correlation_id": {"$base64": "/w=="}, "reply_to": "c", "expiration": "600000", "message_id": "d",
            "timestamp": 4, "type": "e", "user_id": "guest", "app_id": "f", "cluster_id": "g",
            "headers": {
                "bytes": {"$base64": "AQ=="}, "time": {"$timestamp": 5}, "price": {"$decimal": [2, -150]},
                "nested": [{"far": {"$float": "inf"}}, null, true, -1, 0.5, "text"],
            },
        },
    });
    let mut put = message.clone();
    put["queue"] = "orders".into();
    assert_eq!(program.ask("queue.put_message", put).await, true);
    assert_eq!(
        program.ask("queue.messages", orders()).await,
        json!([message])
    );

    let mut consumer = channel.consume(Consume::new("orders")).await.unwrap();
    let delivery = in_time(consumer.next()).await.unwrap().unwrap();
    assert_eq!(delivery.body(), [0, 255]);
    assert_eq!(
        delivery.properties().correlation_id.unwrap().as_bytes(),
        [255]
    );
    let headers = delivery.headers().unwrap();
    assert_eq!(headers.get("bytes"), Some(Value::Bytes(vec![1].into())));
    assert_eq!(headers.get("time"), Some(Value::Timestamp(5)));
    assert_eq!(
        headers.get("price"),
        Some(Value::Decimal(Decimal {
            scale: 2,
            value: -150
        }))
    );
}

#[tokio::test]
async fn a_bad_line_gets_an_error_and_changes_nothing() {
    let (mut program, channel) = shop().await;
    let nack = |keys: &str| {
        format!(r#"{{"command": "on_publish", "fault": "nack", {keys}}}"#).into_bytes()
    };
    let put = |keys: &str| {
        format!(r#"{{"command": "queue.put_message", "queue": "orders", {keys}}}"#).into_bytes()
    };
    for (line, cause) in [
        (b"restart".to_vec(), "not a JSON object"),
        (b"{\"command\": ".to_vec(), "EOF"),
        (b"{\"command\": \"\xff\"}".to_vec(), "not UTF-8"),
        (b"{}".to_vec(), "`command` is missing"),
        (
            br#"{"command": "queue.burn", "queue": "orders"}"#.to_vec(),
            "unknown command \"queue.burn\"",
        ),
        (
            br#"{"command": "fault.release", "fault": 0}"#.to_vec(),
            "no fault 0",
        ),
        (
            br#"{"command": "client.cut", "client": "nobody"}"#.to_vec(),
            "no client with the name",
        ),
        (
            br#"{"command": "client.cut", "client": 0}"#.to_vec(),
            "an index into",
        ),
        (
            br#"{"command": "client.cut_at", "client": "shop", "method": "publish"}"#.to_vec(),
            "name of a method",
        ),
        (
            br#"{"command": "on_publish", "fault": "delay", "milliseconds": 1e15}"#.to_vec(),
            "a day",
        ),
        (nack(r#""name": "orders""#), "`often` is missing"),
        (
            nack(r#""often": "always", "nme": "x""#),
            "does not take the key \"nme\"",
        ),
        (nack(r#""often": "always", "often": "once""#), "twice"),
        (nack(r#""often": {"fraction": 10}"#), "0 to 1"),
        (nack(r#""often": {"nth": 0}"#), "from 1"),
        (
            nack(&format!(r#""often": {}"#, "[".repeat(100_000))),
            "deep",
        ),
        (put(r#""body_base64": "?""#), "must be base64"),
        (put(r#""body": "a", "body_base64": "Yg==""#), "differ"),
        (
            put(r#""body": "", "properties": {"priority": 256}"#),
            "`properties.priority` must be",
        ),
        (
            put(r#""body": "", "properties": {"ttl": 1}"#),
            "does not take the key \"ttl\"",
        ),
        (
            put(r#""body": "", "properties": {"headers": {"a": {"$timestamp": -1}}}"#),
            "valid values",
        ),
        (
            [vec![b' '; 24 << 20], nack(r#""often": "always""#)].concat(),
            "more than 24 MiB",
        ),
    ] {
        let answer = program.line(line).await;
        assert!(
            answer["error"]
                .as_str()
                .is_some_and(|error| error.contains(cause)),
            "{cause}: {answer}"
        );
    }
    assert!(matches!(order(&channel).await, Outcome::Acked));
    let from_windows =
        "\r\n\u{feff}{\"command\": \"queue.ready\", \"queue\": \"orders\", \"id\": [7]}\r";
    assert_eq!(
        program.line(from_windows).await,
        json!({"id": [7], "ok": 1})
    );
}
