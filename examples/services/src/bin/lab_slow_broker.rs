//! Lab: publishes a million messages to a broker that delays each confirm by 2 ms. Usage: `lab_slow_broker [MESSAGES]`.
//!
//! The number of messages in flight is limited, so a slow broker slows down the producer and memory use does not grow.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::time::{Duration, Instant};

use amqp_broker::Broker;
use amqp_client::{Client, Message};
use futures_util::{StreamExt, stream};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    amqp_examples::answer_version();
    let count = std::env::args()
        .nth(1)
        .map_or(Ok(1_000_000), |count| count.parse())?;
    let broker = Broker::start().await?;
    let client = Client::connect(broker.url()).await?;
    // The queue keeps only the last ten messages, so that the broker needs little memory.
    let queue = amqp_client::QueueDeclare::new("numbers")
        .durable()
        .max_length(10);
    client
        .declare(amqp_client::Topology::new().queue(queue))
        .await?;
    broker
        .on_publish("numbers")
        .delay(Duration::from_millis(2))
        .always();

    let publisher = client.publisher();
    let began = Instant::now();
    let mut max_in_flight = 0;
    let numbers = stream::iter(0_u64..count);
    let publishes =
        numbers.map(|number| publisher.publish("", "numbers", Message::new(number.to_string())));
    let mut outcomes = publishes.buffer_unordered(1_000);
    while let Some(outcome) = outcomes.next().await {
        outcome?;
        max_in_flight = max_in_flight.max(client.metrics().in_flight);
    }
    let metrics = client.metrics();
    println!(
        "{} confirmed in {:.1?}",
        metrics.published.confirmed,
        began.elapsed()
    );
    println!("never more than {max_in_flight} in flight");
    client.close().await?;
    Ok(())
}
