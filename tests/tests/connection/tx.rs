//! Transactions: committed, rolled back, refused, and unknown.

use std::pin::pin;

use amqp_client::codec::{MethodId, ReplyCode};
use amqp_client::error::{CommitError, ErrorKind, Initiator, UsageError};
use amqp_client::{Connection, Consume, FollowedBy, Message, QueueDeclare, TxChannel};
use amqp_tests::proxy::{Ending, Link};

use crate::broker::Broker;
use crate::support::{
    channel, connect, connect_through, declare, declare_full, drain, name, poll_once, raw, soon,
    until,
};

on_each_broker!(
    commit_shows_all_and_rollback_none,
    the_commit_reply_contains_the_returned_messages,
    a_refused_publish_fails_the_commit,
    a_missing_exchange_fails_the_transaction,
    acks_belong_to_the_transaction,
    a_dropped_consumer_requeues_at_the_next_commit,
    joined_acks_cover_only_what_was_acked,
    acks_during_a_commit,
    cut_before_commit_ok,
    cut_before_the_commit_arrived,
    given_up_commit_closes_the_channel,
    dropped_is_not_committed,
);

async fn tx_channel(connection: &Connection) -> TxChannel {
    let channel = channel(connection).await;
    soon("tx.select", channel.tx_select()).await.unwrap()
}

async fn publish(tx: &mut TxChannel, queue: &str, bodies: std::ops::Range<u32>) {
    for body in bodies {
        tx.publish("", name(queue), Message::new(body.to_string()))
            .await
            .unwrap();
    }
}

async fn commit_shows_all_and_rollback_none(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    let mut tx = tx_channel(&connection).await;
    let mut raw = raw(broker.address(), &vhost).await;

    publish(&mut tx, "q", 0..100).await;
    // The broker has the messages when it answers a later call. They are not in the queue yet.
    let passive = amqp_client::QueueDeclare::new(name("q")).passive();
    tx.queue_declare(passive).await.unwrap();
    assert_eq!(raw.message_count(1, "q").await, 0);
    let committed = soon("commit-ok", tx.commit()).await.unwrap();
    assert!(committed.returned.is_empty());
    assert_eq!(raw.message_count(1, "q").await, 100);

    publish(&mut tx, "q", 100..200).await;
    let returned = soon("rollback-ok", tx.rollback()).await.unwrap();
    assert!(returned.is_empty());
    assert_eq!(raw.message_count(1, "q").await, 100);

    // The channel can be used again, and the next commit has nothing of the rolled back transaction.
    publish(&mut tx, "q", 200..210).await;
    drop(soon("commit-ok", tx.commit()).await.unwrap());
    // An empty transaction can be committed too.
    drop(soon("commit-ok", tx.commit()).await.unwrap());
    let expected: Vec<_> = (0..100)
        .chain(200..210)
        .map(|body: u32| body.to_string().into_bytes())
        .collect();
    assert_eq!(drain(&mut raw, "q").await, expected);
    connection.close().await.unwrap();
}

async fn the_commit_reply_contains_the_returned_messages(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    let mut tx = tx_channel(&connection).await;
    let mandatory = |body: &'static str| Message::new(body).message_id(body).mandatory();
    tx.publish("", "none", mandatory("1")).await.unwrap();
    tx.publish("", "q", mandatory("2")).await.unwrap();
    tx.publish("", "none", Message::new("3")).await.unwrap();
    tx.publish("amq.direct", "none", mandatory("4"))
        .await
        .unwrap();
    let committed = soon("commit-ok", tx.commit()).await.unwrap();
    let bodies: Vec<_> = committed
        .returned
        .iter()
        .map(|returned| {
            assert_eq!(returned.code, ReplyCode::NO_ROUTE);
            assert_eq!(returned.followed_by, FollowedBy::Nothing);
            returned.publication.message.body().clone()
        })
        .collect();
    assert_eq!(bodies, ["1", "4"]);
    assert_eq!(committed.returned[1].publication.exchange, "amq.direct");

    // The returned messages are those of this transaction.
    tx.publish("", "q", mandatory("5")).await.unwrap();
    assert_eq!(tx.commit().await.unwrap().returned, []);
    tx.publish("", "none", mandatory("6")).await.unwrap();
    let rolled_back = soon("rollback-ok", tx.rollback()).await.unwrap();
    assert!(rolled_back.len() <= 1, "{rolled_back:?}");
    assert_eq!(tx.commit().await.unwrap().returned, []);
    let mut raw = raw(broker.address(), &vhost).await;
    assert_eq!(drain(&mut raw, "q").await, ["2", "5"]);
    connection.close().await.unwrap();
}

