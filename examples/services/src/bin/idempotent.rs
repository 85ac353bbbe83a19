//! A consumer that handles each message once, although the broker may deliver a message twice.
//!
//! The consumer writes the message's id and its effect to SQLite in one transaction, and acks after the commit.
//! `idempotent` bills the orders that `outbox` publishes. Ctrl-C stops the program.

#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::error::Error;

use amqp_client::client::Delivery;
use amqp_client::{Client, Consume, QueueDeclare, Topology};
use amqp_examples::step;
use rusqlite::Connection;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    amqp_examples::answer_version();
    let mut database = Connection::open("billing.db")?;
    database.execute_batch(
        "PRAGMA journal_mode = WAL;
        CREATE TABLE IF NOT EXISTS handled (message_id TEXT PRIMARY KEY);
        CREATE TABLE IF NOT EXISTS bills (item TEXT NOT NULL);",
    )?;
    let client = Client::connect(amqp_examples::broker().await?).await?;
    client
        .declare(Topology::new().queue(QueueDeclare::new("orders").durable()))
        .await?;
    let mut orders = client.consume(Consume::new("orders")).await?;
    loop {
        tokio::select! {
            order = orders.next() => match order {
                Some(order) => handle(&mut database, &order)?,
                None => break,
            },
            _ = tokio::signal::ctrl_c() => break,
        }
    }
    drop(orders);
    client.close().await?;
    Ok(())
}

fn handle(database: &mut Connection, order: &Delivery) -> Result<(), Box<dyn Error>> {
    step("message received");
    let id = order.properties().message_id;
    let id = id.as_ref().and_then(|id| id.as_str().ok());
    let (Some(id), Ok(item)) = (id, std::str::from_utf8(order.body())) else {
        // Without an id, a duplicate cannot be recognised. The message is rejected, because returning an error would
        // end the program, and the broker would deliver the message again.
        order.reject();
        return Ok(());
    };
    let transaction = database.transaction()?;
    let is_new = transaction.execute("INSERT OR IGNORE INTO handled VALUES (?1)", [id])? == 1;
    if !is_new {
        order.ack_duplicate();
        println!("{id} is a duplicate");
        return Ok(());
    }
    step("id written");
    transaction.execute("INSERT INTO bills VALUES (?1)", [item])?;
    step("effect written");
    transaction.commit()?;
    step("effect committed");
    order.ack();
    step("ack sent");
    println!("{id} is billed");
    Ok(())
}
