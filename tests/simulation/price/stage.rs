//! Runs one program against a broker of its own.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Version};
use amqp_client::{Client, ClientOptions, ConnectOptions, Connection, Message};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::io::DuplexStream;
use tokio::time::timeout;

use super::wire::{Price, Wire};

pub(super) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;
pub(super) type Program = fn(Stage) -> LocalBoxFuture<'static, Result>;

const DEFINITIONS: &str =
    r#"{"exchanges": [{"vhost": "/", "name": "shop", "type": "topic", "durable": true}]}"#;

#[derive(Clone)]
pub(super) struct Stage {
    broker: Arc<Broker>,
    wire: Wire,
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
pub(super) async fn run(program: Program) -> (Result, Price) {
    fastrand::seed(0);
    let broker = Broker::builder().version(Version::V4_3);
    let broker = broker.definitions(DEFINITIONS).unwrap().start().await;
    let stage = Stage {
        broker: Arc::new(broker.unwrap()),
        wire: Wire::new(),
    };
    let running = AssertUnwindSafe(program(stage.clone())).catch_unwind();
    let result = match timeout(Duration::from_secs(120), running).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err("it panics".into()),
        Err(_) => Err("it stands still".into()),
    };
    (result, stage.wire.price())
}

pub(super) fn tea() -> Message {
    Message::new("tea").persistent()
}

impl Stage {
    pub(super) async fn connection(&self) -> Result<Connection> {
        Ok(Connection::open_over(self.stream(), ConnectOptions::new()).await?)
    }

    pub(super) async fn client(&self) -> Result<Client> {
        let stage = self.clone();
        let open = move |options| Connection::open_over(stage.stream(), options);
        Ok(Client::connect(ClientOptions::new(ConnectOptions::new()).open_with(open)).await?)
    }

    pub(super) fn stream(&self) -> DuplexStream {
        let (client, broker) = self.wire.connect();
        self.broker.serve(broker);
        client
    }

    /// Adds messages as another program would. A missing queue is made as a classic one.
    pub(super) fn fill(&self, queue: &str, messages: usize) {
        let queue = self.broker.queue(queue);
        assert!(queue.exists() || queue.declare());
        assert!((0..messages).all(|_| queue.put("tea")));
    }

    /// Fails unless the queue has so many messages, because doing nothing is within any budget.
    pub(super) fn expect(&self, name: &str, messages: usize) -> Result {
        let queue = self.broker.queue(name);
        match queue.ready() + queue.unacked() {
            found if found == messages => Ok(()),
            found => Err(format!("'{name}' has {found} messages, not {messages}").into()),
        }
    }
}
