//! The worker: several messages at once, retries, parking, and a graceful stop.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::client::{Client, Delivery};
use amqp_client::codec::basic::Properties;
use amqp_client::codec::{ReplyCode, short, table};
use amqp_client::error::ErrorKind;
use amqp_client::{Connection, Message, QueueDeclare, QueueDelete, Topology};
use tokio::sync::{Notify, Semaphore, oneshot};

use crate::support::*;

/// Runs a worker on the queue `work` until the returned sender is dropped or used.
fn run<F>(
    client: &Client,
    handle: impl Fn(Arc<Delivery>) -> F + Send + Sync + 'static,
) -> (oneshot::Sender<()>, tokio::task::JoinHandle<()>)
where
    F: Future<Output = Result<(), String>> + Send + 'static,
{
    let (stop, stopped) = oneshot::channel();
    let worker = client
        .worker("work")
        .concurrency(3)
        .retries(2, Duration::from_millis(50));
    let stopped = async { _ = stopped.await };
    let running = tokio::spawn(async move { worker.run(handle, stopped).await.unwrap() });
    (stop, running)
}

#[tokio::test]
async fn handles_as_many_at_once_as_it_may_and_stops_gracefully() {
    let (broker, client) = stage().await;
    for _ in 0..10 {
        broker.queue("work").put("tea");
    }
    let began = Arc::new(Semaphore::new(0));
    let go_on = Arc::new(Notify::new());
    let (began_, go_on_) = (began.clone(), go_on.clone());
    let (stop, running) = run(&client, move |_| {
        let (began, go_on) = (began_.clone(), go_on_.clone());
        async move {
            began.add_permits(1);
            go_on.notified().await;
            Ok(())
        }
    });
    soon("three handlers", began.acquire_many(3))
        .await
        .unwrap()
        .forget();
    // The broker sends at most three messages.
    assert_eq!(broker.queue("work").unacked(), 3);
    stop.send(()).unwrap();
    tokio::task::yield_now().await;
    assert_eq!(began.available_permits(), 0);
    assert!(!running.is_finished());
    go_on.notify_waiters();
    soon("the worker", running).await.unwrap();
    assert_eq!(broker.queue("work").consumers(), 0);
    soon("the end", client.close()).await.unwrap();
    until("the acks", || broker.queue("work").ready() == 7).await;
    assert_eq!(broker.queue("work").unacked(), 0);
}

