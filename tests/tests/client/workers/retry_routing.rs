//! How a retried or replayed message gets back to its queue, and on to a dead-letter exchange.

use std::future::ready;
use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::codec::Method;
use amqp_client::prelude::*;
use amqp_client::{Connection, ExchangeDelete, QueueDelete};
use amqp_tests::proxy::{Passing, method_frame};
use amqp_tests::{Log, Proxy, Version};
use serde_json::{Value, json};
use tokio::time::sleep;
use tracing::Level;

use super::shop::{DELAY, Shop, failing};
use super::unavailable_queues::{SECOND, client_of, create, fill, start, typed, with_work};
use crate::fixtures::queue::{Running, Seen, Stage};
use crate::support::*;

on_each_stage!(
    a_dead_letter_exchange_gets_a_retry_by_its_first_keys,
    a_user_with_few_permissions_retries_and_replays,
    the_definitions_of_the_guide_keep_the_keys,
    those_definitions_work_where_a_passive_declaration_needs_configure,
    what_release_0_1_9_has_stored_is_handled,
    the_alternate_exchange_of_a_policy_takes_no_retry,
);

const GUIDE: &str = include_str!("../../../../amqp-client/guide/retries.md");

/// From the guide of that release.
const RELEASED_DEFINITIONS: &str = include_str!("operator-0.1.9.json");

fn queue(name: &str, arguments: Value) -> Value {
    json!({"vhost": "/", "name": name, "durable": true, "auto_delete": false, "arguments": arguments})
}

fn direct(name: &str) -> Value {
    json!({"vhost": "/", "name": name, "type": "direct", "durable": true, "auto_delete": false,
           "internal": false, "arguments": {}})
}

fn binding(exchange: &str, key: &str, queue: &str) -> Value {
    json!({"vhost": "/", "source": exchange, "routing_key": key, "destination": queue,
           "destination_type": "queue", "arguments": {}})
}

fn permissions(configure: &str, write: &str) -> Value {
    json!({"permissions": [
        {"vhost": "/", "user": "app", "configure": configure, "write": write, "read": ".*"}
    ]})
}

/// Adds `orders` to `definitions`. A policy sends its dead letters with the key `dead_key` to `dead`.
async fn shop(stage: Stage, mut definitions: Value, dead_key: &str) -> Shop {
    let classic = |name| queue(name, json!({"x-queue-type": "classic"}));
    let policy = json!({"vhost": "/", "name": "dlx", "pattern": "^orders$", "apply-to": "queues",
                        "priority": 0, "definition": {"dead-letter-exchange": "dlx"}});
    for (list, item) in [
        ("queues", queue("orders", json!({"x-queue-type": "quorum"}))),
        ("queues", classic("dead")),
        // The default exchange would route to these by the first keys.
        ("queues", classic("new")),
        ("queues", classic("copy")),
        ("exchanges", direct("sales")),
        ("exchanges", direct("dlx")),
        ("bindings", binding("sales", "new", "orders")),
        ("bindings", binding("dlx", dead_key, "dead")),
        ("policies", policy),
    ] {
        let mut items = definitions[list].as_array().cloned().unwrap_or_default();
        items.push(item);
        definitions[list] = items.into();
    }
    Shop::open(stage, "classic", definitions).await
}

/// Rejects one message as a retry, and another after it was retried, parked and replayed.
async fn reject_a_retry_and_a_replay(shop: &Shop) {
    let worker = || shop.app.worker("orders").retries(1, DELAY);
    let (running, calls) = failing(worker()).await;
    for (body, count) in [("reject 2", 2), ("park", 4)] {
        shop.publish("sales", "new", message(body).cc(["copy"]))
            .await;
        calls.at_least(count).await;
    }
    shop.until_length("orders.parked", 1).await;
    running.stop().await;
    assert_eq!(calls.all(), ["1 sales/new", "2 sales/new"].repeat(2));

    assert_eq!(shop.app.replay_parked("orders").await.unwrap(), 1);
    let calls = Seen::default();
    let noted = calls.clone();
    let running = Running::start(worker(), move |order| {
        order.reject();
        let route = format!("{}/{}", order.exchange(), order.routing_key());
        noted.push((order.attempt(), route));
        ready(Ok(()))
    });
    let running = running.await;
    assert_eq!(calls.at_least(1).await, [(1, "sales/new".to_owned())]);
    assert!(shop.app.health().is_ready(), "{}", shop.app.health());
    running.stop().await;

    for stray in ["new", "copy"] {
        assert!(shop.admin.get(stray).await.unwrap().is_none(), "{stray}");
    }
}

async fn a_dead_letter_exchange_gets_a_retry_by_its_first_keys(stage: Stage) {
    // The last binding is the workaround that the guide of 0.1.9 gave.
    for dead_key in ["new", "copy", "orders"] {
        let shop = shop(stage, json!({}), dead_key).await;
        reject_a_retry_and_a_replay(&shop).await;
        shop.until_length("dead", 2).await;
    }
}

