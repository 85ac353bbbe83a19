//! A publisher that survives restarts of its broker, however long they take.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use amqp_client::client::{FailureReason, PublishFailure};
use amqp_client::{Client, Message, QueueDeclare, Topology};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    amqp_examples::answer_version();
    let client = Client::connect(amqp_examples::broker().await?).await?;
    let jobs = QueueDeclare::new("jobs").durable();
    client.declare(Topology::new().queue(jobs)).await?;
    let publisher = client.publisher();
    for number in 0..1_000_000 {
        let job = Message::new(format!("job {number}"));
        let mut outcome = publisher.publish("", "jobs", job).await;
        // `publish` gives up after 30 seconds. This loop keeps trying, with the same message id.
        while let Err(PublishFailure {
            reason: FailureReason::NotSent(_) | FailureReason::Unknown(_),
            publication,
        }) = outcome
        {
            outcome = publisher.publish_again(*publication).await;
        }
        let published = outcome?;
        println!("{} after {:?}", published.id, published.latency);
    }
    Ok(client.close().await?)
}
