//! Recovery of connections, channels, consumers and topology: one broken thing breaks nothing else,
//! and heals by itself. [`each_failure`] follows the table in the documentation of the client.

use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::Client;
use amqp_client::{Binding, ExchangeDeclare, ExchangeKind, QueueDeclare, Topology};
use amqp_tests::Proxy;

use crate::support::*;

mod bindings;
mod channel_limit;
mod channels;
mod closed_at_once;
mod connecting;
mod connections;
mod consumers;
mod copies;
mod costly_messages;
mod each_failure;
mod errors;
mod lost_node;
mod publishing;
mod rabbitmq_failures;
mod races;
mod refusals;
mod repairs;
mod returned;
mod server_named;
mod streams;
mod tokens;
mod topology;
mod unrestored;
mod vanished;

/// A broker in memory with the queue `work`, behind a proxy.
async fn proxied(round_trip: Duration) -> (Broker, Proxy, Client) {
    let broker = restartable().await;
    broker.queue("work").declare();
    let proxy = Proxy::start(broker.address()).await;
    proxy.round_trip(round_trip);
    // Tests replace this rule while the client is connected.
    proxy.close_if(|_| None);
    let client = connect(options(proxy.address())).await;
    (broker, proxy, client)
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
