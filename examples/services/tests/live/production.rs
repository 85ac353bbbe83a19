//! Each shipment that the service has confirmed ends up invoiced, parked or dead-lettered.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use amqp_client::QueueType::Quorum;
use amqp_client::prelude::*;
use amqp_client::{Connection, Publisher};
use amqp_test_support::live;
use amqp_test_support::wait::{soon, until};
use amqp_tests::{Broker, Version};

use crate::service::{POISON, Record, Service};
use crate::{delete_empty, inspect, start_node};

const DEAD: &str = "shipments.dead";
const PARKED: &str = "shipments.parked";
/// The first delivery, and the 20 that the delivery limit allows.
const DELIVERIES: u32 = 21;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn v3_10() {
    loses_no_message(start_node(Version::V3_10).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn v4_3() {
    let node = start_node(Version::V4_3).await;
    declare_queues_of_0_1_9(&node).await;
    loses_no_message(node).await;
}

/// Leaves the node as the example of the release 0.1.9 does.
async fn declare_queues_of_0_1_9(node: &Broker) {
    let quorum = |name: &str| QueueDeclare::new(name).durable().queue_type(Quorum);
    let dead_lettering = |name: &str, target: &str| {
        quorum(name)
            .dead_letter_exchange("")
            .dead_letter_routing_key(target)
            .dead_letter_strategy(DeadLetterStrategy::AtLeastOnce)
            .overflow(QueueOverflow::RejectPublish)
    };
    let mut topology = Topology::new()
        .queue(dead_lettering("shipments", DEAD).delivery_limit(20))
        .queue(quorum(DEAD).delivery_limit(1_000_000))
        .queue(quorum(PARKED).delivery_limit(1_000_000));
    for number in 1..=3 {
        let name = format!("shipments.retry.{number}");
        topology = topology.queue(dead_lettering(&name, "shipments"));
    }

    let client = Client::connect(node.uri()).await.unwrap();
    client.declare(topology).await.unwrap();
    client.close().await.unwrap();
}

async fn loses_no_message(node: Broker) {
    let trial = Trial {
        node,
        record: Arc::default(),
    };

    // The retries of this message go on during the next steps.
    let service = trial.start().await;
    let failing = service.post("unicorn").await.unwrap();
    trial.stop_under_load(service).await;
    trial.kill_under_load().await;
    trial.wait_until_only_these_are_left(&[failing]).await;

    let (poison, service) = trial.crash_until_dead_lettered().await;
    let connection = trial.connect().await;
    let is_parked = async || inspect(&connection, PARKED).await.message_count > 0;
    until("a parked message", is_parked).await;

    trial.restart_node_under_load(&service).await;
    trial.look_at_each_dead_letter(30).await;

    let dead = trial.drain(DEAD).await;
    let parked = trial.drain(PARKED).await;
    assert!(dead.contains(&poison), "{dead:?}");
    assert_eq!(parked, [failing].into());
    let kept = &dead | &parked;
    let is_complete = async || trial.record.not_shipped().is_subset(&kept);
    until("each confirmed shipment", is_complete).await;
    trial.wait_for_invoices_except(&kept).await;

    let metrics = service.get("/metrics").await;
    assert!(metrics.contains("\namqp_client_reconnects"), "{metrics}");
    assert!(service.end("-TERM").await.success());
    trial.assert_only_quorum_queues().await;
}

struct Trial {
    node: Broker,
    record: Arc<Record>,
}

impl Trial {
    async fn start(&self) -> Service {
        Service::start(&self.node.uri(), &self.record).await
    }

    async fn connect(&self) -> Connection {
        live::connect(&self.node.uri()).await
    }

    async fn wait_for_100_shipments(&self) {
        let shipped = || self.record.shipped.lock().unwrap().len();
        let goal = shipped() + 100;
        until("100 shipments", async || shipped() >= goal).await;
    }

    async fn wait_until_only_these_are_left(&self, ids: &[u64]) {
        let service = self.start().await;
        let are_left = async || self.record.not_shipped().iter().eq(ids);
        until("the backlog", are_left).await;
        assert!(service.end("-TERM").await.success());
    }

    async fn stop_under_load(&self, service: Service) {
        let load = service.load();
        self.wait_for_100_shipments().await;
        assert!(service.end("-TERM").await.success());
        soon("the callers", load.join_all()).await;
    }

    async fn kill_under_load(&self) {
        let service = self.start().await;
        let load = service.load();
        self.wait_for_100_shipments().await;
        assert!(!service.end("-KILL").await.success());
        soon("the callers", load.join_all()).await;
    }

    /// Returns the id of the message that kills the process, and the first run that survives.
    async fn crash_until_dead_lettered(&self) -> (u64, Service) {
        let publisher = Client::connect(self.node.uri()).await.unwrap().publisher();
        let poison = self.publish(&publisher, POISON).await;
        for _ in 0..30 {
            self.publish(&publisher, "tea").await;
        }
        drop(publisher);

        let connection = self.connect().await;
        let has_dead_letter = async || inspect(&connection, DEAD).await.message_count > 0;
        let has_no_consumer = async || inspect(&connection, "shipments").await.consumer_count == 0;
        for _ in 0..=DELIVERIES {
            let service = self.start().await;
            let has_survived = tokio::select! {
                () = service.is_poisoned.notified() => false,
                () = until("a dead letter", has_dead_letter) => true,
            };
            if has_survived {
                return (poison, service);
            }
            // The broker has no queue for the dead letter until the service starts again.
            delete_empty(&connection, DEAD).await;
            service.end("-KILL").await;
            until("the end of the consumer", has_no_consumer).await;
        }
        panic!("the message has killed the process more than {DELIVERIES} times");
    }

    /// Publishes a shipment while the service is not running.
    async fn publish(&self, publisher: &Publisher, item: &str) -> u64 {
        let (id, body) = self.record.new_shipment(item);
        let published = publisher.publish("warehouse", "shipment.new", Message::new(body));
        published.await.unwrap();
        self.record.confirmed.lock().unwrap().insert(id);
        id
    }

    async fn restart_node_under_load(&self, service: &Service) {
        let has_health = async |status| service.get("/health").await.starts_with(status);
        let _load = service.load();
        self.wait_for_100_shipments().await;
        self.node.stop().await;
        until("a bad health", async || has_health("HTTP/1.1 503").await).await;
        self.node.start_again().await;
        until("a good health", async || has_health("HTTP/1.1 200").await).await;
        self.wait_for_100_shipments().await;
    }

    /// Gets the messages and closes the channel, which each version counts as a failed delivery.
    async fn look_at_each_dead_letter(&self, times: u32) {
        let connection = self.connect().await;
        let count = async || inspect(&connection, DEAD).await.message_count;
        let dead_letters = count().await;
        for look in 1..=times {
            let channel = live::channel(&connection).await;
            let mut seen = Vec::new();
            for _ in 0..dead_letters {
                seen.push(channel.get(DEAD).await.unwrap().unwrap());
            }
            channel.close().await.unwrap();
            let what = format!("{dead_letters} dead letters after {look} looks");
            until(&what, async || count().await >= dead_letters).await;
        }
    }

    async fn wait_for_invoices_except(&self, kept: &BTreeSet<u64>) {
        let missing = RefCell::new(&*self.record.confirmed.lock().unwrap() - kept);
        let have_arrived = async || {
            let invoices = self.drain("invoices").await;
            missing.borrow_mut().retain(|id| !invoices.contains(id));
            missing.borrow().is_empty()
        };
        until("an invoice for each shipment", have_arrived).await;
    }

    async fn drain(&self, queue: &str) -> BTreeSet<u64> {
        let messages = amqp_tests::drain(self.node.address(), "/", queue).await;
        let id = |message: &amqp_tests::Got| {
            let shipment: serde_json::Value = serde_json::from_slice(&message.body).unwrap();
            shipment["id"].as_u64().unwrap()
        };
        messages.iter().map(id).collect()
    }

    /// A classic queue loses confirmed messages only in a power cut, or with its node.
    async fn assert_only_quorum_queues(&self) {
        let arguments = ["list_queues", "--silent", "name", "type"];
        let queues = self.node.ctl(&arguments).await;
        assert!(queues.contains(PARKED), "{queues}");
        let is_quorum = |line: &str| line.ends_with("quorum");
        assert!(queues.lines().all(is_quorum), "{queues}");
    }
}