async fn a_refused_publish_fails_the_commit(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let connection = connect(&vhost.uri).await;
    declare_full(&connection, "full").await;
    let mut tx = tx_channel(&connection).await;
    publish(&mut tx, "full", 0..1).await;
    let error = soon("a refusal", tx.commit()).await.unwrap_err();
    let CommitError::Refused(refused) = &error else {
        panic!("{error:?}");
    };
    let closed = &refused.closed;
    assert_eq!(closed.initiator, Initiator::Server);
    assert_eq!(closed.code, ReplyCode::PRECONDITION_FAILED);
    assert_eq!(closed.method, Some(MethodId::TX_COMMIT));
    let text = closed.text.to_string_lossy();
    assert!(text.contains("partial tx completion"), "{text}");
    assert!(error.to_string().contains("refused"), "{error}");

    // The channel was closed with it, and has the reason.
    assert_eq!(tx.close_reason().as_ref(), Some(closed));
    let error = tx.commit().await.unwrap_err();
    assert!(
        matches!(&error, CommitError::NotCommitted(UsageError::ChannelClosed(why)) if why == closed),
        "{error:?}"
    );
    let unsent = tx.publish("", "full", Message::new("x")).await.unwrap_err();
    assert_eq!(unsent.publication.message.body(), "x");
    let mut raw = raw(broker.address(), &vhost).await;
    assert_eq!(drain(&mut raw, "full").await, ["filler"]);
    assert!(connection.is_open());
    connection.close().await.unwrap();
}

async fn a_missing_exchange_fails_the_transaction(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    for wait in [false, true] {
        let mut tx = tx_channel(&connection).await;
        publish(&mut tx, "q", 0..3).await;
        let lost = tx.publish("missing", "k", Message::new("x")).await;
        lost.unwrap();
        if wait {
            soon("the end of the channel", tx.closed()).await;
        }
        let error = soon("a failure", tx.commit()).await.unwrap_err();
        let CommitError::NotCommitted(UsageError::ChannelClosed(closed)) = &error else {
            panic!("{error:?}");
        };
        assert_eq!(closed.code, ReplyCode::NOT_FOUND);
        assert_eq!(closed.method, Some(MethodId::BASIC_PUBLISH));
        let text = closed.text.to_string_lossy();
        assert!(text.contains("no exchange 'missing'"), "{text}");
    }
    let mut raw = raw(broker.address(), &vhost).await;
    assert_eq!(raw.message_count(1, "q").await, 0);
    connection.close().await.unwrap();
}

async fn acks_belong_to_the_transaction(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    let mut raw = raw(broker.address(), &vhost).await;
    raw.publish(1, "", "q", b"one").await;
    raw.publish(1, "", "q", b"two").await;
    until("both are in the queue", async || {
        raw.message_count(1, "q").await == 2
    })
    .await;
    let mut tx = tx_channel(&connection).await;
    let one = tx.get("q").await.unwrap().expect("a message").delivery;
    let two = tx.get("q").await.unwrap().expect("a message").delivery;
    one.ack().unwrap();
    soon("rollback-ok", tx.rollback()).await.unwrap();
    // They are unsettled again.
    one.ack().unwrap();
    drop(soon("commit-ok", tx.commit()).await.unwrap());
    assert!(one.ack().is_err());
    two.ack().unwrap();
    // The transaction was not committed. Its messages return when the channel ends.
    tx.close().await.unwrap();
    until("it is back", async || raw.message_count(1, "q").await == 1).await;
    assert_eq!(drain(&mut raw, "q").await, ["two"]);
    connection.close().await.unwrap();
}

