//! What `Message::from` keeps of a delivery.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::Message;
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::client::{Delivery, FailureReason};

use crate::fixtures::queue::*;
use crate::support::*;

on_each_stage!(
    a_forward_is_not_routed_by_the_cc_of_its_original,
    a_verbatim_copy_keeps_cc,
    only_a_verbatim_copy_keeps_the_time_to_live,
    a_forward_has_no_delivery_counts,
    a_parked_message_that_is_put_back_gets_all_its_retries,
);

async fn a_forward_is_not_routed_by_the_cc_of_its_original(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let client = queue.client().await;
    for body in ["0", "1"] {
        let by_cc = message(body).cc([&queue.name]);
        queue.publish("", "nowhere", by_cc).await;
    }
    let delivery = client.get(&queue.name).await.unwrap().unwrap();
    let mut transactions = client.consume_tx(queue.consume()).await.unwrap();
    let in_transaction = soon("a delivery", transactions.next()).await.unwrap();

    for copy in [Message::from(&delivery), Message::from(&in_transaction)] {
        let forwarded = client.publisher().publish("", "missing", copy).await;
        let reason = forwarded.unwrap_err().reason;
        assert!(
            matches!(reason, FailureReason::Unroutable { .. }),
            "{reason:?}"
        );
    }
}

async fn a_verbatim_copy_keeps_cc(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let audit = Queue::new(stage, Classic).await;
    let client = queue.client().await;
    let order = message("0").cc([&audit.name]);
    queue.publish("", &queue.name, order).await;

    let delivery = client.get(&queue.name).await.unwrap().unwrap();
    queue
        .publish("", &queue.name, delivery.verbatim_copy())
        .await;
    assert_eq!(audit.rest().await, [0, 0]);
}

async fn only_a_verbatim_copy_keeps_the_time_to_live(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let client = queue.client().await;
    for _ in 0..2 {
        let expiring = message("0").expiration("600000").header("tenant", "acme");
        queue.publish("", &queue.name, expiring).await;
    }
    let delivery = Arc::new(client.get(&queue.name).await.unwrap().unwrap());
    let mut transactions = client.consume_tx(queue.consume()).await.unwrap();
    let in_transaction = soon("a delivery", transactions.next()).await.unwrap();

    for (copy, verbatim) in [
        (Message::from(&delivery), delivery.verbatim_copy()),
        (
            Message::from(&in_transaction),
            in_transaction.verbatim_copy(),
        ),
    ] {
        assert_eq!(copy.properties().expiration, None);
        assert_eq!(copy.expiration("600000"), verbatim);
    }
}

async fn a_forward_has_no_delivery_counts(stage: Stage) {
    let queue = Queue::new(stage, Quorum).await;
    queue.fill(0..1).await;
    let mut subscription = queue.client().await.consume(queue.consume()).await.unwrap();
    next(&mut subscription).await.requeue_as_failed();
    let delivery = next(&mut subscription).await;
    assert!(delivery.header("x-delivery-count").is_some());

    for copy in [Message::from(&delivery), Message::from(&*delivery)] {
        let copy = Delivery::builder(copy).build().unwrap();
        for count in ["x-delivery-count", "x-acquired-count"] {
            assert!(copy.header(count).is_none(), "{count}");
        }
    }
}

async fn a_parked_message_that_is_put_back_gets_all_its_retries(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let (client, attempts) = (queue.client().await, Seen::default());
    let noted = attempts.clone();
    let worker = client.worker(&queue.name);
    let running = Running::start(worker.retries(2, Duration::from_millis(20)), move |order| {
        noted.push(order.attempt());
        ready(Err("no"))
    });
    let running = running.await;
    queue.fill(0..1).await;
    attempts.at_least(3).await;

    let parked = amqp_client::Consume::new(format!("{}.parked", queue.name));
    let mut parked = client.consume(parked).await.unwrap();
    let first = next(&mut parked).await;
    queue.publish("", &queue.name, Message::from(&first)).await;
    next(&mut parked).await.ack();
    assert_eq!(attempts.all(), [1, 2, 3, 1, 2, 3]);
    running.stop().await;
}
