//! A worker chooses its protections by the broker's name, and has them behind the gateway too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use std::{env, future, process};

use amqp_client::prelude::*;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::{sleep, timeout};

use crate::{DEADLINE, Setup, queue_type};

const TEST: &str = "worker::a_worker_retries_and_survives_a_message_that_crashes_it";
/// Makes that test the worker's process.
const WORKER_URL: &str = "GATEWAY_TEST_WORKER_URL";
const CRASH: i32 = 70;

async fn handle(message: Arc<Delivery>) -> Result<(), HandlerError> {
    match message.body() {
        b"crash" => process::exit(CRASH),
        b"retry" if message.attempt() == 1 => return Err("not yet".into()),
        // The crash finds these unacked.
        _ => sleep(Duration::from_millis(200)).await,
    }
    eprintln!("handled {}", message.body().escape_ascii());
    Ok(())
}

async fn work(url: &str) {
    let client = Client::connect(url).await.unwrap();
    let queue = QueueDeclare::new("jobs").durable();
    let topology = Topology::new().queue(queue.queue_type(QueueType::Quorum));
    client.declare(topology).await.unwrap();
    let worker = client.worker("jobs").concurrency(10);
    let running = worker.run(handle, future::pending::<()>());
    timeout(DEADLINE, running).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_worker_retries_and_survives_a_message_that_crashes_it() {
    if let Ok(url) = env::var(WORKER_URL) {
        return work(&url).await;
    }
    let setup = Setup::start(&[]).await;
    let mut client = setup.client().await;
    client.declare(1, "jobs", queue_type("quorum")).await;
    let mut missing = BTreeSet::from(["1", "2", "3", "retry"]);
    for body in ["crash"].iter().chain(&missing) {
        client.publish(1, "", "jobs", body.as_bytes()).await;
    }

    let url = format!("amqp://{}/{}", setup.gateway.address, setup.vhost);
    while !missing.is_empty() {
        let mut worker = tokio::process::Command::new(env::current_exe().unwrap())
            .args(["--exact", TEST, "--nocapture"])
            .env(WORKER_URL, &url)
            .stdout(process::Stdio::null())
            .stderr(process::Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(worker.stderr.take().unwrap()).lines();
        while !missing.is_empty() {
            let Some(line) = lines.next_line().await.unwrap() else {
                let code = worker.wait().await.unwrap().code();
                assert_eq!(code, Some(CRASH), "not handled: {missing:?}");
                break;
            };
            missing.remove(line.trim_start_matches("handled "));
        }
    }
}