/// The broker delivers as many messages to the new consumer as to the old one, whose handlers still run.
#[tokio::test]
async fn handles_no_more_at_once_after_a_reconnect() {
    let (broker, client) = stage().await;
    for _ in 0..10 {
        broker.queue("work").put("tea");
    }
    let running = Arc::new(AtomicUsize::new(0));
    let most = Arc::new(AtomicUsize::new(0));
    let go_on = Arc::new(Semaphore::new(0));
    let (running_, most_, go_on_) = (running.clone(), most.clone(), go_on.clone());
    let (_stop, _worker) = run(&client, move |_| {
        let (running, most, go_on) = (running_.clone(), most_.clone(), go_on_.clone());
        async move {
            most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            go_on.acquire().await.unwrap().forget();
            running.fetch_sub(1, Ordering::SeqCst);
            Ok(())
        }
    });
    until("three handlers", || running.load(Ordering::SeqCst) == 3).await;
    reconnected(&client, || cut(&broker)).await;
    until("three more deliveries", || {
        broker.queue("work").unacked() == 3
    })
    .await;
    // The client gets the answer after the deliveries.
    let publisher = client.publisher();
    publisher.publish("", "work", message("tea")).await.unwrap();
    go_on.add_permits(100);
    until("all messages to be handled", || {
        broker.queue("work").ready() + broker.queue("work").unacked() == 0
    })
    .await;
    assert_eq!(most.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn tries_again_and_parks_what_fails_for_good() {
    let (broker, client) = stage().await;
    let handled = Arc::new(AtomicUsize::new(0));
    let count = handled.clone();
    let (stop, running) = run(&client, move |delivery| {
        count.fetch_add(1, Ordering::SeqCst);
        async move {
            assert_ne!(delivery.body(), b"panic");
            match delivery.body() == b"good" {
                true => Ok(()),
                false => Err("no".to_owned()),
            }
        }
    });
    let publisher = client.publisher();
    for body in ["good", "bad", "panic"] {
        publisher.publish("", "work", message(body)).await.unwrap();
    }
    let parked = broker.queue("work.parked").wait_for(2).await.unwrap();
    let mut bodies: Vec<_> = parked
        .iter()
        .map(|message| message.body().to_vec())
        .collect();
    bodies.sort();
    assert_eq!(bodies, [b"bad".to_vec(), b"panic".to_vec()]);
    drop(stop);
    soon("the worker", running).await.unwrap();
    // One message at once, and twice a message after two retries.
    assert_eq!(handled.load(Ordering::SeqCst), 1 + 2 * 3);
    until("the acks", || broker.queue("work").unacked() == 0).await;
    assert_eq!(
        [
            broker.queue("work").ready(),
            broker.queue("work.retry.101").ready()
        ],
        [0, 0]
    );
}

type Failure = std::future::Ready<Result<(), String>>;

/// A handler that fails with this error, and counts its calls.
fn failing(
    error: String,
    calls: Arc<AtomicUsize>,
) -> impl Fn(Arc<Delivery>) -> Failure + Send + Sync + 'static {
    move |_| {
        calls.fetch_add(1, Ordering::SeqCst);
        std::future::ready(Err(error.clone()))
    }
}

#[tokio::test]
async fn keeps_a_message_until_the_next_queue_takes_it() {
    let (broker, client) = stage().await;
    // Each attempt declares the queue again and publishes twice.
    let returned = broker
        .on_publish("work.retry.101")
        .return_message()
        .times(8);
    let calls = Arc::new(AtomicUsize::new(0));
    let handle = failing("no".to_owned(), calls.clone());
    broker.queue("work").put("tea");
    let (stop, running) = run(&client, handle);
    assert!(returned.wait_until_applied(8).await);
    assert_eq!(calls.load(Ordering::SeqCst), 1);
    broker.queue("work.parked").wait_for(1).await.unwrap();
    assert_eq!(calls.load(Ordering::SeqCst), 3);
    drop(stop);
    soon("the worker", running).await.unwrap();
}

#[tokio::test]
async fn gives_a_message_back_that_no_queue_takes_when_the_client_closes() {
    let (broker, _) = stage().await;
    let client = patient(&broker).await;
    let returned = broker
        .on_publish("work.retry.101")
        .return_message()
        .always();
    let handle = failing("no".to_owned(), Arc::default());
    broker.queue("work").put("tea");
    let (_stop, running) = run(&client, handle);
    assert!(returned.wait_until_applied(10).await);
    soon("the end", client.close()).await.unwrap();
    soon("the worker", running).await.unwrap();
    until("the message", || broker.queue("work").ready() == 1).await;
}

#[tokio::test]
async fn declares_the_queues_again_if_somebody_deletes_them() {
    let (broker, client) = stage().await;
    let handle = failing("no".to_owned(), Arc::default());
    let (stop, running) = run(&client, handle);
    until("the consumer", || broker.queue("work").consumers() == 1).await;
    let operator = Connection::open(broker.url()).await.unwrap();
    let channel = operator.open_channel().await.unwrap();
    for queue in ["work.retry.101", "work.parked"] {
        let delete = QueueDelete::new(queue);
        channel.queue_delete(delete).await.unwrap();
    }
    broker.queue("work").put("tea");
    broker.queue("work.parked").wait_for(1).await.unwrap();
    drop(stop);
    soon("the worker", running).await.unwrap();
}

#[tokio::test]
async fn parks_a_message_with_the_start_of_a_long_error_and_without_its_expiration() {
    let (broker, client) = stage().await;
    // Longer than a frame.
    let handle = failing("no ".repeat(100_000), Arc::default());
    let (stop, running) = run(&client, handle);
    let short_lived = message("tea").ttl(Duration::from_secs(3600));
    let publisher = client.publisher();
    publisher.publish("", "work", short_lived).await.unwrap();
    let parked = broker.queue("work.parked").wait_for(1).await.unwrap();
    let properties = parked[0].properties();
    assert_eq!(properties.expiration, None);
    let headers = properties.headers(&Default::default()).unwrap().unwrap();
    let error = headers.get_str("x-error").unwrap();
    assert_eq!(error, &"no ".repeat(334)[..1000]);
    drop(stop);
    soon("the worker", running).await.unwrap();
}

#[tokio::test]
async fn fails_with_the_error_of_its_consumer() {
    let (broker, _) = stage().await;
    let options = options(broker.address()).give_up_consuming(Duration::ZERO);
    let client = connect(options).await;
    let worker = client.worker("work");
    let run = worker.run(|_| async { Ok::<_, String>(()) }, std::future::pending());
    let operator = async {
        until("the consumer", || broker.queue("work").consumers() == 1).await;
        let operator = Connection::open(broker.url()).await.unwrap();
        let channel = operator.open_channel().await.unwrap();
        let delete = QueueDelete::new("work");
        channel.queue_delete(delete).await.unwrap();
    };
    let (result, ()) = soon("the end", async { tokio::join!(run, operator) }).await;
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ChannelClosed);
    assert_eq!(error.closed().unwrap().code, ReplyCode::NOT_FOUND);
}

