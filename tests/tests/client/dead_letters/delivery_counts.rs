//! The delivery count that a dead letter brings to its next queue. The broker in memory must
//! agree with RabbitMQ, so that it shows a service how a dead letter is lost.

use std::time::Duration;

use amqp_client::DeadLetterStrategy::{AtLeastOnce, AtMostOnce};
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::{DeadLetterStrategy, Delivery, Message, QueueDeclare, QueueOverflow, QueueType};
use amqp_test_support::wait;
use amqp_tests::Version;
use futures_util::FutureExt;
use tokio::sync::{mpsc, oneshot};

use crate::fixtures::queue::*;
use crate::support::*;

// RabbitMQ 3.10 has no delivery limit by default.
on_each_version!(v4_0 V4_0: a_dead_letter_keeps_its_failures);
on_each_version!(v4_3 V4_3: a_dead_letter_keeps_its_failures);
on_each_stage!(memory_4_0 V4_0: a_dead_letter_keeps_its_failures);
on_each_stage!(memory_4_3 V4_3: a_dead_letter_keeps_its_failures);

/// What happens to a message that its quorum queue has got back three times: once by basic.nack,
/// and twice by basic.reject.
#[derive(Debug, Clone, Copy)]
enum Death {
    /// It fails until it exceeds the default delivery limit.
    DeliveryLimit,
    /// basic.reject without requeue.
    Rejected,
    /// basic.nack without requeue.
    Nacked,
    /// A newer message pushes it out.
    MaxLength,
    /// It is rejected into a queue of this type, and expires there.
    ExpiredIn(QueueType),
    /// It is rejected into a classic queue, and rejected there.
    RejectedInClassic,
    /// A worker sends a copy through its retry queue, and the copy is rejected.
    Retried,
}

async fn a_dead_letter_keeps_its_failures(stage: Stage) {
    // For 4.0 and for 4.3: the first `x-delivery-count` in the dead-letter queue.
    for (death, strategy, on_4_0, on_4_3) in [
        (Death::DeliveryLimit, AtMostOnce, None, 21),
        (Death::DeliveryLimit, AtLeastOnce, None, 21),
        (Death::Rejected, AtMostOnce, Some(1), 3),
        (Death::Rejected, AtLeastOnce, Some(1), 3),
        (Death::Nacked, AtMostOnce, Some(1), 2),
        (Death::MaxLength, AtMostOnce, None, 2),
        (Death::ExpiredIn(Classic), AtMostOnce, Some(1), 3),
        (Death::ExpiredIn(Quorum), AtLeastOnce, Some(1), 3),
        (Death::RejectedInClassic, AtMostOnce, Some(1), 4),
        (Death::Retried, AtMostOnce, Some(1), 1),
    ] {
        let row = format!("{death:?}, {strategy:?}");
        let end = Queue::new(stage, Classic).await;
        let dead = Queue::with(stage, Quorum, |it| leading_to(it, &end)).await;
        dead_letter_into(&dead, stage, death, strategy).await;

        let first = take(&dead).await;
        let count = |name| first.headers().unwrap().get_i64(name);
        let counts = (count("x-delivery-count"), count("x-acquired-count"));
        let expected = match stage.version {
            Version::V4_3 => (Some(on_4_3), Some(on_4_3)),
            _ => (on_4_0, None),
        };
        assert_eq!(counts, expected, "{row}");
        assert_eq!(first.redelivered(), expected.0.is_some(), "{row}");

        // The default limit allows 21 deliveries. 4.0 counts this requeue, but no earlier failure.
        // 4.3 does the opposite, and drops a message that is above the limit at this requeue.
        first.requeue().unwrap();
        let left = match stage.version {
            Version::V4_3 => 21 - on_4_3,
            _ => 20,
        };
        assert_eq!(fail_until_dead(&dead, &end).await, left, "{row}");
    }
}

/// Publishes a message to a new quorum queue, and lets it die until it is on its way to `dead`.
async fn dead_letter_into(dead: &Queue, stage: Stage, death: Death, strategy: DeadLetterStrategy) {
    let between = match death {
        Death::ExpiredIn(kind) => {
            let expiring = |it| leading_to(it, dead).message_ttl(Duration::ZERO);
            Some(Queue::with(stage, kind, expiring).await)
        }
        Death::RejectedInClassic => {
            Some(Queue::with(stage, Classic, |it| leading_to(it, dead)).await)
        }
        _ => None,
    };
    let next = between.as_ref().unwrap_or(dead);
    let work = Queue::with(stage, Quorum, |it| {
        let declare = leading_to(it, next).dead_letter_strategy(strategy);
        match death {
            Death::MaxLength => declare.max_length(1),
            _ => declare.overflow(QueueOverflow::RejectPublish),
        }
    });
    let work = work.await;
    work.publish("", &work.name, Message::new("tea")).await;
    take(&work).await.requeue().unwrap();
    for _ in 0..2 {
        take(&work).await.requeue_as_failed().unwrap();
    }
    work.until_ready(1).await;

    match death {
        Death::DeliveryLimit => _ = fail_until_dead(&work, dead).await,
        Death::Rejected | Death::ExpiredIn(_) => take(&work).await.reject().unwrap(),
        Death::Nacked => take(&work).await.reject_multiple().unwrap(),
        Death::MaxLength => work.publish("", &work.name, Message::new("milk")).await,
        Death::RejectedInClassic => {
            take(&work).await.reject().unwrap();
            take(next).await.reject().unwrap();
        }
        Death::Retried => reject_a_retry(&work).await,
    }
    // The channels stay open until the last settlement has had its effect.
    dead.until_ready(1).await;
}

fn leading_to(declare: QueueDeclare, next: &Queue) -> QueueDeclare {
    declare
        .dead_letter_exchange("")
        .dead_letter_routing_key(&next.name)
}

async fn take(queue: &Queue) -> Delivery {
    queue.until_ready(1).await;
    let got = queue.operator.get(&queue.name).await.unwrap();
    got.expect("a message is ready").delivery
}

/// Fails each delivery of a message until it is in `next`. Returns the number of deliveries.
async fn fail_until_dead(queue: &Queue, next: &Queue) -> i64 {
    let mut deliveries = 0;
    let has_died = async || {
        if let Some(got) = queue.operator.get(&queue.name).await.unwrap() {
            deliveries += 1;
            got.delivery.requeue_as_failed().unwrap();
        }
        let info = next.operator.queue_declare(next.declare.clone().passive());
        info.await.unwrap().message_count == 1
    };
    wait::until("the dead letter", has_died).await;
    deliveries
}

/// Lets a worker fail once, and rejects the copy that comes back from its retry queue.
async fn reject_a_retry(work: &Queue) {
    let client = work.client().await;
    let (turns, mut handlers) = mpsc::unbounded_channel();
    let worker = client
        .worker(&work.name)
        .retries(1, Duration::from_millis(1));
    let running = Running::start(worker, move |_| {
        let (fail, may_fail) = oneshot::channel::<()>();
        turns.send(fail).unwrap();
        may_fail.map(|_| Err("no"))
    });
    let running = running.await;
    let fail = soon("the handler", handlers.recv()).await;

    // With its priority, this consumer gets the copy in place of the worker.
    let consume = work.consume().argument("x-priority", 1);
    let mut consumer = work.operator.consume(consume).await.unwrap();
    drop(fail);
    let copy = soon("the copy", consumer.next()).await.unwrap().unwrap();
    copy.reject().unwrap();
    running.stop().await;
}
