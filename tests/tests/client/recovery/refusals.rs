//! Brokers that refuse a publish in other ways than RabbitMQ, and whose transactions promise less.

use std::sync::Arc;

use amqp_broker::{Builder, Permissions, Version};
use amqp_client::client::{ClientOptions, FailureReason};
use amqp_client::codec::ReplyCode;
use amqp_client::{ConnectOptions, Message};
use futures_util::future::join_all;

use super::*;

fn lavinmq() -> Builder {
    Broker::builder().version(Version::LavinMq)
}

/// A broker with the queue `work`, and a client that reaches it through pipes.
async fn piped(builder: Builder) -> (Arc<Broker>, Client) {
    let broker = Arc::new(builder.start().await.unwrap());
    broker.queue("work").declare();
    let options = over_pipes(ClientOptions::new(ConnectOptions::new()), broker.clone());
    (broker, connect(options).await)
}

/// The user may write only to `x0`.
fn restricted(builder: Builder) -> Builder {
    let permissions = Permissions::new(".*", "^(x0|work)$", ".*").unwrap();
    builder.permissions("guest", "/", permissions)
}

#[tokio::test(start_paused = true)]
async fn a_message_fails_alone_although_its_refusal_names_no_method() {
    let (broker, client) = piped(lavinmq()).await;
    let publisher = client.publisher();
    let publish = |number: usize| {
        let message = Message::new(number.to_string());
        let user = if number == 50 { "nobody" } else { "guest" };
        publisher.publish("", "work", message.user_id(user))
    };
    let mut results = join_all((0..99).map(publish)).await;
    let reason = results.remove(50).unwrap_err().reason;
    assert!(matches!(reason, FailureReason::Invalid(_)), "{reason}");
    assert!(results.iter().all(Result::is_ok));
    // Only those before it can have lost their confirm: of all, and then of each smaller window.
    assert!((98..=98 + 50 + 12 + 1).contains(&broker.queue("work").ready()));
    assert!(client.health().is_ready(), "{}", client.health());
}

/// RabbitMQ names no method when a consumer has timed out.
#[tokio::test(start_paused = true)]
async fn a_close_without_a_method_blames_no_publish_of_a_channel_that_consumes() {
    let (client, mut peer, _servers) = crate::fixtures::scripted_server::connected().await;
    let amqp_client::client::State::Ready(connection) = client.state().borrow().clone() else {
        panic!("the client is ready")
    };
    let user = async {
        let channel = connection.open_channel().await.unwrap();
        let channel = channel.confirm_select().await.unwrap();
        let _consumer = channel.consume(amqp_client::Consume::new("work")).await;
        let confirm = channel.publish("", "work", message("tea")).await;
        confirm.unwrap().await
    };
    let server = async {
        let on = peer.open_confirm_channel().await;
        loop {
            let frame = peer.next_on(on).await;
            let method = frame.method().unwrap();
            peer.answer(on, &method).await;
            if matches!(method, amqp_client::codec::Method::BasicConsume(_)) {
                break;
            }
        }
        peer.expect_publish().await;
        (peer.close_channel(on, ReplyCode::PRECONDITION_FAILED, "timeout")).await;
    };
    let (outcome, ()) = tokio::join!(user, server);
    assert_eq!(outcome.closed().unwrap().method, None);
}

