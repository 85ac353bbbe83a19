//! The work of `client.rs`, with our `Connection`.

use std::{env, error::Error, time::Duration};

use amqp_client::{Connection, Consume, Message, QueueDeclare};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let connection = Connection::open(env::var("AMQP_URL")?).await?;
    let channel = connection.open_channel().await?.confirm_select().await?;
    let orders = QueueDeclare::new("orders").durable();
    channel.queue_declare(orders).await?;

    let order = Message::new("tea for two");
    println!("{:?}", channel.publish("", "orders", order).await?.await);

    let mut orders = channel.consume(Consume::new("orders").prefetch(20)).await?;
    while let Ok(Some(order)) = tokio::time::timeout(Duration::from_secs(1), orders.next()).await {
        let order = order?;
        println!("{}", std::str::from_utf8(order.body())?);
        order.ack()?;
    }
    connection.close().await?;
    Ok(())
}
