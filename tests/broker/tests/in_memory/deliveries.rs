use std::time::{Duration, Instant};

use amqp_broker::{Broker, Version};
use amqp_client::codec::basic::Properties;
use amqp_client::codec::{Value, queue, short, table};
use amqp_client::{Binding, Consume, QueueDeclare};
use amqp_codec::server::Message;

use crate::client::{bodies, connect, consumer, next};

#[tokio::test]
async fn deliveries_are_lost_and_repeated() {
    let broker = Broker::start().await.unwrap();
    let queue = broker.queue("jobs");
    assert!(queue.declare());
    broker.on_deliver("jobs").lose().nth(1);
    broker.on_deliver("jobs").repeat().nth(2);
    for body in ["lost", "twice", "once"] {
        assert!(queue.put(body));
    }
    let mut consumer = consumer(&broker, "jobs").await;
    for expected in ["twice", "twice", "once"] {
        let delivery = next(&mut consumer).await;
        assert_eq!(delivery.body(), expected.as_bytes());
        delivery.ack().unwrap();
    }
}

#[tokio::test]
async fn a_delayed_delivery_comes_late() {
    let broker = Broker::start().await.unwrap();
    let queue = broker.queue("jobs");
    assert!(queue.declare());
    let mut consumer = consumer(&broker, "jobs").await;
    let delay = Duration::from_millis(80);
    broker.on_deliver(None).delay(delay).once();
    let before = Instant::now();
    assert!(queue.put("slow"));
    next(&mut consumer).await.ack().unwrap();
    assert!(before.elapsed() >= delay);
}

#[tokio::test]
async fn a_message_survives_the_connection_it_was_delivered_on() {
    let broker = Broker::start().await.unwrap();
    let queue = broker.queue("jobs");
    assert!(queue.declare());
    broker
        .on_deliver("jobs")
        .connection("consumer")
        .cut()
        .once();
    let mut first = consumer(&broker, "jobs").await;
    assert!(queue.put("job"));
    assert_eq!(next(&mut first).await.body(), b"job");
    assert!(!matches!(first.next().await, Some(Ok(_))));
    let mut second = consumer(&broker, "jobs").await;
    assert!(next(&mut second).await.redelivered());
}

#[tokio::test]
async fn delayed_deliveries_keep_to_the_prefetch() {
    let broker = Broker::start().await.unwrap();
    let queue = broker.queue("jobs");
    assert!(queue.declare());
    for body in ["1", "2", "3"] {
        assert!(queue.put(body));
    }
    let delay = Duration::from_millis(10);
    broker.on_deliver("jobs").delay(delay).always();
    let channel = connect(&broker, "slow").await.open_channel().await.unwrap();
    let consume = Consume::new("jobs").prefetch(1);
    let mut consumer = channel.consume(consume).await.unwrap();
    for (body, left) in [("1", 2), ("2", 1), ("3", 0)] {
        let delivery = next(&mut consumer).await;
        assert_eq!(delivery.body(), body.as_bytes());
        assert!(!delivery.redelivered());
        assert_eq!((queue.ready(), queue.unacked()), (left, 1));
        delivery.ack().unwrap();
    }
    queue.wait_until_empty().await.unwrap();
}

#[test]
fn a_message_that_is_put_without_a_runtime_can_be_delayed() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let (broker, mut consumer) = runtime.block_on(async {
        let broker = Broker::start().await.unwrap();
        assert!(broker.queue("jobs").declare());
        let consumer = consumer(&broker, "jobs").await;
        (broker, consumer)
    });
    broker.on_deliver("jobs").delay(Duration::ZERO).once();
    assert!(broker.queue("jobs").put("late"));
    let delivery = runtime.block_on(next(&mut consumer));
    assert_eq!(delivery.body(), b"late");
}

