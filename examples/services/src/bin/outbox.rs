//! An outbox: the program writes each order and its message to SQLite in one transaction. The function `relay` then
//! reads the messages from the table `outbox` and publishes them.
//!
//! `outbox [ORDER...]` stores the given orders, publishes the messages in the outbox, and exits when no message is left
//! to publish.
//!
//! - The relay publishes the messages in their order, and has many in flight. If a full queue rejects one, later
//!   messages can get ahead of it. `in_flight(1, …)` prevents that.
//! - RabbitMQ 4.3 also rejects a message if one of its queues is being deleted, as when a
//!   subscriber leaves. After a rejection, the relay therefore continues at once, with one message.
//! - It deletes a message from the outbox after the broker has confirmed it. If the program is killed between the
//!   confirm and the deletion, the next run publishes the message again, with the same id. The consumer `idempotent`
//!   recognises such duplicates.
//! - If a message is unroutable or invalid, the relay parks it and continues with the next message. A parked message
//!   stays in the outbox with the reason. The relay tries it again once a minute and at its next start, because a
//!   missing binding or exchange may be back by then.
//! - If the queue is deleted, no message is parked, because the client declares the queue again.

#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::error::Error;
use std::time::{Duration, Instant};

use amqp_client::client::{FailureReason, NotSentReason};
use amqp_client::{Client, Message, Publisher, QueueDeclare, Topology};
use amqp_examples::step;
use futures_util::{StreamExt, stream};
use rusqlite::{Connection, params};

/// How many messages the relay reads and publishes at a time, at most.
const MAX_PAGE: usize = 1000;

/// How long the relay goes on without its parked messages.
const PARKING_TIME: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    amqp_examples::answer_version();
    amqp_examples::refuse_urls();
    let mut database = open()?;
    for item in std::env::args().skip(1) {
        take_order(&mut database, &item)?;
    }
    let client = Client::connect(amqp_examples::broker().await?).await?;
    let orders = QueueDeclare::new("orders").durable();
    client.declare(Topology::new().queue(orders)).await?;
    let mut page_size: usize = MAX_PAGE;
    let mut unpark_at = Instant::now();
    loop {
        if Instant::now() >= unpark_at {
            database.execute(
                "UPDATE outbox SET parked = NULL WHERE parked IS NOT NULL",
                [],
            )?;
            unpark_at = Instant::now() + PARKING_TIME;
        }
        let entries: Vec<Entry> = oldest(&database, page_size)?;
        if entries.is_empty() {
            break;
        }
        // An ordered publisher stops at its first failure, so each page gets a new one.
        match relay(&database, &client.publisher().ordered(), entries).await? {
            None => page_size = MAX_PAGE.min(page_size * 2),
            // The publisher retries a message that is alone, and backs off if its queue is full.
            // Whole pages would flood the other queues of the exchange with duplicates.
            Some(FailureReason::Rejected) => page_size = 1,
            Some(_) => tokio::time::sleep(Duration::from_secs(1)).await,
        }
    }
    client.close().await?;
    Ok(())
}

fn open() -> rusqlite::Result<Connection> {
    let database = Connection::open("shop.db")?;
    database.execute_batch(
        "PRAGMA journal_mode = WAL;
        CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, item TEXT NOT NULL);
        CREATE TABLE IF NOT EXISTS outbox (
            id INTEGER PRIMARY KEY, exchange TEXT NOT NULL, routing_key TEXT NOT NULL, body TEXT NOT NULL, parked TEXT
        );",
    )?;
    Ok(database)
}

/// Writes the order and its message in one transaction.
fn take_order(database: &mut Connection, item: &str) -> rusqlite::Result<()> {
    let transaction = database.transaction()?;
    transaction.execute("INSERT INTO orders (item) VALUES (?1)", [item])?;
    step("order written");
    transaction.execute(
        "INSERT INTO outbox (id, exchange, routing_key, body) VALUES (?1, '', 'orders', ?2)",
        params![transaction.last_insert_rowid(), item],
    )?;
    step("message written");
    transaction.commit()?;
    step("order taken");
    Ok(())
}

/// Publishes these entries. Those that fail for a temporary reason stay in the outbox, and
/// begin the next page. Returns the first such reason.
async fn relay(
    database: &Connection,
    publisher: &Publisher,
    entries: Vec<Entry>,
) -> rusqlite::Result<Option<FailureReason>> {
    step("message read");
    let publishes = stream::iter(entries).map(async |(id, exchange, routing_key, body)| {
        let message = Message::new(body).message_id(format!("order-{id}"));
        (id, publisher.publish(exchange, routing_key, message).await)
    });
    let mut outcomes = publishes.buffered(MAX_PAGE);
    let mut first_reason: Option<FailureReason> = None;
    while let Some((id, outcome)) = outcomes.next().await {
        match outcome.map_err(|failure| failure.reason) {
            Ok(_) => {
                step("message confirmed");
                database.execute("DELETE FROM outbox WHERE id = ?1", [id])?;
                step("entry deleted");
                println!("order-{id} is published");
            }
            Err(reason @ (FailureReason::Unroutable { .. } | FailureReason::Invalid(_))) => {
                let why = format!("{reason:#}");
                let park = "UPDATE outbox SET parked = ?2 WHERE id = ?1";
                database.execute(park, params![id, why])?;
                println!("order-{id} is parked: {why}");
            }
            Err(FailureReason::NotSent(NotSentReason::EarlierFailed)) => {}
            // The message may have reached a queue. It will be published again with the same id.
            Err(reason) => {
                println!("order-{id} has to wait: {reason:#}");
                first_reason.get_or_insert(reason);
            }
        }
    }
    Ok(first_reason)
}

type Entry = (i64, String, String, String);

fn oldest(database: &Connection, count: usize) -> rusqlite::Result<Vec<Entry>> {
    let oldest = "SELECT id, exchange, routing_key, body FROM outbox WHERE parked IS NULL ORDER BY id LIMIT ?1";
    let mut oldest = database.prepare(oldest)?;
    let entries = oldest.query_map([count as i64], |row| {
        Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?))
    })?;
    entries.collect()
}
