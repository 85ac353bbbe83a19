//! Commits whose messages get confirms, because a transaction could drop them.

use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Permissions, Version};
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::client::Verdict::Ack;
use amqp_client::client::{FailureReason, NotSentReason, Transaction};
use amqp_client::codec::{MethodId, ReplyCode};
use amqp_client::prelude::*;
use amqp_tests::{Log, Proxy};
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::consume_tx::{forward, with_room};
use crate::fixtures::queue::*;
use crate::support::*;

const SECOND: Duration = Duration::from_secs(1);

/// A broker in memory, and a client whose topology has the classic queues `in` and `classic`, and
/// the quorum queue `quorum`. The exchange `both` leads to the last two.
async fn stage() -> (Arc<Broker>, Client) {
    let broker = Broker::builder()
        .version(Version::V4_3)
        .user("no-default", "secret")
        .permissions(
            "no-default",
            "/",
            Permissions::new(".*", "^both$", ".*").unwrap(),
        )
        .transaction_messages_max(10_000);
    let broker = Arc::new(broker.start().await.unwrap());
    let client = connect(over_pipes(quick(ConnectOptions::new()), broker.clone())).await;
    let topology = Topology::new()
        .queue(queue("in", Classic))
        .queue(queue("classic", Classic))
        .queue(queue("quorum", Quorum))
        .exchange(ExchangeDeclare::new("both", "fanout").durable())
        .binding(Binding::queue("classic").to("both"))
        .binding(Binding::queue("quorum").to("both"));
    client.declare(topology).await.unwrap();
    (broker, client)
}

fn queue(name: &str, kind: QueueType) -> QueueDeclare {
    QueueDeclare::new(name).durable().queue_type(kind)
}

fn stored(broker: &Broker, queue: &str) -> Vec<u32> {
    let messages = broker.queue(queue).messages();
    Vec::from_iter(messages.iter().map(|message| number(message.body())))
}

/// Publishes the numbers from 0, one for each of these queues, or for the exchange `both`.
async fn begin(client: &Client, destinations: &[&str]) -> Transaction {
    let mut transaction = client.transaction();
    for (number, key) in destinations.iter().enumerate() {
        let exchange = if *key == "both" { key } else { "" };
        let publish = transaction.publish(exchange, *key, Message::new(number.to_string()));
        publish.await.unwrap();
    }
    transaction
}

/// The client does not know the limit, as if a policy had set it.
#[tokio::test]
async fn no_commit_succeeds_without_its_message_on_v4_3() {
    let stage = amqp_tests::Version::V4_3;
    let commit_until_full = async |has_acks: bool| {
        let input = Queue::new(stage, Classic).await;
        let out = Queue::with(stage, Quorum, |queue| with_room(queue, 3)).await;
        input.fill(0..10).await;
        let options = ConnectOptions::try_from(input.uri()).unwrap();
        let client = connect(quick(options.rpc_deadline(3 * SECOND))).await;
        let topology = Topology::new().queue(queue(&out.name, Quorum)).passive();
        client.declare(topology).await.unwrap();

        let mut jobs = client.consume_tx(input.consume()).await.unwrap();
        let mut committed = Vec::new();
        for number in 0..10 {
            let result = match has_acks {
                true => forward(&mut jobs, "", &out.name).await.commit(Ack).await,
                false => {
                    let mut transaction = client.transaction();
                    let message = Message::new(number.to_string());
                    transaction.publish("", &out.name, message).await.unwrap();
                    transaction.commit().await
                }
            };
            if result.is_err() {
                break;
            }
            committed.push(number);
        }
        client.close().await.unwrap();

        // The queue can take the message that it rejects, or one more.
        let stored = out.rest().await;
        assert!(
            committed.len() >= 3 && stored.starts_with(&committed),
            "{committed:?} {stored:?}"
        );
        let acked = if has_acks { committed.len() } else { 0 };
        input.until_ready(10 - acked as u32).await;
    };
    tokio::join!(commit_until_full(true), commit_until_full(false));
}

