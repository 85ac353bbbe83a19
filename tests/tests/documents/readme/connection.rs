use amqp_client::{Connection, Message, Outcome, QueueDeclare};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let broker = amqp_broker::Broker::start().await?;
    let connection = Connection::open(broker.url()).await?;

    // After confirm.select, each publish returns a future of its outcome.
    let confirms = connection.open_channel().await?.confirm_select().await?;
    confirms.queue_declare(QueueDeclare::new("orders").durable()).await?;
    let tea = confirms.publish("", "orders", Message::new("tea").persistent().mandatory()).await?;
    let rum = confirms.publish("amq.direct", "nowhere", Message::new("rum").persistent().mandatory()).await?;
    assert!(matches!(tea.await, Outcome::Acked));
    assert!(matches!(rum.await, Outcome::Returned(_)));

    // After tx.select, acks and publishes wait for the commit.
    let mut tx = connection.open_channel().await?.tx_select().await?;
    tx.queue_declare(QueueDeclare::new("invoices").durable()).await?;
    let order = tx.get("orders").await?.ok_or("the queue is empty")?.delivery;
    tx.publish("", "invoices", Message::new("1 tea").persistent().mandatory()).await?;
    order.ack()?;
    assert!(tx.commit().await?.returned.is_empty());

    connection.close().await?;
    Ok(())
}
