//! Streams, whose position only the client knows.

use std::future::ready;
use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::client::{ClientEvent, Settled};
use amqp_client::codec::ReplyCode;
use amqp_client::{QueueDeclare, Topology};
use amqp_tests::proxy::Ending;

use crate::fixtures::queue::*;
use crate::support::*;

on_each_stage!(
    a_new_stream_is_read_from_its_start,
    only_unsettled_messages_come_again,
    nothing_is_missed_before_the_first_delivery,
    a_worker_reads_all_and_appends_nothing,
    a_header_does_not_make_a_stream,
    retention_that_overtakes_a_reader_is_reported,
    a_failed_message_stays_with_its_worker_through_a_reconnect,
    get_is_refused,
);

async fn a_new_stream_is_read_from_its_start(stage: Stage) {
    for (is_connected, new) in [(true, 1000..1120), (false, 1000..1120), (false, 1000..1020)] {
        let queue = Queue::new(stage, Stream).await;
        let (client, mut events) = queue.client_with_events().await;
        let consume = queue
            .consume()
            .stream_offset(amqp_client::StreamOffset::First);
        let mut subscription = client.consume(consume).await.unwrap();
        queue.fill(0..100).await;
        ack(&mut subscription, 100).await;
        let replace = async {
            queue.replace(&client).await;
            queue.fill(new.clone()).await;
        };
        match is_connected {
            true => replace.await,
            false => queue.while_disconnected(replace).await,
        }
        assert_eq!(ack(&mut subscription, new.len()).await, Vec::from_iter(new));
        let events = (0..events.len()).filter_map(|_| events.try_recv().ok());
        let reports = events.filter(|it| matches!(it, ClientEvent::StreamReplaced { .. }));
        assert_eq!(reports.count(), 1);
    }
}

async fn only_unsettled_messages_come_again(stage: Stage) {
    let queue = Queue::new(stage, Stream).await;
    let mut subscription = queue
        .client()
        .await
        .consume(queue.consume().prefetch(2))
        .await
        .unwrap();
    queue.fill(0..10).await;
    let _held = next(&mut subscription).await;
    assert_eq!(next(&mut subscription).await.reject(), Settled::Unsupported);
    ack(&mut subscription, 8).await;
    queue.while_disconnected(queue.fill(10..11)).await;
    assert_eq!(ack(&mut subscription, 2).await, [0, 10]);
    queue.while_disconnected(queue.fill(11..12)).await;
    assert_eq!(ack(&mut subscription, 1).await, [11]);
}

async fn nothing_is_missed_before_the_first_delivery(stage: Stage) {
    for kind in [Classic, Quorum, Stream] {
        let queue = Queue::new(stage, kind).await;
        let mut subscription = queue.client().await.consume(queue.consume()).await.unwrap();
        queue.while_disconnected(queue.fill(0..3)).await;
        assert_eq!(sorted(ack(&mut subscription, 3).await), [0, 1, 2]);
    }
}

#[tokio::test]
async fn a_queue_without_a_type_can_be_a_stream() {
    let definitions = r#"{"vhosts":[{"name":"/","default_queue_type":"stream"}]}"#;
    let builder = amqp_broker::Broker::builder().definitions(definitions);
    let broker = builder.unwrap().start().await.unwrap();
    let proxy = amqp_tests::Proxy::start(broker.address()).await;
    let client = connect(options(proxy.address())).await;
    let topology = Topology::new().queue(QueueDeclare::new("log").durable());
    client.declare(topology).await.unwrap();
    let mut subscription = consume(&client, "log").await;
    // One outage comes before the first delivery, and one after it.
    for numbers in [0..10, 10..20] {
        proxy.refuse(true).await;
        proxy.cut_all(Ending::Reset);
        until("the loss", || !client.state().borrow().is_ready()).await;
        for number in numbers.clone() {
            assert!(broker.queue("log").put(number.to_string()));
        }
        proxy.refuse(false).await;
        assert_eq!(ack(&mut subscription, 10).await, Vec::from_iter(numbers));
    }
}

