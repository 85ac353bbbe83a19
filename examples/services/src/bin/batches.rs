//! A worker that inserts up to 250 messages into SQLite in one transaction. It publishes 1,000
//! readings, one of which is not a number. Ctrl-C stops the program.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::prelude::*;
use rusqlite::Connection;
use tokio::sync::Mutex;

/// Stores all of the batch, or nothing: an early return drops the transaction, which rolls it back.
fn insert(database: &mut Connection, batch: &[Arc<Delivery>]) -> Result<(), HandlerError> {
    let transaction = database.transaction()?;
    for reading in batch {
        let id = reading.properties().message_id;
        let id = id.ok_or_else(|| HandlerError::permanent("the message has no id"))?;
        let text = std::str::from_utf8(reading.body()).map_err(HandlerError::permanent)?;
        let degrees: f64 = text.parse().map_err(HandlerError::permanent)?;
        // A message can come twice, so the id keeps its second copy out.
        let sql = "INSERT INTO readings VALUES (?1, ?2) ON CONFLICT (message_id) DO NOTHING";
        transaction.execute(sql, (id.as_bytes(), degrees))?;
    }
    transaction.commit()?;
    println!("stored a batch of {}", batch.len());
    Ok(())
}

async fn store_readings(client: &Client) -> Result<(), Box<dyn Error>> {
    let database = Connection::open("readings.db")?;
    database.execute_batch(
        "CREATE TABLE IF NOT EXISTS readings (message_id BLOB PRIMARY KEY, degrees REAL NOT NULL)",
    )?;
    let database = Arc::new(Mutex::new(database));
    let handle = move |batch: Vec<Arc<Delivery>>| {
        let database = database.clone();
        async move {
            let mut database = database.lock_owned().await;
            // SQLite blocks, so it gets a thread of its own.
            tokio::task::spawn_blocking(move || insert(&mut database, &batch)).await?
        }
    };

    let stop = async { drop(tokio::signal::ctrl_c().await) };
    client
        .worker("readings")
        .quorum_parked_queue()
        .time_limit(Duration::from_secs(10))
        .run_batches(250, Duration::from_millis(200), handle, stop)
        .await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    amqp_examples::answer_version();
    let client = Client::connect(amqp_examples::broker().await?).await?;
    client
        .declare(Topology::new().work_queue("readings"))
        .await?;

    let mut readings = client.publisher().batch();
    for number in 0..1000 {
        let degrees = if number == 617 { "warm" } else { "21.5" };
        let reading = Message::new(degrees).message_id(format!("reading-{number}"));
        readings.add("", "readings", reading);
    }
    for outcome in readings.finish().await {
        outcome?;
    }

    store_readings(&client).await?;
    Ok(client.close().await?)
}
