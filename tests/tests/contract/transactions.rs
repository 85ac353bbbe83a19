//! Only a commit publishes, and it says what it could not publish.

use amqp_client::client::Transaction;
use amqp_client::error::CommitError;
use amqp_tests::Log;

use crate::outcomes::route;
use crate::stage::*;

async fn add(transaction: &mut Transaction, queue: &str, body: &str) {
    transaction.publish("", queue, message(body)).await.unwrap();
}

pub(crate) async fn commit(stage: &Stage) -> Verdict {
    stage.has_transactions().await?;
    let (client, queue) = stage.with(classic).await;
    let mut transaction = client.transaction();
    add(&mut transaction, &queue, "first").await;
    add(&mut transaction, &queue, "second").await;
    put(&client, &queue, &["outside"]).await;
    assert_eq!(stage.drain(&queue).await, ["outside"]);
    assert!(transaction.commit().await.unwrap().returned.is_empty());
    assert_eq!(stage.drain(&queue).await, ["first", "second"]);
    Ok(())
}

async fn undone(stage: &Stage, undo: fn(&mut Transaction, Transaction)) -> Verdict {
    stage.has_transactions().await?;
    let (client, queue) = stage.with(classic).await;
    let mut transaction = client.transaction();
    add(&mut transaction, &queue, "undone").await;
    undo(&mut transaction, client.transaction());
    add(&mut transaction, &queue, "kept").await;
    drop(transaction.commit().await.unwrap());
    client.close().await.unwrap();
    assert_eq!(stage.drain(&queue).await, ["kept"]);
    Ok(())
}

pub(crate) async fn rollback(stage: &Stage) -> Verdict {
    undone(stage, |transaction, _| transaction.roll_back()).await
}

pub(crate) async fn dropped(stage: &Stage) -> Verdict {
    undone(stage, |transaction, another| *transaction = another).await
}

pub(crate) async fn unroutable(stage: &Stage) -> Verdict {
    stage.has_transactions().await?;
    let (client, exchange, queue) = route(stage).await;
    let mut transaction = client.transaction();
    for key in ["routed", "nowhere"] {
        let message = message(key).mandatory();
        transaction.publish(&*exchange, key, message).await.unwrap();
    }
    let returned = transaction.commit().await.unwrap().returned;
    let returned = Vec::from_iter(
        returned
            .iter()
            .map(|it| text(it.publication.message.body())),
    );
    assert_eq!(returned, ["nowhere"]);
    assert_eq!(stage.drain(&queue).await, ["routed"]);
    Ok(())
}

pub(crate) async fn full_queue(stage: &Stage) -> Verdict {
    stage.has_transactions().await?;
    let (client, queue) = stage.with(short).await;
    put(&client, &queue, &["first"]).await;
    let log = Log::of_this_thread(tracing::Level::WARN);
    let mut transaction = client.transaction();
    add(&mut transaction, &queue, "second").await;
    let returned = transaction.commit().await.map(|it| it.returned.len());
    match (returned, stage.drain(&queue).await.len()) {
        (Err(CommitError::Refused(_) | CommitError::Unknown(_)), 1) => Ok(()),
        (Ok(0), 2) => Err(NO_LIMIT),
        (Ok(0), 1) if log.count("a commit can succeed") > 0 => Err(Lacks(
            "a commit succeeds although a full queue drops its message, as the client warns",
        )),
        other => panic!("{other:?}"),
    }
}
