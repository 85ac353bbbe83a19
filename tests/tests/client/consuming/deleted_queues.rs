//! Queues and messages that are gone when the client comes for them.

use amqp_client::QueueType::Stream;
use amqp_client::client::{ClientEvent, Interruption, Item};
use amqp_client::codec::MethodId;
use amqp_client::{Binding, QueueDeclare, QueueDelete, Topology};
use amqp_tests::Version;
use amqp_tests::wrong::{drops, serve};

use crate::fixtures::queue::{Queue, Stage, ack};
use crate::support::*;

#[tokio::test]
async fn a_get_outlasts_the_deletion_of_its_queue() {
    let (broker, client) = stage().await;
    let topology = Topology::new().queue(QueueDeclare::new("q").durable());
    client.declare(topology).await.unwrap();
    assert!(broker.queue("q").delete());
    assert!(client.get("q").await.unwrap().is_none());
    assert!(broker.queue("q").exists());
}

/// The new stream begins with the same messages, so only the broker's error shows that it is another one.
#[tokio::test]
async fn a_stream_that_was_found_missing_is_read_from_its_start() {
    let queue = Queue::new(Stage::in_memory(Version::V4_3).await, Stream).await;
    let (client, mut events) = queue.client_with_events().await;
    let mut subscription = client.consume(queue.consume()).await.unwrap();
    queue.fill(0..3).await;
    ack(&mut subscription, 3).await;
    let delete = async {
        let delete = QueueDelete::new(&queue.name);
        queue.operator.queue_delete(delete).await.unwrap();
    };
    queue.while_disconnected(delete).await;
    let report = async {
        while !matches!(
            events.recv().await.unwrap(),
            ClientEvent::StreamReplaced { .. }
        ) {}
    };
    soon("the report", report).await;
    queue
        .operator
        .queue_declare(queue.declare.clone())
        .await
        .unwrap();
    queue.fill(0..4).await;
    assert_eq!(ack(&mut subscription, 4).await, [0, 1, 2, 3]);
}

#[tokio::test]
async fn what_retention_removes_during_an_outage_is_reported() {
    let stage = Stage::in_memory(Version::V4_3).await;
    let small = |it: QueueDeclare| {
        it.max_length_bytes(400)
            .argument("x-stream-max-segment-size-bytes", 100)
    };
    let queue = Queue::with(stage, Stream, small).await;
    let (client, mut events) = queue.client_with_events().await;
    let mut subscription = client.consume(queue.consume()).await.unwrap();
    queue.fill(0..1).await;
    ack(&mut subscription, 1).await;
    let outage = async {
        until("the loss", || !client.state().borrow().is_ready()).await;
        queue.fill(1..200).await;
    };
    queue.while_disconnected(outage).await;
    let oldest = next(&mut subscription).await;
    let oldest = oldest.header("x-stream-offset").unwrap().as_u64().unwrap();
    let events = std::iter::from_fn(|| events.try_recv().ok());
    let losses = events.filter_map(|event| match event {
        ClientEvent::MessagesLost { count, .. } => count,
        _ => None,
    });
    assert_eq!(Vec::from_iter(losses), [oldest - 1]);
}

/// The consumer with the new prefetch can meet the deletion before the broker cancels the old one.
#[tokio::test]
async fn a_stream_that_is_deleted_during_a_change_of_the_prefetch_interrupts_its_reader() {
    for is_replaced in [true, false] {
        let (broker, operator) = stage().await;
        let without_cancel = serve(broker.address(), drops(MethodId::BASIC_CANCEL)).await;
        let client = connect(options(without_cancel)).await;
        let stream = Topology::new().queue(QueueDeclare::new("log").durable().queue_type(Stream));
        let bound = stream
            .clone()
            .binding(Binding::queue("log").to("amq.fanout"));
        client.declare(bound).await.unwrap();
        let mut log = consume(&client, "log").await;
        broker.queue("log").put("old");
        next(&mut log).await.ack();

        assert!(broker.queue("log").delete());
        if is_replaced {
            operator.declare(stream).await.unwrap();
            broker.queue("log").put("new");
        }
        log.set_prefetch(7).unwrap();
        let item = soon("the interruption", log.next_item()).await;
        assert!(
            matches!(item, Some(Item::Interrupted(Interruption::Cancelled))),
            "{item:?}"
        );
        if is_replaced {
            assert_eq!(next(&mut log).await.body(), b"new");
        }

        let publisher = operator.publisher();
        let publish = || publisher.publish("amq.fanout", "", message("routed"));
        soon("the binding", async { while publish().await.is_err() {} }).await;
        assert_eq!(next(&mut log).await.body(), b"routed");
    }
}
