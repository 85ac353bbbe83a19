//! Workers, servers and subscriptions while the node of one queue is down. In virtual time.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Version};
use amqp_client::QueueType::{self, Classic, Quorum, Stream};
use amqp_client::client::{Client, ClientOptions, Worker};
use amqp_client::codec::Method;
use amqp_client::{Binding, ConnectOptions, Consume, QueueDeclare, Topology};
use amqp_tests::server::Received;
use tokio::time::{sleep, timeout};

use crate::fixtures::queue::{Running, Seen, number};
use crate::support::*;

pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) fn typed(name: &str, kind: QueueType) -> QueueDeclare {
    QueueDeclare::new(name).durable().queue_type(kind)
}

pub(super) async fn client_of(broker: &Arc<Broker>) -> Client {
    let options = ClientOptions::new(ConnectOptions::new());
    connect(over_pipes(options, broker.clone())).await
}

/// Declares a queue as another program would.
pub(super) async fn create(broker: &Arc<Broker>, queue: QueueDeclare) {
    let other = client_of(broker).await;
    other.declare(Topology::new().queue(queue)).await.unwrap();
    other.close().await.unwrap();
}

/// A broker with the queue `work`. In this version, each requeue counts against a delivery limit.
pub(super) async fn with_work(kind: QueueType) -> (Arc<Broker>, Client) {
    let broker = Broker::builder().version(Version::V4_0).start().await;
    let broker = Arc::new(broker.unwrap());
    let client = client_of(&broker).await;
    let topology = Topology::new().queue(typed("work", kind));
    client.declare(topology).await.unwrap();
    (broker, client)
}

/// Starts a worker that fails for the numbers below 100.
pub(super) async fn start(worker: Worker) -> (Running, Seen<u32>) {
    let seen = Seen::default();
    let noted = seen.clone();
    let running = Running::start(worker, move |job| {
        noted.push(number(job.body()));
        ready((number(job.body()) >= 100).then_some(()).ok_or("no price"))
    });
    (timeout(2 * SECOND, running).await.unwrap(), seen)
}

