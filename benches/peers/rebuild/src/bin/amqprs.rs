//! The work of `client.rs`, with amqprs. Its callback only logs the confirm.

use std::{env, error::Error, time::Duration};

use amqprs::BasicProperties;
use amqprs::callbacks::DefaultChannelCallback;
use amqprs::channel::{
    BasicAckArguments, BasicConsumeArguments, BasicPublishArguments, BasicQosArguments,
    QueueDeclareArguments,
};
use amqprs::connection::{Connection, OpenConnectionArguments};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments = OpenConnectionArguments::try_from(env::var("AMQP_URL")?.as_str())?;
    let connection = Connection::open(&arguments).await?;
    let channel = connection.open_channel(None).await?;
    channel.register_callback(DefaultChannelCallback).await?;
    channel.confirm_select(Default::default()).await?;
    let orders = QueueDeclareArguments::durable_client_named("orders");
    channel.queue_declare(orders).await?;

    let (order, properties) = (b"tea for two".to_vec(), BasicProperties::default());
    let route = BasicPublishArguments::new("", "orders");
    channel.basic_publish(properties, order, route).await?;

    let prefetch = BasicQosArguments::new(0, 20, false);
    channel.basic_qos(prefetch).await?;
    let consume = BasicConsumeArguments::new("orders", "tea");
    let (_, mut orders) = channel.basic_consume_rx(consume).await?;
    while let Ok(Some(order)) = tokio::time::timeout(Duration::from_secs(1), orders.recv()).await {
        let (deliver, body) = order.deliver.zip(order.content).ok_or("no delivery")?;
        println!("{}", std::str::from_utf8(&body)?);
        let ack = BasicAckArguments::new(deliver.delivery_tag(), false);
        channel.basic_ack(ack).await?;
    }
    connection.close().await?;
    Ok(())
}
