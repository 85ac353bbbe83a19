//! The arguments of the queues of `Topology::work_queue` and `delay_queue`. The broker refuses a
//! declaration whose arguments differ.

use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum};
use amqp_client::client::TopologyError;
use amqp_client::prelude::*;
use amqp_tests::proxy::Ending;

use crate::fixtures::queue::{Queue, Stage};
use crate::support::*;

on_each_stage!(
    the_queues_have_the_arguments_of_the_guide,
    the_queue_for_dead_letters_of_0_1_10_stays_as_it_is,
);

fn dead_lettering(name: &str, target: &str) -> QueueDeclare {
    QueueDeclare::new(name)
        .durable()
        .queue_type(Quorum)
        .dead_letter_exchange("")
        .dead_letter_routing_key(target)
        .dead_letter_strategy(DeadLetterStrategy::AtLeastOnce)
        .overflow(QueueOverflow::RejectPublish)
}

fn of_0_1_10(dead: &str) -> QueueDeclare {
    let queue = QueueDeclare::new(dead).durable().queue_type(Quorum);
    queue.delivery_limit(1_000_000)
}

async fn the_queue_for_dead_letters_of_0_1_10_stays_as_it_is(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let name = format!("{}-old", queue.name);
    let dead = format!("{name}.dead");
    queue
        .operator
        .queue_declare(of_0_1_10(&dead))
        .await
        .unwrap();
    queue.publish("", &dead, Message::new("tea")).await;

    let client = queue.client().await;
    client
        .declare(Topology::new().work_queue(&name))
        .await
        .unwrap();
    reconnected(&client, || queue.proxy.cut_all(Ending::Reset)).await;
    until("health", || client.health().is_ready()).await;
    assert_eq!(client.replay(&dead, &name, |_| true).await.unwrap(), 1);
    queue
        .operator
        .queue_declare(of_0_1_10(&dead))
        .await
        .unwrap();

    // Any other difference is still an error.
    let other = format!("{}-other", queue.name);
    let classic = QueueDeclare::new(format!("{other}.dead")).durable();
    queue
        .operator
        .queue_declare(classic.queue_type(Classic))
        .await
        .unwrap();
    client
        .declare(Topology::new().work_queue(&other))
        .await
        .unwrap_err();
}

async fn the_queues_have_the_arguments_of_the_guide(stage: Stage) {
    let queue = Queue::new(stage, Classic).await;
    let plain = format!("{}-plain", queue.name);
    let own = format!("{}-own", queue.name);
    let delay = Duration::from_millis(1500);
    let (topology, later) = Topology::new()
        .work_queue(&plain)
        .work_queue(QueueDeclare::new(&own).max_length(9).delivery_limit(5))
        .delay_queue(&plain, delay);
    assert_eq!(later, format!("delay.1500ms.{plain}"));
    queue.client().await.declare(topology).await.unwrap();

    let dead = format!("{plain}.dead");
    let with_own = dead_lettering(&own, &format!("{own}.dead")).max_length(9);
    for by_hand in [
        dead_lettering(&plain, &dead).delivery_limit(20),
        of_0_1_10(&dead).overflow(QueueOverflow::RejectPublish),
        with_own.delivery_limit(5),
        dead_lettering(&later, &plain).message_ttl(delay),
    ] {
        let exists = queue.operator.queue_declare(by_hand.clone().passive());
        exists.await.unwrap();
        queue.operator.queue_declare(by_hand).await.unwrap();
    }
}

const SECOND: Duration = Duration::from_secs(1);

fn server_named(local: &str) -> Topology {
    Topology::new().server_named_queue(local, QueueDeclare::new("").exclusive())
}

fn delaying(topology: Topology, target: &str) -> Topology {
    topology.delay_queue(target, SECOND).0
}

