//! A retry keeps its routing key, so each kind of dead-letter exchange gets it.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::ExchangeKind::{Direct, Fanout, Headers, Topic};
use amqp_client::prelude::*;
use amqp_tests::Log;
use tracing::Level;

use crate::support::*;

const WARNING: &str = "can be lost if it is dead-lettered";

fn work() -> QueueDeclare {
    let queue = QueueDeclare::new("work").durable();
    queue.dead_letter_exchange("dlx")
}

fn to_dead(exchange: &str, key: &str) -> Binding {
    Binding::queue("dead").to(exchange).key(key)
}

fn queues() -> Topology {
    Topology::new()
        .exchange(ExchangeDeclare::new("shop", Fanout))
        .queue(work())
        .binding(Binding::queue("work").to("shop"))
        .queue(QueueDeclare::new("dead").durable())
}

fn bound(kind: ExchangeKind, key: &str) -> Topology {
    let exchange = ExchangeDeclare::new("dlx", kind);
    queues().exchange(exchange).binding(to_dead("dlx", key))
}

/// Lets a worker with the topology `own` reject a retry. Returns the number of dead letters, and
/// that of warnings.
async fn reject_a_retry(of_others: Topology, own: Topology) -> (usize, usize) {
    let broker = Broker::start().await.unwrap();
    let others = connect(options(broker.address())).await;
    others.declare(of_others).await.unwrap();
    let client = connect(options(broker.address())).await;
    client.declare(own).await.unwrap();
    let publisher = client.publisher();
    let order = Message::new("tea").header("shop", "tea");
    publisher.publish("shop", "order.new", order).await.unwrap();

    let log = Log::of_this_thread(Level::WARN);
    let handle = |order: Arc<Delivery>| {
        if order.attempt() > 1 {
            order.reject();
        }
        ready(Err::<(), _>("down"))
    };
    let stop = async {
        broker.queue("work").wait_for(2).await.unwrap();
        broker.queue("work").wait_until_empty().await.unwrap();
    };
    let worker = client.worker("work").retries(1, Duration::from_millis(1));
    soon("the worker", worker.run(handle, stop)).await.unwrap();
    assert_eq!(client.metrics().losses, 0);
    (broker.queue("dead").ready(), log.count(WARNING))
}

#[tokio::test]
async fn a_rejected_retry_reaches_each_kind_of_exchange() {
    let behind_fanout = queues()
        .exchange(ExchangeDeclare::new("dlx", Fanout))
        .exchange(ExchangeDeclare::new("inner", Direct))
        .binding(Binding::exchange("inner").to("dlx"))
        .binding(to_dead("inner", "order.new"));
    let alternate = queues()
        .exchange(ExchangeDeclare::new("dlx", Direct).alternate_exchange("amq.fanout"))
        .binding(to_dead("dlx", "order.new"))
        .binding(to_dead("amq.fanout", ""));
    let by_header = queues()
        .exchange(ExchangeDeclare::new("dlx", Headers))
        .binding(to_dead("dlx", "").argument("shop", "tea"));
    let own_key = bound(Direct, "order.new").queue(work().dead_letter_routing_key("order.new"));
    let both_keys = bound(Direct, "order.new").binding(to_dead("dlx", "work"));
    for (name, own) in [
        ("direct", bound(Direct, "order.new")),
        ("topic", bound(Topic, "order.#")),
        ("behind a fanout", behind_fanout),
        ("all topics", bound(Topic, "#")),
        ("fanout", bound(Fanout, "order.new")),
        ("alternate", alternate),
        ("headers", by_header),
        ("own key", own_key),
        ("both keys", both_keys),
    ] {
        assert_eq!(reject_a_retry(Topology::new(), own).await, (1, 0), "{name}");
    }
}

#[tokio::test]
async fn a_rejected_retry_reaches_an_exchange_that_others_declare() {
    let direct = bound(Direct, "order.new");
    assert_eq!(reject_a_retry(direct.clone(), queues()).await, (1, 0));
    let passive = direct.clone().passive();
    assert_eq!(reject_a_retry(direct.clone(), passive).await, (1, 0));
    assert_eq!(reject_a_retry(bound(Direct, "work"), direct).await, (1, 0));
}