/// In a transaction, the broker would refuse the commit at the first nack.
#[tokio::test(start_paused = true)]
async fn a_passive_topology_shows_the_way_to_a_quorum_queue() {
    let (broker, owner) = stage().await;
    let topology = Topology::new()
        .queue(queue("quorum", Quorum))
        .exchange(ExchangeDeclare::new("first", "direct").alternate_exchange("both"))
        .exchange(ExchangeDeclare::new("both", "fanout").durable())
        .binding(Binding::queue("quorum").to("both"));
    owner.declare(topology.clone()).await.unwrap();
    let client = connect(over_pipes(quick(ConnectOptions::new()), broker.clone())).await;
    client.declare(topology.passive()).await.unwrap();

    for exchange in ["both", "first"] {
        broker.on_publish(None).nack().once();
        let mut transaction = client.transaction();
        transaction
            .publish(exchange, "", message("1"))
            .await
            .unwrap();
        assert!(transaction.commit().await.unwrap().returned.is_empty());
    }
    assert_eq!(stored(&broker, "quorum"), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn more_results_than_a_transaction_takes_are_committed() {
    let (broker, client) = stage().await;
    assert!(broker.queue("in").put("7"));
    let mut jobs = client.consume_tx(Consume::new("in")).await.unwrap();
    let mut job = jobs.next().await.unwrap();
    for _ in 0..10_001 {
        job.publish("", "classic", Message::new("1")).unwrap();
    }
    assert!(job.commit(Ack).await.unwrap().returned.is_empty());
    assert_eq!(broker.queue("classic").ready(), 10_001);
}

#[tokio::test(start_paused = true)]
async fn other_deliveries_go_on_while_one_result_needs_a_deleted_queue() {
    let (broker, client) = stage().await;
    let gone = Topology::new()
        .queue(queue("gone", Classic))
        .binding(Binding::queue("gone").to("both"));
    broker.queue("gone").declare();
    client.declare(gone.passive()).await.unwrap();
    broker.queue("gone").delete();
    broker.clients()[0].cut();
    sleep(10 * SECOND).await;

    (0..5).for_each(|number| assert!(broker.queue("in").put(number.to_string())));
    let mut jobs = client.consume_tx(Consume::new("in")).await.unwrap();
    let began = Instant::now();
    let result = forward(&mut jobs, "both", "").await.commit(Ack).await;
    assert!(matches!(result, Err(CommitError::NotSent(_))), "{result:?}");
    for _ in 1..5 {
        drop(
            forward(&mut jobs, "", "quorum")
                .await
                .commit(Ack)
                .await
                .unwrap(),
        );
    }
    assert_eq!(stored(&broker, "quorum"), [1, 2, 3, 4]);
    assert!(began.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_refused_commit_gives_its_results_back() {
    let (broker, client) = stage().await;
    assert!(broker.queue("in").put("7"));
    broker.on_publish("classic").nack().once();
    let mut jobs = client.consume_tx(Consume::new("in")).await.unwrap();
    let result = forward(&mut jobs, "", "classic").await.commit(Ack).await;
    let Err(CommitError::Refused(refused)) = result else {
        panic!("{result:?}");
    };
    assert_eq!(stored(&broker, "classic"), [0; 0]);

    for publication in refused.publications {
        client.publisher().publish_again(publication).await.unwrap();
    }
    assert_eq!(stored(&broker, "classic"), [7]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_keeps_its_order_and_shows_nothing_before_its_commit() {
    let (broker, client) = stage().await;
    let destinations = ["classic", "both", "classic", "quorum"];
    begin(&client, &destinations).await.rollback();
    let mut transaction = begin(&client, &destinations).await;
    sleep(SECOND).await;
    assert_eq!(
        broker.queue("classic").ready() + broker.queue("quorum").ready(),
        0
    );

    assert!(transaction.commit().await.unwrap().returned.is_empty());
    assert_eq!(stored(&broker, "classic"), [0, 1, 2]);
    assert_eq!(stored(&broker, "quorum"), [1, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_with_a_message_that_the_broker_refuses_stores_nothing() {
    let (broker, client) = stage().await;
    let foreign = Message::new("9").user_id("another");
    for (earlier, exchange, refused) in [
        (&["classic", "quorum"][..], "missing", Message::new("9")),
        (&["classic", "quorum"], "", foreign.clone()),
        (&["classic"], "", foreign),
    ] {
        let mut transaction = begin(&client, earlier).await;
        transaction
            .publish(exchange, "quorum", refused)
            .await
            .unwrap();
        let result = transaction.commit().await;
        assert!(
            matches!(result, Err(CommitError::NotCommitted(_))),
            "{result:?}"
        );
    }
    assert_eq!(
        broker.queue("classic").ready() + broker.queue("quorum").ready(),
        0
    );
}

#[tokio::test(start_paused = true)]
async fn a_property_that_the_broker_refuses_never_tears_a_commit() {
    let (broker, _owner) = stage().await;
    let refused = [
        message("9").header("CC", "accounting"),
        message("9").header("BCC", 1),
        message("9").reply_to("amq.rabbitmq.reply-to"),
        message("9").user_id("another"),
    ];
    for (user, password) in [("guest", "guest"), ("no-default", "secret")] {
        let options = quick(ConnectOptions::new().credentials(user, password));
        let client = connect(over_pipes(options, broker.clone())).await;
        let topology = Topology::new()
            .queue(queue("quorum", Quorum))
            .binding(Binding::queue("quorum").to("both"));
        client.declare(topology.passive()).await.unwrap();

        for refused in &refused {
            drop(begin(&client, &["both"; 2]).await.commit().await.unwrap());
            assert_eq!(broker.queue("quorum").purge(), 2);

            let mut transaction = begin(&client, &["both"]).await;
            transaction
                .publish("both", "", refused.clone())
                .await
                .unwrap();
            let result = transaction.commit().await;
            assert!(
                matches!(result, Err(CommitError::NotCommitted(_))),
                "{result:?}"
            );
            assert_eq!(broker.queue("quorum").ready(), 0);
        }
    }
}

/// As a plugin would, the broker refuses a message for a reason that the client does not know.
#[tokio::test]
async fn another_commit_does_not_end_the_trials_after_a_refusal() {
    let (broker, _owner) = stage().await;
    let proxy = Proxy::start(broker.address()).await;
    let client = connect(options(proxy.address())).await;
    let topology = Topology::new().queue(queue("quorum", Quorum));
    client.declare(topology).await.unwrap();
    let commit = async || begin(&client, &["quorum"; 2]).await.commit().await;
    broker
        .on_publish("quorum")
        .close(ReplyCode::PRECONDITION_FAILED, "no")
        .once();
    commit().await.unwrap_err();

    for _ in 0..3 {
        let before = proxy.count(MethodId::TX_ROLLBACK);
        drop(commit().await.unwrap());
        assert_eq!(proxy.count(MethodId::TX_ROLLBACK) - before, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn an_acked_result_is_handed_back_at_once_if_its_queue_cannot_be_restored() {
    let binding = || Binding::queue("classic").to("amq.fanout");
    let passive = || Topology::new().queue(queue("classic", Classic)).passive();
    for topology in [
        passive().binding(binding()),
        passive().binding(binding()).passive(),
    ] {
        let (broker, _owner) = stage().await;
        let client = connect(over_pipes(quick(ConnectOptions::new()), broker.clone())).await;
        client.declare(topology).await.unwrap();
        broker.queue("classic").delete();

        assert!(broker.queue("in").put("7"));
        let mut jobs = client.consume_tx(Consume::new("in")).await.unwrap();
        let commit = forward(&mut jobs, "amq.fanout", "").await.commit(Ack);
        let committed = timeout(SECOND, commit).await.unwrap().unwrap();
        assert_eq!(committed.returned.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_kept_message_on_an_unknown_route_ends_with_its_connection() {
    let (broker, client) = stage().await;
    broker.queue("unknown").declare();
    let mut transaction = begin(&client, &["unknown"]).await;
    reconnected(&client, || cut(&broker)).await;
    let result = transaction.commit().await;
    assert!(
        matches!(result, Err(CommitError::NotCommitted(_))),
        "{result:?}"
    );
    assert_eq!(broker.queue("unknown").ready(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_delivery_is_kept_while_the_queue_of_its_result_is_known_to_be_missing() {
    for (out, kind) in [("quorum", Quorum), ("classic", Classic)] {
        let (broker, _owner) = stage().await;
        let client = connect(over_pipes(quick(ConnectOptions::new()), broker.clone())).await;
        client
            .declare(Topology::new().queue(queue(out, kind)).passive())
            .await
            .unwrap();
        broker.queue(out).delete();
        client
            .publisher()
            .publish("", out, message(""))
            .await
            .unwrap_err();

        assert!(broker.queue("in").put("7"));
        let mut jobs = client.consume_tx(Consume::new("in")).await.unwrap();
        let result = forward(&mut jobs, "", out).await.commit(Ack).await;
        assert!(matches!(result, Err(CommitError::NotSent(_))), "{result:?}");
        assert_eq!(broker.queue("in").unacked(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_is_stored_in_part_is_unknown() {
    let (broker, client) = stage().await;
    broker.on_publish("quorum").nack().always();
    let result = begin(&client, &["classic", "quorum"]).await.commit().await;
    assert!(matches!(result, Err(CommitError::Unknown(_))), "{result:?}");
    assert_eq!(stored(&broker, "classic"), [0]);
}

#[tokio::test(start_paused = true)]
async fn a_cut_between_the_confirm_and_the_ack_leaves_the_commit_unknown() {
    let (broker, client) = stage().await;
    assert!(broker.queue("in").put("7"));
    let mut jobs = client.consume_tx(Consume::new("in")).await.unwrap();
    let job = forward(&mut jobs, "", "quorum").await;
    broker.clients()[0].cut_at(MethodId::TX_COMMIT_OK);
    let result = job.commit(Ack).await;
    assert!(matches!(result, Err(CommitError::Unknown(_))), "{result:?}");
    assert_eq!(stored(&broker, "quorum"), [7]);
}

#[tokio::test(start_paused = true)]
async fn an_exchange_that_vanishes_during_a_commit_leaves_it_unknown() {
    let (broker, client) = stage().await;
    drop(begin(&client, &["both"; 2]).await.commit().await.unwrap());
    broker.on_publish(None).hold().once();
    let text = "NOT_FOUND - no exchange 'both' in vhost '/'";
    broker
        .on_publish(None)
        .close(ReplyCode::NOT_FOUND, text)
        .always();
    let result = begin(&client, &["both"; 2]).await.commit().await;
    assert!(matches!(result, Err(CommitError::Unknown(_))), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn more_transactions_than_channels_commit_at_once() {
    let (broker, _owner) = stage().await;
    let options = quick(ConnectOptions::new().channel_max(8));
    let client = connect(over_pipes(options, broker.clone())).await;
    let topology = Topology::new().queue(queue("quorum", Quorum));
    client.declare(topology).await.unwrap();

    for destinations in [&["quorum"][..], &["classic", "quorum"]] {
        let commit = async || begin(&client, destinations).await.commit().await;
        let results = join_all((0..30).map(|_| commit())).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
    assert_eq!(broker.queue("quorum").ready(), 60);
}

#[tokio::test(start_paused = true)]
async fn a_large_commit_may_take_longer_than_one_deadline() {
    let (broker, client) = stage().await;
    broker.on_publish("quorum").delay(20 * SECOND).always();
    let mut transaction = begin(&client, &["quorum"; 3000]).await;
    assert!(transaction.commit().await.unwrap().returned.is_empty());
}

#[tokio::test(start_paused = true)]
async fn neither_a_close_nor_a_drop_cuts_a_commit_in_two() {
    for is_dropped in [false, true] {
        let (broker, client) = stage().await;
        broker.on_publish("classic").delay(SECOND).once();
        broker.on_publish("quorum").delay(SECOND).once();
        let mut transaction = begin(&client, &[&["classic"], &["quorum"; 2000][..]].concat()).await;
        let close = async {
            sleep(SECOND / 2).await;
            client.close().await.unwrap();
        };
        let limit = if is_dropped { SECOND / 4 } else { 60 * SECOND };
        let (result, ()) = tokio::join!(timeout(limit, transaction.commit()), close);
        assert_eq!(
            result.map(|result| result.is_ok()).ok(),
            (!is_dropped).then_some(true)
        );
        assert_eq!(stored(&broker, "quorum"), Vec::from_iter(1..=2000));
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_keeps_at_most_64_mib_and_lets_other_tasks_run() {
    let (_broker, client) = stage().await;
    let large = Message::new(vec![0; 1 << 20]);
    for (key, accepted) in [("quorum", 64), ("classic", 70)] {
        let mut transaction = client.transaction();
        for count in 1..=70 {
            let result = transaction.publish("", key, large.clone()).await;
            let reason = result.err().map(|failure| failure.reason);
            let is_full = matches!(reason, Some(FailureReason::NotSent(NotSentReason::Full)));
            assert_eq!(is_full, count > accepted, "{key} {count}: {reason:?}");
        }
    }

    let mut transaction = begin(&client, &["quorum"]).await;
    let publish_many = async {
        for _ in 0..1000 {
            transaction
                .publish("", "quorum", message("1"))
                .await
                .unwrap();
        }
    };
    assert!(publish_many.now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn an_unroutable_message_is_returned_logged_and_counted() {
    let (broker, client) = stage().await;
    for (count, first) in [(1, "classic"), (2, "quorum")] {
        let log = Log::of_this_thread(tracing::Level::WARN);
        let committed = begin(&client, &[first, "mistyped"]).await.commit().await;
        let returned = committed.unwrap().returned;
        assert_eq!(returned.len(), 1);
        assert_eq!(returned[0].publication.routing_key, "mistyped");
        assert_eq!(log.count("routing_key=mistyped"), 1);
        assert_eq!(client.metrics().published.unroutable, count);
        assert_eq!(stored(&broker, first), [0]);
    }

    let mut transaction = client.transaction().not_mandatory();
    transaction
        .publish("", "mistyped", message("1"))
        .await
        .unwrap();
    assert!(transaction.commit().await.unwrap().returned.is_empty());
}
