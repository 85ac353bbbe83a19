//! Workers and servers on queues that exist.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use amqp_broker::Broker;
use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::client::{Client, Delivery, HandlerError, RequestFailure, Worker};
use amqp_client::codec::{ReplyCode, Table};
use amqp_client::{Binding, Consume, Message, QueueDeclare, QueueOverflow, Topology};
use amqp_tests::Version;
use tokio::sync::Semaphore;

use super::unavailable_queues::{create, typed, with_work};
use crate::fixtures::queue::*;
use crate::support::*;

on_each_version!(
    a_service_runs_without_the_configure_right,
    the_delay_changes_while_retries_wait,
    too_few_rights_are_reported_and_cost_no_message,
);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

async fn fails(worker: Worker) -> amqp_client::error::Error {
    let run = worker.run(|_| ready(Ok::<_, String>(())), pending());
    soon("the refusal", run).await.unwrap_err()
}

/// The messages in a queue of the broker in memory, as soon as there are `count`.
async fn parked(broker: &Broker, count: u64) -> Vec<(String, Table<'static>)> {
    let parked = broker.queue("work.parked").wait_for(count).await.unwrap();
    let read = |it: &amqp_codec::server::Message| {
        let properties = it.properties();
        let headers = properties.headers(&Default::default()).unwrap().unwrap();
        (
            String::from_utf8_lossy(it.body()).into_owned(),
            headers.into_owned(),
        )
    };
    parked.iter().map(read).collect()
}

/// The user has no right on the retry queues, and the third of them is missing.
async fn a_service_runs_without_the_configure_right(version: Version) {
    const ORDERS: usize = 50;
    let node = amqp_tests::Broker::shared(version).await;
    let file = node.directory().join("shop.json");
    std::fs::write(&file, include_str!("shop.json")).unwrap();
    let import =
        format!("{{ok, Json}} = file:read_file({file:?}), rabbit_definitions:import_raw(Json)");
    assert_eq!(node.eval(&import).await, "ok");
    let client = Client::connect(format!("amqp://app:secret@{}/shop", node.address()))
        .await
        .unwrap();

    let error = fails(client.worker("audit")).await;
    assert!(format!("{error:#}").contains("403"), "{error:#}");
    assert!(
        error.to_string().contains("'audit.retry.1' does not exist"),
        "{error}"
    );
    let missing = client
        .server("audit.typo")
        .run(|_| ready(Err::<Message, _>("no")), pending());
    assert!(
        missing
            .await
            .unwrap_err()
            .to_string()
            .contains("'audit.typo' does not exist")
    );

    let price =
        |it: Arc<Delivery>| ready(Ok::<_, String>(Message::new(it.routing_key().to_string())));
    let server = tokio::spawn(client.server("prices").run(price, pending()));
    let through = |exchange| client.requester().exchange(exchange);
    let (rpc, forbidden) = (through("rpc"), through("amq.topic"));
    let (reply, refused) = tokio::join!(
        rpc.request("price.tea", message("")),
        forbidden.request("price.tea", message(""))
    );
    assert_eq!(reply.unwrap().body(), b"price.tea");
    let refused = format!("{:#}", refused.unwrap_err());
    assert!(
        refused.starts_with("the request was not published") && refused.contains("403"),
        "{refused}"
    );
    server.abort();

    let (seen, is_mended) = (Seen::default(), Arc::new(AtomicBool::new(false)));
    let deploy = |deployment: u32, delays: [u64; 3]| {
        let (seen, is_mended) = (seen.clone(), is_mended.clone());
        Running::start(
            client.worker("billing").retry_delays(&delays.map(ms)),
            move |it| {
                assert_eq!(
                    format!("{}/{}", it.exchange(), it.routing_key()),
                    "orders/order.new"
                );
                let result = is_mended.load(Ordering::SeqCst).then_some(()).ok_or("no");
                seen.push((number(it.body()), it.attempt(), Instant::now(), deployment));
                ready(result)
            },
        )
    };
    let first = deploy(1, [50, 2000, 2000]).await;
    let publisher = client.publisher();
    let publish =
        |it: usize| publisher.publish("orders", "order.new", Message::new(it.to_string()));
    futures_util::future::try_join_all((0..ORDERS).map(publish))
        .await
        .unwrap();
    seen.at_least(2 * ORDERS).await;
    first.stop().await;
    let second = deploy(2, [20, 40, 100]).await;
    seen.at_least(4 * ORDERS).await;
    second.stop().await;
    is_mended.store(true, Ordering::SeqCst);
    assert_eq!(
        client.replay_parked("billing").await.unwrap(),
        ORDERS as u64
    );
    let third = deploy(3, [20, 40, 100]).await;
    let seen = seen.at_least(5 * ORDERS).await;
    assert!(client.health().is_ready(), "{}", client.health());
    third.stop().await;
    client.close().await.unwrap();

    assert!(seen.iter().any(|it| (it.1, it.3) == (3, 2)));
    for order in 0..ORDERS as u32 {
        let seen: Vec<_> = seen.iter().filter(|it| it.0 == order).collect();
        assert_eq!(
            seen.iter().map(|it| it.1).collect::<Vec<_>>(),
            [1, 2, 3, 4, 1]
        );
        for (pair, retry) in seen.windows(2).zip(0..3) {
            let delay = [[50, 2000, 2000], [20, 40, 100]][pair[0].3 as usize - 1][retry];
            assert!(pair[1].2 - pair[0].2 >= ms(delay - 2), "{seen:?}");
        }
    }
    for queue in [
        "billing",
        "billing.retry.1",
        "billing.retry.2",
        "billing.parked",
    ] {
        assert_eq!(
            amqp_tests::drain(node.address(), "shop", queue).await.len(),
            0
        );
    }
}

