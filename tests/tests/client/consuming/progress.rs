//! The protections against losses do not stop or slow down the programs that they are not for.

use std::collections::BTreeSet;
use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::codec::MethodId;
use amqp_client::{
    Client, ConnectOptions, Connection, Consume, DIRECT_REPLY_TO, Limits, Message, Topology,
};
use amqp_tests::Version;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::fixtures::queue::*;
use crate::support::*;

on_each_stage!(
    dropped_channels_do_not_run_out,
    concurrent_gets_each_take_their_own_message,
    a_growing_prefetch_fails_no_delivery,
    a_fast_reader_gets_its_prefetch_back,
    a_slow_subscription_without_a_limit_lets_others_go_on,
    recover_keeps_an_unread_direct_reply,
);

async fn dropped_channels_do_not_run_out(stage: Stage) {
    for (kind, is_direct) in [(Classic, false), (Classic, true), (Quorum, false)] {
        let queue = Queue::new(stage, kind).await;
        let options = ConnectOptions::try_from(queue.uri()).unwrap();
        let connection = Connection::open(options.channel_max(16)).await.unwrap();
        for _ in 0..40 {
            let channel = connection.open_channel().await.unwrap();
            channel.queue_declare(queue.declare.clone()).await.unwrap();
            let consume = match is_direct {
                true => Consume::direct_reply_to(),
                false => queue.consume(),
            };
            drop(channel.consume(consume).await.unwrap());
        }
    }
}

async fn concurrent_gets_each_take_their_own_message(stage: Stage) {
    for kind in [Classic, Quorum] {
        let queue = Queue::new(stage, kind).await;
        queue.fill(0..500).await;
        let client = queue.client().await;
        let tasks = join_all((0..50).map(async |_| {
            let mut numbers = Vec::new();
            for _ in 0..10 {
                let delivery = client.get(&queue.name).await.unwrap().unwrap();
                numbers.push(number(delivery.body()));
                delivery.ack();
            }
            numbers
        }));
        let numbers = soon("the gets", tasks).await;
        assert_eq!(sorted(numbers.concat()), Vec::from_iter(0..500));
        client.close().await.unwrap();
    }
}

/// Cuts the connection twice, each time after the whole prefetch has arrived.
async fn fail_twice(queue: &Queue, client: &Client, length: u32, prefetch: u32) {
    for _ in 0..2 {
        let has_all = || {
            let frames = queue.proxy.links().last().unwrap().to_client().frames();
            let deliveries = frames
                .iter()
                .filter(|frame| frame.method == Some(MethodId::BASIC_DELIVER));
            deliveries.count() == prefetch as usize
        };
        queue.until_ready(length - prefetch).await;
        until("the deliveries", has_all).await;
        client.flush().await.ok();
        queue.while_disconnected(queue.until_ready(length)).await;
    }
}

async fn a_growing_prefetch_fails_no_delivery(stage: Stage) {
    let queue = Queue::with(stage, Quorum, |declare| declare.delivery_limit(2)).await;
    queue.fill(0..300).await;
    queue.proxy.keep(1 << 20);
    let client = queue.client_that_knows().await;
    let (seen, (open, gate)) = (Seen::default(), watch::channel(false));
    let record = seen.clone();
    let worker = client.worker(&queue.name).prefetch(100).concurrency(20);
    let worker = Running::start(worker, move |delivery| {
        let (record, mut gate) = (record.clone(), gate.clone());
        async move {
            if *gate.borrow() {
                let number = number(delivery.body());
                sleep(Duration::from_millis(u64::from(number % 7))).await;
                record.push(number);
            }
            gate.wait_for(|is_open| *is_open).await.unwrap();
            Ok(())
        }
    })
    .await;
    fail_twice(&queue, &client, 300, 100).await;
    open.send_replace(true);
    assert_eq!(sorted(seen.at_least(300).await), Vec::from_iter(0..300));
    worker.stop().await;
}

