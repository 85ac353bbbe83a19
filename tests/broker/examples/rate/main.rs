//! How many messages a second go through a broker: published as people send them, confirmed, delivered and acknowledged.
//!
//! `rate URL...` measures the brokers in turns and prints the median of each. The program `amqp-broker` starts one.
//! `rate --bindings URL...` measures them with many bound queues instead.

#![allow(clippy::print_stdout, reason = "printing is what this example is for")]

mod bindings;

use std::error::Error;
use std::time::Instant;

use amqp_client::codec::table;
use amqp_client::{ConfirmOptions, Connection, Consume, Message, Outcome, QueueDeclare, Uri};

const MESSAGES: usize = 100_000;
const IN_FLIGHT: usize = 1_000;
const ROUNDS: usize = 5;

/// The header of a trace, by W3C Trace Context.
const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

type Failure = Box<dyn Error + Send + Sync>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let urls: Vec<String> = std::env::args().skip(1).collect();
    if urls.first().is_some_and(|first| first == "--bindings") {
        for url in &urls[1..] {
            bindings::measure(url).await?;
        }
        return Ok(());
    }
    let mut rates = vec![Vec::new(); urls.len()];
    for _ in 0..ROUNDS {
        for (url, rates) in urls.iter().zip(&mut rates) {
            rates.push(round(url, MESSAGES).await?);
        }
    }
    for (url, mut rates) in urls.iter().zip(rates) {
        // Unlike the text, a `Uri` hides its password.
        let url: Uri = url.parse()?;
        rates.sort_unstable();
        println!(
            "{url}: {} messages/s ({} to {})",
            rates[ROUNDS / 2],
            rates[0],
            rates[ROUNDS - 1]
        );
    }
    Ok(())
}

/// Messages a second of one connection that publishes and one that consumes.
async fn round(url: &str, messages: usize) -> Result<usize, Failure> {
    let consuming = Connection::open(url).await?.open_channel().await?;
    let queue = QueueDeclare::new("amqp-broker.rate")
        .durable()
        .auto_delete();
    consuming.queue_declare(queue).await?;
    let mut consumer = consuming
        .consume(Consume::new("amqp-broker.rate").prefetch(1_000))
        .await?;
    let options = ConfirmOptions::default().max_in_flight(IN_FLIGHT);
    let publishing = Connection::open(url).await?.open_channel().await?;
    let publishing = publishing.confirm_select_with(options).await?;
    let begin = Instant::now();
    let publisher = tokio::spawn(async move {
        let mut confirms = std::collections::VecDeque::with_capacity(IN_FLIGHT);
        for number in 0..messages {
            if confirms.len() == IN_FLIGHT {
                acked(confirms.pop_front()).await?;
            }
            let message = Message::new(vec![b'x'; 1024])
                .content_type("application/json")
                .message_id(format!("message-{number}"))
                .headers(table! { "traceparent" => TRACE })
                .persistent()
                .mandatory();
            confirms.push_back(publishing.publish("", "amqp-broker.rate", message).await?);
        }
        while !confirms.is_empty() {
            acked(confirms.pop_front()).await?;
        }
        Ok::<_, Failure>(())
    });
    for number in 1..=messages {
        let delivery = consumer.next().await.ok_or("the consumer has ended")??;
        if number % 100 == 0 {
            delivery.ack_multiple()?;
        }
    }
    publisher.await??;
    Ok((messages as f64 / begin.elapsed().as_secs_f64()) as usize)
}

async fn acked(confirm: Option<amqp_client::Confirm>) -> Result<(), Failure> {
    match confirm {
        None => Ok(()),
        Some(confirm) => match confirm.await {
            Outcome::Acked => Ok(()),
            other => Err(format!("not acked: {other:?}").into()),
        },
    }
}

/// RabbitMQ 4.3 refuses a transient queue that is not exclusive.
#[tokio::test]
async fn a_round_works_on_the_newest_version() -> Result<(), Failure> {
    let builder = amqp_broker::Broker::builder().version(amqp_broker::Version::V4_3);
    let broker = builder.start().await?;
    assert!(round(&broker.url(), 2 * IN_FLIGHT).await? > 0);
    bindings::round(&broker.url(), 20).await?;
    Ok(())
}
