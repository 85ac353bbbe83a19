//! The ways to publish: fire and forget, transactions and batches.

use amqp_client::client::{FailureReason, NotSentReason};
use amqp_client::error::CommitError;
use amqp_codec::{MethodId, ReplyCode};

use crate::support::*;

fn bodies(broker: &amqp_broker::Broker) -> Vec<String> {
    let messages = broker.queue("work").messages();
    let text = |message: &amqp_codec::server::Message| {
        String::from_utf8_lossy(message.body()).into_owned()
    };
    messages.iter().map(text).collect()
}

#[tokio::test]
async fn fire_and_forget_goes_on_after_a_channel_error() {
    let (broker, client) = stage().await;
    let publisher = client.fire_and_forget();
    publisher.publish("", "work", message("tea")).await.unwrap();
    // The message is dropped, and nothing is reported.
    publisher
        .publish("", "nowhere", message("tea"))
        .await
        .unwrap();
    // The broker closes the channel.
    publisher
        .publish("missing", "", message("tea"))
        .await
        .unwrap();
    soon("a new channel", async {
        while broker.queue("work").ready() < 2 {
            let _ = publisher.publish("", "work", message("milk")).await;
            tokio::task::yield_now().await;
        }
    })
    .await;
    reconnected(&client, || cut(&broker)).await;
    let before = broker.queue("work").ready() as u64;
    publisher.publish("", "work", message("rum")).await.unwrap();
    broker.queue("work").wait_for(before + 1).await.unwrap();
}

#[tokio::test]
async fn a_transaction_takes_effect_at_its_commit() {
    let (broker, client) = stage().await;
    let mut transaction = client.transaction();
    assert_eq!(transaction.commit().await.unwrap().returned, []);
    for body in ["one", "two"] {
        transaction
            .publish("", "work", message(body))
            .await
            .unwrap();
    }
    client
        .publisher()
        .publish("", "work", message("other"))
        .await
        .unwrap();
    assert_eq!(bodies(&broker), ["other"]);
    assert_eq!(transaction.commit().await.unwrap().returned, []);
    assert_eq!(bodies(&broker), ["other", "one", "two"]);
    transaction
        .publish("", "work", message("never"))
        .await
        .unwrap();
    transaction.rollback();
    transaction
        .publish("", "work", message("three"))
        .await
        .unwrap();
    assert_eq!(transaction.commit().await.unwrap().returned, []);
    assert_eq!(bodies(&broker), ["other", "one", "two", "three"]);
}

#[tokio::test]
async fn a_transaction_whose_channel_dies_fails_its_commit_and_the_next_one_is_new() {
    let (broker, client) = stage().await;
    state_classic(&client, "work").await;
    let mut transaction = client.transaction();
    transaction
        .publish("", "work", message("lost"))
        .await
        .unwrap();
    reconnected(&client, || cut(&broker)).await;
    // It does not start another transaction by itself.
    let failure = transaction
        .publish("", "work", message("late"))
        .await
        .unwrap_err();
    let FailureReason::NotSent(NotSentReason::NoChannel(_)) = failure.reason else {
        panic!("{failure}");
    };
    let error = transaction.commit().await.unwrap_err();
    assert!(matches!(error, CommitError::NotCommitted(_)), "{error}");
    transaction
        .publish("", "work", message("new"))
        .await
        .unwrap();
    assert_eq!(transaction.commit().await.unwrap().returned, []);
    assert_eq!(bodies(&broker), ["new"]);
}

#[tokio::test]
async fn a_commit_whose_answer_is_lost_is_unknown() {
    let (broker, client) = stage().await;
    state_classic(&client, "work").await;
    let mut transaction = client.transaction();
    transaction
        .publish("", "work", message("tea"))
        .await
        .unwrap();
    // Cut instead of answering.
    broker.clients()[0].cut_at(MethodId::TX_COMMIT_OK);
    let error = soon("the commit", transaction.commit()).await.unwrap_err();
    assert!(matches!(error, CommitError::Unknown(_)), "{error}");
    assert_eq!(bodies(&broker), ["tea"]);
}

#[tokio::test]
async fn a_batch_is_published_in_order_and_tells_of_each_message() {
    let (broker, client) = stage().await;
    let mut batch = client.publisher().batch();
    for number in 0..2000 {
        let key = if number == 7 { "nowhere" } else { "work" };
        batch.add("", key, amqp_client::Message::new(number.to_string()));
    }
    batch.add("", "x".repeat(256), message("too long"));
    assert_eq!(broker.queue("work").ready(), 0);
    broker.on_publish("work").nack().nth(3);
    let results = soon("the batch", batch.finish()).await;
    assert_eq!(results.len(), 2001);
    let failed: Vec<_> = (results.iter().enumerate())
        .filter_map(|(place, result)| Some((place, result.as_ref().err()?)))
        .collect();
    let [(2, nacked), (7, returned), (2000, invalid)] = failed[..] else {
        panic!("{failed:?}");
    };
    assert!(matches!(nacked.reason, FailureReason::Rejected), "{nacked}");
    assert!(
        matches!(returned.reason, FailureReason::Unroutable { .. }),
        "{returned}"
    );
    assert!(
        matches!(invalid.reason, FailureReason::Invalid(_)),
        "{invalid}"
    );
    let expected = (0..2000).filter(|number| ![2, 7].contains(number));
    assert_eq!(
        bodies(&broker),
        expected
            .map(|number| number.to_string())
            .collect::<Vec<_>>()
    );
    assert_eq!(client.metrics().published.sum(), 2001);

    let mut batch = client.publisher().batch();
    batch.add("", "work", message("tea"));
    batch.add("missing", "", message("tea"));
    let code = ReplyCode::NOT_FOUND;
    let results = soon("the batch", batch.finish()).await;
    let refused = results[1].as_ref().unwrap_err();
    let why = format!("{refused:#}");
    assert!(why.contains(&code.0.to_string()), "{why}");
}
