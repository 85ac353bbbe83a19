//! What the client does in place of closing a channel, and when channels close again and again.

use std::task::Poll;
use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::client::Verdict::Ack;
use amqp_client::client::{ClientEvent, NotReady, Settled, TxDelivery};
use amqp_client::error::{CommitError, ErrorKind};
use amqp_client::{
    Client, ConnectOptions, Connection, Event, ExchangeDeclare, Limits, Message, Overflow,
    StreamOffset, Topology,
};
use amqp_tests::{Broker, Version};
use futures_util::StreamExt;

use crate::fixtures::queue::*;
use crate::support::*;

on_each_stage!(
    large_messages_clog_no_subscription,
    too_many_large_messages_show_in_health,
    a_get_passes_a_large_message,
    a_consumer_fails_only_when_large_messages_fill_its_prefetch,
    a_refused_result_does_not_hold_up_its_batch,
    handlers_can_publish_during_a_stall,
    a_stalled_subscription_resumes_with_a_limit,
    a_lifted_limit_stalls_nothing,
    a_transaction_without_a_limit_stalls_nothing,
    repeated_endings_spare_the_unread_messages,
    unread_messages_at_their_limit_are_kept,
    a_held_message_at_its_limit_is_reported,
    a_refused_delivery_goes_back_once,
    the_chunks_of_a_stream_do_not_hold_up_a_change_of_the_prefetch,
);

const LARGE: usize = 200_000;

fn for_small_messages(queue: &Queue) -> ConnectOptions {
    let options = ConnectOptions::try_from(queue.uri()).unwrap();
    options.limits(Limits::default().message_bytes(1000))
}

/// Publishes a large message before each number.
async fn fill_mixed(queue: &Queue, count: u32) {
    for number in 0..count {
        queue
            .publish("", &queue.name, Message::new(vec![0; LARGE]))
            .await;
        queue
            .publish("", &queue.name, Message::new(number.to_string()))
            .await;
    }
}

async fn large_messages_clog_no_subscription(stage: Stage) {
    for (kind, has_acks) in [
        (Classic, true),
        (Quorum, true),
        (Stream, true),
        (Classic, false),
    ] {
        let queue = Queue::new(stage, kind).await;
        let options = quick(for_small_messages(&queue));
        let mut events = options.events();
        let client = connect(options).await;
        let consume = queue.consume().prefetch(1);
        let consume = if has_acks { consume } else { consume.no_ack() };
        let mut subscription = client.consume(consume).await.unwrap();
        fill_mixed(&queue, 3).await;
        assert_eq!(ack(&mut subscription, 3).await, [0, 1, 2], "{kind:?}");
        client.close().await.unwrap();
        let sizes = std::iter::from_fn(|| events.try_recv().ok()).filter_map(|event| match event {
            ClientEvent::MessageTooLarge { message, .. } => Some(message.size),
            _ => None,
        });
        assert_eq!(Vec::from_iter(sizes), [LARGE as u64; 3], "{kind:?}");
        assert_eq!(client.metrics().losses, if has_acks { 0 } else { 3 });
        if has_acks && kind != Stream {
            queue.until_ready(3).await;
            for message in queue.drain("").await {
                let headers = message.properties.headers(&Default::default()).unwrap();
                let failures = headers.and_then(|it| it.get_i64("x-delivery-count"));
                let counts = kind == Quorum && stage.version != Version::V4_3;
                assert_eq!(failures.unwrap_or(0), i64::from(counts));
            }
        }
    }
}

async fn too_many_large_messages_show_in_health(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    fill_mixed(&queue, 3).await;
    let client = connect(quick(for_small_messages(&queue).channel_max(8))).await;
    let mut subscription = client.consume(queue.consume().prefetch(1)).await.unwrap();
    assert_eq!(ack(&mut subscription, 2).await, [0, 1]);
    let is_stalled = || matches!(client.health().not_ready(), [NotReady::Stalled(_)]);
    tokio::select! {
        () = until("the report", is_stalled) => {}
        delivery = subscription.next() => panic!("a third channel was kept: {delivery:?}"),
    }
}

