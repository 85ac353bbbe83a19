//! The second connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use amqp_client::client::{Delivery, NotReady};
use amqp_client::codec::{MethodId, ReplyCode};
use amqp_client::{ConnectOptions, Consume, Message, Overflow};
use amqp_tests::Version;
use amqp_tests::proxy::Ending;

use super::*;

/// Starts a worker on `work` that fails the message `bad`. Returns the number of the others that it has handled.
fn start_worker(client: &Client) -> Arc<AtomicUsize> {
    let handled = Arc::<AtomicUsize>::default();
    let counter = handled.clone();
    let handle = move |delivery: Arc<Delivery>| {
        let is_good = delivery.body() != b"bad";
        counter.fetch_add(is_good.into(), Ordering::SeqCst);
        std::future::ready(is_good.then_some(()).ok_or("bad"))
    };
    tokio::spawn(client.worker("work").run(handle, std::future::pending()));
    handled
}

fn refuse_connections_after(proxy: &Proxy, mut accepted: usize) {
    proxy.close_if(move |method| {
        let is_open = method.id() == MethodId::CONNECTION_OPEN;
        let refuses = is_open && accepted == 0;
        accepted = accepted.saturating_sub(is_open.into());
        let text = "NOT_ALLOWED - user connection limit (1) is reached";
        refuses.then(|| (ReplyCode::NOT_ALLOWED, text.into()))
    });
}

#[tokio::test]
async fn a_worker_drains_its_queue_during_an_alarm_on_v4_3() {
    let node = amqp_tests::Broker::start(Version::V4_3).await;
    let filler = connect(options(node.address())).await;
    filler.declare(durable("work")).await.unwrap();
    let mut batch = filler.publisher().batch();
    for number in 0..300 {
        batch.add(
            "",
            "work",
            Message::new(if number == 0 { "bad" } else { "good" }),
        );
    }
    assert!(batch.finish().await.iter().all(Result::is_ok));
    node.raise_alarm().await;
    let client = connect(options(node.address())).await;
    let handled = start_worker(&client);
    until("the alarm", || !client.health().is_ready()).await;
    until("the others", || handled.load(Ordering::SeqCst) == 299).await;
    node.clear_alarm().await;
    until("the retry", || client.metrics().unacked == 0).await;
    client.close().await.unwrap();
    for (queue, count) in [("work", 0), ("work.retry.101", 1)] {
        assert_eq!(
            amqp_tests::drain(node.address(), "/", queue).await.len(),
            count
        );
    }
}

#[tokio::test]
async fn a_worker_uses_its_only_connection_if_the_broker_refuses_another() {
    let (broker, proxy, client) = proxied(Duration::ZERO).await;
    refuse_connections_after(&proxy, 0);
    broker.queue("work").put("bad");
    start_worker(&client);
    let retry = broker.queue("work.retry.101");
    until("the retry", || retry.exists() && retry.ready() == 1).await;
    assert_eq!(proxy.count(MethodId::CONNECTION_OPEN), 2);
    assert!(client.health().is_ready());
}

#[tokio::test]
async fn with_separate_connections_a_blocked_publisher_stops_no_consumer() {
    let (broker, _) = stage().await;
    let client = connect(options(broker.address()).separate_connections()).await;
    assert!(client.health().is_ready());
    broker.block("low on memory");
    let publisher = client.publisher();
    let drain = async {
        until("the block", || !client.health().is_ready()).await;
        (0..300).for_each(|_| assert!(broker.queue("work").put("tea")));
        let mut subscription = consume(&client, "work").await;
        for _ in 0..300 {
            next(&mut subscription).await.ack();
        }
        broker.unblock();
    };
    tokio::join!(publisher.publish("", "work", message("milk")), drain)
        .0
        .unwrap();
    client.close().await.unwrap();
    until("all connections to close", || broker.clients().is_empty()).await;
}

#[tokio::test]
async fn either_of_two_connections_can_be_lost_alone() {
    let broker = restartable().await;
    let client = connect(options(broker.address()).separate_connections()).await;
    let topology = Topology::new().queue(QueueDeclare::new("mine").exclusive());
    client.declare(topology).await.unwrap();
    let mut subscription = consume(&client, "mine").await;
    broker.clients()[1].cut();
    client
        .publisher()
        .publish("", "mine", message("tea"))
        .await
        .unwrap();
    next(&mut subscription).await.ack();
    assert_eq!(client.metrics().reconnects, 0);
    reconnected(&client, || broker.clients()[0].cut()).await;
    client
        .publisher()
        .publish("", "mine", message("milk"))
        .await
        .unwrap();
    assert_eq!(next(&mut subscription).await.body(), b"milk");
    until("two connections", || broker.clients().len() == 2).await;
    drop((client, subscription));
    until("all connections to close", || broker.clients().is_empty()).await;
}

#[tokio::test]
async fn separate_connections_are_not_given_up_silently() {
    let (_broker, proxy, _) = proxied(Duration::ZERO).await;
    refuse_connections_after(&proxy, 1);
    let client = connect(options(proxy.address()).separate_connections()).await;
    until("the reason", || {
        matches!(client.health().not_ready(), [NotReady::Connection(why)] if why.contains("connection limit"))
    })
    .await;
    let hasty = client.publisher().deadline(Duration::from_millis(100));
    hasty.publish("", "work", message("tea")).await.unwrap_err();
    proxy.close_if(|_| None);
    client
        .publisher()
        .publish("", "work", message("tea"))
        .await
        .unwrap();
}

