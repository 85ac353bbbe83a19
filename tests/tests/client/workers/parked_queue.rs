//! The type and the arguments of a worker's parked queue.

use amqp_client::QueueDelete;
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::prelude::*;
use serde_json::json;
use tokio::time::sleep;

use super::shop::{DELAY, Shop, failing};
use super::unavailable_queues::{SECOND, create, fill, start, with_work};
use crate::fixtures::queue::Stage;
use crate::support::*;

on_each_version!(v4_0 V4_0: a_new_parked_queue_is_as_safe_as_the_workers_queue an_existing_parked_queue_stays a_parked_queue_of_an_earlier_release_stays_in_use instances_with_different_topologies_share_a_parked_queue a_full_parked_queue_drops_nothing a_full_parked_queue_costs_no_good_message);
on_each_version!(v4_3 V4_3: a_new_parked_queue_is_as_safe_as_the_workers_queue an_existing_parked_queue_stays a_parked_queue_of_an_earlier_release_stays_in_use instances_with_different_topologies_share_a_parked_queue a_full_parked_queue_drops_nothing a_full_parked_queue_costs_no_good_message);
on_each_stage!(memory_4_3 V4_3: a_new_parked_queue_is_as_safe_as_the_workers_queue an_existing_parked_queue_stays a_parked_queue_of_an_earlier_release_stays_in_use instances_with_different_topologies_share_a_parked_queue a_full_parked_queue_drops_nothing a_full_parked_queue_costs_no_good_message);

fn plain(name: &str) -> QueueDeclare {
    QueueDeclare::new(name).durable()
}

fn classic(name: &str) -> QueueDeclare {
    plain(name).queue_type(Classic)
}

fn quorum(name: &str) -> QueueDeclare {
    plain(name).queue_type(Quorum)
}

fn rejecting(queue: QueueDeclare) -> QueueDeclare {
    queue.overflow(QueueOverflow::RejectPublish)
}

/// Each quorum parked queue of 0.1.10 is like this.
fn drops_head(name: &str) -> QueueDeclare {
    quorum(name).delivery_limit(1_000_000)
}

/// Each quorum parked queue of 0.1.11 is like this.
fn rejects(name: &str) -> QueueDeclare {
    rejecting(drops_head(name))
}

type Declaration = fn(&str) -> QueueDeclare;

/// The worker's own queue, and its new parked queue if the default type is classic, and if it is
/// quorum.
const QUEUES: [(Declaration, [Declaration; 2]); 6] = [
    (quorum, [drops_head, drops_head]),
    (classic, [plain, drops_head]),
    (plain, [plain, drops_head]),
    (|name| rejecting(quorum(name)), [rejects, rejects]),
    (|name| rejecting(classic(name)), [plain, rejects]),
    (|name| rejecting(plain(name)), [plain, rejects]),
];

/// Parks a message, and checks that the broker takes `expected` for the declaration of its queue.
async fn park_in(shop: &Shop, queue: &str, expected: Declaration) {
    let parked = format!("{queue}.parked");
    shop.publish("", queue, message("tea")).await;
    shop.until_length(&parked, 1).await;
    let channel = shop.channel().await;
    channel.queue_declare(expected(&parked)).await.unwrap();
}

async fn a_new_parked_queue_is_as_safe_as_the_workers_queue(stage: Stage) {
    for (column, default_type) in ["classic", "quorum"].into_iter().enumerate() {
        let shop = Shop::open(stage, default_type, json!({})).await;
        for (row, (queue, expected)) in QUEUES.into_iter().enumerate() {
            let name = &format!("row-{row}");
            let (queue, expected) = (queue(name), expected[column]);
            println!("{name} by default {default_type}");
            shop.app
                .declare(Topology::new().queue(queue))
                .await
                .unwrap();
            let (running, _) = failing(shop.app.worker(name).retries(0, DELAY)).await;
            park_in(&shop, name, expected).await;

            let delete = QueueDelete::new(format!("{name}.parked"));
            shop.channel().await.queue_delete(delete).await.unwrap();
            park_in(&shop, name, expected).await;
            running.stop().await;
        }
    }
}

/// A declaration by the program also holds when the queue is made anew.
async fn an_existing_parked_queue_stays(stage: Stage) {
    for default_type in ["classic", "quorum"] {
        let shop = Shop::open(stage, default_type, json!({})).await;
        for (name, owner) in [("own", &shop.app), ("foreign", &shop.admin)] {
            let parked = format!("{name}.parked");
            let topology = || Topology::new().queue(plain(&parked));
            owner.declare(topology()).await.unwrap();
            let queue = Topology::new().queue(plain(name).queue_type(Quorum));
            shop.app.declare(queue).await.unwrap();
            let (running, _) = failing(shop.app.worker(name).retries(0, DELAY)).await;
            park_in(&shop, name, plain).await;

            if name == "own" {
                let delete = QueueDelete::new(&parked);
                shop.channel().await.queue_delete(delete).await.unwrap();
                park_in(&shop, name, plain).await;
            }
            owner.declare(topology()).await.unwrap();
            assert!(shop.app.health().is_ready(), "{}", shop.app.health());
            running.stop().await;
        }
    }
}

