//! Which messages wait for a queue or binding that the client cannot restore. Time is virtual.

use std::sync::Arc;

use amqp_client::client::{
    ClientEvent, ClientOptions, FailureReason, NotSentReason, PublishFailure,
};
use amqp_client::codec::{Method, MethodId};
use amqp_client::{ConnectOptions, Connection, QueueType};
use amqp_tests::server::{FOREVER, Received, Server};
use tokio::time::{Instant, sleep, timeout};

use super::repairs::serve;
use super::*;
use crate::fixtures::scripted_server::{connected, scripted};

/// Each item has had its first attempt by then.
const RESTORATION: Duration = Duration::from_secs(20);

fn classic(name: &str) -> QueueDeclare {
    QueueDeclare::new(name)
        .durable()
        .queue_type(QueueType::Classic)
}

/// `sick` gets the messages of `x` with the key `both`.
fn sick_queue() -> Topology {
    Topology::new()
        .queue(classic("sick"))
        .binding(Binding::queue("sick").to("x").key("both"))
}

/// `well` gets all messages of `x`.
fn both_queues() -> Topology {
    sick_queue()
        .exchange(ExchangeDeclare::new("x", ExchangeKind::Topic).durable())
        .queue(classic("well"))
        .binding(Binding::queue("well").to("x").key("#"))
}

/// A broker with both queues, and a client that has declared `topology`.
async fn declared(topology: Topology) -> (Arc<Broker>, Client) {
    let broker = Arc::new(Broker::start().await.unwrap());
    let options = over_pipes(ClientOptions::new(ConnectOptions::new()), broker.clone());
    let owner = connect(options.clone()).await;
    owner.declare(both_queues()).await.unwrap();
    owner.close().await.unwrap();

    let client = connect(options).await;
    client.declare(topology).await.unwrap();
    (broker, client)
}

/// Like [`declared`], but the client has reconnected while `sick` is down.
async fn with_a_queue_down(topology: Topology) -> (Arc<Broker>, Client) {
    let (broker, client) = declared(topology).await;
    broker.queue("sick").make_unavailable();
    cut(&broker);
    sleep(RESTORATION).await;
    (broker, client)
}

