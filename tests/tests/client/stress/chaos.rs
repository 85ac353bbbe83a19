//! Disorder on a live RabbitMQ under [load](crate::stress::load): the node is restarted, killed and frozen, the operator closes its connections,
//! a proxy cuts, delays and stalls them, a binding is deleted and restored, memory and disk run out.
//!
//! `AMQP_CHAOS_SECONDS` (default 15) says how long, `AMQP_CHAOS_SEED` which disorder.

use std::time::{Duration, Instant};

use amqp_client::client::ClientOptions;
use amqp_client::{Binding, ConnectOptions, Connection, QueueDeclare};
use amqp_tests::proxy::Ending;
use amqp_tests::{Broker, Proxy, Version};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt, SeedableRng};

use super::load::Load;
use crate::fixtures::environment::number;
use crate::support::connect;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn v3_10() {
    run(Version::V3_10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn v4_3() {
    run(Version::V4_3).await;
}

async fn run(version: Version) {
    let seconds = number("AMQP_CHAOS_SECONDS", 15);
    let seed = number("AMQP_CHAOS_SEED", 1);
    let node = Broker::start(version).await;
    let proxy = Proxy::start(node.address()).await;
    let address = proxy.address();
    let options = ConnectOptions::new()
        .address(address.ip().to_string(), address.port())
        .heartbeat(2)
        .handshake_deadline(Duration::from_secs(5));
    let ms = Duration::from_millis;
    let client = connect(ClientOptions::new(options).backoff(ms(50), ms(1000))).await;
    let load = Load::start(&client, |name| QueueDeclare::new(name).durable()).await;
    // A node that is killed soon after a declaration loses the queues, with their messages.
    node.sync().await;

    let mut random = StdRng::seed_from_u64(seed);
    let until = Instant::now() + Duration::from_secs(seconds);
    let mut faults = Vec::new();
    let mut turns = Vec::new();
    while Instant::now() < until {
        // Each fault once, in a random order, before any is repeated.
        if turns.is_empty() {
            turns.extend(0..11);
            turns.shuffle(&mut random);
        }
        let turn = turns.pop().unwrap();
        faults.push(disturb(&node, &proxy, turn, &mut random).await);
        tokio::time::sleep(ms(random.random_range(0..1500))).await;
    }
    println!("RabbitMQ {version}, seed {seed}: {}", faults.join(", "));
    load.end(&node).await;
}

/// Causes a fault of the node or the network, and ends it.
async fn disturb(node: &Broker, proxy: &Proxy, turn: usize, random: &mut StdRng) -> &'static str {
    let ms = Duration::from_millis;
    let a_while = ms(random.random_range(100..5000));
    match turn {
        0 => {
            node.restart().await;
            "restart"
        }
        1 => {
            node.kill().await;
            node.start_again().await;
            "kill"
        }
        2 => {
            node.pause();
            tokio::time::sleep(a_while).await;
            node.resume();
            "freeze"
        }
        3 => {
            node.close_connections("/", "the operator says so").await;
            "close"
        }
        4 => {
            let operator = Connection::open(node.uri()).await.unwrap();
            let channel = operator.open_channel().await.unwrap();
            let binding = || Binding::queue("left").to("load").key("left");
            channel.unbind(binding()).await.unwrap();
            tokio::time::sleep(ms(200)).await;
            channel.bind(binding()).await.unwrap();
            node.sync().await;
            "unbind"
        }
        5 => {
            node.raise_alarm().await;
            tokio::time::sleep(a_while).await;
            node.clear_alarm().await;
            "memory"
        }
        6 => {
            let disk = "{resource_limit, disk, node()}";
            node.eval(&format!("rabbit_alarm:set_alarm({{{disk}, []}})"))
                .await;
            tokio::time::sleep(a_while).await;
            node.eval(&format!("rabbit_alarm:clear_alarm({disk})"))
                .await;
            "disk"
        }
        7 => {
            proxy.cut_all(Ending::Reset);
            "reset"
        }
        8 => {
            proxy.refuse(true).await;
            proxy.cut_all(Ending::Close);
            tokio::time::sleep(ms(500)).await;
            proxy.refuse(false).await;
            "refuse"
        }
        9 => {
            let delay = ms(random.random_range(1..200));
            let link = proxy.links().pop().unwrap();
            let flows = [link.to_server(), link.to_client()];
            let slow = |by| {
                flows
                    .iter()
                    .for_each(|flow| flow.change(|faults| faults.delay(by)))
            };
            slow(delay);
            tokio::time::sleep(a_while).await;
            slow(Duration::ZERO);
            "delay"
        }
        _ => {
            let link = proxy.links().pop().unwrap();
            let flow = match random.random() {
                true => link.to_server(),
                false => link.to_client(),
            };
            flow.hold();
            tokio::time::sleep(a_while).await;
            flow.release();
            "stall"
        }
    }
}