async fn a_get_passes_a_large_message(stage: Stage) {
    let queue = Queue::new(stage, Quorum).await;
    fill_mixed(&queue, 1).await;
    let client = connect(quick(for_small_messages(&queue))).await;
    let error = client.get(&queue.name).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::MessageTooLarge);
    // A dropped delivery goes back although its channel stays open.
    drop(client.get(&queue.name).await.unwrap().unwrap());
    queue.until_ready(1).await;
    client.get(&queue.name).await.unwrap().unwrap().ack();
    assert!(client.get(&queue.name).await.unwrap().is_none());
    assert_eq!(client.metrics().unacked, 0);
    client.close().await.unwrap();
    queue.until_ready(1).await;
}

async fn a_consumer_fails_only_when_large_messages_fill_its_prefetch(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    fill_mixed(&queue, 2).await;
    let connection = Connection::open(for_small_messages(&queue)).await.unwrap();
    let mut events = connection.events();
    let channel = connection.open_channel().await.unwrap();
    let mut consumer = channel.consume(queue.consume().prefetch(2)).await.unwrap();
    let mut next = async || soon("an item", consumer.next()).await.unwrap();
    next().await.unwrap().ack_multiple().unwrap();
    let event = soon("the event", events.next()).await;
    assert!(
        matches!(event, Some(Event::MessageTooLarge { .. })),
        "{event:?}"
    );
    assert_eq!(next().await.unwrap_err().kind(), ErrorKind::MessageTooLarge);
    channel.close().await.unwrap();
    queue.until_ready(3).await;
}

async fn a_refused_result_does_not_hold_up_its_batch(stage: Stage) {
    // The last column is the number of closes that the other messages have to bear.
    for (exchange, refused, closes) in [
        ("missing", message(""), 0),
        ("precautions.internal", message(""), 1),
        ("", message("").user_id("somebody else"), 1),
    ] {
        let queue = Queue::with(stage, Quorum, |it| it.delivery_limit(closes)).await;
        let out = Queue::new(stage, Classic).await;
        let internal = ExchangeDeclare::new("precautions.internal", "fanout").internal();
        queue.operator.exchange_declare(internal).await.unwrap();
        queue.fill(0..30).await;
        let client = queue.client().await;
        let mut batches = client
            .consume_tx(queue.consume())
            .await
            .unwrap()
            .ready_chunks(100);
        let (mut committed, mut failures) = (0, 0);
        while committed < 29 || failures < 3 {
            let mut batch = soon("a batch", batches.next()).await.unwrap();
            for delivery in &mut batch {
                let (exchange, result) = match number(delivery.body()) {
                    7 => (exchange, refused.clone()),
                    _ => ("", Message::from(&*delivery)),
                };
                delivery.publish(exchange, &out.name, result).unwrap();
            }
            let len = batch.len();
            match TxDelivery::commit_all(batch.into_iter().map(|it| (it, Ack))).await {
                Ok(_) => committed += len,
                Err(CommitError::NotCommitted(_)) => failures += 1,
                Err(error) => panic!("{exchange:?}: {error:#}"),
            }
        }
        client.close().await.unwrap();
        assert_eq!(
            sorted(out.rest().await),
            Vec::from_iter((0..7).chain(8..30))
        );
    }
}

/// A queue whose backlog is many times the budget that these tests give their consumers.
async fn backlog(stage: Stage) -> Queue {
    let queue = Queue::new(stage, Classic).await;
    for _ in 0..30 {
        queue
            .publish("", &queue.name, Message::new(vec![0; LARGE]))
            .await;
    }
    queue
}

async fn until_stalled(client: &Client) {
    until("the stall", || {
        matches!(client.health().not_ready(), [NotReady::BufferFull(_)])
    })
    .await;
}

async fn handlers_can_publish_during_a_stall(stage: Stage) {
    let (queue, out) = (backlog(stage).await, Queue::new(stage, Classic).await);
    let options = ConnectOptions::try_from(queue.uri()).unwrap();
    let client = connect(quick(
        options.limits(Limits::default().undelivered_bytes(LARGE)),
    ))
    .await;
    let publisher = client.publisher();
    publisher.publish("", &out.name, message("")).await.unwrap();
    let mut subscription = client.consume(queue.consume().prefetch(0)).await.unwrap();
    until_stalled(&client).await;
    queue.until_ready(0).await;
    for _ in 0..5 {
        let delivery = next(&mut subscription).await;
        publisher.publish("", &out.name, message("")).await.unwrap();
        delivery.ack();
    }
    // The reply to the cancel comes after all the rest.
    client.close().await.unwrap();
    queue.until_ready(25).await;
}

