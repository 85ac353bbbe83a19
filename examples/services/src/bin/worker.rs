//! A worker that finishes its running jobs before it exits. The worker stops on Ctrl-C or SIGTERM. systemd and
//! Kubernetes send SIGTERM. Windows has no SIGTERM, so Ctrl-Break takes its place there.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::error::Error;
use std::sync::Arc;

use amqp_client::client::{Client, Delivery};
use amqp_client::{Message, QueueDeclare, Topology};
use tokio::signal::ctrl_c;
#[cfg(unix)]
use tokio::signal::unix::{SignalKind, signal};

async fn work(job: Arc<Delivery>) -> Result<(), Box<dyn Error + Send + Sync>> {
    println!("begin {}", std::str::from_utf8(job.body())?);
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    println!("end {}", std::str::from_utf8(job.body())?);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    amqp_examples::answer_version();
    // Once this handler is installed, SIGTERM no longer terminates the program immediately.
    #[cfg(unix)]
    let mut terminate = signal(SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = tokio::signal::windows::ctrl_break()?;
    let client = Client::connect(amqp_examples::broker().await?).await?;
    let jobs = QueueDeclare::new("jobs").durable();
    client.declare(Topology::new().queue(jobs)).await?;
    for job in ["tea", "milk", "sugar"] {
        let job = Message::new(job);
        client.publisher().publish("", "jobs", job).await?;
    }
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = ctrl_c() => {}
        }
    };
    let worker = client.worker("jobs").concurrency(20);
    worker.run(work, stop).await?;
    Ok(client.close().await?)
}
