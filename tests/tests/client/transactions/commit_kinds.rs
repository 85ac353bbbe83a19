//! Which commits get confirms. These are the rows of the table in the guide's `guarantees.md`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Permissions, Version};
use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::client::Verdict::Ack;
use amqp_client::codec::MethodId;
use amqp_client::prelude::*;
use tokio::time::{Instant, sleep};

use super::consume_tx::forward;
use crate::support::*;

/// How a commit shows its kind when a queue rejects one message, once.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    /// The commit fails as `Refused`.
    Transaction,
    /// The message is sent again.
    Confirms,
    /// The commit fails as `Unknown`.
    ConfirmsOnUnknownRoute,
}
use Kind::*;

fn queue(name: &str) -> QueueDeclare {
    QueueDeclare::new(name).durable()
}

/// The exchange `x` leads to the queue `out`. The user `writer` may not read that queue.
async fn broker_with(out: QueueType) -> Arc<Broker> {
    let broker = Broker::builder()
        .version(Version::V4_3)
        .user("writer", "secret")
        .permissions("writer", "/", Permissions::new(".*", ".*", "^in$").unwrap());
    let broker = Arc::new(broker.start().await.unwrap());
    let owner = client_of(&broker, ConnectOptions::new(), Topology::new()).await;
    let topology = bound(queue("out").queue_type(out)).queue(queue("in"));
    owner.declare(topology).await.unwrap();
    owner.close().await.unwrap();
    broker
}

async fn client_of(broker: &Arc<Broker>, options: ConnectOptions, topology: Topology) -> Client {
    let client = connect(over_pipes(quick(options), broker.clone())).await;
    client.declare(topology.passive()).await.unwrap();
    client
}

fn exchange() -> Topology {
    Topology::new().exchange(ExchangeDeclare::new("x", "fanout").durable())
}

fn bound(out: QueueDeclare) -> Topology {
    exchange().queue(out).binding(Binding::queue("out").to("x"))
}

fn kind_of(result: Result<amqp_client::Committed, CommitError>) -> Kind {
    match result {
        Ok(_) => Confirms,
        Err(CommitError::Refused(_)) => Transaction,
        Err(CommitError::Unknown(_)) => ConfirmsOnUnknownRoute,
        Err(error) => panic!("{error:#}"),
    }
}

async fn kind_of_transaction(broker: &Broker, client: &Client, count: usize) -> Kind {
    kind_of_publishes(broker, client, &vec![("x", ""); count]).await
}

/// Publishes one message with each exchange and routing key.
async fn kind_of_publishes(broker: &Broker, client: &Client, routes: &[(&str, &str)]) -> Kind {
    broker.on_publish(None).nack().once();
    let mut transaction = client.transaction();
    for &(exchange, key) in routes {
        transaction
            .publish(exchange, key, message(""))
            .await
            .unwrap();
    }
    kind_of(transaction.commit().await)
}

async fn kind_of_relay(broker: &Broker, client: &Client, exchange: &str) -> Kind {
    assert!(broker.queue("in").put("7"));
    broker.on_publish(None).nack().once();
    let mut jobs = client.consume_tx(Consume::new("in")).await.unwrap();
    kind_of(forward(&mut jobs, exchange, "out").await.commit(Ack).await)
}