/// The user may only read. Before 4.3, each message that goes back to a quorum queue counts against its delivery limit.
async fn too_few_rights_are_reported_and_cost_no_message(version: Version) {
    let queue = Queue::new(version, Quorum).await;
    let stream = Queue::new(version, Stream).await;
    let (node, name) = (queue.node(), &queue.name);
    node.eval(&format!(
        "U = <<\"{name}\">>, ok = rabbit_auth_backend_internal:add_user(U, U, U), \
         ok = rabbit_auth_backend_internal:set_permissions(U, <<\"/\">>, <<\"^$\">>, <<\"^$\">>, <<\".*\">>, U)"
    ))
    .await;
    let reader = Client::connect(format!("amqp://{name}:{name}@{}", node.address()))
        .await
        .unwrap();
    let parked = format!("{name}.parked");
    for declare in [
        QueueDeclare::new(&parked)
            .queue_type(Quorum)
            .delivery_limit(1),
        QueueDeclare::new(format!("{}.parked", stream.name)),
    ] {
        queue
            .operator
            .queue_declare(declare.durable())
            .await
            .unwrap();
    }
    let is_reported = |text: &str| {
        let health = reader.health().to_string();
        health.contains(text) && health.contains("403")
    };

    queue.fill(0..1).await;
    let counts = Seen::default();
    for _ in 0..3 {
        let counts = counts.clone();
        let running = Running::start(reader.worker(name).retries(0, ms(1)), move |it| {
            counts.push(
                it.header("x-delivery-count")
                    .and_then(|it| it.as_i64())
                    .unwrap_or(0),
            );
            ready(Err("no"))
        });
        let running = running.await;
        until("health", || is_reported(&parked)).await;
        running.stop().await;
        assert!(reader.health().is_ready(), "{}", reader.health());
    }
    let counts = counts.at_least(3).await;
    assert_eq!(
        counts[2] - counts[1],
        i64::from(version != Version::V4_3),
        "{counts:?}"
    );
    assert_eq!(queue.rest().await, [0]);

    let server = tokio::spawn(
        reader
            .server(name)
            .run(|_| ready(Ok::<_, String>(message(""))), pending()),
    );
    queue
        .publish("", name, message("").reply_to("nobody"))
        .await;
    until("health", || is_reported("cannot reply")).await;
    server.abort();

    queue.publish("", &parked, message("1")).await;
    for _ in 0..3 {
        let error = format!("{:#}", reader.replay_parked(name).await.unwrap_err());
        assert!(error.contains("403"), "{error}");
    }
    assert_eq!(queue.drain(".parked").await.len(), 1);

    let running = Running::start(reader.worker(&stream.name), |_| ready(Ok(()))).await;
    running.stop().await;
    let error = reader.replay_parked(&stream.name).await.unwrap_err();
    assert!(error.to_string().contains("to a stream"), "{error}");
}

