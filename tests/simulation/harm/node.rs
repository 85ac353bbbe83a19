//! The broker of one run, in memory or real, and the links to it.

use std::process::Command;
use std::time::Duration;

use amqp_broker::{Broker, Permissions};
use amqp_client::error::Error;
use amqp_client::{ConnectOptions, Connection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::Result;
use crate::queue::Queue;
use crate::words::{Access, Version};
use crate::world::World;

const LATENCY: Duration = Duration::from_millis(1);
const LINK_BYTES: usize = 1 << 16;
const READER_PASSWORD: &str = "reader";

/// A RabbitMQ that the test may use as it likes.
#[derive(Clone)]
pub(crate) struct RabbitMq {
    options: ConnectOptions,
    /// Only worlds with a policy or a user of their own need this program.
    rabbitmqctl: String,
}

impl RabbitMq {
    pub(crate) fn from_environment() -> Option<Self> {
        let url = std::env::var("AMQP_HARM_URL").ok()?;
        Some(Self {
            options: ConnectOptions::try_from(url).expect("AMQP_HARM_URL is an AMQP URL"),
            rabbitmqctl: std::env::var("AMQP_HARM_CTL").unwrap_or("rabbitmqctl".to_owned()),
        })
    }

    /// Such as `4.3.6`.
    #[tokio::main(flavor = "current_thread")]
    pub(crate) async fn version(&self) -> Result<String> {
        let connection = Connection::open(self.options.clone()).await?;
        let server = connection.server();
        let version = server.properties.get_str("version");
        let version = version.ok_or("the broker names no version")?.to_owned();
        connection.close().await?;
        Ok(version)
    }

    fn control(&self, arguments: &[&str]) -> Result {
        let output = Command::new(&self.rabbitmqctl).args(arguments).output();
        match output.map_err(|error| format!("AMQP_HARM_CTL names no program: {error}"))? {
            output if output.status.success() => Ok(()),
            output => Err(format!("rabbitmqctl {arguments:?} fails: {output:?}").into()),
        }
    }
}

enum Backend {
    InMemory(Broker),
    Real(Box<RabbitMq>),
}

pub(crate) struct Node {
    backend: Backend,
    /// The name of the run's policy, and of its user who may only read.
    name: String,
}

impl Node {
    pub(crate) async fn in_memory(world: World, queue: &Queue) -> Result<Self> {
        let name = queue.name.clone();
        let mut builder = Broker::builder().version(match world.version {
            Version::V4_3 => amqp_broker::Version::V4_3,
            Version::V4_0 => amqp_broker::Version::V4_0,
        });
        if world.access == Access::ReadOnly {
            let permissions = Permissions::new("^$", "^$", ".*")?;
            builder = builder.user(&name, READER_PASSWORD);
            builder = builder.permissions(&name, "/", permissions);
        }
        if let Some(definition) = queue.policy() {
            builder = builder.definitions(format!(
                r#"{{"policies": [{{"vhost": "/", "name": "{name}", "pattern": "^{name}$",
                    "apply-to": "queues", "priority": 0, "definition": {definition}}}]}}"#
            ))?;
        }

        let backend = Backend::InMemory(builder.start().await?);
        Ok(Self { backend, name })
    }

    pub(crate) fn real(rabbitmq: &RabbitMq, world: World, queue: &Queue) -> Result<Self> {
        let name = queue.name.clone();
        if world.access == Access::ReadOnly {
            rabbitmq.control(&["add_user", &name, READER_PASSWORD])?;
            rabbitmq.control(&["set_permissions", &name, "^$", "^$", ".*"])?;
        }
        if let Some(definition) = queue.policy() {
            rabbitmq.control(&["set_policy", &name, &format!("^{name}$"), &definition])?;
        }

        let backend = Backend::Real(Box::new(rabbitmq.clone()));
        Ok(Self { backend, name })
    }

    /// Removes the user and the policy that [`real`](Self::real) has added.
    pub(crate) fn clean_up(&self, world: World, queue: &Queue) -> Result {
        let Backend::Real(rabbitmq) = &self.backend else {
            return Ok(());
        };
        if world.access == Access::ReadOnly {
            rabbitmq.control(&["delete_user", &self.name])?;
        }
        if queue.policy().is_some() {
            rabbitmq.control(&["clear_policy", &self.name])?;
        }
        Ok(())
    }

    /// Opens a connection that breaks when `cut` is cancelled.
    pub(crate) async fn connect(
        &self,
        access: Access,
        cut: CancellationToken,
    ) -> Result<Connection, Error> {
        let (client_end, near) = duplex(LINK_BYTES);
        let options = match &self.backend {
            Backend::InMemory(broker) => {
                let (far, broker_end) = duplex(LINK_BYTES);
                broker.serve(broker_end);
                tokio::spawn(relay(near, far, cut));
                ConnectOptions::new()
            }
            Backend::Real(rabbitmq) => {
                let address = rabbitmq.options.addresses_or_default().swap_remove(0);
                let far = TcpStream::connect(address).await.map_err(Error::other)?;
                far.set_nodelay(true).map_err(Error::other)?;
                tokio::spawn(relay(near, far, cut));
                rabbitmq.options.clone()
            }
        };

        let options = match access {
            Access::Full => options,
            Access::ReadOnly => options.credentials(&self.name, READER_PASSWORD),
        };
        Connection::open_over(client_end, options).await
    }
}

async fn relay(
    near: impl AsyncRead + AsyncWrite,
    far: impl AsyncRead + AsyncWrite,
    cut: CancellationToken,
) {
    let (from_near, to_near) = split(near);
    let (from_far, to_far) = split(far);
    tokio::select! {
        biased;
        () = cut.cancelled() => {}
        () = forward(from_near, to_far) => {}
        () = forward(from_far, to_near) => {}
    }
}

async fn forward(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    let mut bytes = Vec::with_capacity(LINK_BYTES);
    while let Ok(1..) = from.read_buf(&mut bytes).await {
        sleep(LATENCY).await;
        // If this end is gone, the other direction ends the relay.
        _ = to.write_all(&bytes).await;
        bytes.clear();
    }
}
