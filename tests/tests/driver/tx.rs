//! Transactions: the result of a commit, with and without an answer.

use std::time::Duration;

use amqp_client::codec::{MethodId, ReplyCode, basic, channel, queue, short, tx};
use amqp_client::error::{CommitError, ErrorKind, UsageError};
use amqp_client::{Connection, Consume, QueueDeclare, TxChannel};

use super::support::{MemoryPeer, connected, mandatory, no_task_left, settle, timed};

async fn transacting() -> (MemoryPeer, Connection, TxChannel, u16) {
    let (mut peer, connection) = connected().await;
    let client = async {
        connection
            .open_channel()
            .await
            .unwrap()
            .tx_select()
            .await
            .unwrap()
    };
    let (channel, on) = tokio::join!(client, peer.open_tx_channel());
    (peer, connection, channel, on)
}

async fn close(peer: &mut MemoryPeer, on: u16, code: ReplyCode, method: MethodId) {
    let close = channel::Close {
        reply_code: code,
        reply_text: short!("as it is"),
        class_id: method.class,
        method_id: method.method,
    };
    peer.send(on, close).await;
}

#[tokio::test(start_paused = true)]
async fn commit_brings_its_returns() {
    let (mut peer, _connection, mut channel, on) = transacting().await;
    for round in 0..3 {
        channel
            .publish("e", "lost", mandatory(format!("{round}")))
            .await
            .unwrap();
        channel
            .publish("e", "k", mandatory("routed"))
            .await
            .unwrap();
        let lost = peer.expect_publish().await;
        peer.expect_publish().await;
        let server = async {
            peer.expect::<tx::Commit>(on).await;
            peer.send_return(&lost, ReplyCode::NO_ROUTE, "NO_ROUTE")
                .await;
            peer.send(on, tx::CommitOk {}).await;
        };
        let (committed, ()) = tokio::join!(channel.commit(), server);
        let returned = committed.unwrap().returned;
        assert_eq!(returned.len(), 1);
        assert_eq!(
            returned[0].publication.message.body(),
            round.to_string().as_bytes()
        );
        assert_eq!(returned[0].code, ReplyCode::NO_ROUTE);
    }
    // A rollback returns the messages that had come before it.
    channel
        .publish("e", "lost", mandatory("undone"))
        .await
        .unwrap();
    let lost = peer.expect_publish().await;
    peer.send_return(&lost, ReplyCode::NO_ROUTE, "NO_ROUTE")
        .await;
    let (undone, _) = tokio::join!(
        channel.rollback(),
        peer.reply::<tx::Rollback>(on, tx::RollbackOk {})
    );
    assert_eq!(undone.unwrap().len(), 1);
    let (committed, _) = tokio::join!(
        channel.commit(),
        peer.reply::<tx::Commit>(on, tx::CommitOk {})
    );
    assert!(committed.unwrap().returned.is_empty());
}

/// If the broker names tx.commit as the cause, it refused the commit. If it names an earlier method, the commit did not
/// happen.
#[tokio::test(start_paused = true)]
async fn commit_that_is_refused_and_one_that_was_never_reached() {
    const NO_METHOD: MethodId = MethodId {
        class: 0,
        method: 0,
    };
    for (method, code) in [
        (MethodId::TX_COMMIT, ReplyCode::PRECONDITION_FAILED),
        (MethodId::BASIC_PUBLISH, ReplyCode::NOT_FOUND),
        (NO_METHOD, ReplyCode::INTERNAL_ERROR),
    ] {
        let (mut peer, connection, mut channel, on) = transacting().await;
        channel.publish("e", "k", mandatory("x")).await.unwrap();
        let server = async {
            peer.expect_publish().await;
            peer.expect::<tx::Commit>(on).await;
            close(&mut peer, on, code, method).await;
        };
        let (committed, ()) = tokio::join!(channel.commit(), server);
        match (method, committed.unwrap_err()) {
            (MethodId::TX_COMMIT, CommitError::Refused(refused)) => {
                assert_eq!(refused.closed.code, code)
            }
            (
                MethodId::BASIC_PUBLISH,
                CommitError::NotCommitted(UsageError::ChannelClosed(closed)),
            ) => assert_eq!(closed.code, code),
            (NO_METHOD, CommitError::Unknown(reason)) => {
                assert_eq!(reason.closed().unwrap().code, code)
            }
            (method, error) => panic!("{method}: {error:?}"),
        }
        // The channel is closed. It does not start another transaction.
        assert!(channel.publish("e", "k", mandatory("y")).await.is_err());
        assert!(matches!(
            channel.commit().await,
            Err(CommitError::NotCommitted(_))
        ));
        assert!(connection.is_open());
    }
}