async fn a_worker_reads_all_and_appends_nothing(stage: Stage) {
    let queue = Queue::new(stage, Stream).await;
    let client = queue.client().await;
    let calls = Seen::default();
    let seen = calls.clone();
    let worker = client
        .worker(&queue.name)
        .retries(5, Duration::from_millis(10));
    let running = Running::start(worker, move |it| {
        seen.push(number(it.body()));
        ready(if it.body() == b"3" { Err("no") } else { Ok(()) })
    })
    .await;
    queue.fill(0..20).await;
    calls.at_least(25).await;
    until("the acks", || client.metrics().unacked == 0).await;
    queue.while_disconnected(queue.fill(20..30)).await;
    assert_eq!(
        sorted(calls.at_least(35).await),
        sorted((0..30).chain([3; 5]).collect())
    );
    running.stop().await;

    // No later worker would get a message that waits for its retry, so the stop parks it.
    let running = Running::start(
        client
            .worker(&queue.name)
            .retries(u32::MAX, Duration::from_millis(10)),
        |_| ready(Err("no")),
    )
    .await;
    queue.fill(30..31).await;
    until("the delivery", || client.metrics().unacked == 1).await;
    running.stop().await;
    assert_eq!(queue.rest().await, Vec::from_iter(0..31));
    let parked = queue.drain(".parked").await;
    assert_eq!(
        Vec::from_iter(parked.iter().map(|it| number(&it.body))),
        [3, 30]
    );
}

async fn a_header_does_not_make_a_stream(stage: Stage) {
    for kind in [Classic, Quorum] {
        let queue = Queue::new(stage, kind).await;
        for body in ["0", "1"] {
            queue
                .publish("", &queue.name, message(body).header("x-stream-offset", 7))
                .await;
        }
        let mut subscription = queue.client().await.consume(queue.consume()).await.unwrap();
        assert_eq!(next(&mut subscription).await.requeue(), Settled::Sent);
        assert_eq!(sorted(ack(&mut subscription, 2).await), [0, 1]);
    }
}

async fn retention_that_overtakes_a_reader_is_reported(stage: Stage) {
    let queue = Queue::with(stage, Stream, |it| {
        it.max_length_bytes(8192)
            .argument("x-stream-max-segment-size-bytes", 4096)
    })
    .await;
    let (client, mut events) = queue.client_with_events().await;
    let mut subscription = client.consume(queue.consume().prefetch(1)).await.unwrap();
    queue.fill(0..1).await;
    let held = next(&mut subscription).await;
    let mut end = 1;
    let has_first_messages = async || match stage.in_memory {
        Some(broker) => number(broker.queue(&queue.name).messages()[0].body()) < 300,
        None => {
            // RabbitMQ removes segments in the background. Each is named after its first offset.
            let has_first_segments = format!(
                "filelib:wildcard(\"{}/**/*_{}_*/00000000000000000[012]??.segment\") =/= []",
                queue.node().directory().display(),
                queue.name
            );
            queue.node().eval(&has_first_segments).await == "true"
        }
    };
    while has_first_messages().await {
        assert!(end < 50_000, "the stream keeps all messages");
        queue.fill(end..end + 50).await;
        end += 50;
    }
    held.ack();
    let mut missing = u64::from(end) - 2;
    while ack(&mut subscription, 1).await != [end - 1] {
        missing -= 1;
    }
    assert!(missing > 0);
    while missing > 0 {
        if let ClientEvent::MessagesLost { count, .. } =
            soon("the loss", events.recv()).await.unwrap()
        {
            assert!(count < Some(2 * u64::from(end)));
            missing = missing.saturating_sub(count.unwrap());
        }
    }
}

async fn a_failed_message_stays_with_its_worker_through_a_reconnect(stage: Stage) {
    for closes in [false, true] {
        let queue = Queue::new(stage, Stream).await;
        let client = queue.client().await;
        let running = Running::start(client.worker(&queue.name), |_| ready(Err("no"))).await;
        queue.fill(0..1).await;
        until("the delivery", || client.metrics().unacked == 1).await;
        let mut stopped = None;
        queue
            .while_disconnected(async {
                until("the loss", || !client.state().borrow().is_ready()).await;
                stopped = Some(running.stop());
                if closes {
                    client.close().await.unwrap();
                }
            })
            .await;
        stopped.unwrap().await;
        let found = (queue.drain(".parked").await.len(), client.metrics().losses);
        assert_eq!(found, if closes { (0, 1) } else { (1, 0) });
    }
}

async fn get_is_refused(stage: Stage) {
    let queue = Queue::new(stage, Stream).await;
    let client = queue.client().await;
    let error = client.get(&queue.name).await.unwrap_err();
    assert_eq!(error.closed().unwrap().code, ReplyCode::NOT_IMPLEMENTED);
    client
        .declare(Topology::new().queue(queue.declare.clone()))
        .await
        .unwrap();
    let error = client.get(&queue.name).await.unwrap_err();
    assert!(format!("{error:#}").contains("a stream does not support basic.get"));
    assert_eq!(client.metrics().reconnects, 1);
}
