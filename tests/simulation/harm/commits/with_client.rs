//! The program with `Client`, as its guide would have it.

use std::sync::Arc;

use amqp_client::prelude::*;

use super::process::Process;
use super::queues::Queues;
use super::words::{Interface, Stated};
use crate::Result;
use crate::operator::id_of;

pub(super) async fn run(process: &Arc<Process>) -> Result {
    let world = process.scene.world;
    let opener = process.clone();
    let options = ClientOptions::new(ConnectOptions::new());
    let client = Client::connect(options.open_with(move |_| opener.clone().connect())).await?;
    let topology = topology(process.queues(), world.stated);
    client.declare(topology).await?;

    match world.interface {
        Interface::Transaction => publish(process, &client).await,
        Interface::ConsumeTx => relay(process, &client).await,
    }
}

fn topology(queues: &Queues, stated: Stated) -> Topology {
    let exchange = Topology::new().exchange(queues.exchange());
    let with = |declarations: [QueueDeclare; 2]| {
        let topology = (declarations.into_iter()).fold(exchange.clone(), Topology::queue);
        let bindings = queues.bindings().into_iter();
        bindings.fold(topology, Topology::binding)
    };
    match stated {
        Stated::All | Stated::Untyped => with(queues.declarations()),
        Stated::Passive => with(queues.types()).passive(),
        Stated::Exchange => exchange,
        Stated::Nothing => Topology::new(),
    }
}

async fn publish(process: &Arc<Process>, client: &Client) -> Result {
    loop {
        let send = async |messages: Vec<Publication>| {
            let mut transaction = client.transaction();
            for Publication {
                exchange,
                routing_key,
                message,
                ..
            } in messages
            {
                transaction.publish(exchange, routing_key, message).await?;
            }
            Ok(transaction.commit().await?)
        };
        _ = process.attempt(process.next_commit().await, send).await;
    }
}

async fn relay(process: &Arc<Process>, client: &Client) -> Result {
    let mut inputs = client.consume_tx(process.inputs()).await?;
    while let Some(mut input) = inputs.next().await {
        let commit = id_of(input.body());
        let send = async |messages: Vec<Publication>| {
            for Publication {
                exchange,
                routing_key,
                message,
                ..
            } in messages
            {
                input.publish(exchange, routing_key, message)?;
            }
            Ok(input.commit(Verdict::Ack).await?)
        };
        // After a failure the input comes again, unless its ack has taken effect.
        _ = process.attempt(commit, send).await;
    }
    Ok(())
}
