//! Lab: a confirm arrives after the publisher's deadline. The publish returns an error, but the message has reached the
//! queue.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::{Client, Message};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    amqp_examples::answer_version();
    let broker = Broker::start().await?;
    broker.queue("orders").declare();
    let client = Client::connect(broker.url()).await?;
    let held_confirm = broker.on_publish("orders").hold().once();

    let publisher = client.publisher().deadline(Duration::from_millis(200));
    if let Err(failure) = publisher.publish("", "orders", Message::new("tea")).await {
        println!("after 200 ms: {}", failure.reason);
        println!("the queue has {}", broker.queue("orders").ready());
        println!("publishing again with a new message id would create a second order for the tea");
    }
    held_confirm.release();
    client.close().await?;
    Ok(())
}
