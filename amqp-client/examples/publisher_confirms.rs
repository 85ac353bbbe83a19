//! The seventh RabbitMQ tutorial: three ways to wait for confirms. The fastest way keeps many messages in flight.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::time::Instant;

use amqp_broker::Broker;
use amqp_client::{Client, Message, QueueDeclare, Topology};
use futures_util::{StreamExt, TryStreamExt, stream};

const MESSAGES: u32 = 1000;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let broker = Broker::start().await?;
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| broker.url());
    let client = Client::connect(url).await?;
    client
        .declare(Topology::new().queue(QueueDeclare::new("numbers").durable()))
        .await?;
    let publisher = client.publisher();
    let publish = |number: u32| publisher.publish("", "numbers", Message::new(number.to_string()));

    let start = Instant::now();
    for number in 0..MESSAGES {
        publish(number).await?;
    }
    println!("{MESSAGES} confirmed one by one in {:?}", start.elapsed());

    let start = Instant::now();
    for first in (0..MESSAGES).step_by(100) {
        let mut batch = publisher.batch();
        for number in first..first + 100 {
            batch.add("", "numbers", Message::new(number.to_string()));
        }
        batch
            .finish()
            .await
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?;
    }
    println!(
        "{MESSAGES} confirmed in batches of 100 in {:?}",
        start.elapsed()
    );

    let start = Instant::now();
    let outcomes = stream::iter(0..MESSAGES).map(publish).buffer_unordered(100);
    let confirmed = outcomes
        .try_fold(0, |count, _| async move { Ok(count + 1) })
        .await?;
    println!(
        "{confirmed} confirmed with 100 in flight in {:?}",
        start.elapsed()
    );

    client
        .delete(Topology::new().queue(QueueDeclare::new("numbers")))
        .await?;
    client.close().await?;
    Ok(())
}
