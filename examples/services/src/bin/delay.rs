//! A reminder that arrives two seconds after it was published.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::error::Error;
use std::time::Duration;

use amqp_client::prelude::*;
use tokio::time::Instant;

/// Publishes a reminder, and returns how long it took to arrive.
async fn remind(client: &Client, delay: Duration) -> Result<Duration, Box<dyn Error>> {
    let (topology, later) = Topology::new()
        .work_queue("reminders")
        .delay_queue("reminders", delay);
    client.declare(topology).await?;

    let began = Instant::now();
    let reminder = Message::new("tea");
    client.publisher().publish("", &later, reminder).await?;

    let mut reminders = client.consume(Consume::new("reminders")).await?;
    let reminder = reminders.next().await.ok_or("the subscription has ended")?;
    reminder.ack();
    Ok(began.elapsed())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    amqp_examples::answer_version();
    let client = Client::connect(amqp_examples::broker().await?).await?;
    let waited = remind(&client, Duration::from_secs(2)).await?;
    println!("arrived after {} seconds", waited.as_secs());
    Ok(client.close().await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reminder_arrives_after_an_hour() -> Result<(), Box<dyn Error>> {
        // Paused time needs a pipe in place of a socket.
        let broker = amqp_broker::Broker::start().await?;
        let options = ClientOptions::new(ConnectOptions::new()).open_with(move |options| {
            let (near, far) = tokio::io::duplex(1 << 16);
            broker.serve(far);
            amqp_client::Connection::open_over(near, options)
        });
        let client = Client::connect(options).await?;

        let waited = remind(&client, Duration::from_secs(3600)).await?;
        assert_eq!(waited.as_secs(), 3600);
        Ok(())
    }
}