#[tokio::test]
async fn a_delay_queue_cannot_have_a_server_named_target() {
    let (broker, client) = stage().await;
    let refusal = async |topology| match client.declare(topology).await {
        Err(error @ TopologyError::Parts(_)) => error.to_string(),
        other => panic!("{other:?}"),
    };

    let error = refusal(delaying(server_named("timers"), "timers")).await;
    assert!(error.contains("cannot be server-named"), "{error}");
    assert!(client.queue_name("timers").is_some());
    let error = refusal(delaying(Topology::new(), "timers")).await;
    assert!(error.contains("'delay.1000ms.timers'"), "{error}");
    assert!(!broker.queue("delay.1000ms.timers").exists());

    // The binding must not go to a queue of the broker that has the local name.
    client
        .declare(delaying(Topology::new(), "late"))
        .await
        .unwrap();
    let binding = Binding::queue("late").to("amq.fanout");
    let error = refusal(server_named("late").binding(binding)).await;
    assert_eq!(error.matches("as its target").count(), 2, "{error}");
    assert_eq!(client.queue_name("late"), None);
}

#[tokio::test]
async fn other_uses_of_a_local_name_are_not_refused() {
    let (_broker, client) = stage().await;
    client.declare(server_named("mine")).await.unwrap();
    let name_at_broker = client.queue_name("mine").unwrap().to_string();
    let by_hand = dead_lettering("jobs", "mine").message_ttl(SECOND);
    for topology in [
        delaying(server_named("replies"), "work"),
        delaying(Topology::new(), &name_at_broker),
        Topology::new().queue(by_hand),
        // The name now means another queue.
        delaying(Topology::new().work_queue("mine"), "mine"),
        // That queue stays on the broker, and gets the delayed messages.
        server_named("mine"),
    ] {
        client.declare(topology).await.unwrap();
    }
    client
        .delete(delaying(Topology::new(), "mine"))
        .await
        .unwrap();
}

#[tokio::test]
async fn the_error_for_a_long_delay_has_the_limit() {
    let (_broker, client) = stage().await;
    let eleven_years = SECOND * 11 * 365 * 86_400;
    let (topology, _) = Topology::new().delay_queue("work", eleven_years);
    let error = client.declare(topology).await.unwrap_err();
    assert!(error.to_string().contains("at most ten years"), "{error}");
}

#[tokio::test]
async fn a_name_with_a_line_break_is_refused() {
    let (broker, client) = stage().await;
    let new = Topology::new;
    let queue = |name| QueueDeclare::new(name).durable();
    let exchange = |name| ExchangeDeclare::new(name, ExchangeKind::Fanout);
    client.declare(new().queue(queue("q"))).await.unwrap();
    let assumed = new()
        .binding(Binding::queue("q\n").to("amq.fanout"))
        .passive();
    for topology in [
        new().queue(queue("new\n")),
        new().queue(queue("q\r")).passive(),
        new().work_queue("new\r\n"),
        new().exchange(exchange("x\n")),
        new().exchange(exchange("x").alternate_exchange("y\n")),
        new().queue(queue("new").dead_letter_exchange("x\n")),
        delaying(new(), "q\n"),
        new().queue(dead_lettering("new", "q\n")),
        new().binding(Binding::queue("q\n").to("amq.fanout")),
        new().binding(Binding::queue("q").to("amq.fanout\n")),
        assumed,
    ] {
        let error = client.declare(topology.clone()).await.unwrap_err();
        let is_named = error.to_string().contains("line break");
        assert!(is_named, "{topology:?}: {error}");
    }
    assert!(!broker.queue("new").exists());

    // A worker tries a shortcut to declare its own queues.
    let worker = client.worker("q\n");
    let run = worker.run(
        async |_| Ok::<_, std::io::Error>(()),
        std::future::pending(),
    );
    soon("the refusal", run).await.unwrap_err();
    assert!(!broker.queue("q.retry.101").exists() && !broker.queue("q.parked").exists());

    // RabbitMQ leaves a routing key as it is.
    let keyed = queue("keyed").dead_letter_exchange("amq.direct");
    let topology = new()
        .queue(keyed.dead_letter_routing_key("key\n"))
        .binding(Binding::queue("q").to("amq.direct").key("key\n"));
    client.declare(topology).await.unwrap();
}