#[track_caller]
fn assert_not_restored<T: std::fmt::Debug>(result: Result<T, PublishFailure>) {
    let reason = result.unwrap_err().reason;
    assert!(
        matches!(reason, FailureReason::NotSent(NotSentReason::NotRestored)),
        "{reason:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_message_waits_for_a_queue_that_is_down_and_leaves_no_copies() {
    let (broker, client) = with_a_queue_down(both_queues()).await;
    let publisher = client.publisher();
    assert_not_restored(publisher.publish("x", "both", message("")).await);
    assert_eq!(broker.queue("well").ready(), 0);

    let outage = async {
        sleep(Duration::from_secs(5)).await;
        broker.queue("sick").make_available();
    };
    let (published, ()) = tokio::join!(publisher.publish("x", "both", message("")), outage);
    published.unwrap();
    assert_eq!(broker.queue("well").ready(), 1);
    assert_eq!(broker.queue("sick").ready(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_single_attempt_reaches_the_other_queues_at_once() {
    let (broker, client) = with_a_queue_down(both_queues()).await;
    let publisher = client.publisher().attempts(1);
    let began = Instant::now();
    let published = publisher.publish("x", "both", message("")).await;

    let reason = published.unwrap_err().reason;
    assert!(matches!(reason, FailureReason::Rejected), "{reason:?}");
    assert!(began.elapsed() < Duration::from_secs(1));
    assert_eq!(broker.queue("well").ready(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_batch_fails_only_the_messages_for_a_queue_that_is_down() {
    let (broker, client) = with_a_queue_down(both_queues()).await;
    let mut batch = client.publisher().batch();
    let keys = ["both", "other"].repeat(50);
    for key in &keys {
        batch.add("x", *key, message(""));
    }

    for (key, result) in keys.into_iter().zip(batch.finish().await) {
        match key {
            "both" => assert_not_restored(result),
            _ => assert!(result.is_ok(), "{result:?}"),
        }
    }
    assert_eq!(broker.queue("well").ready(), 50);
}

#[tokio::test(start_paused = true)]
async fn another_key_is_not_held_even_if_the_exchange_is_not_in_the_topology() {
    for topology in [both_queues(), sick_queue()] {
        let (broker, client) = with_a_queue_down(topology).await;
        let publisher = client.publisher().deadline(Duration::from_secs(1));
        publisher.publish("x", "other", message("")).await.unwrap();
        assert_eq!(broker.queue("well").ready(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_passive_topology_holds_the_messages_for_a_deleted_queue() {
    let (broker, client) = declared(both_queues().passive()).await;
    broker.queue("sick").delete();
    cut(&broker);
    sleep(RESTORATION).await;

    for publisher in [client.publisher(), client.publisher().attempts(1)] {
        assert_not_restored(publisher.publish("x", "both", message("")).await);
        publisher.publish("x", "other", message("")).await.unwrap();
    }
    assert_eq!(broker.queue("well").ready(), 2);
}

#[tokio::test(start_paused = true)]
async fn fire_and_forget_goes_on_without_a_queue_and_reports_that() {
    let (broker, _owner) = declared(Topology::new()).await;
    let options = over_pipes(ClientOptions::new(ConnectOptions::new()), broker.clone());
    let events = options.events();
    let client = connect(options).await;
    client.declare(both_queues().passive()).await.unwrap();
    broker.queue("sick").delete();
    cut(&broker);
    sleep(RESTORATION).await;

    let forgetful = client.fire_and_forget();
    let mut events = events.resubscribe();
    // The first loss is that of the messages which the queue may have had.
    for (key, losses) in [("other", 1), ("both", 2), ("both", 2)] {
        forgetful.publish("x", key, message("")).await.unwrap();
        assert_eq!(client.metrics().losses, losses);
    }
    until("the messages", || broker.queue("well").ready() == 3).await;
    let event = events.recv().await.unwrap();
    assert!(
        matches!(&event, ClientEvent::MessagesLost { queue, .. } if queue == "sick"),
        "{event:?}"
    );

    sleep(Duration::from_secs(60)).await;
    forgetful.publish("x", "both", message("")).await.unwrap();
    assert_eq!(client.metrics().losses, 3);
}

#[tokio::test(start_paused = true)]
async fn a_return_shows_each_time_that_a_queue_of_a_passive_topology_is_missing() {
    let (broker, client) = declared(sick_queue().passive()).await;
    let operator = connect(over_pipes(
        ClientOptions::new(ConnectOptions::new()),
        broker.clone(),
    ))
    .await;
    broker.queue("well").delete();
    let publisher = client.publisher().deadline(Duration::from_secs(1));

    for _ in 0..2 {
        broker.queue("sick").delete();
        assert_not_restored(publisher.publish("x", "both", message("")).await);
        assert!(client.health().to_string().contains("sick"));

        operator.declare(sick_queue()).await.unwrap();
        client
            .publisher()
            .publish("x", "both", message(""))
            .await
            .unwrap();
        assert_eq!(broker.queue("sick").ready(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_retired_binding_of_a_passive_topology_holds_nothing() {
    let retired = Binding::queue("sick").to("x").key("retired");
    let (broker, client) = declared(sick_queue().binding(retired).passive()).await;
    broker.queue("well").delete();

    let publisher = client.publisher();
    let began = Instant::now();
    for _ in 0..100 {
        let failure = publisher
            .publish("x", "retired", message(""))
            .await
            .unwrap_err();
        assert!(matches!(failure.reason, FailureReason::Unroutable { .. }));
        publisher.publish("x", "both", message("")).await.unwrap();
        assert!(client.health().is_ready());
    }
    assert!(began.elapsed() < Duration::from_millis(100));

    // The answer for one binding says nothing about a later return from another.
    broker.queue("sick").delete();
    assert_not_restored(publisher.publish("x", "both", message("")).await);
}

#[tokio::test(start_paused = true)]
async fn an_ordered_relay_learns_whether_the_binding_or_the_queue_is_gone() {
    let retired = Binding::queue("sick").to("x").key("retired");
    let (broker, client) = declared(sick_queue().binding(retired).passive()).await;
    broker.queue("well").delete();
    let first_of = async |keys: [&str; 2]| {
        let mut batch = client.publisher().ordered().batch();
        for key in keys {
            batch.add("x", key, message(""));
        }
        batch.finish().await.remove(0)
    };

    let reason = first_of(["retired", "both"]).await.unwrap_err().reason;
    assert!(
        matches!(reason, FailureReason::Unroutable { .. }),
        "{reason:?}"
    );
    sleep(Duration::from_secs(1)).await;
    broker.queue("sick").delete();
    assert_not_restored(first_of(["both", "both"]).await);
}

#[tokio::test(start_paused = true)]
async fn a_locked_exclusive_queue_holds_nothing_but_fire_and_forget_reports_it() {
    let exclusive = || QueueDeclare::new("mine").exclusive();
    let binding = Binding::queue("mine").to("x").key("#");
    let (broker, client) = declared(both_queues().queue(exclusive()).binding(binding)).await;

    // This connection stands for the old one, whose end the broker has not noticed.
    let (near, far) = tokio::io::duplex(1 << 16);
    cut(&broker);
    broker.serve(far);
    let old = Connection::open_over(near, ConnectOptions::new())
        .await
        .unwrap();
    let channel = old.open_channel().await.unwrap();
    channel.queue_declare(exclusive()).await.unwrap();
    sleep(RESTORATION).await;
    assert!(!client.health().is_ready());

    let publisher = client.publisher().deadline(Duration::from_secs(1));
    publisher.publish("x", "other", message("")).await.unwrap();

    let forgetful = client.fire_and_forget();
    forgetful.publish("x", "other", message("")).await.unwrap();
    assert_eq!(client.metrics().losses, 1);
}

const DENIED: &str =
    "ACCESS_REFUSED - read access to exchange 'x' in vhost '/' refused for user 'guest'";
const NODE_DOWN: &str =
    "NOT_FOUND - home node 'a@b' of durable queue 'sick' in vhost '/' is down or inaccessible";
const NO_QUEUE: &str = "NOT_FOUND - no queue 'sick' in vhost '/'";

/// Whether a message for `sick` is sent after a reconnect on which `refuse` decides the answers.
async fn is_sent_after_a_reconnect(
    topology: Topology,
    mut refuse: impl FnMut(MethodId) -> Option<&'static str>,
) -> bool {
    let (client, mut peer, mut servers) = connected().await;
    serve(&mut peer, client.declare(topology), |_| None)
        .await
        .unwrap();
    drop(peer);

    let mut peer = servers.accept().await;
    let publisher = client.publisher();
    let publish = publisher.publish("x", "both", message(""));
    let mut is_sent = false;
    let published = serve(&mut peer, publish, |method| {
        is_sent |= method.id() == MethodId::BASIC_PUBLISH;
        refuse(method.id())
    });
    // This server confirms nothing.
    published.await.unwrap_err();
    is_sent
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_is_down_holds_its_messages_although_it_can_be_bound() {
    let down = |method| (method == MethodId::QUEUE_DECLARE).then_some(NODE_DOWN);
    assert!(!is_sent_after_a_reconnect(sick_queue(), down).await);
}

fn deny_binding(method: MethodId) -> Option<&'static str> {
    (method == MethodId::QUEUE_BIND).then_some(DENIED)
}

#[tokio::test(start_paused = true)]
async fn a_lost_permission_holds_nothing_back_for_a_durable_binding() {
    assert!(is_sent_after_a_reconnect(both_queues(), deny_binding).await);

    let deny_all = |method| match method {
        MethodId::EXCHANGE_DECLARE | MethodId::QUEUE_DECLARE => Some(DENIED),
        _ => deny_binding(method),
    };
    assert!(is_sent_after_a_reconnect(both_queues(), deny_all).await);
}

#[tokio::test(start_paused = true)]
async fn a_lost_permission_does_not_hide_that_a_binding_may_be_gone() {
    let transient_exchange = both_queues().exchange(ExchangeDeclare::new("x", "topic"));
    assert!(!is_sent_after_a_reconnect(transient_exchange, deny_binding).await);

    let transient_queue = both_queues().queue(QueueDeclare::new("sick"));
    assert!(!is_sent_after_a_reconnect(transient_queue, deny_binding).await);

    let checked = sick_queue().queue(classic("sick").passive());
    let mut missing = Some(NO_QUEUE);
    let missing_once = |method| match method {
        MethodId::QUEUE_DECLARE => missing.take(),
        _ => deny_binding(method),
    };
    assert!(!is_sent_after_a_reconnect(checked, missing_once).await);
}

#[tokio::test(start_paused = true)]
async fn the_end_of_the_main_connection_releases_no_message_to_the_second_one() {
    let (options, mut servers) = scripted();
    let client = Client::start(options.separate_connections()).unwrap();
    let mut main = servers.accept().await;
    let second = servers.accept().await;
    serve(&mut main, client.declare(both_queues()), |_| None)
        .await
        .unwrap();
    drop((main, second));

    // The main connection ends while its bindings are unanswered.
    let mut main = Server::new(servers.accept().await);
    let main = timeout(Duration::from_secs(3), async move {
        while let Received::Method(channel, method) = main.receive(FOREVER).await {
            if method.id() != MethodId::QUEUE_BIND {
                main.answer(channel, method).await;
            }
        }
    });
    let second = async {
        let mut second = Server::new(servers.accept().await);
        while let Received::Method(channel, method) = second.receive(FOREVER).await {
            assert!(!matches!(method, Method::BasicPublish(_)));
            second.answer(channel, method).await;
        }
    };
    let publisher = client.publisher().deadline(Duration::from_secs(5));
    let publish = publisher.publish("x", "both", message(""));
    let (published, _, ()) = tokio::join!(publish, main, second);

    let reason = published.unwrap_err().reason;
    assert!(matches!(reason, FailureReason::NotSent(_)), "{reason:?}");
}
