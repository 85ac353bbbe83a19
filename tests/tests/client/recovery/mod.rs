//! Partial failures, and ten times the usual size: one broken thing breaks nothing else, and heals by itself.

use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::Client;
use amqp_client::{Binding, ExchangeDeclare, ExchangeKind, QueueDeclare, Topology};
use amqp_tests::Relay;

use crate::support::*;

mod channels;
mod connections;
mod errors;
mod publishing;
mod races;
mod tokens;
mod topology;

/// A broker in memory with the queue `work`, behind a relay.
async fn relayed(round_trip: Duration) -> (Broker, Relay, Client) {
    let broker = restartable().await;
    broker.queue("work").declare();
    let relay = Relay::start(broker.address(), round_trip).await;
    let client = connect(options(relay.address())).await;
    (broker, relay, client)
}

fn fanout(name: &str) -> ExchangeDeclare {
    ExchangeDeclare::new(name, ExchangeKind::Fanout)
}

fn durable(name: &str) -> Topology {
    Topology::new().queue(QueueDeclare::new(name).durable())
}

/// The exchanges `x0`, `x1` and so on, each bound to `work`.
fn exchanges(count: usize) -> Topology {
    (0..count).fold(Topology::new(), |topology, number| {
        let name = format!("x{number}");
        let binding = Binding::queue("work").to(&name);
        topology.exchange(fanout(&name)).binding(binding)
    })
}

async fn healthy(client: &Client) {
    until("health", || client.health().is_ready()).await;
}
