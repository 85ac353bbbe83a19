use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tokio::net::TcpListener;

use super::Broker;
use super::access::{Permissions, Users};
use super::host::Version;
use super::listener::listen;
use super::server::Shared;
use super::transport::Tls;
use crate::protocol::Config;

/// The settings of a broker that is not started yet.
#[must_use = "the broker begins with `start`"]
#[derive(Clone)]
pub struct Builder {
    address: SocketAddr,
    config: Config,
    users: Users,
    hosts: Vec<String>,
    memory_max: usize,
    version: Version,
    tls: Option<Tls>,
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder")
            .field("address", &self.address)
            .field("config", &self.config)
            .field("users", &self.users)
            .field("virtual_hosts", &self.hosts)
            .field("memory_max", &self.memory_max)
            .finish_non_exhaustive()
    }
}

impl Broker {
    /// Starts a broker on a free port.
    ///
    /// # Errors
    /// The system has no port to listen on.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn start() -> io::Result<Self> {
        Self::builder().start().await
    }

    /// Returns a builder, to start a broker with other settings.
    pub fn builder() -> Builder {
        let mut users = Users::default();
        users.add("guest", "guest");
        users.permit("guest", "*", Permissions::all());
        Builder {
            address: (Ipv4Addr::LOCALHOST, 0).into(),
            config: Config::default().mechanisms("ANONYMOUS PLAIN AMQPLAIN".to_owned()),
            users,
            hosts: vec!["/".to_owned()],
            memory_max: 1 << 30,
            version: Version::default(),
            tls: None,
        }
    }
}

impl Builder {
    /// Listens on this address instead of a free port of the loopback interface.
    pub fn address(mut self, address: SocketAddr) -> Self {
        self.address = address;
        self
    }

    /// Sets the properties and limits of connections, such as heartbeat, frame size and number of channels. By default those
    /// of [`Config`], and the mechanism `ANONYMOUS`, which logs in as `guest`.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Chooses the RabbitMQ that the broker behaves like. Default: 4.0.
    pub fn version(mut self, version: Version) -> Self {
        self.version = version;
        self
    }

    /// Adds a virtual host.
    pub fn virtual_host(mut self, name: &str) -> Self {
        if !self.hosts.iter().any(|host| host == name) {
            self.hosts.push(name.to_owned());
        }
        self
    }

    /// Adds a user without [`permissions`](Self::permissions), or changes the password of `guest`.
    pub fn user(mut self, name: &str, password: &str) -> Self {
        self.users.add(name, password);
        self
    }

    /// Sets what a user may do in a virtual host; `*` stands for all of them.
    pub fn permissions(mut self, user: &str, virtual_host: &str, permissions: Permissions) -> Self {
        self.users.permit(user, virtual_host, permissions);
        self
    }

    /// Blocks publishers while messages take more than this many bytes of memory, counted with what the broker keeps for
    /// each. Default: 1 GiB.
    ///
    /// Dead letters can multiply without a publisher. Above twice this limit, one that has died in another queue or for
    /// another reason before and would go to several queues is dropped, even with the strategy `at-least-once`.
    pub fn memory_max(mut self, bytes: usize) -> Self {
        self.memory_max = bytes;
        self
    }

    /// Uses TLS instead of plain TCP.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, config: Arc<tokio_rustls::rustls::ServerConfig>) -> Self {
        self.tls = Some(Tls::from(config));
        self
    }

    /// Starts the broker.
    ///
    /// # Errors
    /// The address is in use, or does not belong to this machine.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn start(self) -> io::Result<Broker> {
        let listener = TcpListener::bind(self.address).await?;
        let address = listener.local_addr()?;
        let secure = self.tls.is_some();
        let shared = Shared::new(
            self.config,
            self.users,
            &self.hosts,
            self.memory_max,
            self.version,
        );
        let shared = Arc::new(shared);
        let tasks = [
            tokio::spawn(listen(Arc::clone(&shared), listener, self.tls)),
            tokio::spawn(Arc::clone(&shared).keep_time()),
        ];
        Ok(Broker {
            shared,
            address,
            secure,
            tasks,
        })
    }
}