async fn a_dropped_consumer_requeues_at_the_next_commit(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    let mut raw = raw(broker.address(), &vhost).await;
    let mut tx = tx_channel(&connection).await;
    publish(&mut tx, "q", 0..3).await;
    drop(soon("commit-ok", tx.commit()).await.unwrap());
    let consumer = tx.consume(Consume::new("q")).await.unwrap();
    until("all are delivered", async || {
        raw.message_count(1, "q").await == 0
    })
    .await;

    drop(consumer);
    // On the same channel, a declare cannot overtake the requeues.
    let passive = async |tx: &TxChannel| {
        let declared = tx.queue_declare(QueueDeclare::new("q").passive()).await;
        declared.unwrap()
    };
    until("it is cancelled", async || {
        passive(&tx).await.consumer_count == 0
    })
    .await;
    assert_eq!(passive(&tx).await.message_count, 0);
    soon("rollback-ok", tx.rollback()).await.unwrap();
    assert_eq!(passive(&tx).await.message_count, 0);
    drop(soon("commit-ok", tx.commit()).await.unwrap());
    until("all are back", async || {
        raw.message_count(1, "q").await == 3
    })
    .await;
    connection.close().await.unwrap();
}

async fn joined_acks_cover_only_what_was_acked(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    let mut tx = tx_channel(&connection).await;
    publish(&mut tx, "q", 0..7).await;
    drop(soon("commit-ok", tx.commit()).await.unwrap());
    let mut consumer = tx.consume(Consume::new("q")).await.unwrap();
    let mut held = Vec::new();
    for _ in 0..7 {
        held.push(soon("a delivery", consumer.next()).await.unwrap().unwrap());
    }
    let ack = |places: &[usize]| places.iter().for_each(|at| held[*at].ack().unwrap());
    ack(&[0, 1, 2, 3]);
    soon("rollback-ok", tx.rollback()).await.unwrap();
    ack(&[1, 0, 4, 3, 6]);
    drop(soon("commit-ok", tx.commit()).await.unwrap());
    tx.close().await.unwrap();
    let mut raw = raw(broker.address(), &vhost).await;
    until("two are back", async || {
        raw.message_count(1, "q").await == 2
    })
    .await;
    assert_eq!(drain(&mut raw, "q").await, [held[2].body(), held[5].body()]);
    connection.close().await.unwrap();
}

/// If RabbitMQ receives anything before it has answered a commit, it ends the connection (504). An ack from another
/// task must therefore wait.
async fn acks_during_a_commit(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    declare(&connection, "r").await;
    let mut raw = raw(broker.address(), &vhost).await;
    for round in 0..20 {
        raw.publish(1, "", "q", b"m").await;
        let mut tx = tx_channel(&connection).await;
        let mut consumer = tx.consume(Consume::new(name("q"))).await.unwrap();
        let delivery = soon("a delivery", consumer.next()).await.unwrap().unwrap();
        let acker = delivery.acker();
        publish(&mut tx, "r", round..round + 1).await;
        {
            let mut commit = pin!(tx.commit());
            assert!(poll_once(commit.as_mut()).await.is_pending());
            acker.ack().unwrap();
            drop(soon("commit-ok", commit).await.unwrap());
        }
        // The ack is part of the next transaction.
        match round % 2 {
            0 => drop(soon("commit-ok", tx.commit()).await.unwrap()),
            _ => drop(soon("rollback-ok", tx.rollback()).await.unwrap()),
        }
        tx.close().await.unwrap();
        if round % 2 == 1 {
            until("it is back", async || raw.message_count(1, "q").await == 1).await;
            assert_eq!(drain(&mut raw, "q").await, ["m"]);
        }
        assert_eq!(raw.message_count(1, "q").await, 0);
    }
    assert_eq!(raw.message_count(1, "r").await, 20);
    assert!(connection.is_open());
    connection.close().await.unwrap();
}

