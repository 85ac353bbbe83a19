//! The third RabbitMQ tutorial: sends each message to all subscribers. Each subscriber has its own queue. The broker
//! names the queue, and deletes it when the subscriber disconnects.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use amqp_broker::Broker;
use amqp_client::{
    Binding, Client, Consume, ExchangeDeclare, ExchangeKind, Message, QueueDeclare, Topology,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let broker = Broker::start().await?;
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| broker.url());
    let client = Client::connect(url).await?;
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("logs", ExchangeKind::Fanout).durable())
        // `screen` and `disk` are aliases that only this program knows. The broker chooses the real names of the
        // queues.
        .server_named_queue("screen", QueueDeclare::new("").exclusive())
        .server_named_queue("disk", QueueDeclare::new("").exclusive())
        .binding(Binding::queue("screen").to("logs"))
        .binding(Binding::queue("disk").to("logs"));
    client.declare(topology).await?;
    let mut screen = client.consume(Consume::new("screen").no_ack()).await?;
    let mut disk = client.consume(Consume::new("disk").no_ack()).await?;

    client
        .publisher()
        .publish("logs", "", Message::new("Hello World!"))
        .await?;

    for (name, subscriber) in [("screen", &mut screen), ("disk", &mut disk)] {
        if let Some(log) = subscriber.next().await {
            println!("{name}: {}", String::from_utf8_lossy(log.body()));
        }
    }
    client.close().await?;
    Ok(())
}
