use amqp_client::prelude::*;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let broker = amqp_broker::Broker::start().await?;
    let client = Client::connect(broker.url()).await?;
    client.declare(Topology::new().queue(QueueDeclare::new("orders").durable())).await?;

    // Returns when the broker confirms that the queue has the message.
    client.publisher().publish("", "orders", Message::new("tea for two")).await?;

    let mut orders = client.consume(Consume::new("orders")).await?;
    if let Some(order) = orders.next().await {
        println!("{}", order.body().escape_ascii());
        order.ack();
    }
    client.close().await?;
    Ok(())
}
