//! The fifth RabbitMQ tutorial: subscribers choose messages with routing key patterns. `*` matches one word, and `#`
//! matches any number of words.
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
        .exchange(ExchangeDeclare::new("topic_logs", ExchangeKind::Topic).durable())
        .server_named_queue("kernel", QueueDeclare::new("").exclusive())
        .server_named_queue("critical", QueueDeclare::new("").exclusive())
        .binding(Binding::queue("kernel").to("topic_logs").key("kern.#"))
        .binding(
            Binding::queue("critical")
                .to("topic_logs")
                .key("*.critical"),
        );
    client.declare(topology).await?;
    let mut kernel = client.consume(Consume::new("kernel").no_ack()).await?;
    let mut critical = client.consume(Consume::new("critical").no_ack()).await?;

    let publisher = client.publisher();
    for (key, text) in [
        ("kern.info", "A new disk"),
        ("cron.critical", "No jobs run"),
        ("kern.critical", "A critical kernel error"),
    ] {
        publisher
            .publish("topic_logs", key, Message::new(text))
            .await?;
    }

    for (name, subscriber) in [("kernel", &mut kernel), ("critical", &mut critical)] {
        for _ in 0..2 {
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