#[tokio::test]
async fn a_test_can_put_messages_with_properties() {
    let broker = Broker::start().await.unwrap();
    let queue = broker.queue("jobs");
    let properties = Properties {
        message_id: Some(short!("job-1")),
        ..Default::default()
    };
    let message = Message::new(&short!("shop"), &short!("new"), &properties, "job".into());
    assert!(!queue.put_message(message.clone()));
    assert!(queue.declare() && queue.put_message(message));
    let delivery = next(&mut consumer(&broker, "jobs").await).await;
    assert_eq!(delivery.message_id(), Some(short!("job-1")));
    assert_eq!(delivery.exchange(), "shop");
    assert_eq!(delivery.routing_key(), "new");
    assert_eq!(delivery.body(), b"job");
}

#[tokio::test]
async fn an_expired_message_behind_a_live_one_is_not_delivered() {
    let broker = Broker::start().await.unwrap();
    let queue = broker.queue("jobs");
    assert!(queue.declare());
    let properties = Properties {
        expiration: Some(short!("1")),
        ..Default::default()
    };
    let stale = Message::new(&short!(""), &short!("jobs"), &properties, "stale".into());
    assert!(queue.put("first") && queue.put_message(stale) && queue.put("last"));
    tokio::time::sleep(Duration::from_millis(5)).await;
    let mut consumer = consumer(&broker, "jobs").await;
    let first = next(&mut consumer).await;
    assert_eq!(first.body(), b"first");
    assert_eq!(next(&mut consumer).await.body(), b"last");
}

#[tokio::test]
async fn an_at_least_once_dead_letter_waits_for_room() {
    let broker = Broker::start().await.unwrap();
    let connection = connect(&broker, "client").await;
    let channel = connection.open_channel().await.unwrap();
    let jobs = table! { "x-max-length" => 1, "x-overflow" => "reject-publish" };
    let retry = table! {
        "x-queue-type" => "quorum",
        "x-message-ttl" => 0,
        "x-overflow" => "reject-publish",
        "x-dead-letter-strategy" => "at-least-once",
        "x-dead-letter-exchange" => "",
        "x-dead-letter-routing-key" => "jobs",
    };
    for (name, arguments) in [("jobs", jobs), ("retry", retry)] {
        let declare = QueueDeclare::new(name).durable().arguments(arguments);
        channel.queue_declare(declare).await.unwrap();
    }
    for body in ["1", "2", "3"] {
        assert!(broker.queue("retry").put(body));
    }
    for body in ["1", "2", "3"] {
        assert_eq!(bodies(&broker, "jobs"), [body]);
        broker.queue("jobs").purge();
    }
}

#[tokio::test]
async fn dead_letters_stop_multiplying_when_memory_is_full() {
    let broker = Broker::builder()
        .memory_max(64 << 10)
        .start()
        .await
        .unwrap();
    let queue = broker.queue("jobs");
    assert!(queue.declare());
    let connection = connect(&broker, "client").await;
    let channel = connection.open_channel().await.unwrap();
    let bind = |name| channel.bind(Binding::queue(name).to("amq.fanout"));
    bind("jobs").await.unwrap();
    for name in ["1", "2", "3", "4", "5", "6", "7"] {
        let arguments = table! { "x-message-ttl" => 0, "x-dead-letter-exchange" => "amq.fanout" };
        let declare = QueueDeclare::new(name).durable().arguments(arguments);
        channel.queue_declare(declare).await.unwrap();
        bind(name).await.unwrap();
    }
    assert!(broker.queue("1").put("seed"));
    assert!((7..300).contains(&queue.ready()), "{}", queue.ready());
}

#[tokio::test]
async fn a_repeated_delivery_waits_for_the_prefetch() {
    let broker = Broker::start().await.unwrap();
    let queue = broker.queue("jobs");
    assert!(queue.declare());
    assert!(queue.put("1") && queue.put("2"));
    let fault = broker.on_deliver("jobs").repeat().always();
    let connection = connect(&broker, "client").await;
    let channel = connection.open_channel().await.unwrap();
    let consume = Consume::new("jobs").prefetch(1);
    let mut consumer = channel.consume(consume).await.unwrap();
    for body in [b"1", b"1", b"2", b"2"] {
        let delivery = next(&mut consumer).await;
        assert_eq!(delivery.body(), body);
        delivery.ack().unwrap();
    }
    assert_eq!(fault.times_applied(), 2);
}