fn bound_to_events(queue: &str) -> Topology {
    let binding = Binding::queue(queue).to("events");
    durable(queue).exchange(fanout("events")).binding(binding)
}

#[tokio::test]
async fn a_new_second_connection_is_not_used_while_the_main_one_is_silent() {
    let (old, new) = (restartable().await, restartable().await);
    let proxy = Proxy::start(old.address()).await;
    let direct = ConnectOptions::try_from(proxy.uri("/")).unwrap();
    let direct = direct.rpc_deadline(Duration::from_secs(3));
    let client = connect(quick(direct).separate_connections()).await;
    client.declare(bound_to_events("ours")).await.unwrap();
    let other = connect(options(new.address())).await;
    other.declare(bound_to_events("theirs")).await.unwrap();
    // This stall leaves room for an answer.
    old.queue("work").declare();
    (0..3).for_each(|_| assert!(old.queue("work").put(vec![0; 40_000])));
    let unread = Consume::new("work").no_ack();
    let unread = unread.budget(100_000, Overflow::StallConnection);
    let _subscription = client.consume(unread).await.unwrap();
    until("the stall", || !client.health().is_ready()).await;
    new.queue("work").declare();

    // The host vanishes, and only the second connection learns of it.
    let (main, second) = (proxy.link(0).await, proxy.link(1).await);
    main.to_server().hold();
    main.to_client().hold();
    proxy.set_target(new.address());
    second.cut(Ending::Reset);
    until("its successor", || new.clients().len() == 2).await;
    let hasty = client.publisher().deadline(Duration::from_secs(4));
    let published = hasty.publish("events", "", message("tea")).await;
    assert!(published.is_err(), "confirmed without our binding");

    main.cut(Ending::Reset);
    let publisher = client.publisher();
    let published = publisher.publish("events", "", message("milk")).await;
    published.unwrap();
    for queue in ["ours", "theirs"] {
        assert_eq!(new.queue(queue).ready(), 1, "{queue}");
    }
    let is_closed = || proxy.count(MethodId::CONNECTION_CLOSE) == 1;
    until("the close of the unused successor", is_closed).await;
}

#[tokio::test]
async fn a_second_connection_that_waits_for_the_main_one_closes_with_the_client() {
    let broker = restartable().await;
    broker.queue("work").declare();
    let proxy = Proxy::start(broker.address()).await;
    let client = connect(options(proxy.address()).separate_connections()).await;
    let publisher = client.publisher();
    publisher.publish("", "work", message("tea")).await.unwrap();
    let main = proxy.link(0).await;
    main.to_client().hold();
    proxy.link(1).await.cut(Ending::Reset);
    until("the question", || proxy.count(MethodId::CHANNEL_OPEN) == 2).await;
    let answer_late = async {
        until("both closes", || {
            proxy.count(MethodId::CONNECTION_CLOSE) == 2
        })
        .await;
        main.to_client().release();
    };
    tokio::join!(client.close(), answer_late).0.unwrap();
}

#[tokio::test]
async fn only_a_lost_second_connection_costs_a_question_and_no_obstacle_lasts() {
    for obstacle in ["no free channel", "none", "stall", "alarm"] {
        let broker = restartable().await;
        broker.queue("work").declare();
        broker.queue("out").declare();
        let proxy = Proxy::start(broker.address()).await;
        let direct = ConnectOptions::try_from(proxy.uri("/")).unwrap();
        let direct = direct.rpc_deadline(Duration::from_secs(3));
        let direct = match obstacle {
            "no free channel" => direct.channel_max(1),
            _ => direct,
        };
        let client = connect(quick(direct).separate_connections()).await;
        let publisher = client.publisher().deadline(Duration::from_secs(60));
        publisher.publish("", "out", message("tea")).await.unwrap();
        assert_eq!(proxy.count(MethodId::CHANNEL_OPEN), 1);

        let unread = Consume::new("work").no_ack();
        let unread = unread.budget(1000, Overflow::StallConnection);
        let _subscription = client.consume(unread).await.unwrap();
        if obstacle == "stall" {
            (0..100).for_each(|_| assert!(broker.queue("work").put(vec![0; 10_000])));
            until("the stall", || {
                matches!(client.health().not_ready(), [NotReady::BufferFull(_)])
            })
            .await;
        } else if obstacle == "alarm" {
            broker.block("low on memory");
            proxy.link(0).await.to_server().hold();
        }
        proxy.link(1).await.cut(Ending::Reset);
        until("its successor", || proxy.links().len() == 3).await;
        if obstacle == "alarm" {
            // This outlasts the first question.
            let hasty = client.publisher().deadline(Duration::from_secs(4));
            hasty.publish("", "out", message("tea")).await.unwrap_err();
            broker.unblock();
            proxy.link(0).await.to_server().release();
        }
        publisher.publish("", "out", message("milk")).await.unwrap();
        assert_eq!(client.metrics().reconnects, 0, "{obstacle}");
        // A further channel could exceed a limit of the user that the client does not know.
        if matches!(obstacle, "none" | "no free channel") {
            assert_eq!(proxy.count(MethodId::CHANNEL_FLOW), 1, "{obstacle}");
            assert_eq!(proxy.count(MethodId::CHANNEL_OPEN), 3, "{obstacle}");
        }
    }
}