pub(super) fn fill(broker: &Broker, numbers: std::ops::Range<u32>) {
    for number in numbers {
        broker.queue("work").put(number.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_goes_on_while_its_parked_queue_is_down() {
    for (is_down_at_start, retries) in [(false, 0), (true, 1)] {
        let (broker, client) = with_work(Quorum).await;
        create(&broker, typed("work.parked", Classic)).await;
        let parked = broker.queue("work.parked");
        if is_down_at_start {
            parked.make_unavailable();
        }
        let (running, seen) = start(client.worker("work").retries(retries, SECOND / 10)).await;
        parked.make_unavailable();
        fill(&broker, 70..101);
        let calls = 30 * (retries as usize + 1) + 1;
        sleep(2 * SECOND).await;
        assert_eq!(seen.at_least(0).await.len(), calls);
        assert_eq!(broker.queue("work").unacked(), 0);

        sleep(100 * SECOND).await;
        parked.make_available();
        sleep(32 * SECOND).await;
        assert_eq!(seen.at_least(0).await.len(), calls);
        assert_eq!(parked.ready(), 30);
        for message in parked.messages() {
            let header = |name| message.headers().get(name).unwrap().into_owned();
            assert_eq!(header("x-retries").as_i64(), Some(i64::from(retries) + 1));
            assert_eq!(header("x-error").as_str(), Some("no price"));
        }
        assert_eq!(client.replay_parked("work").await.unwrap(), 30);
        seen.at_least(calls + 30).await;
        running.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_stops_at_once_has_made_its_queues_even_on_a_slow_broker() {
    let (client, mut server) = crate::fixtures::scripted_server::rabbitmq("4.3.0").await;
    let mut declared = Vec::new();
    let serve = async {
        let mut slow = None;
        loop {
            match server.receive(3 * SECOND).await {
                Received::Method(channel, Method::QueueDeclare(declare))
                    if declare.queue == "work.retry.101" =>
                {
                    slow = Some((channel, Method::QueueDeclare(declare)));
                }
                Received::Method(channel, method) => {
                    if let Method::QueueDeclare(declare) = &method {
                        declared.push(declare.queue.to_string());
                    }
                    server.answer(channel, method).await;
                }
                _ => {
                    let (channel, method) = slow.take().unwrap();
                    server.answer(channel, method).await;
                }
            }
        }
    };
    let run = client
        .worker("work")
        .run(|_| ready(Ok::<(), &str>(())), ready(()));
    tokio::select! {
        result = run => result.unwrap(),
        never = serve => never,
    }
    assert_eq!(declared.last().unwrap(), "work.parked");
}

#[tokio::test(start_paused = true)]
async fn a_worker_holds_a_message_if_a_detour_is_of_no_use_or_does_harm() {
    for (work, is_down) in [
        (typed("work", Quorum), false),
        (typed("work", Stream), true),
        (typed("work", Quorum).max_length(5), true),
    ] {
        let (broker, client) = with_work(Quorum).await;
        broker.queue("work").delete();
        client.declare(Topology::new().queue(work)).await.unwrap();
        let _running = start(client.worker("work").retries(0, SECOND)).await;
        let _full = broker.on_publish("work.parked").nack().always();
        if is_down {
            broker.queue("work.parked").make_unavailable();
        }
        fill(&broker, 0..1);
        sleep(40 * SECOND).await;
        assert!(!broker.queue("work.retry.0").exists());
        assert!(client.health().to_string().contains("work.parked"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_starts_while_its_retry_queue_is_down() {
    let (broker, client) = with_work(Quorum).await;
    create(&broker, typed("work.retry.101", Classic)).await;
    broker.queue("work.retry.101").make_unavailable();
    let (running, seen) = start(client.worker("work").retries(1, SECOND)).await;
    fill(&broker, 99..101);
    sleep(100 * SECOND).await;
    assert_eq!(seen.at_least(0).await, [99, 100]);
    assert!(client.health().to_string().contains("retry queues"));
    broker.queue("work.retry.101").make_available();
    sleep(40 * SECOND).await;
    assert_eq!(seen.at_least(0).await, [99, 100, 99]);
    assert_eq!(broker.queue("work.parked").ready(), 1);
    assert!(client.health().is_ready());
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stop_gives_back_a_message_that_waits_for_its_retry_queue() {
    let (broker, client) = with_work(Quorum).await;
    create(&broker, typed("work.retry.101", Classic)).await;
    broker.queue("work.retry.101").make_unavailable();
    let (running, seen) = start(client.worker("work")).await;
    fill(&broker, 0..1);
    seen.at_least(1).await;
    let stopped = running.stop();
    broker.queue("work").wait_for(1).await.unwrap();
    broker.queue("work.retry.101").make_available();
    stopped.await;
    let queues = ["work", "work.retry.101", "work.retry.121", "work.parked"];
    assert_eq!(queues.map(|name| broker.queue(name).ready()), [1, 0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_declaration_that_fails_after_the_start_ends_the_worker() {
    let (broker, client) = with_work(Quorum).await;
    create(&broker, typed("work.retry.101", Classic)).await;
    broker.queue("work.retry.101").make_unavailable();
    let owner = client_of(&broker).await;
    let locked = Topology::new().queue(QueueDeclare::new("work.parked").exclusive());
    owner.declare(locked).await.unwrap();
    let worker = client.worker("work");
    let run = tokio::spawn(worker.run(|_| ready(Ok::<_, String>(())), pending()));
    sleep(2 * SECOND).await;
    assert_eq!(broker.queue("work").consumers(), 1);
    broker.queue("work.retry.101").make_available();
    let error = soon("the end", run).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("work.parked"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn only_a_new_parked_queue_becomes_a_quorum_queue_and_listing_does_not_empty_it() {
    let (broker, client) = with_work(Quorum).await;
    create(&broker, typed("work.parked", Classic)).await;
    let worker = client.worker("work").retries(0, SECOND);
    let _running = start(worker.quorum_parked_queue()).await;
    let parked = broker.queue("work.parked");
    fill(&broker, 0..1);
    parked.wait_for(1).await.unwrap();
    parked.delete();
    fill(&broker, 1..2);
    sleep(SECOND).await;
    for listing in 0..25 {
        let listed = client.get("work.parked").await.unwrap().unwrap();
        let count = listed
            .header("x-delivery-count")
            .and_then(|count| count.as_i64());
        assert_eq!(count.unwrap_or(0), listing);
        listed.requeue();
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_got_another_type_stays_in_use_after_a_reconnect() {
    let (broker, client) = with_work(Quorum).await;
    let _running = start(client.worker("work")).await;
    let answer = |_| ready(Ok::<_, String>(message("")));
    tokio::spawn(client.server("prices").run(answer, pending()));
    sleep(SECOND).await;
    // A retry queue with other arguments may drop messages.
    for (name, is_ready) in [
        ("work.parked", true),
        ("prices", true),
        ("work.retry.101", false),
    ] {
        broker.queue(name).delete();
        create(&broker, typed(name, Quorum)).await;
        reconnected(&client, || cut(&broker)).await;
        sleep(SECOND).await;
        assert_eq!(client.health().is_ready(), is_ready, "{}", client.health());
    }
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_server_whose_queue_is_down_leads_to_a_quorum_queue() {
    let (broker, client) = with_work(Quorum).await;
    create(&broker, typed("prices", Classic)).await;
    broker.queue("prices").make_unavailable();
    let answer = |_| ready(Ok::<_, String>(message("tea")));
    let failed = client.server("prices").run(answer, pending()).await;
    let error = failed.unwrap_err().to_string();
    assert!(error.contains("is down or inaccessible"), "{error}");
    assert!(error.contains("quorum queue"), "{error}");

    tokio::spawn(client.server("work").run(answer, pending()));
    let reply = client.requester().request("work", message("")).await;
    assert_eq!(reply.unwrap().body(), b"tea");
}

#[tokio::test(start_paused = true)]
async fn a_subscription_waits_for_the_replica_of_its_stream() {
    let (broker, client) = with_work(Stream).await;
    broker.queue("work").make_unavailable();
    let (subscription, _) = tokio::join!(client.consume(Consume::new("work")), async {
        sleep(5 * SECOND).await;
        broker.queue("work").make_available()
    });
    subscription.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_server_named_queue_that_is_down_is_replaced_only_if_it_is_auto_delete() {
    for (is_auto_delete, reconnects) in [(true, true), (true, false), (false, true), (false, false)]
    {
        let (broker, client) = with_work(Quorum).await;
        let mut queue = QueueDeclare::new("").durable();
        if is_auto_delete {
            queue = queue.auto_delete();
        }
        let topology = Topology::new()
            .server_named_queue("mine", queue)
            .binding(Binding::queue("mine").to("amq.fanout"));
        client.declare(topology).await.unwrap();
        let mut subscription = consume(&client, "mine").await;
        let old = client.queue_name("mine").unwrap();
        let queue = broker.queue(&old.to_string_lossy());
        queue.make_unavailable();
        if reconnects {
            reconnected(&client, || cut(&broker)).await;
        }
        sleep(2 * SECOND).await;
        assert_eq!(client.queue_name("mine").unwrap() != old, is_auto_delete);
        assert!(queue.make_available());
        let publisher = client.publisher();
        publisher
            .publish("amq.fanout", "", message("tea"))
            .await
            .unwrap();
        assert_eq!(next(&mut subscription).await.body(), b"tea");
        assert_eq!(queue.ready(), 0, "a queue without a reader is still bound");
    }
}