async fn a_stalled_subscription_resumes_with_a_limit(stage: Stage) {
    let queue = backlog(stage).await;
    let client = queue.client().await;
    let consume = queue
        .consume()
        .prefetch(0)
        .budget(LARGE * 5 / 2, Overflow::StallConnection);
    let mut subscription = client.consume(consume).await.unwrap();
    until_stalled(&client).await;
    let notice_the_cut = async {
        while !matches!(
            subscription.next_item().await,
            Some(amqp_client::client::Item::Interrupted(_))
        ) {}
    };
    queue
        .while_disconnected(soon("the cut", notice_the_cut))
        .await;
    let first = next(&mut subscription).await;
    let info = queue
        .operator
        .queue_declare(queue.declare.clone())
        .await
        .unwrap();
    assert!(info.message_count >= 25, "{info:?}");
    // The program has asked for no limit, so it may still collect all before it acks.
    let rest: Vec<_> = soon("the rest", subscription.by_ref().take(29).collect()).await;
    for delivery in rest.iter().chain([&first]) {
        delivery.ack();
    }
    client.close().await.unwrap();
    assert!(queue.drain("").await.is_empty());
}

async fn a_lifted_limit_stalls_nothing(stage: Stage) {
    let queue = backlog(stage).await;
    let options = ConnectOptions::try_from(queue.uri()).unwrap();
    let client = connect(quick(
        options.limits(Limits::default().undelivered_bytes(1)),
    ))
    .await;
    let mut subscription = client.consume(queue.consume().prefetch(2)).await.unwrap();
    subscription.set_prefetch(0).unwrap();
    let all: Vec<_> = soon("all", subscription.by_ref().take(30).collect()).await;
    assert!(!all.iter().any(|delivery| delivery.redelivered()));
}

async fn a_transaction_without_a_limit_stalls_nothing(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    queue.fill(0..3000).await;
    let client = queue.client().await;
    let consume = queue
        .consume()
        .prefetch(0)
        .budget(1, Overflow::StallConnection);
    let mut subscription = client.consume_tx(consume).await.unwrap();
    // This batch spans two consumers.
    let batch: Vec<_> = soon("a batch", subscription.by_ref().take(150).collect()).await;
    drop(
        TxDelivery::commit_all(batch.into_iter().map(|it| (it, Ack)))
            .await
            .unwrap(),
    );
    let next = subscription.next().await.unwrap();
    drop(next.commit(Ack).await.unwrap());
    client.close().await.unwrap();
    queue.until_ready(2849).await;
}

async fn repeated_endings_spare_the_unread_messages(stage: Stage) {
    for is_cut in [true, false] {
        let queue = Queue::with(stage, Quorum, |it| it.delivery_limit(6)).await;
        queue.fill(0..30).await;
        let client = queue.client_that_knows().await;
        let mut subscription = client.consume(queue.consume().prefetch(20)).await.unwrap();
        let mut handled = std::collections::BTreeSet::new();
        for _ in 0..9 {
            handled.extend(ack(&mut subscription, 1).await);
            // Lets the ack and the unread deliveries arrive.
            client
                .declare(Topology::new().queue(queue.declare.clone()))
                .await
                .unwrap();
            if is_cut {
                queue
                    .while_disconnected(until("the cut", || !client.health().is_ready()))
                    .await;
            } else {
                drop(subscription);
                subscription = client.consume(queue.consume().prefetch(20)).await.unwrap();
            }
        }
        // Only a first delivery restores the prefetch. None may be left among the 30, because a
        // consumer gets the newer ones if the broker is slow to take back those of its predecessor.
        queue.fill(30..31).await;
        while handled.len() < 31 {
            handled.extend(ack(&mut subscription, 1).await);
        }
        // The prefetch is 20 again. The consumer before that one may have taken up to 16 more.
        queue.fill(0..60).await;
        ack(&mut subscription, 10).await;
        queue.until_ready_in(14..=30).await;
    }
}

