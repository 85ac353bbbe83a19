//! A virtual host that an operator has set up, with the queue `orders` and the user `app`.

use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;

use amqp_client::client::Worker;
use amqp_client::{Channel, Client, Connection, Message, QueueDeclare};
use amqp_test_support::wait;
use serde_json::{Value, json};

use crate::fixtures::queue::{Running, Seen, Stage};
use crate::support::*;

pub(super) const DELAY: Duration = Duration::from_millis(20);

pub(super) struct Shop {
    /// The client of the user `app`.
    pub(super) app: Client,
    pub(super) admin: Client,
    pub(super) operator: Connection,
    pub(super) address: SocketAddr,
    name: String,
    _broker: Host,
}

#[expect(dead_code, reason = "keeps the broker running")]
enum Host {
    InMemory(amqp_broker::Broker),
    Live(amqp_tests::Broker),
}

impl Shop {
    /// `definitions` are for the virtual host `/`. Without `permissions`, `app` may do everything.
    pub(super) async fn open(stage: Stage, default_type: &str, mut definitions: Value) -> Self {
        let name = format!("shop-{}", rand::random::<u64>());
        let everything = |user| json!({"user": user, "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"});
        let app = definitions["permissions"].get(0).cloned();
        definitions["permissions"] = json!([app.unwrap_or(everything("app")), everything("admin")]);
        definitions["vhosts"] =
            json!([{"name": "/", "metadata": {"default_queue_type": default_type}}]);
        definitions["users"] = ["app", "admin"]
            .map(|user| json!({"name": user, "password": "secret", "tags": []}))
            .into();
        // The node is shared with other tests.
        let definitions = definitions
            .to_string()
            .replace(r#""/""#, &format!("{name:?}"))
            .replace(r#""app""#, &format!(r#""app-{name}""#))
            .replace(r#""admin""#, &format!(r#""admin-{name}""#));

        let (address, broker) = start(stage, &name, &definitions).await;
        let uri = |user| uri(user, address, &name);
        let client = |user| connect(quick(uri(user).as_str().try_into().unwrap()));
        Shop {
            app: client("app").await,
            admin: client("admin").await,
            operator: Connection::open(uri("admin")).await.unwrap(),
            address,
            name,
            _broker: broker,
        }
    }

    /// Another client of the user `app`, for a proxy in front of the broker.
    pub(super) async fn app_at(&self, proxy: SocketAddr) -> Client {
        let uri = uri("app", proxy, &self.name);
        connect(quick(uri.as_str().try_into().unwrap())).await
    }

    pub(super) async fn channel(&self) -> Channel {
        self.operator.open_channel().await.unwrap()
    }

    pub(super) async fn publish(&self, exchange: &str, key: &str, message: Message) {
        let publisher = self.admin.publisher();
        publisher.publish(exchange, key, message).await.unwrap();
    }

    /// Waits until `queue` exists and has so many ready messages.
    pub(super) async fn until_length(&self, queue: &str, length: u32) {
        wait::until(&format!("{length} in {queue}"), async || {
            let passive = QueueDeclare::new(queue).passive();
            let found = self.channel().await.queue_declare(passive).await;
            found.is_ok_and(|found| found.message_count == length)
        })
        .await;
    }
}

fn uri(user: &str, address: SocketAddr, shop: &str) -> String {
    format!("amqp://{user}-{shop}:secret@{address}/{shop}")
}

async fn start(stage: Stage, name: &str, definitions: &str) -> (SocketAddr, Host) {
    if stage.in_memory.is_some() {
        let version = stage.version.to_string().parse().unwrap();
        let builder = amqp_broker::Broker::builder().version(version);
        let broker = builder.definitions(definitions).unwrap().start().await;
        let broker = broker.unwrap();
        return (broker.address(), Host::InMemory(broker));
    }

    let node = amqp_tests::Broker::shared(stage.version).await;
    let file = node.directory().join(format!("{name}.json"));
    std::fs::write(&file, definitions).unwrap();
    let import =
        format!("{{ok, Json}} = file:read_file({file:?}), rabbit_definitions:import_raw(Json)");
    assert_eq!(node.eval(&import).await, "ok");
    (node.address(), Host::Live(node))
}

/// Starts a worker whose handler always fails, and rejects the body `reject N` at attempt N. Each
/// call is noted as `ATTEMPT EXCHANGE/KEY`.
pub(super) async fn failing(worker: Worker) -> (Running, Seen<String>) {
    let calls = Seen::default();
    let noted = calls.clone();
    let running = Running::start(worker, move |order| {
        let attempt = order.attempt();
        if order.body() == format!("reject {attempt}").as_bytes() {
            order.reject();
        }
        noted.push(format!(
            "{attempt} {}/{}",
            order.exchange(),
            order.routing_key()
        ));
        ready(Err("no stock"))
    });
    (running.await, calls)
}
