//! The second RabbitMQ tutorial: two workers share the tasks of a queue. A worker receives its next task after it has
//! acked the previous one.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::{Client, Consume, Message, QueueDeclare, Topology};
use tokio::sync::mpsc;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let broker = Broker::start().await?;
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| broker.url());
    let client = Client::connect(url).await?;
    client
        .declare(Topology::new().queue(QueueDeclare::new("tasks").durable()))
        .await?;

    let (done, mut all_done) = mpsc::channel(1);
    for worker in 1..=2 {
        let mut tasks = client.consume(Consume::new("tasks").prefetch(1)).await?;
        let done = done.clone();
        tokio::spawn(async move {
            while let Some(task) = tasks.next().await {
                // Each dot in a task stands for 100 ms of work.
                let dots = task.body().iter().filter(|byte| **byte == b'.').count();
                tokio::time::sleep(Duration::from_millis(100) * dots as u32).await;
                // If this worker dies before the ack, the broker gives the task to the other worker.
                task.ack();
                let text = String::from_utf8_lossy(task.body()).into_owned();
                let _ = done.send(format!("worker {worker} did '{text}'")).await;
            }
        });
    }

    let tasks = ["long....", "short.", "shorter", "medium.."];
    for task in tasks {
        client
            .publisher()
            .publish("", "tasks", Message::new(task))
            .await?;
    }
    for _ in tasks {
        println!("{}", all_done.recv().await.unwrap_or_default());
    }
    client.close().await?;
    Ok(())
}
