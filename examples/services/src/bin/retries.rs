//! Retries failed messages by dead-lettering them. A worker handles orders, and some of the orders fail.
//!
//! A failed message waits in the queue `orders.retry.101`. After a delay the broker moves it back to
//! `orders`. After the last retry the message is parked: the worker moves it to the queue
//! `orders.parked` for manual inspection.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::Delivery;
use amqp_client::{Client, Consume, Message, QueueDeclare, Topology};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    amqp_examples::answer_version();
    let client = Client::connect(amqp_examples::broker().await?).await?;
    let topology = Topology::new()
        .queue(QueueDeclare::new("orders").durable())
        .queue(QueueDeclare::new("orders.parked").durable());
    client.declare(topology).await?;
    for order in ["tea", "milk, which fails once", "poison"] {
        client
            .publisher()
            .publish("", "orders", Message::new(order))
            .await?;
    }

    let handle = async |order: Arc<Delivery>| {
        let (text, attempt) = (String::from_utf8_lossy(order.body()), order.attempt());
        let fails = text == "poison" || (text.contains("fails once") && attempt == 1);
        println!(
            "attempt {attempt} of '{text}': {}",
            if fails { "failed" } else { "done" }
        );
        if fails { Err("no stock") } else { Ok(()) }
    };
    // The worker runs until the message "poison" is parked.
    let mut parked = client.consume(Consume::new("orders.parked")).await?;
    let mut poison = None;
    client
        .worker("orders")
        .retries(2, Duration::from_millis(200))
        .run(handle, async { poison = parked.next().await })
        .await?;
    if let Some(order) = poison {
        let error = order
            .headers()?
            .get_str("x-error")
            .unwrap_or_default()
            .to_owned();
        println!(
            "parked: '{}' because of '{error}'",
            String::from_utf8_lossy(order.body())
        );
        order.ack();
    }
    client.close().await?;
    Ok(())
}