#[tokio::test(start_paused = true)]
async fn the_topology_and_the_answer_of_the_broker_choose_the_kind() {
    let typed = |kind| bound(queue("out").queue_type(kind));
    let untyped = || bound(queue("out"));
    let unknown = [ConfirmsOnUnknownRoute, Transaction, ConfirmsOnUnknownRoute];
    // The kinds of a `Transaction` of one message, of one of two, and of `consume_tx`.
    let rows = [
        (Quorum, typed(Quorum), "guest", [Confirms; 3]),
        (Classic, typed(Classic), "guest", [Transaction; 3]),
        (Quorum, untyped(), "guest", [Confirms; 3]),
        (Classic, untyped(), "guest", [Transaction; 3]),
        (Classic, untyped(), "writer", unknown),
        (Classic, exchange(), "guest", unknown),
        (
            Classic,
            exchange().queue(queue("out").queue_type(Classic)),
            "guest",
            unknown,
        ),
        (
            Classic,
            exchange().binding(Binding::queue("out").to("x")),
            "guest",
            unknown,
        ),
    ];
    for (row, (out, topology, user, expected)) in rows.into_iter().enumerate() {
        let broker = broker_with(out).await;
        let password = if user == "guest" { "guest" } else { "secret" };
        let options = ConnectOptions::new().credentials(user, password);
        let client = client_of(&broker, options, topology).await;
        let kinds = [
            kind_of_transaction(&broker, &client, 1).await,
            kind_of_transaction(&broker, &client, 2).await,
            kind_of_relay(&broker, &client, "x").await,
        ];
        assert_eq!(kinds, expected, "row {row}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_transaction_of_several_messages_goes_by_the_type_of_a_queue_that_it_names() {
    let by_name = ("", "out");
    for (out, user, password, of_several) in [
        (Quorum, "guest", "guest", Confirms),
        (Classic, "guest", "guest", Transaction),
        (Classic, "writer", "secret", Transaction),
    ] {
        let broker = broker_with(out).await;
        let options = ConnectOptions::new().credentials(user, password);
        let client = client_of(&broker, options, Topology::new()).await;
        let kinds = [
            kind_of_publishes(&broker, &client, &[by_name; 2]).await,
            // The client has the answer by now.
            kind_of_publishes(&broker, &client, &[by_name]).await,
            kind_of_relay(&broker, &client, "").await,
        ];
        let unknown = ConfirmsOnUnknownRoute;
        assert_eq!(kinds, [of_several, unknown, unknown], "{out:?}, {user}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_named_quorum_queue_counts_wherever_its_message_stands() {
    for (routes, expected) in [
        ([("", "out"), ("", "in")], Confirms),
        ([("", "in"), ("", "out")], Confirms),
        // A repeat through `x` could leave copies in queues that the client does not know.
        ([("x", ""), ("", "out")], ConfirmsOnUnknownRoute),
    ] {
        let broker = broker_with(Quorum).await;
        let client = client_of(&broker, ConnectOptions::new(), Topology::new()).await;
        let kind = kind_of_publishes(&broker, &client, &routes).await;
        assert_eq!(kind, expected, "{routes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_named_queue_that_was_missing_is_asked_again() {
    for occasion in ["never made", "returned", "reconnect"] {
        let broker = broker_with(Classic).await;
        let client = client_of(&broker, ConnectOptions::new(), Topology::new()).await;
        let commit = async |is_mandatory: bool| {
            let mut transaction = client.transaction();
            if !is_mandatory {
                transaction = transaction.not_mandatory();
            }
            for _ in 0..2 {
                transaction.publish("", "out", message("")).await.unwrap();
            }
            drop(transaction.commit().await.unwrap());
        };
        if occasion != "never made" {
            commit(true).await;
        }
        broker.queue("out").delete();
        commit(occasion == "returned").await;
        if occasion == "reconnect" {
            reconnected(&client, || cut(&broker)).await;
        }

        let operator = client_of(&broker, ConnectOptions::new(), Topology::new()).await;
        let quorum = Topology::new().queue(queue("out").queue_type(Quorum));
        operator.declare(quorum).await.unwrap();
        let kind = kind_of_publishes(&broker, &client, &[("", "out"); 2]).await;
        assert_eq!(kind, Confirms, "{occasion}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_without_a_free_channel_keeps_its_transaction() {
    let broker = broker_with(Classic).await;
    let options = ConnectOptions::new().channel_max(1);
    let client = client_of(&broker, options, exchange()).await;
    assert_eq!(kind_of_relay(&broker, &client, "x").await, Transaction);
}

#[tokio::test(start_paused = true)]
async fn an_import_that_is_too_large_to_keep_is_a_transaction() {
    let broker = broker_with(Quorum).await;
    let client = client_of(&broker, ConnectOptions::new(), bound(queue("out"))).await;
    let mut import = client.transaction();
    for number in 0..70 {
        let message = Message::new(vec![number; 1 << 20]);
        import.publish("x", "", message).await.unwrap();
    }
    assert_eq!(broker.queue("out").ready(), 0);

    // A confirm after the transaction would need a channel for that.
    broker.clients()[0].cut_at(MethodId::CONFIRM_SELECT);
    assert!(import.commit().await.unwrap().returned.is_empty());
    let stored = broker.queue("out").messages();
    assert!(stored.iter().map(|message| message.body()[0]).eq(0..70));
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_was_replaced_is_asked_again() {
    for reconnects in [false, true] {
        let broker = broker_with(Classic).await;
        let client = client_of(&broker, ConnectOptions::new(), bound(queue("out"))).await;
        assert_eq!(kind_of_transaction(&broker, &client, 2).await, Transaction);

        broker.queue("out").delete();
        if !reconnects {
            client
                .publisher()
                .publish("", "out", message(""))
                .await
                .unwrap_err();
        }
        let operator = client_of(&broker, ConnectOptions::new(), Topology::new()).await;
        operator
            .declare(bound(queue("out").queue_type(Quorum)))
            .await
            .unwrap();
        if reconnects {
            cut(&broker);
        }
        sleep(Duration::from_secs(60)).await;
        assert_eq!(kind_of_transaction(&broker, &client, 2).await, Confirms);
    }
}

#[tokio::test(start_paused = true)]
async fn a_publish_that_is_not_polled_does_not_hold_up_the_question_of_another() {
    let broker = broker_with(Classic).await;
    let client = client_of(&broker, ConnectOptions::new(), bound(queue("out"))).await;
    let mut first = client.transaction();
    let mut second = client.transaction();
    let mut neglected = pin!(first.publish("x", "", message("")));
    assert!(futures_util::poll!(&mut neglected).is_pending());

    let began = Instant::now();
    second.publish("x", "", message("")).await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
}

/// Each attempt would leave a copy in the other queues of the result.
#[tokio::test(start_paused = true)]
async fn the_pauses_of_a_rejected_result_grow_although_others_are_committed() {
    let broker = broker_with(Quorum).await;
    let client = client_of(&broker, ConnectOptions::new(), Topology::new()).await;
    let nacks = broker.on_publish(None).key("full").nack().always();
    assert!(broker.queue("in").put("full"));
    let mut jobs = client.consume_tx(Consume::new("in")).await.unwrap();

    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(60) {
        assert!(broker.queue("in").put("other"));
        sleep(Duration::from_millis(50)).await;
        let mut job = jobs.next().await.unwrap();
        let key = String::from_utf8(job.body().to_vec()).unwrap();
        job.publish("x", key.as_str(), message("")).unwrap();
        assert_eq!(job.commit(Ack).await.is_ok(), key == "other");
    }
    let attempts = nacks.times_applied();
    assert!((4..20).contains(&attempts), "{attempts}");
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_question_does_not_cost_a_deadline_for_each_result() {
    let broker = broker_with(Classic).await;
    let deadline = Duration::from_secs(10);
    let options = ClientOptions::new(ConnectOptions::new().heartbeat(0).rpc_deadline(deadline));
    let client = connect(over_pipes(options, broker.clone())).await;
    client.declare(bound(queue("out")).passive()).await.unwrap();
    assert!(broker.queue("in").put("7"));
    let mut jobs = client.consume_tx(Consume::new("in")).await.unwrap();
    let mut job = jobs.next().await.unwrap();
    for _ in 0..50 {
        job.publish("x", "", message("")).unwrap();
    }

    broker.clients()[0].stop_reading();
    let began = Instant::now();
    job.commit(Ack).await.unwrap_err();
    assert!(began.elapsed() < 5 * deadline, "{:?}", began.elapsed());
}
