//! Channels on one connection, without recovery: publisher confirms, delivery tags and a transaction.
//! `amqp-client/guide/channels.md` explains each part.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use amqp_broker::Broker;
use amqp_client::{
    Connection, Consume, Consumer, Delivery, Message, Outcome, QueueDeclare, QueueDelete,
    QueueOverflow, TxChannel,
};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> Result {
    let broker = Broker::start().await?;
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| broker.url());
    let connection = Connection::open(url).await?;

    // The queue takes three messages, and nacks any more.
    let channel = connection.open_channel().await?;
    let orders = QueueDeclare::new("channels.orders").durable().max_length(3);
    let orders = orders.overflow(QueueOverflow::RejectPublish);
    channel.queue_declare(orders).await?;
    let invoices = QueueDeclare::new("channels.invoices").durable();
    channel.queue_declare(invoices).await?;

    confirms(&connection).await?;
    delivery_tags(&connection).await?;
    transaction(&connection).await?;

    for queue in ["channels.orders", "channels.invoices"] {
        let left = channel.queue_delete(QueueDelete::new(queue)).await?;
        println!("{queue} has {left}");
    }
    Ok(connection.close().await?)
}

/// confirm.select: each publish has its own outcome, even if the broker confirms several at once with `multiple`.
async fn confirms(connection: &Connection) -> Result {
    let channel = connection.open_channel().await?.confirm_select().await?;
    let mut in_flight = Vec::new();
    for (queue, order) in [
        ("channels.orders", "tea"),
        ("channels.orders", "milk"),
        ("no_such_queue", "sugar"),
        ("channels.orders", "cake"),
        ("channels.orders", "rum"),
    ] {
        // Without `mandatory`, the broker would drop the unroutable message and ack it.
        let message = Message::new(order).persistent().mandatory();
        in_flight.push((order, channel.publish("", queue, message).await?));
    }
    for (order, confirm) in in_flight {
        match confirm.await {
            Outcome::Acked => println!("{order}: acked"),
            Outcome::Returned(returned) => println!("{order}: returned with {}", returned.code.0),
            Outcome::Nacked(_) => println!("{order}: nacked"),
            Outcome::Unknown { reason, .. } => println!("{order}: unknown, {reason}"),
        }
    }
    Ok(channel.close().await?)
}

/// A delivery tag is valid only on its own channel. An ack with `multiple` covers the earlier tags of that channel.
async fn delivery_tags(connection: &Connection) -> Result {
    let channel = connection.open_channel().await?;
    let mut orders = channel.consume(Consume::new("channels.orders")).await?;
    let _tea = next(&mut orders).await?;
    let milk = next(&mut orders).await?;
    let _cake = next(&mut orders).await?;

    let other = connection.open_channel().await?;
    if let Err(error) = other.acker(milk.tag()).ack() {
        println!("ack on another channel: {error}");
    }
    milk.ack_multiple()?;
    println!("acked up to tag {}", milk.tag().number());

    // The close returns the cake to its queue, because it has no ack.
    Ok(channel.close().await?)
}

/// tx.select: publishes and acks take effect with the commit.
async fn transaction(connection: &Connection) -> Result {
    let mut channel: TxChannel = connection.open_channel().await?.tx_select().await?;
    let mut orders = channel.consume(Consume::new("channels.orders")).await?;
    let order = next(&mut orders).await?;
    let invoice = |text| Message::new(text).persistent().mandatory();

    channel
        .publish("", "channels.invoices", invoice("30 EUR"))
        .await?;
    order.ack()?;
    channel.rollback().await?;
    println!("rolled back");

    // The rollback has discarded the first invoice, and the order needs its ack again.
    channel
        .publish("", "channels.invoices", invoice("3 EUR"))
        .await?;
    order.ack()?;
    let returned = channel.commit().await?.returned.len();
    let order = order.body().escape_ascii();
    println!("committed the invoice for {order}; {returned} returned");
    Ok(channel.close().await?)
}

async fn next(consumer: &mut Consumer) -> Result<Delivery> {
    Ok(consumer.next().await.ok_or("the consumer has ended")??)
}
