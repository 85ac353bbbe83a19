//! Lab: publishes messages to exchanges without bindings. The broker confirms a message even if no queue takes it. With
//! the mandatory flag, such a publish fails as unroutable. An alternate exchange routes the message to a fallback
//! queue.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use amqp_broker::Broker;
use amqp_client::{
    Binding, Client, ExchangeDeclare, ExchangeKind, Message, QueueDeclare, Topology,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    amqp_examples::answer_version();
    let broker = Broker::start().await?;
    let client = Client::connect(broker.url()).await?;
    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("plain", ExchangeKind::Topic).durable())
        .exchange(
            ExchangeDeclare::new("caught", ExchangeKind::Topic)
                .durable()
                .alternate_exchange("lost"),
        )
        .exchange(ExchangeDeclare::new("lost", ExchangeKind::Fanout).durable())
        .queue(QueueDeclare::new("lost-and-found").durable())
        .binding(Binding::queue("lost-and-found").to("lost"));
    client.declare(topology).await?;

    // No queue is bound to the exchanges `plain` and `caught`.
    let mandatory = client.publisher();
    let not_mandatory = client.publisher().not_mandatory();
    for (case, publisher, exchange) in [
        ("not mandatory", &not_mandatory, "plain"),
        ("mandatory", &mandatory, "plain"),
        (
            "mandatory, with an alternate exchange",
            &mandatory,
            "caught",
        ),
    ] {
        let outcome = match publisher
            .publish(exchange, "key", Message::new("tea"))
            .await
        {
            Ok(_) => "confirmed".to_owned(),
            Err(failure) => failure.reason.to_string(),
        };
        let queued = broker.queue("lost-and-found").ready();
        println!("{case}: {outcome}; queues have {queued}");
    }
    client.close().await?;
    Ok(())
}