/// The worker also makes such a queue anew, and then with today's arguments.
async fn a_parked_queue_of_an_earlier_release_stays_in_use(stage: Stage) {
    for (column, default_type) in ["classic", "quorum"].into_iter().enumerate() {
        let shop = Shop::open(stage, default_type, json!({})).await;
        let channel = shop.channel().await;
        let releases: [(_, Declaration); 3] = [(9, plain), (10, drops_head), (11, rejects)];
        for (release, existing) in releases {
            // Without a stated type, the worker has made no quorum queue unless that is the
            // default.
            let rows: &[usize] = match (default_type, release) {
                ("classic", 10..) => &[0, 3],
                _ => &[0, 2, 3, 5],
            };
            for &row in rows {
                let (queue, expected) = QUEUES[row];
                let name = &format!("row-{row}-release-{release}");
                println!("{name} by default {default_type}");
                let parked = format!("{name}.parked");
                channel.queue_declare(existing(&parked)).await.unwrap();
                shop.publish("", &parked, message("old")).await;
                let topology = Topology::new().queue(queue(name));
                shop.app.declare(topology).await.unwrap();

                let (running, _) = failing(shop.app.worker(name).retries(0, DELAY)).await;
                shop.publish("", name, message("new")).await;
                shop.until_length(&parked, 2).await;
                channel.queue_declare(existing(&parked)).await.unwrap();
                for body in [b"old", b"new"] {
                    let delivery = shop.admin.get(&parked).await.unwrap().unwrap();
                    assert_eq!(delivery.body(), body);
                    delivery.ack();
                }

                let delete = QueueDelete::new(&parked);
                channel.queue_delete(delete).await.unwrap();
                park_in(&shop, name, expected[column]).await;
                running.stop().await;
            }
        }
    }
}

/// Only `app` knows that the worker's queue rejects. The first instance decides.
async fn instances_with_different_topologies_share_a_parked_queue(stage: Stage) {
    let shop = Shop::open(stage, "classic", json!({})).await;
    for (name, clients, expected) in [
        ("known", [&shop.app, &shop.admin], rejects as Declaration),
        ("unknown", [&shop.admin, &shop.app], drops_head),
    ] {
        let topology = Topology::new().work_queue(name);
        shop.app.declare(topology).await.unwrap();
        let mut instances = Vec::new();
        for client in clients {
            let worker = client.worker(name).quorum_parked_queue();
            instances.push(failing(worker.retries(0, DELAY)).await);
        }

        for _ in 0..10 {
            shop.publish("", name, message("tea")).await;
        }
        let parked = format!("{name}.parked");
        shop.until_length(&parked, 10).await;
        let channel = shop.channel().await;
        channel.queue_declare(expected(&parked)).await.unwrap();
        for (running, calls) in instances {
            assert!(!calls.all().is_empty());
            running.stop().await;
        }
    }
}

/// If the worker waited for room, its own queue would drop its head.
async fn a_full_parked_queue_costs_no_good_message(stage: Stage) {
    let policy = json!({"vhost": "/", "name": "cap", "pattern": "^jobs", "priority": 0,
                        "apply-to": "queues", "definition": {"max-length": 2}});
    let shop = Shop::open(stage, "classic", json!({"policies": [policy]})).await;
    let topology = Topology::new().queue(quorum("jobs"));
    shop.app.declare(topology).await.unwrap();
    let worker = shop.app.worker("jobs").retries(0, DELAY).concurrency(1);
    let (running, calls) = failing(worker).await;
    for count in 1..10 {
        shop.publish("", "jobs", message("tea")).await;
        calls.at_least(count).await;
    }
    running.stop().await;
}

async fn a_full_parked_queue_drops_nothing(stage: Stage) {
    let policy = json!({"vhost": "/", "name": "cap", "pattern": "parked$", "priority": 0,
                        "apply-to": "queues", "definition": {"max-length": 2}});
    let shop = Shop::open(stage, "classic", json!({"policies": [policy]})).await;
    shop.app
        .declare(Topology::new().work_queue("jobs"))
        .await
        .unwrap();
    let worker = shop.app.worker("jobs").retries(0, DELAY).concurrency(1);
    let (running, _) = failing(worker).await;
    for _ in 0..5 {
        shop.publish("", "jobs", message("tea")).await;
    }
    let says_so = || shop.app.health().to_string().contains("jobs.parked");
    until("health", says_so).await;
    running.stop().await;

    // A quorum queue takes one more than its limit.
    shop.until_length("jobs.parked", 3).await;
    shop.until_length("jobs", 2).await;
}

#[tokio::test(start_paused = true)]
async fn health_names_a_full_parked_queue_after_five_seconds() {
    let (broker, client) = with_work(Quorum).await;
    create(&broker, rejecting(classic("work.parked")).max_length(1)).await;
    let (running, _) = start(client.worker("work").retries(0, DELAY)).await;
    fill(&broker, 0..2);
    sleep(4 * SECOND).await;
    assert!(client.health().is_ready(), "{}", client.health());
    for _ in 0..40 {
        sleep(2 * SECOND).await;
        let health = client.health();
        assert!(health.to_string().contains("'work.parked'"), "{health}");
        assert_eq!(health.not_ready().len(), 1, "{health}");
    }

    broker.queue("work.parked").purge();
    sleep(11 * SECOND).await;
    assert!(client.health().is_ready(), "{}", client.health());
    running.stop().await;
}