/// These users cannot keep the keys, so the dead-letter exchange is bound by the queue's name.
async fn the_alternate_exchange_of_a_policy_takes_no_retry(stage: Stage) {
    let policy = json!({"vhost": "/", "name": "unrouted", "pattern": "^orders", "priority": 0,
                        "apply-to": "exchanges", "definition": {"alternate-exchange": "amq.fanout"}});
    let definitions =
        json!({"policies": [policy], "bindings": [binding("amq.fanout", "", "copy")]});
    let shop = shop(stage, definitions, "new").await;
    let (running, _) = failing(shop.app.worker("orders").retries(1, DELAY)).await;
    let delete = QueueDelete::new("orders.retry.101");
    shop.channel().await.queue_delete(delete).await.unwrap();

    shop.publish("sales", "new", message("tea")).await;
    shop.until_length("orders.parked", 1).await;
    running.stop().await;
}

async fn a_user_with_few_permissions_retries_and_replays(stage: Stage) {
    let released: Value = serde_json::from_str(RELEASED_DEFINITIONS).unwrap();
    let may_not_bind = permissions(".*", r"^(amq\.default|.*\.retry\.\d+)?$");
    for (definitions, exchanges_exist) in [
        (permissions(".*", r"^(amq\.default)?$"), false),
        (may_not_bind, false),
        (released.clone(), false),
        (released, true),
    ] {
        println!("{definitions}, {exchanges_exist}");
        let shop = shop(stage, definitions, "orders").await;
        if exchanges_exist {
            let worker = shop.admin.worker("orders").retries(1, DELAY);
            failing(worker).await.0.stop().await;
        }
        reject_a_retry_and_a_replay(&shop).await;
        shop.until_length("dead", 2).await;
    }
}

fn definitions_of_the_guide() -> Value {
    let (_, rest) = GUIDE.split_once("```json").unwrap();
    let (definitions, _) = rest.split_once("```").unwrap();
    serde_json::from_str(definitions).unwrap()
}

/// A proxy imitates RabbitMQ 4.2.6 and 4.3.0: without the flag `passive`, each version checks the
/// configure permission.
async fn those_definitions_work_where_a_passive_declaration_needs_configure(stage: Stage) {
    let mut shop = shop(stage, definitions_of_the_guide(), "new").await;
    let proxy = Proxy::start(shop.address).await;
    proxy.hook(|| {
        Box::new(|passing, out| {
            let Passing::Client(frame) = &passing else {
                return out.pass(passing);
            };
            let active = match frame.method() {
                Some(Method::ExchangeDeclare(mut declare)) => {
                    declare.passive = false;
                    method_frame(frame.channel, &declare)
                }
                Some(Method::QueueDeclare(mut declare)) => {
                    declare.passive = false;
                    method_frame(frame.channel, &declare)
                }
                _ => frame.clone(),
            };
            out.tell_server(&active);
        })
    });
    shop.app = shop.app_at(proxy.address()).await;
    reject_a_retry_and_a_replay(&shop).await;
    shop.until_length("dead", 2).await;
}

async fn the_definitions_of_the_guide_keep_the_keys(stage: Stage) {
    let shop = shop(stage, definitions_of_the_guide(), "new").await;
    let log = Log::of_this_thread(Level::WARN);
    reject_a_retry_and_a_replay(&shop).await;
    shop.until_length("dead", 2).await;
    assert_eq!(log.count("retry queue"), 0);
}

/// The queues and headers are those that the worker of that release writes.
async fn what_release_0_1_9_has_stored_is_handled(stage: Stage) {
    let shop = shop(stage, json!({}), "new").await;
    let retry_queue = |name| {
        typed(name, Quorum)
            .dead_letter_strategy(DeadLetterStrategy::AtLeastOnce)
            .overflow(QueueOverflow::RejectPublish)
            .dead_letter_exchange("")
            .dead_letter_routing_key("orders")
    };
    let old_queues = Topology::new()
        .queue(retry_queue("orders.retry").message_ttl(DELAY))
        .queue(retry_queue("orders.retry.2"))
        .queue(QueueDeclare::new("orders.parked").durable());
    shop.admin.declare(old_queues).await.unwrap();
    let stored = |body, failures: i64| {
        message(body)
            .persistent()
            .header("x-first-exchange", "sales")
            .header("x-first-routing-key", "new")
            .header("x-retries", failures)
            .header("x-error", "no stock")
    };
    let orders = Topology::new().queue(typed("orders", Quorum));
    shop.app.declare(orders).await.unwrap();
    let (running, calls) = failing(shop.app.worker("orders").retries(3, DELAY)).await;

    shop.publish("", "orders.retry", stored("reject 3", 1))
        .await;
    calls.at_least(2).await;
    let numbered = stored("reject 4", 2).ttl(DELAY);
    shop.publish("", "orders.retry.2", numbered).await;
    calls.at_least(4).await;
    shop.publish("", "orders.parked", stored("reject 1", 4))
        .await;
    assert_eq!(shop.app.replay_parked("orders").await.unwrap(), 1);

    let expected = [2, 3, 3, 4, 1].map(|attempt| format!("{attempt} sales/new"));
    assert_eq!(calls.at_least(5).await, expected);
    shop.until_length("dead", 3).await;
    running.stop().await;
}

