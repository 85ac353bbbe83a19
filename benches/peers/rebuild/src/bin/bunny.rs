//! The work of `client.rs`, with bunny-rs.

use std::{env, error::Error, time::Duration};

use bunny_rs::{Connection, PublishOptions, QueueDeclareOptions};
use tokio::time::timeout;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let connection = Connection::from_uri(&env::var("AMQP_URL")?).await?;
    let mut channel = connection.open_channel().await?;
    channel.confirm_select().await?;
    let durable = QueueDeclareOptions::durable();
    channel.queue_declare("orders", durable).await?;

    let options = PublishOptions::default();
    let confirm = channel.basic_publish("", "orders", &options, b"tea for two");
    confirm.await?.ok_or("no confirm")?.wait().await?;

    channel.basic_qos(20).await?;
    channel.consume_with_manual_acks("orders", "tea").await?;
    while let Ok(order) = timeout(Duration::from_secs(1), channel.recv_delivery()).await {
        let order = order?.ok_or("the consumer has ended")?;
        println!("{}", std::str::from_utf8(&order.body)?);
        channel.ack(order.delivery_tag).await?;
    }
    connection.close().await?;
    Ok(())
}
