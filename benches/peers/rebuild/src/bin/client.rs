//! Publishes a message and handles it in a worker, on the broker at `AMQP_URL`.

use std::{env, error::Error, sync::Arc};

use amqp_client::prelude::*;

static HANDLED: tokio::sync::Notify = tokio::sync::Notify::const_new();

async fn handle(order: Arc<Delivery>) -> Result<(), std::str::Utf8Error> {
    println!("{}", std::str::from_utf8(order.body())?);
    HANDLED.notify_one();
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(env::var("AMQP_URL")?).await?;
    let orders = QueueDeclare::new("orders").durable();
    client.declare(Topology::new().queue(orders)).await?;

    let order = Message::new("tea for two");
    client.publisher().publish("", "orders", order).await?;

    let worker = client.worker("orders").concurrency(20);
    worker.run(handle, HANDLED.notified()).await?;
    client.close().await?;
    Ok(())
}
