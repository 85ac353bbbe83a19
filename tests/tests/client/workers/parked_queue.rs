//! The type and the arguments of a worker's parked queue.

use amqp_client::QueueDelete;
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::prelude::*;
use serde_json::json;

use super::shop::{DELAY, Shop, failing};
use crate::fixtures::queue::Stage;
use crate::support::*;

on_each_version!(v4_0 V4_0: a_new_parked_queue_is_as_safe_as_the_workers_queue an_existing_parked_queue_stays a_parked_queue_of_0_1_10_stays_the_workers_own a_full_parked_queue_drops_nothing);
on_each_version!(v4_3 V4_3: a_new_parked_queue_is_as_safe_as_the_workers_queue an_existing_parked_queue_stays a_parked_queue_of_0_1_10_stays_the_workers_own a_full_parked_queue_drops_nothing);
on_each_stage!(memory_4_3 V4_3: a_new_parked_queue_is_as_safe_as_the_workers_queue an_existing_parked_queue_stays a_parked_queue_of_0_1_10_stays_the_workers_own a_full_parked_queue_drops_nothing);

fn plain(name: &str) -> QueueDeclare {
    QueueDeclare::new(name).durable()
}

fn of_0_1_10(name: &str) -> QueueDeclare {
    plain(name).queue_type(Quorum).delivery_limit(1_000_000)
}

fn safe(name: &str) -> QueueDeclare {
    of_0_1_10(name).overflow(QueueOverflow::RejectPublish)
}

/// Parks a message, and checks that the broker takes `expected` for the declaration of its queue.
async fn park_in(shop: &Shop, queue: &str, expected: fn(&str) -> QueueDeclare) {
    let parked = format!("{queue}.parked");
    shop.publish("", queue, message("tea")).await;
    shop.until_length(&parked, 1).await;
    let channel = shop.channel().await;
    channel.queue_declare(expected(&parked)).await.unwrap();
}

async fn a_new_parked_queue_is_as_safe_as_the_workers_queue(stage: Stage) {
    let untyped: fn(&str) -> QueueDeclare = plain;
    for (default_type, expected) in [
        ("classic", [safe, untyped, untyped]),
        ("quorum", [safe; 3].map(|expected| expected as _)),
    ] {
        let shop = Shop::open(stage, default_type, json!({})).await;
        let queues = [
            ("quorum", plain("quorum").queue_type(Quorum)),
            ("classic", plain("classic").queue_type(Classic)),
            ("untyped", plain("untyped")),
        ];
        for ((name, queue), expected) in queues.into_iter().zip(expected) {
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
async fn a_parked_queue_of_0_1_10_stays_the_workers_own(stage: Stage) {
    let shop = Shop::open(stage, "quorum", json!({})).await;
    for (name, queue, existing) in [
        (
            "typed",
            plain("typed").queue_type(Quorum),
            of_0_1_10 as fn(&str) -> _,
        ),
        ("untyped", plain("untyped"), of_0_1_10),
        ("newer", plain("newer"), safe),
    ] {
        let parked = format!("{name}.parked");
        let channel = shop.channel().await;
        channel.queue_declare(existing(&parked)).await.unwrap();
        shop.app
            .declare(Topology::new().queue(queue))
            .await
            .unwrap();
        let (running, _) = failing(shop.app.worker(name).retries(0, DELAY)).await;
        park_in(&shop, name, existing).await;

        channel
            .queue_delete(QueueDelete::new(&parked))
            .await
            .unwrap();
        park_in(&shop, name, safe).await;
        running.stop().await;
    }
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