/// Such a user's retries have the name of the queue as their key.
#[tokio::test]
async fn a_worker_without_exchanges_warns_if_its_topology_drops_a_retry() {
    let stage = Stage::in_memory(Version::V4_3).await;
    for (kind, dead_key, warnings) in [
        (ExchangeKind::Direct, "new", 1),
        (ExchangeKind::Topic, "new.#", 1),
        (ExchangeKind::Direct, "orders", 0),
        (ExchangeKind::Topic, "#", 0),
        (ExchangeKind::Fanout, "new", 0),
    ] {
        let may_not_write = permissions(".*", r"^(amq\.default|dlx|dead)?$");
        let shop = Shop::open(stage, "classic", may_not_write).await;
        let topology = Topology::new()
            .exchange(ExchangeDeclare::new("dlx", kind))
            .queue(typed("orders", Classic).dead_letter_exchange("dlx"))
            .queue(typed("dead", Classic))
            .binding(Binding::queue("dead").to("dlx").key(dead_key));
        shop.app.declare(topology).await.unwrap();

        let log = Log::of_this_thread(Level::WARN);
        failing(shop.app.worker("orders")).await.0.stop().await;
        let found = log.count("can be lost if it is dead-lettered");
        assert_eq!(found, warnings, "{dead_key}");
    }
}

/// The deletion of a queue also removes its binding to the way back.
#[tokio::test(start_paused = true)]
async fn a_retry_finds_a_queue_that_was_made_anew() {
    for case in ["declared", "foreign", "stopped", "second worker stopped"] {
        let (broker, mut client) = with_work(Quorum).await;
        if case != "declared" {
            client = client_of(&broker).await;
        }
        let worker = || client.worker("work").retries(1, 20 * SECOND);
        let (running, seen) = start(worker()).await;
        fill(&broker, 0..1);
        sleep(SECOND).await;
        match case {
            "stopped" => running.stop().await,
            "second worker stopped" => start(worker()).await.0.stop().await,
            _ => {}
        }

        assert!(broker.queue("work").delete());
        create(&broker, typed("work", Quorum)).await;
        sleep(30 * SECOND).await;
        if case == "stopped" {
            // The retry queue has kept the message, and offers it again after three minutes.
            let _running = start(worker()).await;
            sleep(400 * SECOND).await;
        } else {
            assert_eq!(seen.all(), [0, 0], "{case}");
        }
        assert_eq!(broker.queue("work.parked").ready(), 1, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_declares_a_deleted_part_of_the_way_again() {
    for (is_queue, name) in [
        (true, "work.retry.101"),
        (false, "work.retry.101"),
        (false, "work.retry.100"),
    ] {
        let (broker, client) = with_work(Quorum).await;
        let (_running, seen) = start(client.worker("work").retries(1, SECOND)).await;
        let (near, far) = tokio::io::duplex(1 << 16);
        broker.serve(far);
        let operator = Connection::open_over(near, ConnectOptions::new()).await;
        let operator = operator.unwrap();
        let channel = operator.open_channel().await.unwrap();
        match is_queue {
            true => _ = channel.queue_delete(QueueDelete::new(name)).await.unwrap(),
            false => channel
                .exchange_delete(ExchangeDelete::new(name))
                .await
                .unwrap(),
        }
        // Nothing tells a client that the broker misses a dead-letter exchange.
        if name == "work.retry.100" {
            reconnected(&client, || cut(&broker)).await;
        }

        fill(&broker, 0..1);
        sleep(20 * SECOND).await;
        assert_eq!(seen.all(), [0, 0], "{is_queue}, {name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_waits_while_its_queue_is_full() {
    let (broker, client) = with_work(Quorum).await;
    let short = typed("short", Classic).max_length(1);
    create(&broker, short.overflow(QueueOverflow::RejectPublish)).await;
    let (running, seen) = start(client.worker("short").retries(1, 5 * SECOND)).await;
    let short = broker.queue("short");
    assert!(short.put("0"));
    sleep(SECOND).await;
    running.stop().await;
    assert!(short.put("100"));
    sleep(10 * SECOND).await;
    assert_eq!((seen.all(), short.ready()), (vec![0], 1));

    let (_running, seen) = start(client.worker("short").retries(1, 5 * SECOND)).await;
    sleep(Duration::from_secs(400)).await;
    assert_eq!(seen.all(), [100, 0]);
}

#[tokio::test(start_paused = true)]
async fn others_may_delete_the_queue_of_a_worker_that_has_stopped() {
    let (broker, client) = with_work(Quorum).await;
    create(&broker, typed("other", Quorum)).await;
    start(client.worker("other")).await.0.stop().await;
    assert!(broker.queue("other").delete());
    reconnected(&client, || cut(&broker)).await;
    sleep(10 * SECOND).await;
    assert!(client.health().is_ready(), "{}", client.health());
}
