//! A committed transaction tells which of its messages came back.

#![deny(unused_must_use)]

use amqp_client::{Client, Error, TxChannel};

pub async fn ignored(mut channel: TxChannel) -> Result<(), Error> {
    channel.commit().await?; // must be used
    Ok(())
}

pub async fn of_a_client(client: &Client) -> Result<(), Error> {
    client.transaction().commit().await?; // must be used
    Ok(())
}

fn main() {}
