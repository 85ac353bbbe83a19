//! One call for all ways to publish.

use std::fmt::Debug;

use amqp_client::client::{
    FailureReason, FireAndForget, PublishFailure, RequestFailure, Requester, Transaction,
    TxSubscription, Verdict,
};
use amqp_client::error::CommitError;
use amqp_client::{Committed, Consume, Message, Publisher};

use super::stage::Stage;
use super::table::Way;

pub(super) enum Sender {
    Publisher(Publisher),
    Batch(Publisher),
    Requester(Requester),
    Transaction(Box<Transaction>),
    ConsumeTx(Box<TxSubscription>),
    FireAndForget(FireAndForget),
}

impl Sender {
    pub(super) async fn new(way: Way, stage: &Stage) -> Self {
        let client = &stage.client;
        match way {
            Way::Publisher => Sender::Publisher(client.publisher()),
            Way::Ordered => Sender::Publisher(client.publisher().ordered()),
            Way::Batch => Sender::Batch(client.publisher()),
            Way::Requester => Sender::Requester(client.requester().exchange(&stage.name)),
            Way::Transaction => Sender::Transaction(Box::new(client.transaction())),
            Way::ConsumeTx => {
                stage.fill_inputs().await;
                let inputs = client.consume_tx(Consume::new(&stage.side_queue)).await;
                Sender::ConsumeTx(Box::new(inputs.unwrap()))
            }
            Way::FireAndForget => Sender::FireAndForget(client.fire_and_forget()),
        }
    }

    /// Publishes a mandatory message, and returns the result in the words of the table.
    pub(super) async fn send(&mut self, exchange: &str, key: &str, message: Message) -> String {
        let message = message.mandatory();
        match self {
            Sender::Publisher(publisher) => {
                published(publisher.publish(exchange, key, message).await)
            }
            Sender::Batch(publisher) => {
                let mut batch = publisher.batch();
                batch.add(exchange, key, message);
                published(batch.finish().await.remove(0))
            }
            Sender::Requester(requester) => match requester.request(key, message).await {
                Ok(_) => "Ok".to_owned(),
                Err(RequestFailure::NotPublished(reason)) => failed(&reason),
                Err(failure) => variant(&failure),
            },
            Sender::Transaction(transaction) => {
                match transaction.publish(exchange, key, message).await {
                    Ok(()) => committed(transaction.commit().await),
                    Err(failure) => failed(&failure.reason),
                }
            }
            Sender::ConsumeTx(inputs) => {
                let mut input = inputs.next().await.unwrap();
                input.publish(exchange, key, message).unwrap();
                committed(input.commit(Verdict::Ack).await)
            }
            Sender::FireAndForget(publisher) => {
                published(publisher.publish(exchange, key, message).await)
            }
        }
    }
}

fn published<T>(result: Result<T, PublishFailure>) -> String {
    result.map_or_else(|failure| failed(&failure.reason), |_| "Ok".to_owned())
}

fn failed(reason: &FailureReason) -> String {
    match reason {
        FailureReason::NotSent(reason) => format!("NotSent({})", variant(reason)),
        reason => variant(reason),
    }
}

fn committed(result: Result<Committed, CommitError>) -> String {
    match result {
        Ok(committed) if committed.returned.is_empty() => "Ok".to_owned(),
        Ok(_) => "returned".to_owned(),
        Err(error) => variant(&error),
    }
}

fn variant(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}
