//! A subscription that stalls, or loses messages, or is about to, says so.

use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::client::{ClientEvent, NotReady};
use amqp_client::{Message, Overflow, QueueDeclare, Topology};
use amqp_tests::{Log, Version};
use tracing::Level;

use crate::fixtures::queue::*;
use crate::support::*;

on_each_stage!(
    dropped_deliveries_show_in_health,
    losses_without_acks_are_reported
);

async fn dropped_deliveries_show_in_health(stage: Stage) {
    for kind in [Classic, Quorum, Stream] {
        let queue = Queue::new(stage, kind).await;
        let client = queue.client().await;
        let mut subscription = client.consume(queue.consume()).await.unwrap();
        queue.fill(0..150).await;
        for _ in 0..100 {
            assert!(client.health().is_ready());
            drop(next(&mut subscription).await);
        }
        assert_eq!(client.metrics().unacked, 100);
        let name = queue.name.clone().try_into().unwrap();
        assert_eq!(client.health().not_ready(), [NotReady::Stalled(name)]);
        queue
            .while_disconnected(until("the loss", || client.metrics().unacked == 0))
            .await;
        assert_eq!(
            sorted(ack(&mut subscription, 150).await),
            Vec::from_iter(0..150)
        );
        until("health", || client.health().is_ready()).await;
    }
}

async fn losses_without_acks_are_reported(stage: Stage) {
    let log = Log::of_this_thread(Level::WARN);
    let queue = Queue::new(stage, Classic).await;
    queue.fill(0..400).await;
    let (client, mut events) = queue.client_with_events().await;
    let mut next_loss = async || loop {
        if let ClientEvent::MessagesLost { count, .. } =
            soon("a loss", events.recv()).await.unwrap()
        {
            break count;
        }
    };
    let consume = queue
        .consume()
        .no_ack()
        .budget(4096, Overflow::CloseChannel);
    let mut subscription = client.consume(consume).await.unwrap();
    assert_eq!(next_loss().await, None);
    assert_eq!(
        (client.metrics().losses, log.count("messages are lost")),
        (1, 1)
    );
    assert_eq!(ack(&mut subscription, 3).await, [0, 1, 2]);
    drop(subscription);
    assert!(next_loss().await > Some(0));
    assert_eq!(
        (client.metrics().losses, log.count("messages are lost")),
        (2, 2)
    );
}

#[tokio::test]
async fn unread_messages_near_the_delivery_limit_are_logged_on_v4_0() {
    let log = Log::of_this_thread(Level::WARN);
    let queue = Queue::new(Version::V4_0, Quorum).await;
    queue.fill(0..60).await;
    for _ in 0..=10 {
        assert_eq!(log.count("delivery limit"), 0);
        let client = queue.client().await;
        ack(&mut client.consume(queue.consume()).await.unwrap(), 1).await;
        client.close().await.unwrap();
    }
    assert_eq!(log.count("delivery limit"), 1);
}

/// A forwarded message keeps the count of its last queue, and a classic queue never changes it.
#[tokio::test]
async fn only_a_queue_that_may_have_a_delivery_limit_gets_a_warning() {
    let log = Log::of_this_thread(Level::WARN);
    let stage = Stage::in_memory(Version::V4_0).await;
    let check = async |kind, declare: Option<fn(QueueDeclare) -> QueueDeclare>| {
        let queue = Queue::new(stage, kind).await;
        for number in 0..30 {
            let forwarded = Message::new(number.to_string()).header("x-delivery-count", 20);
            queue.publish("", &queue.name, forwarded).await;
        }
        let mut losses = 0;
        for _ in 0..=20 {
            let client = queue.client().await;
            if let Some(declare) = declare {
                let topology = Topology::new().queue(declare(queue.declare.clone()));
                client.declare(topology).await.unwrap();
            }
            ack(&mut client.consume(queue.consume()).await.unwrap(), 1).await;
            client.close().await.unwrap();
            losses += client.metrics().losses;
        }
        queue.until_ready(9).await;
        (losses, log.count(&queue.name) > 0)
    };
    let reports = tokio::join!(
        check(Classic, Some(|same| same)),
        check(Quorum, Some(|same| same)),
        check(Quorum, Some(|same| same.queue_type(Classic).passive())),
        check(Quorum, None)
    );
    assert_eq!(reports, ((0, false), (0, true), (0, true), (0, true)));
}