#[tokio::test]
async fn takes_no_message_after_the_stop() {
    let (broker, client) = stage().await;
    broker.queue("work").put("tea");
    let calls = Arc::new(AtomicUsize::new(0));
    for _ in 0..20 {
        let handle = failing("no".to_owned(), calls.clone());
        let run = client.worker("work").run(handle, async {});
        soon("the end", run).await.unwrap();
    }
    assert_eq!(calls.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn makes_no_copy_of_a_failed_message_that_comes_again() {
    let (broker, client) = stage().await;
    broker.queue("work").put("tea");
    let began = Arc::new(AtomicUsize::new(0));
    let go_on = Arc::new(Semaphore::new(0));
    let (began_, go_on_) = (began.clone(), go_on.clone());
    let (stop, running) = run(&client, move |delivery| {
        let go_on = go_on_.clone();
        let is_first = began_.fetch_add(1, Ordering::SeqCst) == 0;
        async move {
            if is_first {
                go_on.acquire().await.unwrap().forget();
                return Err("no".to_owned());
            }
            drop(delivery);
            Ok(())
        }
    });
    until("the first handler", || began.load(Ordering::SeqCst) == 1).await;
    reconnected(&client, || cut(&broker)).await;
    until("the second handler", || began.load(Ordering::SeqCst) == 2).await;
    go_on.add_permits(1);
    drop(stop);
    soon("the worker", running).await.unwrap();
    let ready = |queue| broker.queue(queue).ready();
    assert_eq!(["work.retry.101", "work"].map(ready), [0, 0]);
    assert_eq!(began.load(Ordering::SeqCst), 2);
}

/// The retry queue could not give a message back to a name that changes.
#[tokio::test]
async fn refuses_a_queue_that_the_server_names() {
    let (_broker, client) = stage().await;
    let queue = QueueDeclare::new("").exclusive();
    let topology = Topology::new().server_named_queue("mine", queue);
    client.declare(topology).await.unwrap();
    let handle = failing("no".to_owned(), Arc::default());
    let run = client.worker("mine").run(handle, std::future::pending());
    let error = soon("the refusal", run).await.unwrap_err().to_string();
    assert!(error.contains("a queue that the server names"), "{error}");
}

#[tokio::test]
async fn parks_a_message_whose_handler_panics_before_it_returns_a_future() {
    let (broker, client) = stage().await;
    broker.queue("work").put("tea");
    let handle = |delivery: Arc<Delivery>| {
        assert_ne!(delivery.body(), b"tea");
        std::future::ready(Ok(()))
    };
    let (stop, running) = run(&client, handle);
    broker.queue("work.parked").wait_for(1).await.unwrap();
    drop(stop);
    soon("the worker", running).await.unwrap();
}

#[tokio::test]
async fn parks_a_message_that_came_with_a_negative_number_of_retries() {
    let (broker, client) = stage().await;
    let calls = Arc::new(AtomicUsize::new(0));
    let (stop, running) = run(&client, failing("no".to_owned(), calls.clone()));
    let message = message("tea").header("x-retries", i64::MIN);
    let publisher = client.publisher();
    publisher.publish("", "work", message).await.unwrap();
    broker.queue("work.parked").wait_for(1).await.unwrap();
    assert_eq!(calls.load(Ordering::SeqCst), 3);
    drop(stop);
    soon("the worker", running).await.unwrap();
}

#[tokio::test]
async fn parks_a_message_without_its_headers_if_they_fill_a_frame() {
    let (broker, client) = stage().await;
    let calls = Arc::new(AtomicUsize::new(0));
    let (stop, running) = run(&client, failing("no".to_owned(), calls.clone()));
    let sender = Connection::open(broker.url()).await.unwrap();
    let channel = sender.open_channel().await.unwrap();
    // The rest of the header frame has 38 bytes.
    let filling = "x".repeat(sender.negotiated().unwrap().frame_max as usize - 40);
    let full = Message::new("tea").message_id("id").header("big", filling);
    // One more than the worker handles at once.
    for _ in 0..4 {
        channel.publish("", "work", full.clone()).await.unwrap();
    }
    for parked in broker.queue("work.parked").wait_for(4).await.unwrap() {
        assert_eq!(parked.body(), b"tea");
        let properties = parked.properties();
        assert_eq!(properties.message_id.as_ref().unwrap().as_bytes(), b"id");
        let headers = properties.headers(&Default::default()).unwrap().unwrap();
        assert_eq!(headers.get_str("x-error"), Some("no"));
        assert_eq!(headers.get_bool("x-headers-dropped"), Some(true));
    }
    assert_eq!(calls.load(Ordering::SeqCst), 4);
    until("the acks", || broker.queue("work").unacked() == 0).await;
    drop(stop);
    soon("the worker", running).await.unwrap();
}

#[tokio::test]
async fn parks_a_message_without_its_headers_if_they_cannot_be_decoded() {
    let (broker, client) = stage().await;
    // The client decodes 64 levels.
    let deep = (0..70).fold(table! { "a" => 1 }, |inner, _| table! { "a" => inner });
    let properties = Properties {
        headers: Some(deep.into()),
        ..Properties::EMPTY
    };
    let message =
        amqp_codec::server::Message::new(&short!(""), &short!("work"), &properties, "tea".into());
    assert!(broker.queue("work").put_message(message));
    let calls = Arc::new(AtomicUsize::new(0));
    let (stop, running) = run(&client, failing("no".to_owned(), calls.clone()));
    until("the parking", || broker.queue("work.parked").ready() == 1).await;
    let parked = broker.queue("work.parked").messages();
    let properties = parked[0].properties();
    let headers = properties.headers(&Default::default()).unwrap().unwrap();
    assert_eq!(headers.get_bool("x-headers-dropped"), Some(true));
    assert_eq!(calls.load(Ordering::SeqCst), 1);
    drop(stop);
    soon("the worker", running).await.unwrap();
}

#[tokio::test]
async fn declares_the_queues_again_for_a_message_without_room_for_the_error() {
    let (broker, client) = stage().await;
    let (stop, running) = run(&client, failing("no".repeat(500), Arc::default()));
    until("the consumer", || broker.queue("work").consumers() == 1).await;
    broker.queue("work.parked").delete();
    let sender = Connection::open(broker.url()).await.unwrap();
    let filling = "x".repeat(sender.negotiated().unwrap().frame_max as usize - 500);
    let full = message("tea").header("big", filling);
    let full = full.header("x-error", "of an earlier attempt");
    client.publisher().publish("", "work", full).await.unwrap();
    until("the parking", || broker.queue("work.parked").ready() == 1).await;
    let parked = broker.queue("work.parked").messages();
    let properties = parked[0].properties();
    let headers = properties.headers(&Default::default()).unwrap().unwrap();
    assert_eq!(headers.get_str("x-error"), None);
    drop(stop);
    soon("the worker", running).await.unwrap();
}

fn sorted_header_names(message: &Message) -> Vec<String> {
    let headers = message.properties().headers.unwrap().to_owned();
    let headers = headers.decode(&Default::default()).unwrap();
    let mut names = Vec::from_iter(headers.iter().map(|(name, _)| name.to_string()));
    names.sort();
    names
}

/// Runs a worker whose handler succeeds at this attempt, and returns its two copies of the
/// delivery: the usual one, and one of the plain message.
async fn copies_in_handler(client: &Client, queue: &str, attempt: u32) -> (Message, Message) {
    let (sender, mut copies) = tokio::sync::mpsc::unbounded_channel();
    let handle = move |delivery: Arc<Delivery>| {
        std::future::ready(match delivery.attempt() >= attempt {
            true => sender
                .send((Message::from(&delivery), Message::from(&**delivery)))
                .map_err(|_| "too late"),
            false => Err("no"),
        })
    };
    let mut first = None;
    let worker = client.worker(queue).retries(2, Duration::from_millis(10));
    let running = worker.run(handle, async { first = copies.recv().await });
    soon("the worker", running).await.unwrap();
    first.unwrap()
}

#[tokio::test]
async fn a_copy_of_a_delivery_leaves_out_only_what_its_own_worker_has_added() {
    let (broker, client) = stage().await;
    let publisher = client.publisher();
    let order = || message("tea").header("own", 1).header("traceparent", "00");
    let own = ["own", "traceparent"];

    publisher.publish("", "work", order()).await.unwrap();
    let (copy, plain) = copies_in_handler(&client, "work", 3).await;
    assert_eq!(sorted_header_names(&copy), own);
    for name in ["x-retries", "x-error", "x-first-exchange", "x-death"] {
        assert!(
            sorted_header_names(&plain).contains(&name.to_owned()),
            "{name}"
        );
    }

    // The next worker has all its retries.
    assert!(broker.queue("next").declare());
    publisher.publish("", "next", copy).await.unwrap();
    let (_, plain) = copies_in_handler(&client, "next", 2).await;
    let retried = Delivery::builder(plain).build().unwrap();
    assert_eq!(retried.header("x-retries").unwrap().as_i64(), Some(1));
    let key = retried.header("x-first-routing-key").unwrap();
    assert_eq!(key.as_str(), Some("next"));

    // The worker has added nothing to a first attempt.
    let noted = || order().header("x-error", "old").header("x-retries", 1);
    publisher.publish("", "work", noted()).await.unwrap();
    let (copy, _) = copies_in_handler(&client, "work", 1).await;
    assert_eq!(
        sorted_header_names(&copy),
        ["own", "traceparent", "x-error", "x-retries"]
    );

    // A retry of the first release has the same headers, but comes back from a retry queue.
    let retry = table! {
        "x-message-ttl" => 0,
        "x-dead-letter-exchange" => "",
        "x-dead-letter-routing-key" => "old",
    };
    let queues = Topology::new()
        .queue(QueueDeclare::new("old").durable())
        .queue(QueueDeclare::new("old.retry").durable().arguments(retry));
    client.declare(queues).await.unwrap();
    publisher.publish("", "old.retry", noted()).await.unwrap();
    let (copy, _) = copies_in_handler(&client, "old", 1).await;
    assert_eq!(sorted_header_names(&copy), own);

    // Whoever reads the parked queue needs to know why a message is there.
    for _ in 0..3 {
        publisher.publish("", "work", order()).await.unwrap();
    }
    let (stop, running) = run(&client, |_| async { Err("no".to_owned()) });
    broker.queue("work.parked").wait_for(3).await.unwrap();
    drop(stop);
    soon("the worker", running).await.unwrap();
    let added = [
        "x-error",
        "x-first-exchange",
        "x-first-routing-key",
        "x-retries",
    ];
    let parked = client.get("work.parked").await.unwrap().unwrap();
    let has_all = |copy: &Message| {
        let names = sorted_header_names(copy);
        added.iter().all(|name| names.contains(&name.to_string()))
    };
    assert!(has_all(&Message::from(&parked)));
    parked.ack();
    let (copy, _) = copies_in_handler(&client, "work.parked", 1).await;
    assert!(has_all(&copy));

    // A replayed message has no count, but still has its first route.
    publisher.publish("", "work.parked", copy).await.unwrap();
    assert!(client.replay_parked("work").await.unwrap() > 0);
    let (copy, _) = copies_in_handler(&client, "work", 1).await;
    assert_eq!(sorted_header_names(&copy), own);
}

/// Each retry raises the prefetch limit while it waits in the worker, and then lowers it again.
#[tokio::test]
async fn retries_on_lavinmq_share_their_changes_of_the_prefetch() {
    const MESSAGES: usize = 200;
    let lavinmq = amqp_broker::Broker::builder().version(amqp_broker::Version::LavinMq);
    let broker = lavinmq.start().await.unwrap();
    let work = broker.queue("work");
    work.declare();
    for _ in 0..MESSAGES {
        work.put("tea");
    }

    let proxy = amqp_tests::Proxy::start(broker.address()).await;
    proxy.round_trip(Duration::from_millis(5));
    let limits = Arc::new(Mutex::new(Vec::new()));
    let sent = limits.clone();
    proxy.close_if(move |method| {
        if let amqp_client::codec::Method::BasicQos(qos) = method {
            sent.lock().unwrap().push(qos.prefetch_count);
        }
        None
    });

    let client = Client::connect(proxy.uri("%2f")).await.unwrap();
    let worker = client.worker("work").concurrency(20).prefetch(40);
    let worker = worker.retries(1, Duration::from_millis(20));
    let fails_once = async |delivery: Arc<Delivery>| match delivery.attempt() {
        1 => Err("once"),
        _ => Ok(()),
    };
    let all_acked = until("the acks", || work.ready() + work.unacked() == 0);
    worker.run(fails_once, all_acked).await.unwrap();

    let limits = limits.lock().unwrap();
    assert!(limits.iter().any(|limit| *limit > 40), "{limits:?}");
    assert_eq!(limits.last(), Some(&40));
    // Without sharing, each message would take two.
    assert!(limits.len() < MESSAGES / 2, "{limits:?}");
}
