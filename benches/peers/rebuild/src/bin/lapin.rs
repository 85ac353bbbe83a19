//! The work of `client.rs`, with lapin.

use std::{env, error::Error, time::Duration};

use futures_lite::StreamExt;
use lapin::options::{BasicConsumeOptions, BasicPublishOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Connection, ConnectionProperties};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url: String = env::var("AMQP_URL")?;
    let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(Default::default()).await?;
    let durable = QueueDeclareOptions::durable();
    let declare = channel.queue_declare("orders".into(), durable, FieldTable::default());
    declare.await?;

    let (options, properties) = (BasicPublishOptions::default(), BasicProperties::default());
    let order: &[u8] = b"tea for two";
    let confirm = channel.basic_publish("".into(), "orders".into(), options, order, properties);
    println!("{:?}", confirm.await?.await?);

    channel.basic_qos(20, Default::default()).await?;
    let (options, arguments) = (BasicConsumeOptions::default(), FieldTable::default());
    let orders = channel.basic_consume("orders".into(), "tea".into(), options, arguments);
    let mut orders = orders.await?;
    while let Ok(Some(order)) = tokio::time::timeout(Duration::from_secs(1), orders.next()).await {
        let order = order?;
        println!("{}", std::str::from_utf8(&order.data)?);
        order.ack(Default::default()).await?;
    }
    connection.close(200, "".into()).await?;
    Ok(())
}