/// LavinMQ reports a consumer timeout in the name of basic.consume, and goes on to commit.
#[tokio::test(start_paused = true)]
async fn only_the_refusal_of_a_method_in_the_transaction_disproves_a_commit() {
    use futures_util::FutureExt;

    // What the close names, whether an earlier commit has taken it all, and whether that is proof.
    for (method, is_earlier, is_proof) in [
        (MethodId::BASIC_PUBLISH, false, true),
        (MethodId::BASIC_ACK, false, true),
        (MethodId::QUEUE_PURGE, false, true),
        (MethodId::QUEUE_DECLARE, true, true),
        (MethodId::BASIC_CONSUME, true, false),
        (MethodId::BASIC_CONSUME, false, false),
        (MethodId::BASIC_REJECT, false, false),
        (MethodId::BASIC_PUBLISH, true, false),
        (MethodId::BASIC_ACK, true, false),
        (MethodId::QUEUE_PURGE, true, false),
    ] {
        let (mut peer, _connection, mut channel, on) = transacting().await;
        let consume = Consume::new("q").tag("c");
        let mut consumer = channel.no_wait().consume(consume).unwrap();
        peer.reply::<basic::Qos>(on, basic::QosOk {}).await;
        peer.expect::<basic::Consume>(on).await;
        peer.send_deliver(on, "c", 1, &basic::Properties::EMPTY, b"x")
            .await;
        consumer.next().await.unwrap().unwrap().ack().unwrap();
        peer.expect::<basic::Ack>(on).await;
        channel.no_wait().queue_purge("q").unwrap();
        peer.expect::<queue::Purge>(on).await;
        channel.publish("e", "k", mandatory("x")).await.unwrap();
        peer.expect_publish().await;
        if is_earlier {
            let answer = peer.reply::<tx::Commit>(on, tx::CommitOk {});
            drop(tokio::join!(channel.commit(), answer).0.unwrap());
        }
        if method == MethodId::QUEUE_DECLARE {
            // The commit waits behind this request.
            drop(channel.queue_declare(QueueDeclare::new("q")).now_or_never());
        }
        let server = async {
            settle().await;
            close(&mut peer, on, ReplyCode::PRECONDITION_FAILED, method).await;
        };
        match (tokio::join!(channel.commit(), server).0, is_proof) {
            (Err(CommitError::NotCommitted(_)), true) | (Err(CommitError::Unknown(_)), false) => {}
            (result, _) => panic!("{method}, {is_earlier}: {result:?}"),
        }
    }
}

/// The channel was closed before the commit, so that the client sends nothing.
#[tokio::test(start_paused = true)]
async fn commit_on_a_channel_that_is_over() {
    let (mut peer, _connection, mut channel, on) = transacting().await;
    channel
        .publish("missing", "k", mandatory("x"))
        .await
        .unwrap();
    peer.expect_publish().await;
    close(&mut peer, on, ReplyCode::NOT_FOUND, MethodId::BASIC_PUBLISH).await;
    settle().await;
    let error = channel.commit().await.unwrap_err();
    let CommitError::NotCommitted(UsageError::ChannelClosed(closed)) = &error else {
        panic!("{error:?}")
    };
    assert_eq!(closed.code, ReplyCode::NOT_FOUND);
    peer.expect::<channel::CloseOk>(on).await;
    peer.expect_silence(Duration::from_secs(1)).await;
}

#[tokio::test(start_paused = true)]
async fn connection_that_goes_between_commit_and_its_answer_leaves_it_unknown() {
    // The connection ends by the end of the stream, by a close of the server, or by silence.
    for how in 0..3 {
        let (mut peer, connection, mut channel, on) = transacting().await;
        channel.publish("e", "k", mandatory("x")).await.unwrap();
        let server = async {
            peer.expect_publish().await;
            peer.expect::<tx::Commit>(on).await;
            match how {
                0 => drop(peer),
                1 => {
                    peer.close_connection(ReplyCode::CONNECTION_FORCED, "shutdown")
                        .await;
                    peer.expect::<amqp_client::codec::connection::CloseOk>(0)
                        .await;
                    peer.expect_end().await;
                }
                _ => {
                    peer.expect_silence(Duration::from_secs(29)).await;
                    // The stream has to outlast the deadline of the commit.
                    tokio::time::sleep(Duration::from_secs(2)).await;
                }
            }
        };
        let ((committed, took), ()) = tokio::join!(timed(channel.commit()), server);
        let error = committed.unwrap_err();
        let CommitError::Unknown(cause) = &error else {
            panic!("{error:?}")
        };
        assert_eq!(cause.kind() == ErrorKind::Timeout, how == 2, "{cause:?}");
        assert!(took <= Duration::from_secs(30), "{took:?}");
        // In any case the next commit fails.
        assert!(channel.commit().await.is_err());
        drop((channel, connection));
        tokio::time::sleep(Duration::from_secs(60)).await;
        no_task_left().await;
    }
}
