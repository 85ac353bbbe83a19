//! Lab: the broker accepts a message, but the connection breaks before the confirm arrives. The publisher publishes the
//! message again, so the queue holds two copies. The consumer recognises the duplicate because both copies have the
//! same id.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::collections::HashSet;

use amqp_broker::Broker;
use amqp_client::{Client, Consume, Message};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    amqp_examples::answer_version();
    let broker = Broker::start().await?;
    broker.queue("orders").declare();
    let client = Client::connect(broker.url()).await?;
    broker.on_publish("orders").cut().once();

    client
        .publisher()
        .publish("", "orders", Message::new("tea").message_id("order-1"))
        .await?;
    println!("confirmed, after {} retry", client.metrics().retries);
    println!("the queue has {}", broker.queue("orders").ready());

    // A real service would keep the ids in a database table: see `idempotent`.
    let mut handled = HashSet::new();
    let mut orders = client.consume(Consume::new("orders")).await?;
    for _ in 0..2 {
        let Some(order) = orders.next().await else {
            break;
        };
        let id = order
            .properties()
            .message_id
            .unwrap_or_default()
            .into_owned();
        if handled.insert(id.clone()) {
            println!("{id}: handled");
            order.ack();
        } else {
            println!("{id}: a duplicate");
            order.ack_duplicate();
        }
    }
    client.close().await?;
    Ok(())
}