#[tokio::test]
async fn a_delivery_is_delayed_once_even_if_the_output_is_full() {
    let broker = Broker::start().await.unwrap();
    let queue = broker.queue("jobs");
    assert!(queue.declare());
    let mut consumer = consumer(&broker, "jobs").await;
    let fault = broker.on_deliver("jobs").delay(Duration::ZERO).always();
    for _ in 0..10 {
        assert!(queue.put(vec![0; 1_000_000]));
    }
    for _ in 0..10 {
        next(&mut consumer).await.ack().unwrap();
    }
    assert_eq!(fault.times_applied(), 10);
}

/// More messages are delayed than the connection keeps room for at a time.
#[tokio::test]
async fn thousands_of_deliveries_are_delayed_side_by_side() {
    let broker = Broker::start().await.unwrap();
    let queue = broker.queue("jobs");
    assert!(queue.declare());
    for _ in 0..5000 {
        assert!(queue.put(vec![0; 1000]));
    }
    let delay = Duration::from_millis(200);
    let fault = broker.on_deliver("jobs").delay(delay).always();
    let channel = connect(&broker, "slow").await.open_channel().await.unwrap();
    let consume = Consume::new("jobs").prefetch(5000);
    let mut consumer = channel.consume(consume).await.unwrap();

    next(&mut consumer).await.ack().unwrap();
    assert!(fault.times_applied() > 4000, "{}", fault.times_applied());
    for _ in 1..5000 {
        next(&mut consumer).await.ack().unwrap();
    }
    assert_eq!(fault.times_applied(), 5000);
    queue.wait_until_empty().await.unwrap();
}

#[tokio::test]
async fn nothing_is_delivered_or_acknowledged_after_a_cut() {
    let broker = Broker::start().await.unwrap();
    let queue = broker.queue("jobs");
    assert!(queue.declare());
    assert!(queue.put("1") && queue.put("2"));
    broker.on_deliver("jobs").cut().once();
    let mut first = consumer(&broker, "jobs").await;
    while let Some(Ok(delivery)) = first.next().await {
        let _ = delivery.ack();
    }
    let mut second = consumer(&broker, "jobs").await;
    let both = [next(&mut second).await, next(&mut second).await];
    assert_eq!(both.map(|delivery| delivery.redelivered()), [true, false]);
}

/// The numbers of deliveries are those of RabbitMQ 4.0 and 4.3.
#[tokio::test]
async fn only_4_0_heeds_a_delivery_limit_that_is_no_integer() {
    const TRIES: usize = 25;
    for (version, limit, expected) in [
        (Version::V4_0, Value::F64(5.0), 6),
        (Version::V4_0, Value::from("5"), TRIES),
        (Version::V4_3, Value::F64(5.0), 21),
        (Version::V4_3, Value::from("5"), 21),
    ] {
        let broker = Broker::builder().version(version).start().await.unwrap();
        let queue = broker.queue("orders");
        let declare = queue::Declare {
            durable: true,
            arguments: table! { "x-queue-type" => "quorum", "x-delivery-limit" => limit.clone() },
            ..Default::default()
        };
        queue.declare_with(declare).unwrap();
        queue.put("tea");

        // A channel that closes with the message counts as a failed delivery on both versions.
        let connection = connect(&broker, "consumer").await;
        let mut deliveries = 0;
        while deliveries < TRIES && queue.ready() == 1 {
            let channel = connection.open_channel().await.unwrap();
            let _held = channel.get("orders").await.unwrap();
            channel.close().await.unwrap();
            deliveries += 1;
        }
        assert_eq!(deliveries, expected, "{version} {limit:?}");
    }
}
