//! What differs on RabbitMQ 4.4, on the broker in memory and in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use amqp_broker::{Broker, Version};
use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::error::HandshakeError;
use amqp_client::prelude::*;
use amqp_client::{QueueDelete, proto};
use amqp_tests::log::Log;
use futures_util::future::join_all;
use tokio::sync::broadcast;
use tokio::time::sleep;
use tracing::Level;

use crate::support::*;

async fn start_broker() -> Arc<Broker> {
    let builder = Broker::builder().version(Version::V4_4);
    Arc::new(builder.start().await.unwrap())
}

async fn client_of(broker: &Arc<Broker>) -> (Client, broadcast::Receiver<ClientEvent>) {
    let options = over_pipes(quick(ConnectOptions::new()), broker.clone());
    let events = options.events();
    (connect(options).await, events)
}

fn queue(name: &str, kind: QueueType) -> QueueDeclare {
    QueueDeclare::new(name).durable().queue_type(kind)
}

async fn declare(client: &Client, queues: impl IntoIterator<Item = QueueDeclare>) {
    let topology = queues.into_iter().fold(Topology::new(), Topology::queue);
    client.declare(topology).await.unwrap();
}

async fn fill(client: &Client, queue: &str, sizes: impl IntoIterator<Item = usize>) {
    for size in sizes {
        let message = Message::new(vec![0; size]);
        client
            .publisher()
            .publish("", queue, message)
            .await
            .unwrap();
    }
}

/// Returns how many messages a listing shows.
async fn list(client: &Client, from: &str, to: &str) -> usize {
    let mut shown = 0;
    let look = |_: &proto::Delivery| {
        shown += 1;
        false
    };
    client.replay(from, to, look).await.unwrap();
    shown
}

/// The small messages let the listing raise its gets to the most.
#[tokio::test(start_paused = true)]
async fn a_listing_keeps_below_the_limit_on_replies() {
    let broker = start_broker().await;
    let (client, _) = client_of(&broker).await;
    declare(&client, [queue("work", Quorum), queue("dead", Quorum)]).await;
    fill(&client, "dead", [100; 70].into_iter().chain([6 << 20; 10])).await;

    assert_eq!(list(&client, "dead", "work").await, 80);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(client.queue_length("dead").await.unwrap(), 80);
    assert_eq!(client.metrics().reconnects, 0);
}

/// With two of the largest messages under way, an ack would exceed the limit.
#[tokio::test(start_paused = true)]
async fn concurrent_gets_keep_below_the_limit_on_replies() {
    let broker = start_broker().await;
    let (client, _) = client_of(&broker).await;
    declare(&client, [queue("scans", Classic)]).await;
    fill(&client, "scans", [100, 16 << 20, 16 << 20, 16 << 20]).await;

    let get_and_ack = async |()| _ = client.get("scans").await.unwrap().unwrap().ack();
    join_all([(); 4].map(get_and_ack)).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(client.queue_length("scans").await.unwrap(), 0);
    assert_eq!(client.metrics().reconnects, 0);
}