/// Waits until the proxy has forwarded a tx.commit.
async fn commit_sent(link: &Link) {
    until("the commit is with the broker", async || {
        let frames = link.to_server().frames();
        frames
            .iter()
            .any(|span| span.method == Some(MethodId::TX_COMMIT))
    })
    .await;
}

async fn cut_before_commit_ok(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let (_proxy, link, connection) = connect_through(broker, &vhost, |options| options).await;
    declare(&connection, "q").await;
    let mut tx = tx_channel(&connection).await;
    let mut raw = raw(broker.address(), &vhost).await;
    publish(&mut tx, "q", 0..3).await;
    link.to_client().hold();
    let cut = async {
        commit_sent(&link).await;
        // The transaction is in effect, but the client cannot know.
        until("the transaction is in effect", async || {
            raw.message_count(1, "q").await == 3
        })
        .await;
        link.cut(Ending::Reset);
    };
    let (result, ()) = soon("an end", async { tokio::join!(tx.commit(), cut) }).await;
    let error = result.unwrap_err();
    assert!(matches!(error, CommitError::Unknown(_)), "{error:?}");
    assert!(error.to_string().contains("unknown whether"), "{error}");
    assert_eq!(connection.closed().await.initiator, Initiator::Transport);
    assert_eq!(drain(&mut raw, "q").await, ["0", "1", "2"]);
}

async fn cut_before_the_commit_arrived(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let (_proxy, link, connection) = connect_through(broker, &vhost, |options| options).await;
    declare(&connection, "q").await;
    let mut tx = tx_channel(&connection).await;
    publish(&mut tx, "q", 0..3).await;
    let passive = amqp_client::QueueDeclare::new(name("q")).passive();
    tx.queue_declare(passive).await.unwrap();
    link.to_server().hold();
    let cut = async {
        tokio::task::yield_now().await;
        link.cut(Ending::Close);
    };
    let (result, ()) = soon("an end", async { tokio::join!(tx.commit(), cut) }).await;
    // As far as the client knows, the commit was sent.
    let error = result.unwrap_err();
    assert!(matches!(error, CommitError::Unknown(_)), "{error:?}");
    crate::support::no_connection_left(broker, &vhost).await;
    let mut raw = raw(broker.address(), &vhost).await;
    assert_eq!(raw.message_count(1, "q").await, 0);
}

async fn given_up_commit_closes_the_channel(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    let mut tx = tx_channel(&connection).await;
    publish(&mut tx, "q", 0..3).await;
    {
        let mut commit = pin!(tx.commit());
        assert!(poll_once(commit.as_mut()).await.is_pending());
    }
    let error = tx.commit().await.unwrap_err();
    assert!(matches!(error, CommitError::NotCommitted(_)), "{error:?}");
    until("the number is free", async || {
        connection.open_channels() == 0
    })
    .await;
    let error = tx.rollback().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ChannelClosed);
    // Either all of the transaction is in effect, or nothing.
    let mut raw = raw(broker.address(), &vhost).await;
    let count = raw.message_count(1, "q").await;
    assert!(count == 0 || count == 3, "{count}");
    connection.close().await.unwrap();
}

async fn dropped_is_not_committed(broker: &'static Broker) {
    let vhost = broker.vhost("tx").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    let mut tx = tx_channel(&connection).await;
    publish(&mut tx, "q", 0..3).await;
    drop(tx);
    until("the channel is closed", async || {
        connection.open_channels() == 0
    })
    .await;
    let mut tx = tx_channel(&connection).await;
    drop(soon("commit-ok", tx.commit()).await.unwrap());
    let mut raw = raw(broker.address(), &vhost).await;
    assert_eq!(raw.message_count(1, "q").await, 0);
    connection.close().await.unwrap();
}
