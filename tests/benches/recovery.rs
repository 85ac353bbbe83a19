//! `Client` at ten times the usual size, on the broker in memory behind 20 ms of round trip.
//!
//! `cargo bench -p amqp-tests --bench recovery` prints the figures, and fails if one misses its target.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

use std::convert::identity;
use std::time::{Duration, Instant};

use amqp_broker::Broker;
use amqp_client::{
    Binding, Client, ClientOptions, ConnectOptions, ExchangeDeclare, ExchangeKind, Message,
    Publisher, QueueDeclare, Topology, client::ClientEvent,
};
use amqp_tests::Proxy;
use futures_util::{StreamExt, stream};

#[global_allocator]
static MEMORY: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const MESSAGES: usize = 20_000;
const IN_FLIGHT: usize = 1000;

struct Restored {
    built_in: Duration,
    restored_in: Duration,
    /// The peak of the whole process, so it includes the broker's copy of the bindings.
    bytes: usize,
}

async fn stage() -> (Broker, Proxy, ClientOptions) {
    let broker = Broker::start().await.unwrap();
    let proxy = Proxy::start(broker.address()).await;
    proxy.round_trip(ROUND_TRIP);
    // A recording would count as memory of the client.
    proxy.keep(0);
    let connect = ConnectOptions::new().address("127.0.0.1", proxy.address().port());
    (broker, proxy, ClientOptions::new(connect))
}

/// The queue is exclusive, so the broker loses all bindings with the connection.
async fn restore(bindings: usize) -> Restored {
    let (broker, _proxy, options) = stage().await;
    let mut events = options.events();
    let client = Client::connect(options).await.unwrap();
    MEMORY.reset_peak_usage();
    let (before, began) = (MEMORY.current_usage(), Instant::now());
    let bind = |key: usize| Binding::queue("q").to("amq.direct").key(key.to_string());
    let queue = Topology::new().queue(QueueDeclare::new("q").exclusive());
    let topology = (0..bindings).map(bind).fold(queue, Topology::binding);
    let built_in = began.elapsed();
    client.declare(topology).await.unwrap();
    broker.clients()[0].cut();
    while !matches!(events.recv().await.unwrap(), ClientEvent::Disconnected(_)) {}
    while !matches!(events.recv().await.unwrap(), ClientEvent::Connected) {}
    let began = Instant::now();
    while !matches!(events.recv().await.unwrap(), ClientEvent::Ready) {}
    let (restored_in, bytes) = (began.elapsed(), MEMORY.peak_usage() - before);
    assert!(client.health().is_ready());
    let (publisher, last) = (client.publisher(), (bindings - 1).to_string());
    let published = publisher.publish("amq.direct", &last, Message::new(""));
    published.await.unwrap();
    client.close().await.unwrap();
    broker.stop().await;
    Restored {
        built_in,
        restored_in,
        bytes,
    }
}

/// Messages a second, including the time to open the channels.
async fn rate(exchanges: usize, options_of: fn(Publisher) -> Publisher) -> f64 {
    let (broker, _proxy, options) = stage().await;
    broker.queue("q").declare();
    let client = Client::connect(options).await.unwrap();
    let names: Vec<String> = (0..exchanges).map(|it| format!("x{it}")).collect();
    let add = |topology: Topology, name: &String| {
        let exchange = ExchangeDeclare::new(name, ExchangeKind::Fanout);
        topology
            .exchange(exchange)
            .binding(Binding::queue("q").to(name))
    };
    let topology = names.iter().fold(Topology::new(), add);
    client.declare(topology).await.unwrap();
    let (publisher, began) = (options_of(client.publisher()), Instant::now());
    let publishes = stream::iter(names.iter().cycle().take(MESSAGES))
        .map(|name| publisher.publish(name, "", Message::new("tea")));
    let outcomes = publishes.buffer_unordered(IN_FLIGHT);
    outcomes.for_each(async |it| drop(it.unwrap())).await;
    assert_eq!(broker.queue("q").ready(), MESSAGES);
    MESSAGES as f64 / began.elapsed().as_secs_f64()
}

#[tokio::main]
async fn main() {
    let (small, large) = (restore(1000).await, restore(10_000).await);
    for (count, it) in [(1000, &small), (10_000, &large)] {
        let (built, restored, kib) = (it.built_in, it.restored_in, it.bytes >> 10);
        println!("{count} bindings: built in {built:.1?}, restored in {restored:.1?}, {kib} KiB");
    }
    let mut rates: Vec<f64> = Vec::new();
    for exchanges in [64, 100, 640, 6400] {
        let rate = rate(exchanges, identity).await;
        println!("{exchanges} exchanges: {rate:.0} messages a second");
        rates.push(rate);
    }
    let mut rounds: Vec<(f64, f64)> = Vec::new();
    for _ in 0..7 {
        rounds.push((rate(1, identity).await, rate(1, Publisher::ordered).await));
    }
    rounds.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
    let (plain, ordered) = rounds[rounds.len() / 2];
    println!("one exchange: {plain:.0} messages a second, {ordered:.0} in order");
    assert!(ordered >= 0.9 * plain);
    assert!(large.restored_in <= Duration::from_secs(5).min(small.restored_in * 12));
    assert!(large.bytes <= small.bytes * 12);
    assert!(rates[2] >= rates[0] / 2.0);
}
