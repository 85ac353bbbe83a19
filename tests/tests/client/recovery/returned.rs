//! What a returned message brings back, and what it leaves alone.

use amqp_client::client::FailureReason;
use amqp_client::codec::MethodId;
use amqp_client::{Consume, QueueDelete, QueueType};

use super::*;
use crate::fixtures::queue::{Queue, Stage};

on_each_stage!(
    an_auto_delete_queue_stays_deleted_until_the_client_consumes_it,
    an_auto_delete_queue_that_still_exists_gets_its_binding_back,
    only_a_return_that_matches_a_topic_binding_causes_a_repair,
);

async fn is_routed(client: &Client, exchange: &str, key: &str) -> bool {
    let published = client.publisher().publish(exchange, key, message("")).await;
    match published.map_err(|failure| failure.reason) {
        Ok(_) => true,
        Err(FailureReason::Unroutable { .. }) => false,
        Err(reason) => panic!("{reason:?}"),
    }
}

async fn until_routed(client: &Client, exchange: &str, key: &str) {
    let routed = async { while !is_routed(client, exchange, key).await {} };
    soon("the repair", routed).await;
}

/// A client that has declared an auto-delete queue, and has bound it to `exchange` by its name.
async fn auto_delete(stage: Stage, exchange: &str) -> (Queue, Client, Binding) {
    let queue = Queue::with(stage, QueueType::Classic, QueueDeclare::auto_delete).await;
    let client = queue.client().await;
    let binding = Binding::queue(&queue.name).to(exchange).key(&queue.name);
    let topology = Topology::new()
        .queue(queue.declare.clone())
        .binding(binding.clone());
    client.declare(topology).await.unwrap();
    (queue, client, binding)
}

async fn an_auto_delete_queue_stays_deleted_until_the_client_consumes_it(stage: Stage) {
    for exchange in ["amq.topic", ""] {
        let (queue, client, _) = auto_delete(stage, "amq.topic").await;
        let other = queue.client().await;
        drop(other.consume(Consume::new(&queue.name)).await.unwrap());
        let check = || Topology::new().queue(queue.declare.clone()).passive();
        let deletion = async { while other.declare(check()).await.is_ok() {} };
        soon("the deletion", deletion).await;

        for _ in 0..20 {
            assert!(!is_routed(&client, exchange, &queue.name).await);
            assert!(client.health().is_ready());
        }
        other.declare(check()).await.unwrap_err();

        let mut subscription = client.consume(Consume::new(&queue.name)).await.unwrap();
        assert!(is_routed(&client, exchange, &queue.name).await);
        next(&mut subscription).await.ack();
    }
}

async fn an_auto_delete_queue_that_still_exists_gets_its_binding_back(stage: Stage) {
    let (queue, client, binding) = auto_delete(stage, "amq.direct").await;
    queue.operator.unbind(binding).await.unwrap();
    assert!(!is_routed(&client, "amq.direct", &queue.name).await);
    until_routed(&client, "amq.direct", &queue.name).await;
}

async fn only_a_return_that_matches_a_topic_binding_causes_a_repair(stage: Stage) {
    for mention in ["declared", "passive", "none"] {
        let queue = Queue::new(stage, QueueType::Classic).await;
        let (client, name) = (queue.client().await, queue.name.as_str());
        let exchange = ExchangeDeclare::new(name, ExchangeKind::Topic);
        let declared = queue.operator.exchange_declare(exchange.clone());
        declared.await.unwrap();
        let topology = Topology::new().queue(queue.declare.clone());
        let topology = match mention {
            "declared" => topology.exchange(exchange),
            "passive" => topology.exchange(exchange.passive()),
            _ => topology,
        };
        let binding = |number| Binding::queue(name).to(name).key(format!("*.{number}.#"));
        let topology = (0..40).map(binding).fold(topology, Topology::binding);
        client.declare(topology).await.unwrap();

        for number in 40..50 {
            assert!(!is_routed(&client, name, &format!("order.{number}")).await);
        }
        assert_eq!(queue.proxy.count(MethodId::QUEUE_BIND), 40, "{mention}");

        queue.operator.unbind(binding(7)).await.unwrap();
        until_routed(&client, name, "order.7").await;

        let deleted = queue.operator.queue_delete(QueueDelete::new(name));
        deleted.await.unwrap();
        assert!(is_routed(&client, name, "order.8").await);
        assert!(is_routed(&client, name, "order.9").await);
    }
}
