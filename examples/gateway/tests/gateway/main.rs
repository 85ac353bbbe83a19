//! The gateway in front of RabbitMQ 4.3, under raw frames, a worker and the conformance suite.
#![allow(clippy::unwrap_used, reason = "tests")]

mod bounds;
mod closing;
mod isolation;
mod logins;
mod process;
mod suite;
mod worker;

use std::time::Duration;

use amqp_codec::{ShortStr, Table, basic, connection, queue, short};
use amqp_tests::wire::DEADLINE;
use amqp_tests::{Broker, Proxy, RawClient, Version};
use process::Gateway;
use tokio::time::{sleep, timeout};

/// A busy machine must not make a connection too old for the test that expects it again.
const LONG_REUSE: &[&str] = &["--reuse-seconds", "3600"];

/// A gateway in front of a new virtual host, with a proxy between them that shows its connections.
struct Setup {
    broker: Broker,
    vhost: String,
    proxy: Proxy,
    gateway: Gateway,
}

impl Setup {
    async fn start(options: &[&str]) -> Self {
        let broker = Broker::shared(Version::V4_3).await;
        let vhost = broker.vhost("gateway").await.name;
        let proxy = Proxy::start(broker.address()).await;
        let gateway = Gateway::start(proxy.address(), options).await;
        Setup {
            broker,
            vhost,
            proxy,
            gateway,
        }
    }

    /// A client of the gateway, with channel 1.
    async fn client(&self) -> RawClient {
        let mut client = RawClient::open(self.gateway.address, &self.vhost).await;
        client.open_channel(1).await;
        client
    }

    /// A client of the broker itself, with channel 1.
    async fn direct(&self) -> RawClient {
        let mut client = RawClient::open(self.broker.address(), &self.vhost).await;
        client.open_channel(1).await;
        client
    }

    /// How many connections the gateway has opened so far.
    fn connections(&self) -> usize {
        self.proxy.links().len()
    }
}

fn queue_type(name: &'static str) -> Table<'static> {
    Table::try_from_iter([("x-queue-type", amqp_codec::Value::from(name))]).unwrap()
}

fn consume(queue: &'static str) -> basic::Consume<'static> {
    basic::Consume {
        queue: ShortStr::try_from(queue).unwrap(),
        ..Default::default()
    }
}

fn exclusive_queue() -> queue::Declare<'static> {
    queue::Declare {
        queue: short!("mine"),
        exclusive: true,
        ..Default::default()
    }
}

fn goodbye() -> connection::Close<'static> {
    connection::Close::new(amqp_codec::ReplyCode::REPLY_SUCCESS, "")
}

async fn eventually(mut holds: impl AsyncFnMut() -> bool) {
    let held = async {
        while !holds().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(DEADLINE, held).await.unwrap();
}