#[tokio::test]
async fn cuts_spare_a_quorum_queue_that_is_declared_as_classic_on_v4_3() {
    let relaxed = "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration = true";
    let node = Broker::builder(Version::V4_3).config(relaxed).start().await;
    let queue = Queue::on(node, Quorum, |it| it).await;
    queue.fill(0..100).await;
    let client = queue.client().await;
    let as_classic = Topology::new().queue(queue.declare.clone().queue_type(Classic));
    client.declare(as_classic.clone()).await.unwrap();
    let mut subscription = client.consume(queue.consume()).await.unwrap();
    let mut handled = std::collections::BTreeSet::new();
    for _ in 0..25 {
        handled.extend(ack(&mut subscription, 1).await);
        // Lets the ack and the unread deliveries arrive.
        client.declare(as_classic.clone()).await.unwrap();
        let cut = until("the cut", || !client.health().is_ready());
        queue.while_disconnected(cut).await;
    }
    while handled.len() < 100 {
        handled.extend(ack(&mut subscription, 1).await);
    }
}

async fn unread_messages_at_their_limit_are_kept(stage: Stage) {
    let queue = Queue::with(stage, Quorum, |it| it.delivery_limit(2)).await;
    queue.fill(0..1).await;
    for _ in 0..3 {
        let client = queue.client_that_knows().await;
        let _unread = client.consume(queue.consume()).await.unwrap();
        queue.until_ready(0).await;
        client
            .declare(Topology::new().queue(queue.declare.clone()))
            .await
            .unwrap();
        client.close().await.unwrap();
        assert_eq!(client.metrics().losses, 0);
        queue.until_ready(1).await;
    }
}

async fn a_held_message_at_its_limit_is_reported(stage: Stage) {
    let queue = Queue::with(stage, Quorum, |it| it.delivery_limit(1)).await;
    queue.fill(0..1).await;
    let client = queue.client_that_knows().await;
    let mut subscription = client.consume(queue.consume()).await.unwrap();
    for losses in [0, 1] {
        let held = next(&mut subscription).await;
        let cut = until("the cut", || !client.health().is_ready());
        queue.while_disconnected(cut).await;
        assert_eq!(held.ack(), Settled::ComesAgain);
        assert_eq!(client.metrics().losses, losses);
    }
}

async fn a_refused_delivery_goes_back_once(stage: Stage) {
    let limit = u32::from(stage.version != Version::V4_3);
    let queue = Queue::with(stage, Quorum, |it| it.delivery_limit(limit)).await;
    queue.fill(0..2).await;
    let client = queue.client().await;
    let mut subscription = client.consume_tx(queue.consume()).await.unwrap();
    // This one keeps the consumer running for a while after the drop.
    let held = soon("a delivery", subscription.next()).await.unwrap();
    // The delay grows with each refusal.
    for _ in 0..4 {
        let mut refused = soon("a delivery", subscription.next()).await.unwrap();
        refused.publish("missing", "", message("")).unwrap();
        refused.commit(Ack).await.unwrap_err();
    }
    queue.until_ready(0).await;
    drop(subscription);
    queue.until_ready(1).await;
    drop(held.commit(Ack).await.unwrap());
    client.close().await.unwrap();
    assert_eq!(queue.rest().await, [1]);
}

/// RabbitMQ 3.10 sends a whole chunk, whatever the prefetch limit is.
async fn the_chunks_of_a_stream_do_not_hold_up_a_change_of_the_prefetch(stage: Stage) {
    let queue = Queue::new(stage, Stream).await;
    queue.fill(0..2000).await;
    let options = ConnectOptions::try_from(queue.uri()).unwrap();
    let options = options.rpc_deadline(Duration::from_secs(600));
    let limits = Limits::default().undelivered_bytes(1);
    let client = connect(quick(options.limits(limits))).await;
    let consume = queue.consume().stream_offset(StreamOffset::First);
    let mut subscription = client.consume(consume.prefetch(1)).await.unwrap();
    for round in 0..10 {
        subscription.set_prefetch(2 + round % 2).unwrap();
        for number in (u32::from(round) * 50..).take(50) {
            assert_eq!(ack(&mut subscription, 1).await, [number]);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

#[tokio::test]
async fn a_dropped_consume_tx_fails_no_delivery_on_v4_3() {
    let queue = Queue::with(Version::V4_3, Quorum, |it| it.delivery_limit(0)).await;
    queue.fill(0..20).await;
    for polls in 1..=5 {
        let client = queue.client().await;
        let mut call = Box::pin(client.consume_tx(queue.consume()));
        let mut left = 1..polls;
        std::future::poll_fn(move |cx| match call.as_mut().poll(cx) {
            Poll::Pending if left.next().is_some() => Poll::Pending,
            _ => Poll::Ready(()),
        })
        .await;
        client.close().await.unwrap();
        queue.until_ready(20).await;
    }
}
