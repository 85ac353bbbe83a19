//! Publishes one message for each way a publish can end, and prints as a table what the client says of each.
//!
//! `outcomes` starts a broker in this process and tells it what to do wrong. `outcomes --url amqp://...` uses a broker that
//! runs already.

#![allow(clippy::print_stdout, reason = "printing is what this example is for")]

use std::error::Error;
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::codec::table;
use amqp_client::{
    Binding, ConfirmChannel, ConfirmOptions, Connection, ExchangeDeclare, ExchangeKind, Message,
    Outcome, QueueDeclare, UnknownReason,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    println!("{:<43} {:<9} what the client tells", "publish", "outcome");
    match arguments[..] {
        [] => {
            let broker = Broker::start().await?;
            on_any_broker(&broker.url()).await?;
            with_faults(&broker).await
        }
        ["--url", url] => on_any_broker(url).await,
        _ => Err("usage: outcomes [--url amqp://user:password@host/vhost]".into()),
    }
}

/// Outcomes that the topology is enough for.
async fn on_any_broker(url: &str) -> Result<(), Box<dyn Error>> {
    let (connection, channel) = connect(url).await?;
    let publish = async |what, key, message| publish(&channel, what, key, message).await;
    publish("mandatory, to a queue", "orders", order().mandatory()).await?;
    publish("mandatory, no queue bound", "nowhere", order().mandatory()).await?;
    publish("not mandatory, no queue bound", "nowhere", order()).await?;
    publish("to a queue that is full and rejects", "full", order()).await?;
    let confirm = channel.publish("demo.missing", "orders", order()).await?;
    row("to an exchange that does not exist", &confirm.await);
    // That has closed the channel.
    match channel.publish("demo", "orders", order()).await {
        Ok(confirm) => row("on a closed channel", &confirm.await),
        Err(error) => line("on a closed channel", "not sent", &error.reason.to_string()),
    }
    connection.close().await?;
    Ok(())
}

/// Outcomes that need a broker with faults on demand.
async fn with_faults(broker: &Broker) -> Result<(), Box<dyn Error>> {
    let (_connection, channel) = connect(&broker.url()).await?;
    let publish = async |what| publish(&channel, what, "orders", order().mandatory()).await;
    broker.on_publish("demo").nack().once();
    publish("the broker fails to store it").await?;
    broker.on_publish("demo").return_message().once();
    publish("the queue has just been unbound").await?;
    broker.on_publish("demo").lose().once();
    publish("the broker never answers").await?;
    broker.on_publish("demo").cut().once();
    publish("the connection is cut before the confirm").await
}

async fn connect(url: &str) -> Result<(Connection, ConfirmChannel), Box<dyn Error>> {
    let connection = Connection::open(url).await?;
    let options = ConfirmOptions::default().timeout(Duration::from_millis(500));
    let channel = connection.open_channel().await?;
    let channel = channel.confirm_select_with(options).await?;
    declare(&channel).await?;
    Ok((connection, channel))
}

/// A direct exchange with a queue that takes messages and one that is always full. All of it goes with the connection.
async fn declare(channel: &ConfirmChannel) -> Result<(), amqp_client::error::Error> {
    let exchange = ExchangeDeclare::new("demo", ExchangeKind::Direct).auto_delete();
    channel.exchange_declare(exchange).await?;
    let full = table! { "x-max-length" => 0, "x-overflow" => "reject-publish" };
    for (key, arguments) in [("orders", table! {}), ("full", full)] {
        let queue = QueueDeclare::new("").exclusive().arguments(arguments);
        let queue = channel.queue_declare(queue).await?.name;
        let binding = Binding::queue(queue).to("demo").key(key);
        channel.bind(binding).await?;
    }
    Ok(())
}

fn order() -> Message {
    Message::new("{\"order\":1}").content_type("application/json")
}

async fn publish(
    channel: &ConfirmChannel,
    what: &str,
    key: &'static str,
    message: Message,
) -> Result<(), Box<dyn Error>> {
    let confirm = channel.publish("demo", key, message).await?;
    row(what, &confirm.await);
    Ok(())
}

fn row(what: &str, outcome: &Outcome) {
    match outcome {
        Outcome::Acked => line(what, "acked", "the broker took responsibility"),
        Outcome::Returned(returned) => {
            let followed = format!("{}, then {:?}", returned.code, returned.followed_by);
            line(what, "returned", &followed);
        }
        Outcome::Nacked(_) => line(what, "nacked", "the broker refused it"),
        Outcome::Unknown { reason, .. } => line(what, "unknown", &why(reason)),
    }
}

fn why(reason: &UnknownReason) -> String {
    match reason {
        UnknownReason::TimedOut => "no confirm came in time".to_owned(),
        UnknownReason::ChannelClosed(closed) => format!("channel {closed}"),
        UnknownReason::ConnectionClosed { closed, .. } => format!("connection {closed}"),
        UnknownReason::Refused(closed) => format!("refused: {closed}"),
        other => format!("{other:?}"),
    }
}

fn line(what: &str, outcome: &str, tells: &str) {
    println!("{what:<43} {outcome:<9} {tells}");
}
