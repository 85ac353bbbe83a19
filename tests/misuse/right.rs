//! What the cases do wrong, done right.

#![deny(unused_must_use)]
#![expect(dead_code, reason = "it only has to compile")]

use amqp_client::Error;
use amqp_client::client::Batch;
use amqp_client::{Channel, ConfirmChannel, Message, Outcome};

async fn confirms(channel: Channel) -> Result<(), Error> {
    channel.publish("", "q", Message::new("plain")).await?;
    let confirms: ConfirmChannel = channel.confirm_select().await?;
    let other = confirms.clone();
    let one = confirms.publish("", "q", Message::new("1"));
    let two = other.publish("", "q", Message::new("2"));
    let two = two.await?;
    assert!(matches!(one.await?.await, Outcome::Acked));
    let _outcome = two.await;
    Ok(())
}

async fn transactions(channel: Channel) -> Result<(), Error> {
    let mut tx = channel.tx_select().await?;
    tx.publish("", "q", Message::new("1")).await?;
    let _committed = tx.commit().await?;
    tx.publish("", "q", Message::new("2")).await?;
    tx.rollback().await?;
    Ok(())
}

async fn batch(batch: Batch) {
    let _outcomes = batch.finish().await;
}
