//! A retry has the name of its queue as its routing key, which a dead-letter exchange may drop.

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
async fn a_worker_warns_once_if_its_topology_drops_a_retry() {
    let behind_fanout = queues()
        .exchange(ExchangeDeclare::new("dlx", Fanout))
        .exchange(ExchangeDeclare::new("inner", Direct))
        .binding(Binding::exchange("inner").to("dlx"))
        .binding(to_dead("inner", "order.new"));
    for (name, own) in [
        ("direct", bound(Direct, "order.new")),
        ("topic", bound(Topic, "order.#")),
        ("behind a fanout", behind_fanout),
    ] {
        assert_eq!(reject_a_retry(Topology::new(), own).await, (0, 1), "{name}");
    }
}

#[tokio::test]
async fn a_worker_does_not_warn_if_its_topology_keeps_a_retry() {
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
        ("all topics", bound(Topic, "#")),
        ("fanout", bound(Fanout, "order.new")),
        ("alternate", alternate),
        ("headers", by_header),
        ("own key", own_key),
        ("both keys", both_keys),
    ] {
        assert_eq!(reject_a_retry(Topology::new(), own).await, (1, 0), "{name}");
    }

    // The client records only the first of these two bindings.
    let partly_known = queues()
        .exchange(ExchangeDeclare::new("dlx", Direct))
        .binding(Binding::exchange("amq.fanout").to("dlx").key("order.new"))
        .binding(to_dead("dlx", "work"));
    let passive = partly_known.clone().passive();
    assert_eq!(reject_a_retry(partly_known, passive).await, (1, 0));
}

#[tokio::test]
async fn the_warning_cannot_see_what_others_declare() {
    let direct = bound(Direct, "order.new");
    assert_eq!(reject_a_retry(direct.clone(), queues()).await, (0, 0));
    let passive = direct.clone().passive();
    assert_eq!(reject_a_retry(direct.clone(), passive).await, (0, 0));

    let unbound = queues().exchange(ExchangeDeclare::new("dlx", Topic));
    assert_eq!(reject_a_retry(bound(Topic, "#"), unbound).await, (1, 0));

    // This warning is false.
    assert_eq!(reject_a_retry(bound(Direct, "work"), direct).await, (1, 1));
}
