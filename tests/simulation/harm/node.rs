//! The broker of one run, in memory or real, and the links to it.

use std::process::Command;
use std::time::Duration;

use amqp_broker::{Broker, Permissions};
use amqp_client::error::Error;
use amqp_client::{ConnectOptions, Connection, QueueType, Uri};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::Result;
use crate::words::{Access, Version};

const LATENCY: Duration = Duration::from_millis(1);
const LINK_BYTES: usize = 1 << 16;
const READER_PASSWORD: &str = "reader";

/// A RabbitMQ that the test may use as it likes.
#[derive(Clone)]
pub(crate) struct RabbitMq {
    options: ConnectOptions,
    user: String,
    /// Only worlds with a policy, a user or a virtual host of their own need this program.
    rabbitmqctl: String,
}

impl RabbitMq {
    pub(crate) fn from_environment() -> Option<Self> {
        let url = std::env::var("AMQP_HARM_URL").ok()?;
        let uri: Uri = url.parse().expect("AMQP_HARM_URL is an AMQP URL");
        Some(Self {
            user: uri.username().unwrap_or("guest").to_owned(),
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

    /// Returns this node with the run's virtual host.
    fn set_up(&self, settings: &Settings) -> Result<Self> {
        let name = &settings.name;
        let mut node = self.clone();
        let mut host = "/";
        if let Some(kind) = settings.default_queue_type {
            host = name;
            node.options = node.options.virtual_host(host);
            self.control(&["add_vhost", host, "--default-queue-type", kind.as_str()])?;
            self.control(&["set_permissions", "-p", host, &self.user, ".*", ".*", ".*"])?;
        }
        if settings.access == Access::ReadOnly {
            self.control(&["add_user", name, READER_PASSWORD])?;
            self.control(&["set_permissions", "-p", host, name, "^$", "^$", ".*"])?;
        }
        if let Some(definition) = &settings.policy {
            let pattern = format!("^{name}$");
            self.control(&["set_policy", "-p", host, name, &pattern, definition])?;
        }
        Ok(node)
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

/// What a run needs of its broker, and cannot set up through AMQP.
pub(crate) struct Settings {
    /// The name of the run's queue. Also that of its policy, its user and its virtual host.
    pub(crate) name: String,
    pub(crate) version: Version,
    pub(crate) access: Access,
    /// The definition of the queue's policy, in JSON.
    pub(crate) policy: Option<String>,
    /// With this, the run has a virtual host of its own on a real broker.
    pub(crate) default_queue_type: Option<QueueType>,
}

pub(crate) struct Node {
    backend: Backend,
    settings: Settings,
}

impl Node {
    pub(crate) async fn start(settings: Settings, rabbitmq: Option<&RabbitMq>) -> Result<Self> {
        let backend = match rabbitmq {
            Some(rabbitmq) => Backend::Real(Box::new(rabbitmq.set_up(&settings)?)),
            None => Backend::InMemory(start_in_memory(&settings).await?),
        };
        Ok(Self { backend, settings })
    }

    /// Removes what [`start`](Self::start) has added to a real broker.
    pub(crate) fn clean_up(&self) -> Result {
        let Backend::Real(rabbitmq) = &self.backend else {
            return Ok(());
        };
        let settings = &self.settings;
        if settings.access == Access::ReadOnly {
            rabbitmq.control(&["delete_user", &settings.name])?;
        }
        if settings.default_queue_type.is_some() {
            rabbitmq.control(&["delete_vhost", &settings.name])?;
        } else if settings.policy.is_some() {
            rabbitmq.control(&["clear_policy", &settings.name])?;
        }
        Ok(())
    }

    /// Has a memory alarm for this time.
    pub(crate) async fn alarm(&self, time: Duration) -> Result {
        let Backend::InMemory(broker) = &self.backend else {
            return Err("an alarm would disturb the other runs on a real broker".into());
        };
        broker.block("low on memory");
        sleep(time).await;
        broker.unblock();
        Ok(())
    }

    pub(crate) async fn connect_without_latency(&self) -> Result<Connection, Error> {
        match &self.backend {
            Backend::InMemory(broker) => {
                let (client_end, broker_end) = duplex(LINK_BYTES);
                broker.serve(broker_end);
                Connection::open_over(client_end, ConnectOptions::new()).await
            }
            Backend::Real(rabbitmq) => Connection::open(rabbitmq.options.clone()).await,
        }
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
            Access::ReadOnly => options.credentials(&self.settings.name, READER_PASSWORD),
        };
        Connection::open_over(client_end, options).await
    }
}

async fn start_in_memory(settings: &Settings) -> Result<Broker> {
    let name = &settings.name;
    let mut builder = Broker::builder().version(match settings.version {
        Version::V4_3 => amqp_broker::Version::V4_3,
        Version::V4_0 => amqp_broker::Version::V4_0,
    });
    if let Some(kind) = settings.default_queue_type.map(QueueType::as_str) {
        builder = builder.definitions(format!(
            r#"{{"vhosts": [{{"name": "/", "metadata": {{"default_queue_type": "{kind}"}}}}]}}"#
        ))?;
    }
    if settings.access == Access::ReadOnly {
        let permissions = Permissions::new("^$", "^$", ".*")?;
        builder = builder.user(name, READER_PASSWORD);
        builder = builder.permissions(name, "/", permissions);
    }
    if let Some(definition) = &settings.policy {
        builder = builder.definitions(format!(
            r#"{{"policies": [{{"vhost": "/", "name": "{name}", "pattern": "^{name}$",
                "apply-to": "queues", "priority": 0, "definition": {definition}}}]}}"#
        ))?;
    }
    Ok(builder.start().await?)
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
