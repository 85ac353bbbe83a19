//! The same logic on a `TxChannel`. A failed commit closes that channel, and ends the program.

use std::sync::Arc;

use amqp_client::error::CommitError;
use amqp_client::{Committed, Delivery, Publication, TxChannel};

use super::process::Process;
use super::words::{Interface, Stated};
use crate::Result;
use crate::operator::id_of;

pub(super) async fn run(process: &Arc<Process>) -> Result {
    let world = process.scene.world;
    let connection = process.clone().connect().await?;
    let mut channel = connection.open_channel().await?.tx_select().await?;
    if matches!(world.stated, Stated::All | Stated::Untyped) {
        process.queues().declare(&channel).await?;
    }

    match world.interface {
        Interface::Transaction => loop {
            let send = async |messages| commit(&mut channel, messages, None).await;
            process.attempt(process.next_commit().await, send).await?;
        },
        Interface::ConsumeTx => {
            let mut inputs = channel.consume(process.inputs()).await?;
            while let Some(input) = inputs.next().await.transpose()? {
                let send = async |messages| commit(&mut channel, messages, Some(&input)).await;
                process.attempt(id_of(input.body()), send).await?;
            }
            Ok(())
        }
    }
}

async fn commit(
    channel: &mut TxChannel,
    messages: Vec<Publication>,
    input: Option<&Delivery>,
) -> Result<Committed> {
    for Publication {
        exchange,
        routing_key,
        message,
        ..
    } in messages.clone()
    {
        channel.publish(exchange, routing_key, message).await?;
    }
    let Some(input) = input else {
        return Ok(channel.commit().await?);
    };

    input.ack()?;
    let mut result = channel.commit().await;
    if let Err(CommitError::Refused(refused)) = &mut result {
        // The ack has taken effect, so a careful program keeps its messages.
        refused.publications = messages;
    }
    Ok(result?)
}