async fn a_fast_reader_gets_its_prefetch_back(stage: Stage) {
    // With a limit of 2, one more cut would lose whatever is prefetched.
    for (limit, prefetched) in [(3, 8..=100), (2, 1..=1)] {
        let queue = Queue::with(stage, Quorum, |declare| declare.delivery_limit(limit)).await;
        let client = queue.client_that_knows().await;
        let mut subscription = client.consume(queue.consume().prefetch(500)).await.unwrap();
        // Before 4.3, the prefetch is 1 until a message has been read.
        queue.fill(0..1).await;
        ack(&mut subscription, 1).await;
        client.flush().await.unwrap();
        queue.proxy.keep(1 << 20);
        queue.while_disconnected(async {}).await;
        until("the reconnect", || client.metrics().reconnects == 1).await;
        queue.fill(0..1000).await;
        fail_twice(&queue, &client, 1000, 500).await;
        let mut numbers = ack(&mut subscription, 50).await;
        let ready = 950 - prefetched.end()..=950 - prefetched.start();
        queue.until_ready_in(ready).await;
        if limit == 3 {
            numbers.extend(ack(&mut subscription, 950).await);
            assert_eq!(sorted(numbers), Vec::from_iter(0..1000));
        }
    }
}

async fn a_slow_subscription_without_a_limit_lets_others_go_on(stage: Stage) {
    let (count, size) = scaled((60, 64 << 10), (400, 1 << 20));
    // The last column says whether the queue is in the topology.
    for (kind, is_known) in [
        (Classic, true),
        (Classic, false),
        (Quorum, true),
        (Quorum, false),
    ] {
        let queue = Queue::with(stage, kind, |declare| match (kind, is_known) {
            (Quorum, _) => declare.delivery_limit(0),
            (_, true) => declare,
            (_, false) => declare.auto_delete(),
        })
        .await;
        for number in 0..count {
            let message = Message::new(vec![0; size]).message_id(number.to_string());
            queue.publish("", &queue.name, message).await;
        }
        let orders = Queue::new(stage, Classic).await;
        let limits = scaled(
            Limits::default().undelivered_bytes(4 * size),
            Limits::default(),
        );
        let options = ConnectOptions::try_from(queue.uri()).unwrap();
        let client = connect(quick(options.limits(limits))).await;
        if is_known {
            let topology = Topology::new().queue(queue.declare.clone());
            client.declare(topology).await.unwrap();
        }
        let mut fast = client.consume(orders.consume()).await.unwrap();
        let mut slow = client.consume(queue.consume().prefetch(0)).await.unwrap();
        let mut deliveries = vec![next(&mut slow).await];
        orders.fill(0..500).await;
        // Elsewhere a requeue could lose messages, so the orders have to wait.
        if stage.version == Version::V4_3 || (kind, is_known) == (Classic, true) {
            assert_eq!(ack(&mut fast, 500).await, Vec::from_iter(0..500));
        }
        let mut numbers = Vec::new();
        while let Some(delivery) = deliveries.pop() {
            let id = delivery.properties().message_id.unwrap();
            numbers.push(number(id.as_bytes()));
            delivery.ack();
            if numbers.len() < count as usize {
                deliveries.push(next(&mut slow).await);
            }
        }
        assert!(numbers.is_sorted() || (kind, is_known) != (Classic, true));
        assert_eq!(BTreeSet::from_iter(numbers), BTreeSet::from_iter(0..count));
    }
}

/// Before 4.3, the reply and the next delivery have the same tag.
async fn recover_keeps_an_unread_direct_reply(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    queue.proxy.keep(1 << 20);
    let uri = format!("amqp://{}", queue.proxy.address());
    let connection = Connection::open(uri).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let mut replies = channel.consume(Consume::direct_reply_to()).await.unwrap();
    let request = message("request").reply_to(DIRECT_REPLY_TO);
    channel.publish("", &queue.name, request).await.unwrap();
    queue.until_ready(1).await;
    let address = queue.drain("").await[0]
        .properties
        .reply_to
        .clone()
        .unwrap();
    let reply = queue.operator.publish("", address, message("reply"));
    drop(reply.await.unwrap());
    let link = queue.proxy.link(0).await;
    until("the reply", || {
        link.to_client().bytes().ends_with(b"reply\xCE")
    })
    .await;
    queue.fill(0..1).await;
    let _held = channel.get(&queue.name).await.unwrap().unwrap();
    channel.recover().await.unwrap();
    replies.cancel().await.unwrap();
    assert_eq!(replies.next().await.unwrap().unwrap().body(), b"reply");
}