#[tokio::test(start_paused = true)]
async fn all_messages_for_a_forbidden_exchange_are_invalid() {
    let (broker, client) = piped(restricted(lavinmq())).await;
    let internal = Topology::new().exchange(fanout("x0").internal());
    client.declare(internal).await.unwrap();
    let publisher = client.publisher();
    for exchange in ["", "amq.direct", "x0"] {
        let publishes = (0..3).map(|_| publisher.publish(exchange, "work", message("tea")));
        for result in join_all(publishes).await {
            let reason = result.unwrap_err().reason;
            assert!(matches!(reason, FailureReason::Invalid(_)), "{reason:#}");
        }
    }
    assert_eq!(broker.queue("work").ready(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_missing_exchange_of_lavinmq_is_repaired() {
    let (broker, client) = piped(lavinmq()).await;
    client.declare(exchanges(2)).await.unwrap();
    let publisher = client.fire_and_forget();
    publisher.publish("x0", "", message("tea")).await.unwrap();
    broker.queue("work").wait_for(1).await.unwrap();
    broker.delete_exchange("x1").unwrap();
    publisher.publish("x1", "", message("lost")).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    publisher.publish("x1", "", message("tea")).await.unwrap();
    broker.queue("work").wait_for(2).await.unwrap();
}

fn is_blocked(reason: &FailureReason) -> bool {
    use amqp_client::client::NotSentReason;
    matches!(reason, FailureReason::NotSent(NotSentReason::Blocked))
}

fn reports_low_disk(client: &Client) -> bool {
    let low = "not ready: the broker blocks publishers (Server low on disk space)";
    client.health().to_string() == low
}

#[tokio::test(start_paused = true)]
async fn every_way_to_publish_waits_while_the_broker_is_low_on_disk() {
    let (broker, client) = piped(restricted(lavinmq())).await;
    state_classic(&client, "work").await;
    client.declare(exchanges(1)).await.unwrap();
    let (publisher, tea) = (client.publisher(), || message("tea"));
    broker.block("disk");
    let first = publisher.publish("x0", "", tea()).await.unwrap_err();
    assert!(is_blocked(&first.reason), "{first:#}");
    // No publish is needed to keep the report, or to end it.
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(reports_low_disk(&client), "{}", client.health());
    assert!(client.metrics().blocked >= Duration::from_secs(89));

    let every_way = || async {
        let (mut batch, mut transaction) = (publisher.batch(), client.transaction());
        (0..2).for_each(|_| batch.add("x0", "", tea()));
        let plain = client.fire_and_forget();
        let (confirmed, batch, plain, pending) = tokio::join!(
            join_all((0..20).map(|_| publisher.publish("x0", "", tea()))),
            batch.finish(),
            plain.publish("x0", "", tea()),
            transaction.publish("x0", "", tea()),
        );
        drop(transaction.commit().await.unwrap());
        let confirmed = confirmed.into_iter().chain(batch).map(|it| it.map(drop));
        Vec::from_iter(confirmed.chain([plain, pending]))
    };
    for result in every_way().await {
        let failure = result.unwrap_err();
        assert!(is_blocked(&failure.reason), "{failure:#}");
    }
    let relief = async {
        tokio::time::sleep(Duration::from_secs(10)).await;
        broker.unblock();
    };
    let (results, ()) = tokio::join!(every_way(), relief);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert!(client.health().is_ready(), "{}", client.health());
    broker.queue("work").wait_for(24).await.unwrap();
    assert_eq!(broker.queue("work").ready(), 24);
}

#[tokio::test(start_paused = true)]
async fn a_low_disk_fails_a_commit_and_ends_without_a_publish() {
    let (broker, client) = piped(lavinmq()).await;
    state_classic(&client, "work").await;
    broker.block("disk");
    let mut transaction = client.transaction();
    let publish = transaction.publish("", "work", message("tea"));
    publish.await.unwrap();
    let error = transaction.commit().await.unwrap_err();
    assert!(error.to_string().contains("not committed"), "{error:#}");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(reports_low_disk(&client), "{}", client.health());
    broker.unblock();
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert!(client.health().is_ready(), "{}", client.health());
    assert_eq!(broker.queue("work").ready(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_low_disk_does_not_make_an_unknown_outcome_known() {
    let (broker, client) = piped(lavinmq()).await;
    let _cut = broker.on_publish("work").cut().once();
    let low = broker.on_publish("work");
    let _low = (low.close(ReplyCode::PRECONDITION_FAILED, "Server low on disk space")).always();
    let publisher = client.publisher();
    let failure = publisher.publish("", "work", message("tea")).await;
    let reason = failure.unwrap_err().reason;
    assert!(matches!(reason, FailureReason::Unknown(_)), "{reason:#}");
}

fn robustmq() -> Builder {
    Broker::builder().version(Version::RobustMq)
}

#[tokio::test(start_paused = true)]
async fn only_a_commit_publishes_on_a_broker_that_cannot_roll_back() {
    let (broker, client) = piped(robustmq()).await;
    state_classic(&client, "work").await;
    let (mut dropped, mut transaction) = (client.transaction(), client.transaction());
    (dropped.publish("", "work", message("dropped")).await).unwrap();
    drop(dropped);
    (transaction.publish("", "work", message("undone")).await).unwrap();
    transaction.rollback();
    (transaction.publish("", "work", message("cut off")).await).unwrap();
    reconnected(&client, || cut(&broker)).await;
    let error = transaction.commit().await.unwrap_err();
    assert!(error.to_string().contains("not committed"), "{error:#}");

    let invalid = message("invalid").message_id(&*"x".repeat(256));
    let failure = transaction.publish("", "work", invalid).await.unwrap_err();
    assert!(matches!(failure.reason, FailureReason::Invalid(_)));
    for body in ["first", "second"] {
        (transaction.publish("", "work", message(body)).await).unwrap();
    }
    drop(transaction.commit().await.unwrap());
    let stored = broker.queue("work").messages();
    let bodies = Vec::from_iter(stored.iter().map(|it| it.body()));
    assert_eq!(bodies, [&b"first"[..], b"second"]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_the_client_keeps_has_a_limit() {
    let (_broker, client) = piped(robustmq()).await;
    let (mut transaction, body) = (client.transaction(), bytes::Bytes::from(vec![0; 1 << 20]));
    let mut taken = 0;
    while taken < 100 {
        match (transaction.publish("", "work", Message::new(body.clone()))).await {
            Ok(()) => taken += 1,
            Err(_) => break,
        }
    }
    assert_eq!(taken, 64);
}

#[tokio::test(start_paused = true)]
async fn a_failed_commit_is_unknown_on_a_broker_that_cannot_roll_back() {
    let (broker, client) = piped(robustmq()).await;
    let refusal = broker.on_publish("other");
    let _refusal = refusal.close(ReplyCode::ACCESS_REFUSED, "no").always();
    let mut transaction = client.transaction();
    for queue in ["work", "other"] {
        (transaction.publish("", queue, message("tea")).await).unwrap();
    }
    let error = transaction.commit().await.unwrap_err();
    assert!(error.to_string().contains("unknown"), "{error:#}");
    assert_eq!(broker.queue("work").ready(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_checks_a_classic_queue_if_the_commit_would_succeed() {
    let (broker, client) = piped(lavinmq()).await;
    let full = QueueDeclare::new("full").durable().max_length(0);
    let full = full.queue_type(amqp_client::QueueType::Classic);
    let full = full.overflow(amqp_client::QueueOverflow::RejectPublish);
    client.declare(Topology::new().queue(full)).await.unwrap();
    let log = amqp_tests::Log::of_this_thread(tracing::Level::WARN);
    let mut transaction = client.transaction();
    (transaction.publish("", "full", message("tea")).await).unwrap();
    let error = transaction.commit().await.unwrap_err();
    assert!(
        matches!(error, amqp_client::error::CommitError::NotSent(_)),
        "{error:#}"
    );
    let seen = (broker.queue("full").ready(), log.count("queue=full"));
    assert_eq!(seen, (0, 1));
}

#[tokio::test(start_paused = true)]
async fn health_names_a_violation_until_a_connection_has_lasted() {
    let (broker, client) = piped(robustmq()).await;
    let _subscription = consume(&client, "work").await;
    // Its delivery has a body frame, which an empty message must not have.
    broker.queue("work").put("");
    let mut state = client.state();
    drop(state.wait_for(|it| !it.is_ready()).await.unwrap());
    broker.queue("work").delete();
    broker.queue("work").declare();
    let amqp_client::client::State::Recovering(closed) = state.borrow().clone() else {
        panic!("the client reconnects")
    };
    drop(state.wait_for(|it| it.is_ready()).await.unwrap());
    tokio::time::sleep(Duration::from_secs(9)).await;
    let health = client.health().to_string();
    assert!(health.contains(&closed.to_string()), "{health}");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(client.health().is_ready(), "{}", client.health());
}