#[tokio::test]
async fn a_message_that_was_not_replayed_is_parked_anew_before_its_delivery_limit() {
    let (broker, client) = stage().await;
    let parked = QueueDeclare::new("work.parked")
        .durable()
        .queue_type(Quorum)
        .delivery_limit(2);
    client.declare(Topology::new().queue(parked)).await.unwrap();
    broker.queue("work.parked").put("tea");
    let _returned = broker.on_publish("work").return_message().always();
    for _ in 0..6 {
        let error = client.replay_parked("work").await.unwrap_err().to_string();
        assert!(
            error.contains("\"work\"") && error.contains("after 0 messages"),
            "{error}"
        );
    }
    assert_eq!(broker.queue("work.parked").ready(), 1);
}

/// The replay fails in a round of four messages, of which each is one requeue from being dropped.
#[tokio::test(start_paused = true)]
async fn each_message_of_a_round_that_was_not_replayed_is_parked_anew() {
    for knows_the_limit in [true, false] {
        let (broker, client) = with_work(Classic).await;
        let short = typed("short", Classic).max_length(4);
        // Either the client holds that round back, or the broker nacks it.
        match knows_the_limit {
            true => client.declare(Topology::new().queue(short)).await.unwrap(),
            false => create(&broker, short.overflow(QueueOverflow::RejectPublish)).await,
        }
        create(&broker, typed("short.parked", Quorum).delivery_limit(1)).await;
        let mut held = Vec::new();
        for number in 0..8 {
            assert!(broker.queue("short.parked").put(number.to_string()));
            held.push(client.get("short.parked").await.unwrap().unwrap());
        }
        for delivery in held {
            delivery.requeue_as_failed();
        }
        broker.queue("short.parked").wait_for(8).await.unwrap();

        let error = client.replay_parked("short").await.unwrap_err().to_string();

        assert!(error.contains("after 4 messages"), "{error}");
        let numbers = ["short", "short.parked"].map(|queue| {
            let messages = broker.queue(queue).messages();
            Vec::from_iter(messages.iter().map(|message| number(&message.to_body())))
        });
        assert_eq!(numbers, [[0, 1, 2, 3], [4, 5, 6, 7]], "{knows_the_limit}");
    }
}

/// No short retry waits for the long one that the first worker has left, or for a later one.
async fn the_delay_changes_while_retries_wait(version: Version) {
    let queue = Queue::new(version, Classic).await;
    let (client, seen) = (queue.client().await, Seen::default());
    let hour = Duration::from_secs(3600);
    for (message, delays, calls) in [
        (0, vec![hour], 1),
        (1, vec![ms(20)], 3),
        (2, vec![ms(30), hour], 5),
        (3, vec![ms(30), hour], 7),
    ] {
        let seen_ = seen.clone();
        let running = Running::start(
            client.worker(&queue.name).retry_delays(&delays),
            move |it| {
                seen_.push((number(it.body()), it.attempt()));
                ready(Err("no"))
            },
        );
        let running = running.await;
        queue.fill(message..message + 1).await;
        seen.at_least(calls).await;
        // A worker consumes before a slow retry queue is made. A stop would then give the message back.
        until("the ack", || client.metrics().unacked == 0).await;
        assert!(client.health().is_ready(), "{}", client.health());
        running.stop().await;
    }
    assert_eq!(
        seen.at_least(7).await,
        [(0, 1), (1, 1), (1, 2), (2, 1), (2, 2), (3, 1), (3, 2)]
    );
    for (suffix, numbers) in [
        (".retry.101", &[0][..]),
        (".parked", &[1]),
        (".retry.121", &[]),
        (".retry.102", &[2, 3]),
    ] {
        let left = queue.drain(suffix).await;
        assert_eq!(
            left.iter().map(|it| number(&it.body)).collect::<Vec<_>>(),
            numbers
        );
    }
}