#[tokio::test(start_paused = true)]
async fn publishes_work_while_subscriptions_have_all_channels() {
    let broker = start_broker().await;
    let (client, _) = client_of(&broker).await;
    let names = Vec::from_iter((0..=256).map(|number| format!("tenant-{number}")));
    declare(&client, names.iter().map(|name| queue(name, Classic))).await;
    let mut subscriptions = Vec::new();
    for name in &names[..256] {
        subscriptions.push(client.consume(Consume::new(name)).await.unwrap());
    }

    let error = client.consume(Consume::new(&names[256])).await.unwrap_err();
    let text = format!("{error:#}");
    assert!(text.contains("all 256 channels"), "{text}");
    assert!(text.contains("raise `channel_max`"), "{text}");

    for is_reconnected in [false, true] {
        if is_reconnected {
            reconnected(&client, || cut(&broker)).await;
        }
        for (name, subscription) in names.iter().zip(&mut subscriptions) {
            fill(&client, name, [1]).await;
            next(subscription).await.ack();
        }
        client.flush().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn no_copy_of_a_failed_message_waits_for_the_senders_time() {
    let broker = start_broker().await;
    let (client, _) = client_of(&broker).await;
    let queues = [("work", Classic), ("held", Classic), ("again", Quorum)];
    declare(&client, queues.map(|(name, kind)| queue(name, kind))).await;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let tomorrow = now.as_millis() as i64 + 86_400_000;
    for queue in ["work", "held"] {
        let late = message("tea").header("x-opt-delivery-time", tomorrow);
        client.publisher().publish("", queue, late).await.unwrap();
    }

    let calls = Arc::new(AtomicU32::new(0));
    let counter = calls.clone();
    let fail = move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
        async { Err::<(), _>("down") }
    };
    let worker = client.worker("work").retries(2, Duration::from_secs(1));
    let stop = sleep(Duration::from_secs(20));
    worker.run(fail, stop).await.unwrap();
    assert_eq!(calls.load(Ordering::Relaxed), 3);
    assert_eq!(list(&client, "work.parked", "work").await, 1);

    client.replay("held", "again", |_| true).await.unwrap();
    assert_eq!(client.queue_length("again").await.unwrap(), 1);
}

fn stream_from(offset: i64) -> QueueDeclare {
    queue("log", Stream).argument("x-stream-initial-offset", offset)
}

#[tokio::test(start_paused = true)]
async fn a_stated_initial_offset_is_no_loss_and_another_is_named() {
    for is_stated in [true, false] {
        let log = Log::of_this_thread(Level::WARN);
        let broker = start_broker().await;
        let (owner, _) = client_of(&broker).await;
        declare(&owner, [stream_from(1000)]).await;
        fill(&owner, "log", [1]).await;

        let (client, mut events) = client_of(&broker).await;
        if is_stated {
            declare(&client, [stream_from(1000)]).await;
        }
        let consume = Consume::new("log").stream_offset(StreamOffset::Offset(0));
        next(&mut client.consume(consume).await.unwrap())
            .await
            .ack();

        let reported = std::iter::from_fn(|| events.try_recv().ok());
        let losses = reported.filter(|event| matches!(event, ClientEvent::MessagesLost { .. }));
        let expected = usize::from(!is_stated);
        assert_eq!(losses.count(), expected);
        assert_eq!(log.count("x-stream-initial-offset"), expected);
    }
}

/// The new stream is too short to have a message at the reader's position.
#[tokio::test(start_paused = true)]
async fn a_replaced_stream_is_noticed_by_its_message_at_the_initial_offset() {
    let broker = start_broker().await;
    let (near, far) = tokio::io::duplex(1 << 16);
    broker.serve(far);
    let owner = amqp_client::Connection::open_over(near, ConnectOptions::new()).await;
    let channel = owner.unwrap().open_channel().await.unwrap();
    let channel = channel.confirm_select().await.unwrap();
    let create = async |bodies: &[&'static str]| {
        channel.queue_declare(stream_from(1000)).await.unwrap();
        for body in bodies {
            let confirm = channel.publish("", "log", message(body)).await.unwrap();
            assert!(confirm.await.is_acked());
        }
    };

    create(&["a", "b", "c"]).await;
    let (client, _) = client_of(&broker).await;
    let consume = Consume::new("log").stream_offset(StreamOffset::First);
    let mut subscription = client.consume(consume).await.unwrap();
    for _ in 0..3 {
        next(&mut subscription).await.ack();
    }
    sleep(Duration::from_secs(30)).await;

    channel.queue_delete(QueueDelete::new("log")).await.unwrap();
    create(&["new"]).await;
    assert_eq!(next(&mut subscription).await.body(), b"new");
}

#[tokio::test(start_paused = true)]
async fn a_refused_frame_max_is_not_blamed_on_the_virtual_host() {
    let options = quick(ConnectOptions::new().frame_max(4096));
    let connecting = Client::connect(over_pipes(options, start_broker().await));
    let error = connecting.await.unwrap_err();
    let is_named = matches!(error.handshake(), Some(HandshakeError::TuneRefused(_)));
    assert!(is_named, "{error:#}");
    assert!(error.to_string().contains("frame_max"), "{error}");
}
