//! A confirm that nobody awaits, and outcomes that nobody looks at, are warned about.

#![deny(unused_must_use)]

use amqp_client::client::Batch;
use amqp_client::{ConfirmChannel, Error, Message};

pub async fn ignored(channel: ConfirmChannel) -> Result<(), Error> {
    channel.publish("", "q", Message::new("1")).await?; // must be used
    channel.publish("", "q", Message::new("2")).await?.await; // must be used
    Ok(())
}

pub async fn ignored_batch(batch: Batch) {
    batch.finish().await; // must be used
}

fn main() {}
