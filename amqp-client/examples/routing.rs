//! The fourth RabbitMQ tutorial: subscribers choose messages by routing key. The subscriber `disk` receives only
//! errors, and the subscriber `screen` receives all messages.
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
        .exchange(ExchangeDeclare::new("direct_logs", ExchangeKind::Direct).durable())
        .server_named_queue("screen", QueueDeclare::new("").exclusive())
        .server_named_queue("disk", QueueDeclare::new("").exclusive())
        .binding(Binding::queue("screen").to("direct_logs").key("info"))
        .binding(Binding::queue("screen").to("direct_logs").key("error"))
        .binding(Binding::queue("disk").to("direct_logs").key("error"));
    client.declare(topology).await?;
    let mut screen = client.consume(Consume::new("screen").no_ack()).await?;
    let mut disk = client.consume(Consume::new("disk").no_ack()).await?;

    let publisher = client.publisher();
    publisher
        .publish("direct_logs", "info", Message::new("Started"))
        .await?;
    publisher
        .publish(
            "direct_logs",
            "error",
            Message::new("Run. Run. Or it will explode."),
        )
        .await?;

    for (name, subscriber, logs) in [("screen", &mut screen, 2), ("disk", &mut disk, 1)] {
        for _ in 0..logs {
            if let Some(log) = subscriber.next().await {
                println!(
                    "{name}: [{}] {}",
                    log.routing_key(),
                    String::from_utf8_lossy(log.body())
                );
            }
        }
    }
    client.close().await?;
    Ok(())
}
