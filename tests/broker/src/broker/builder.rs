use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use amqp_codec::server::Config;
use tokio::net::TcpListener;

use super::Broker;
use super::access::{Permissions, Users};
use super::definitions::{self, Definitions, DefinitionsError};
use super::host::{DeprecatedFeature, Version};
use super::listener::listen;
use super::server::Shared;
use super::transport::Tls;

/// The settings of a broker that is not started yet.
#[must_use = "the broker begins with `start`"]
#[derive(Clone)]
pub struct Builder {
    address: SocketAddr,
    config: Config,
    users: Users,
    hosts: Vec<String>,
    definitions: Definitions,
    memory_max: usize,
    transaction_messages_max: Option<usize>,
    closes_channel_at_timeout: bool,
    version: Version,
    permitted: Vec<DeprecatedFeature>,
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
            definitions: Definitions::default(),
            memory_max: 1 << 30,
            transaction_messages_max: None,
            closes_channel_at_timeout: false,
            version: Version::default(),
            permitted: Vec::new(),
            tls: None,
        }
    }
}

impl Builder {
    /// The size of the largest file of [`definitions`](Self::definitions), in bytes: 32 MiB.
    pub const DEFINITIONS_MAX: usize = 32 << 20;

    /// Listens on this address instead of a free port of the loopback interface.
    pub fn address(mut self, address: SocketAddr) -> Self {
        self.address = address;
        self
    }

    /// Sets the properties and limits of connections, such as heartbeat, frame size and number of channels. By default those
    /// of [`Config`], and the mechanism `ANONYMOUS`, which logs in as `guest`.
    ///
    /// A `channel_max` of 2,047, the default of `Config`, stands for the default of the version,
    /// which is 256 as [`Version::V4_4`]. To raise that limit, choose another number, such as 2,048.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Chooses the broker to behave like. Default: RabbitMQ 4.0.
    pub fn version(mut self, version: Version) -> Self {
        self.version = version;
        self
    }

    /// Permits a feature that RabbitMQ denies by default since 4.3, like
    /// `deprecated_features.permit` in a node's configuration. The other versions permit them all.
    pub fn permit_deprecated(mut self, feature: DeprecatedFeature) -> Self {
        self.permitted.push(feature);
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

    /// Adds the users, virtual hosts, permissions, policies, exchanges, queues and bindings of a file that RabbitMQ has
    /// exported, like an import into a new node. The export of a single virtual host goes to the host that it names, or
    /// else to `/`.
    ///
    /// If the broker cannot honour a part, [`start`](Self::start) fails and lists all such parts.
    /// [`start_partial`](Self::start_partial) goes on without them.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let json = r#"{"queues": [{"name": "orders", "arguments": {"x-queue-type": "quorum"}}]}"#;
    /// let broker = amqp_broker::Broker::builder().definitions(json)?.start().await?;
    /// assert!(broker.queue("orders").exists());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The content or its patterns are too large, the patterns take too long to compile, or it is
    /// not a well-formed definitions file.
    pub fn definitions(self, json: impl AsRef<[u8]>) -> Result<Self, DefinitionsError> {
        self.read(json.as_ref(), None)
    }

    /// Like [`definitions`](Self::definitions), but adds this virtual host and puts the export of a single one there.
    ///
    /// # Errors
    /// Those of `definitions`, or the file is the export of a whole node.
    pub fn definitions_in(
        self,
        virtual_host: &str,
        json: impl AsRef<[u8]>,
    ) -> Result<Self, DefinitionsError> {
        self.virtual_host(virtual_host)
            .read(json.as_ref(), Some(virtual_host))
    }

    fn read(mut self, json: &[u8], host: Option<&str>) -> Result<Self, DefinitionsError> {
        definitions::read(
            json,
            host,
            &mut self.definitions,
            &mut self.users,
            &mut self.hosts,
        )?;
        Ok(self)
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

    /// Limits the publishes of one transaction, like `channel_tx_message_max` of RabbitMQ 4.3.6.
    /// Default: 10,000 as [`Version::V4_3`] and [`Version::V4_4`], and no limit as any other
    /// version.
    ///
    /// The first publish above the limit closes its channel with 406, and the transaction is
    /// discarded. Unroutable messages count, and acks do not. A commit or a rollback starts the
    /// count again. A limit of 0 refuses every publish in a transaction.
    pub fn transaction_messages_max(mut self, max: usize) -> Self {
        self.transaction_messages_max = Some(max);
        self
    }

    /// Closes the channel with 406 after a consumer timeout, instead of cancelling the consumer,
    /// like `consumer_timeout_response = close_channel` since RabbitMQ 4.3.7. As
    /// [`Version::V4_0`], the broker always does that.
    pub fn close_channel_at_consumer_timeout(mut self) -> Self {
        self.closes_channel_at_timeout = true;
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
    /// The address is in use, or does not belong to this machine. Or the broker cannot honour all
    /// [`definitions`](Self::definitions): then the kind is `InvalidInput`, and the inner error is
    /// [`DefinitionsError::NotHonoured`] or [`DefinitionsError::PatternTooSlow`].
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn start(self) -> io::Result<Broker> {
        let (broker, left_out) = self.start_partial().await?;
        if left_out.is_empty() {
            return Ok(broker);
        }
        broker.stop().await;
        Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            DefinitionsError::NotHonoured(left_out),
        ))
    }

    /// Starts the broker with the [`definitions`](Self::definitions) that it can honour. Returns the others, each as one
    /// line that names the part and the reason.
    ///
    /// # Errors
    /// The address is in use, or does not belong to this machine. Or matching the policies takes too
    /// long: then the kind is `InvalidInput`, and the inner error is
    /// [`DefinitionsError::PatternTooSlow`].
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn start_partial(mut self) -> io::Result<(Broker, Vec<String>)> {
        let listener = TcpListener::bind(self.address).await?;
        let address = listener.local_addr()?;
        let secure = self.tls.is_some();
        if self.version.rules().checks_imports {
            self.definitions
                .leave_out_refused(&mut self.users, self.version);
        }
        let mut shared = Shared::new(
            self.config,
            self.users,
            &self.hosts,
            self.memory_max,
            self.version,
            &self.permitted,
        );
        if let Some(max) = self.transaction_messages_max {
            shared.transaction_messages_max = max;
        }
        shared.closes_channel_at_timeout = self.closes_channel_at_timeout;
        let shared = Arc::new(shared);
        let left_out = self.definitions.apply(&shared);
        let left_out =
            left_out.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let tasks = [
            tokio::spawn(listen(Arc::clone(&shared), listener, self.tls)),
            tokio::spawn(Arc::clone(&shared).keep_time()),
        ];
        let broker = Broker {
            shared,
            address,
            secure,
            tasks,
        };
        Ok((broker, left_out))
    }
}
