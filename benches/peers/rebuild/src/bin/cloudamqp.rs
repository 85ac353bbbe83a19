//! The work of `client.rs`, with CloudAMQP's client.

use std::{env, error::Error, time::Duration};

use cloudamqp::{BasicProperties, Config, Connection, ConsumeOpts, QueueDeclareOpts};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let config = Config::from_uri(&env::var("AMQP_URL")?)?;
    let connection = Connection::connect_with_config(config).await?;
    let channel = connection.open_channel().await?;
    channel.confirm_select().await?;
    let durable = QueueDeclareOpts {
        durable: true,
        ..QueueDeclareOpts::default()
    };
    channel.queue_declare("orders", durable).await?;

    let (order, properties) = (b"tea for two".to_vec(), BasicProperties::default());
    let confirm = channel.basic_publish_confirmed("", "orders", order, properties, true);
    println!("{:?}", confirm.await?.await?);

    channel.basic_qos(20, false).await?;
    let orders = channel.basic_consume("orders", "tea", ConsumeOpts::default());
    let mut orders = orders.await?;
    while let Ok(Some(order)) = tokio::time::timeout(Duration::from_secs(1), orders.next()).await {
        println!("{}", std::str::from_utf8(&order.body)?);
        order.ack()?;
    }
    connection.close().await?;
    Ok(())
}
