//! The README's program, for a broker at `AMQP_URL`.

use std::{env, error::Error, sync::Arc, time::Duration};

use amqp_client::prelude::*;

async fn handle(order: Arc<Delivery>) -> Result<(), std::str::Utf8Error> {
    println!("{}", std::str::from_utf8(order.body())?);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(env::var("AMQP_URL")?).await?;
    let orders = QueueDeclare::new("orders").durable();
    client.declare(Topology::new().queue(orders)).await?;

    let order = Message::new("tea for two");
    client.publisher().publish("", "orders", order).await?;

    let stop = tokio::time::sleep(Duration::from_secs(1));
    let worker = client.worker("orders").concurrency(20);
    worker.run(handle, stop).await?;
    client.close().await?;
    Ok(())
}