#[tokio::test]
async fn a_server_uses_a_queue_with_other_arguments_on_v4_3() {
    for kind in [Classic, Quorum] {
        let queue = Queue::new(Version::V4_3, kind).await;
        let client = queue.client().await;
        let server = client.server(&queue.name).time_limit(ms(10));
        let answer = async |it: Arc<Delivery>| match it.body() {
            b"slow" => pending().await,
            _ => Ok::<_, String>(message("tea")),
        };
        tokio::spawn(server.run(answer, pending()));
        let requester = client.requester();
        let late = requester.request(&queue.name, message("slow")).await;
        assert!(
            matches!(&late, Err(RequestFailure::Failed(it)) if it == "the handler took longer than 10ms"),
            "{late:?}"
        );
        assert_eq!(
            requester
                .request(&queue.name, message(""))
                .await
                .unwrap()
                .body(),
            b"tea"
        );
        assert!(client.health().is_ready());
    }
}

#[tokio::test]
async fn a_request_to_a_missing_exchange_fails_alone() {
    let (broker, client) = stage().await;
    let go_on = Arc::new(Semaphore::new(0));
    let go_on_ = go_on.clone();
    let answer = move |_| {
        let go_on = go_on_.clone();
        async move { go_on.acquire().await.map(|_| message("tea")) }
    };
    tokio::spawn(client.server("work").run(answer, pending()));
    let requester = client.requester();
    let (reply, ()) = tokio::join!(requester.request("work", message("")), async {
        until("the request", || broker.queue("work").unacked() == 1).await;
        let lost = client.requester().exchange("typo");
        assert!(matches!(
            lost.request("work", message("")).await,
            Err(RequestFailure::NotPublished(_))
        ));
        go_on.add_permits(1);
    });
    assert_eq!(reply.unwrap().body(), b"tea");
}

#[tokio::test]
async fn a_worker_that_cannot_start_leaves_no_queue_behind() {
    let (broker, client) = stage().await;
    let many: Vec<_> = (0..21).map(ms).collect();
    let work = || client.worker("work");
    for (worker, text) in [
        (client.worker("wrok"), "no queue 'wrok'"),
        (work().consume_options(Consume::no_ack), "needs acks"),
        (
            work().consume_options(|_| Consume::new("other")),
            "keep its queue",
        ),
        (work().time_limit(Duration::ZERO), "time limit of zero"),
        (work().retry_delays(&many), "at most 20"),
        (work().retry_delays(&[ms(1), Duration::MAX]), "at most"),
        (work().retries(1, Duration::MAX), "at most"),
    ] {
        let error = format!("{:#}", fails(worker).await);
        assert!(error.contains(text), "{error}");
    }
    for queue in [
        "wrok.retry.101",
        "wrok.parked",
        "work.retry.101",
        "work.retry",
        "work.retry.1",
        "work.parked",
    ] {
        assert!(!broker.queue(queue).exists(), "{queue}");
    }
}

#[tokio::test]
async fn a_server_refuses_a_time_limit_of_zero() {
    let (broker, client) = stage().await;
    let server = client.server("square").time_limit(Duration::ZERO);
    let answer = async |_| Ok::<_, String>(message(""));
    let error = server.run(answer, async {}).await.unwrap_err();
    assert!(error.to_string().contains("time limit of zero"), "{error}");
    assert!(!broker.queue("square").exists());
}

#[tokio::test]
async fn failures_go_to_the_dead_letter_exchange_on_v4_3() {
    for (kind, retries) in [(Classic, None), (Quorum, Some(2))] {
        let dead = Queue::new(Version::V4_3, Classic).await;
        let queue = Queue::with(Version::V4_3, kind, |it| {
            it.dead_letter_exchange("")
                .dead_letter_routing_key(&dead.name)
        })
        .await;
        let (client, seen) = (queue.client().await, Seen::default());
        let mut worker = client.worker(&queue.name).dead_letter_failures();
        if let Some(retries) = retries {
            worker = worker.retries(retries, ms(1));
        }
        let seen_ = seen.clone();
        let running = Running::start(worker, move |it| {
            seen_.push(it.attempt());
            ready(Err("no"))
        });
        let running = running.await;
        queue.fill(0..1).await;
        dead.until_ready(1).await;
        running.stop().await;
        assert_eq!(
            seen.at_least(1).await,
            (1..=1 + retries.unwrap_or(0)).collect::<Vec<_>>()
        );
        assert_eq!((queue.rest().await, dead.rest().await), (vec![], vec![0]));
        for suffix in [".retry.101", ".parked"] {
            let missing = client
                .get(&format!("{}{suffix}", queue.name))
                .await
                .unwrap_err();
            assert_eq!(missing.closed().unwrap().code, ReplyCode::NOT_FOUND);
        }
    }
}

