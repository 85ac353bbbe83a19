//! The copies that a worker and a replay make of a message.

use std::future::ready;

use amqp_client::{Consume, QueueType};
use amqp_tests::Version;

use super::*;

#[tokio::test]
async fn the_copies_of_a_transient_message_are_persistent() {
    let (broker, client) = stage().await;
    let (publisher, tea) = (client.publisher(), message("tea").transient());
    publisher.publish("", "work", tea).await.unwrap();
    let mode = |it: &amqp_codec::server::Message| it.properties().delivery_mode;
    let stop = async { drop(broker.queue("work.parked").wait_for(1).await) };
    let worker = client.worker("work").retries(0, Duration::ZERO);
    worker.run(|_| ready(Err("no")), stop).await.unwrap();
    assert_eq!(mode(&broker.queue("work.parked").messages()[0]), Some(2));

    // An earlier release has parked this one.
    let old = message("milk").transient();
    publisher.publish("", "work.parked", old).await.unwrap();
    assert_eq!(client.replay_parked("work").await.unwrap(), 2);
    let replayed = broker.queue("work").messages();
    assert_eq!(Vec::from_iter(replayed.iter().map(mode)), [Some(2); 2]);
}

#[tokio::test]
async fn a_replay_pushes_nothing_out_of_a_queue_with_a_length_limit() {
    let queue = || QueueDeclare::new("short").durable();
    let classic = || queue().queue_type(QueueType::Classic);
    let quorum = || queue().queue_type(QueueType::Quorum);
    // The queue, the messages in it, and how many more fit. Each has 3 bytes.
    for (declare, waiting, room) in [
        (queue().max_length(10), 0, 10),
        (quorum().max_length(10), 4, 6),
        (queue().max_length(100), 0, 100),
        (classic().max_length_bytes(31), 0, 10),
        (classic().max_length_bytes(31), 1, 0),
        (queue().max_length_bytes(31), 0, 0),
    ] {
        let (broker, client) = stage().await;
        let topology = durable("short.parked").queue(declare);
        client.declare(topology).await.unwrap();
        let (short, parked) = (broker.queue("short"), broker.queue("short.parked"));
        assert!((0..waiting).all(|_| short.put("old")) && (0..100).all(|_| parked.put("tea")));
        let replayed = client.replay_parked("short").await;
        assert_eq!(replayed.ok(), (room == 100).then_some(100));
        assert_eq!(short.ready(), waiting + room);
        until("the rest", || parked.ready() == 100 - room).await;
    }
}

#[tokio::test]
async fn a_replay_waits_for_a_consumer_to_make_room() {
    let (broker, client) = stage().await;
    let short = QueueDeclare::new("short").durable().max_length(10);
    let topology = durable("short.parked").queue(short);
    client.declare(topology).await.unwrap();
    assert!((0..40).all(|number| broker.queue("short.parked").put(number.to_string())));
    let consume = Consume::new("short").prefetch(1);
    let mut subscription = client.consume(consume).await.unwrap();
    let consumer = async {
        broker.queue("short").wait_for(10).await.unwrap();
        for number in 0..40 {
            let delivery = next(&mut subscription).await;
            assert_eq!(delivery.body(), number.to_string().as_bytes());
            delivery.ack();
        }
    };
    let (replayed, ()) = tokio::join!(client.replay_parked("short"), consumer);
    assert_eq!(replayed.unwrap(), 40);
}

/// RabbitMQ counts a message from its confirm on. A quorum queue also counts its properties against a limit in bytes.
#[tokio::test]
async fn a_replay_into_a_limited_queue_loses_nothing_on_v4_3() {
    let node = amqp_tests::Broker::shared(Version::V4_3).await;
    let client = connect(options(node.address())).await;
    let queue = |name: &str, queue_type| QueueDeclare::new(name).durable().queue_type(queue_type);
    let (classic, quorum) = (QueueType::Classic, QueueType::Quorum);
    for (name, declare, room) in [
        ("few1", queue("few1", classic).max_length(10), 10),
        ("few2", queue("few2", quorum).max_length(10), 10),
        ("few3", queue("few3", classic).max_length_bytes(30), 10),
        ("few4", queue("few4", quorum).max_length_bytes(30), 0),
        ("few5", queue("few5", quorum).max_length_bytes(10_000), 3),
    ] {
        let parked = format!("{name}.parked");
        let topology = durable(&parked).queue(declare);
        client.declare(topology).await.unwrap();
        let mut batch = client.publisher().batch();
        let tea = message("tea").header("padding", "x".repeat(2000));
        (0..30).for_each(|_| batch.add("", &parked, tea.clone()));
        assert!(batch.finish().await.iter().all(Result::is_ok));
        client.replay_parked(name).await.unwrap_err();
        let count = async |queue| amqp_tests::drain(node.address(), "/", queue).await.len();
        let counts = (count(name).await, count(&parked).await);
        assert_eq!(counts, (room, 30 - room), "{name}");
    }
}
