//! The type and the delivery limit of a worker's parked queue.

use amqp_client::QueueDelete;
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::prelude::*;
use serde_json::json;

use super::shop::{DELAY, Shop, failing};
use crate::consuming::queue::Stage;
use crate::support::*;

on_each_version!(v4_0 V4_0: a_new_parked_queue_is_as_safe_as_the_workers_queue an_existing_parked_queue_stays);
on_each_version!(v4_3 V4_3: a_new_parked_queue_is_as_safe_as_the_workers_queue an_existing_parked_queue_stays);
on_each_stage!(memory_4_3 V4_3: a_new_parked_queue_is_as_safe_as_the_workers_queue an_existing_parked_queue_stays);

fn plain(name: &str) -> QueueDeclare {
    QueueDeclare::new(name).durable()
}

fn with_high_limit(name: &str) -> QueueDeclare {
    plain(name).queue_type(Quorum).delivery_limit(1_000_000)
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
        ("classic", [with_high_limit, untyped, untyped]),
        ("quorum", [with_high_limit; 3].map(|expected| expected as _)),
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