#[tokio::test]
async fn attempts_count_the_rounds_through_a_dead_letter_exchange_on_v4_3() {
    let queue = Queue::with(Version::V4_3, Classic, |it| it.dead_letter_exchange("")).await;
    let (seen, worker) = (Seen::default(), queue.client().await.worker(&queue.name));
    let seen_ = seen.clone();
    let running = Running::start(worker.dead_letter_failures(), move |it| {
        seen_.push(it.attempt());
        ready(Err("no"))
    });
    let running = running.await;
    queue.fill(0..1).await;
    assert_eq!(seen.at_least(3).await[..3], [1, 2, 3]);
    running.stop().await;
}

#[derive(Debug, thiserror::Error)]
#[error("no price")]
struct NoPrice(#[source] std::io::Error);

#[tokio::test]
async fn a_parked_message_says_why_and_after_how_many_attempts() {
    let (broker, client) = stage().await;
    let no_price = || NoPrice(std::io::Error::other("disk full"));
    let handle = move |it: Arc<Delivery>| async move {
        match it.body() {
            b"permanent" => Err(HandlerError::permanent(no_price())),
            b"slow" => pending().await,
            _ => Err(no_price().into()),
        }
    };
    let worker = || client.worker("work").retries(2, ms(1)).time_limit(ms(10));
    for body in ["permanent", "slow", "temporary"] {
        broker.queue("work").put(body);
    }
    worker()
        .run(handle, async { drop(parked(&broker, 3).await) })
        .await
        .unwrap();
    broker.queue("work").put("with a box");
    let boxed = move |_| {
        ready(Err::<(), Box<dyn std::error::Error + Send + Sync>>(
            no_price().into(),
        ))
    };
    worker()
        .run(boxed, async { drop(parked(&broker, 4).await) })
        .await
        .unwrap();
    let parked = parked(&broker, 4).await;
    let mut parked: Vec<_> = (parked.iter())
        .map(|(body, it)| {
            (
                &**body,
                it.get_i64("x-retries").unwrap(),
                it.get_str("x-error").unwrap(),
            )
        })
        .collect();
    parked.sort();
    assert_eq!(
        parked,
        [
            ("permanent", 1, "no price: disk full"),
            ("slow", 3, "the handler took longer than 10ms"),
            ("temporary", 3, "no price: disk full"),
            ("with a box", 3, "no price: disk full"),
        ]
    );
}

#[tokio::test]
async fn a_replay_ends_and_acks_only_what_is_confirmed() {
    let (broker, client) = stage().await;
    let worker = client.worker("work").concurrency(1).retries(0, ms(1));
    let seen = Seen::default();
    let seen_ = seen.clone();
    let running = Running::start(worker, move |it| {
        seen_.push((number(it.body()), it.attempt()));
        ready(Err("no"))
    });
    let running = running.await;
    for number in 0..20 {
        broker.queue("work").put(number.to_string());
    }
    parked(&broker, 20).await;
    assert_eq!(
        soon("the replay", client.replay_parked("work"))
            .await
            .unwrap(),
        20
    );
    assert_eq!(
        seen.at_least(40).await,
        (0..40).map(|it| (it % 20, 1)).collect::<Vec<_>>()
    );
    running.stop().await;

    let _returned = broker.on_publish("work").return_message().always();
    client.replay_parked("work").await.unwrap_err();
    assert_eq!(broker.queue("work.parked").ready(), 20);
    let typo = client.replay_parked("wrok").await.unwrap_err();
    assert_eq!(typo.closed().unwrap().code, ReplyCode::NOT_FOUND);
}

#[tokio::test]
async fn a_replay_does_not_make_a_faked_route_genuine() {
    let (broker, client) = stage().await;
    let topology = Topology::new()
        .queue(QueueDeclare::new("work.parked").durable())
        .binding(Binding::queue("work.parked").to("amq.fanout"));
    client.declare(topology).await.unwrap();
    let faked = message("tea")
        .header("x-first-exchange", "admin")
        .header("x-first-routing-key", "refund");
    client
        .publisher()
        .publish("amq.fanout", "", faked)
        .await
        .unwrap();
    assert_eq!(client.replay_parked("work").await.unwrap(), 1);
    assert_eq!(broker.queue("work.parked").ready(), 0);
    let replayed = client.get("work").await.unwrap().unwrap();
    assert_eq!(replayed.header_str("x-first-exchange"), Some("amq.fanout"));
    assert_eq!(replayed.header_str("x-first-routing-key"), Some(""));
}

/// The first message holds up its own key, which fills most of the prefetch, and no other.
#[tokio::test]
async fn messages_with_one_key_are_handled_in_order() {
    for interruption in ["none", "reconnect", "stop"] {
        let (broker, client) = stage().await;
        let bodies = [0, 1, 2, 3, 4, 100, 101, 200];
        for body in bodies {
            broker.queue("work").put(body.to_string());
        }
        let (seen, go_on) = (Seen::default(), Arc::new(Semaphore::new(0)));
        let (seen_, go_on_) = (seen.clone(), go_on.clone());
        let key = |it: &Delivery| [0, 1][number(it.body()) as usize / 100];
        let worker = client
            .worker("work")
            .concurrency(2)
            .prefetch(8)
            .ordered_by(key);
        let running = Running::start(worker, move |it| {
            let (seen, go_on) = (seen_.clone(), go_on_.clone());
            async move {
                if number(it.body()) == 0 {
                    drop(go_on.acquire().await);
                }
                seen.push(number(it.body()));
                Ok(())
            }
        });
        let running = running.await;
        assert_eq!(sorted(seen.at_least(3).await), [100, 101, 200]);
        until("the acks", || broker.queue("work").unacked() == 5).await;
        let mut expected = vec![0, 1, 2, 3, 4];
        if interruption == "reconnect" {
            reconnected(&client, || cut(&broker)).await;
            expected.insert(0, 0);
        }
        go_on.add_permits(1);
        if interruption != "stop" {
            seen.at_least(3 + expected.len()).await;
        }
        running.stop().await;
        assert_eq!(seen.at_least(0).await[3..], expected, "{interruption}");
        assert_eq!(broker.queue("work").ready(), 0);
    }
}

#[tokio::test]
async fn no_message_overtakes_one_that_a_stop_gives_back() {
    let (broker, client) = stage().await;
    for number in 0..3 {
        broker.queue("work").put(number.to_string());
    }
    let worker = client
        .worker("work")
        .dead_letter_failures()
        .ordered_by(|_| ());
    let seen = Seen::default();
    let seen_ = seen.clone();
    let running = Running::start(worker.retries(1, Duration::from_secs(3600)), move |it| {
        seen_.push(number(it.body()));
        ready(Err("no"))
    });
    let running = running.await;
    until("all three", || client.metrics().unacked == 3).await;
    running.stop().await;
    assert_eq!(seen.at_least(1).await, [0]);
    let left = broker.queue("work").messages();
    assert_eq!(
        left.iter().map(|it| number(it.body())).collect::<Vec<_>>(),
        [0, 1, 2]
    );
}

#[tokio::test]
async fn the_consumer_has_its_options_and_a_prefetch_of_its_own() {
    let (broker, client) = stage().await;
    for _ in 0..10 {
        broker.queue("work").put("tea");
    }
    let worker = client
        .worker("work")
        .prefetch(7)
        .consume_options(Consume::exclusive);
    let _running = Running::start(worker.concurrency(2), |_| pending()).await;
    until("the handlers", || client.metrics().unacked == 2).await;
    assert_eq!(broker.queue("work").unacked(), 7);
    let refused = client.consume(Consume::new("work")).await.unwrap_err();
    assert_eq!(refused.closed().unwrap().code, ReplyCode::ACCESS_REFUSED);
}
