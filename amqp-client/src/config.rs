//! The options of a connection.

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::link::Wanted;
pub use amqp_codec::link::WantedHeartbeat;
use amqp_codec::{ShortStr, Table, Value, short, table};

use crate::auth::{Credentials, Mechanism, Sasl, Secret};
use crate::error::Refiner;

mod broker;
mod confirm;
mod limits;
mod tls;

pub use broker::BrokerKind;
pub use confirm::ConfirmOptions;
#[cfg(feature = "tokio")]
pub(crate) use confirm::DEFAULT_WAIT;
pub use limits::Limits;
pub(crate) use tls::Pem;
pub use tls::{ServerName, Tls, TlsConfigError, TlsVersion, Verify};

/// The options of a connection: addresses, credentials, limits and deadlines. A URI can set many of them:
///
/// ```
/// use std::time::Duration;
/// use amqp_client::ConnectOptions;
///
/// # fn options() -> Result<ConnectOptions, amqp_client::UriError> {
/// let options = ConnectOptions::try_from("amqp://app:secret@rabbit-1/orders?heartbeat=10")?
///     .address("rabbit-2", 5672)
///     .connection_name("order-service")
///     .confirm_deadline(Duration::from_secs(5));
/// # Ok(options)
/// # }
/// ```
///
/// `Debug` never shows the password.
#[derive(Debug, Clone)]
#[must_use]
pub struct ConnectOptions {
    pub(crate) addresses: Vec<(String, u16)>,
    pub(crate) virtual_host: String,
    pub(crate) credentials: Credentials,
    pub(crate) mechanisms: Vec<Arc<dyn Mechanism>>,
    pub(crate) connection_name: Option<String>,
    pub(crate) client_properties: Table<'static>,
    pub(crate) locale: String,
    pub(crate) heartbeat: WantedHeartbeat,
    pub(crate) limits: Limits,
    pub(crate) deadlines: Deadlines,
    /// Whether the connect deadline is the `connection_timeout` of a URI.
    pub(crate) has_deadline_from_uri: bool,
    pub(crate) tls: Option<Tls>,
    pub(crate) joins_acks: bool,
    pub(crate) has_lenient_body_frames: bool,
    pub(crate) broker: Option<BrokerKind>,
    pub(crate) refiner: Option<Refiner>,
}

/// How long each operation may take before it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Deadlines {
    pub(crate) connect: Duration,
    pub(crate) handshake: Duration,
    pub(crate) rpc: Duration,
    pub(crate) close: Duration,
    pub(crate) confirm: Duration,
}

/// An invalid option, found before connecting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The virtual host does not fit into a short string.
    #[error("the virtual host has {len} bytes, at most 255 are possible")]
    VirtualHostTooLong {
        /// The length of the virtual host name in bytes.
        len: usize,
    },
    /// The locale does not fit into a short string.
    #[error("the locale has {len} bytes, at most 255 are possible")]
    LocaleTooLong {
        /// The length of the locale in bytes.
        len: usize,
    },
    /// The maximum frame size is smaller than the protocol allows.
    #[error("frame_max is {frame_max}, the protocol's minimum is 4096 bytes")]
    FrameMaxTooSmall {
        /// The configured value in bytes.
        frame_max: u32,
    },
    /// One of the [`Limits`] is below its minimum.
    #[error("the limit {limit} is below its minimum of {minimum}")]
    LimitTooSmall {
        /// The name of the limit.
        limit: &'static str,
        /// The minimum.
        minimum: u32,
    },
    /// [`Limits::events`] is 0, or more than 65,536.
    #[error("the limit `events` is {0}, and must be from 1 to 65536")]
    EventsOutOfRange(usize),
    /// The list of authentication mechanisms is empty.
    #[error("no authentication mechanism is configured")]
    NoMechanism,
    /// A float in the client properties is infinite or NaN. RabbitMQ ends the connection if it receives such a value.
    #[error("a float in the client properties is not finite")]
    NonFiniteProperty,
    /// The TLS options are invalid.
    #[error(transparent)]
    Tls(#[from] TlsConfigError),
}

impl Default for ConnectOptions {
    fn default() -> Self {
        ConnectOptions {
            addresses: Vec::new(),
            virtual_host: "/".to_owned(),
            credentials: Credentials::default(),
            mechanisms: vec![Arc::new(Sasl::Plain), Arc::new(Sasl::AmqPlain)],
            connection_name: None,
            client_properties: default_client_properties(),
            locale: "en_US".to_owned(),
            heartbeat: WantedHeartbeat::default(),
            limits: Limits::default(),
            deadlines: Deadlines::default(),
            has_deadline_from_uri: false,
            tls: None,
            joins_acks: true,
            has_lenient_body_frames: false,
            broker: None,
            refiner: None,
        }
    }
}

impl Default for Deadlines {
    fn default() -> Self {
        let default_deadline = Duration::from_secs(30);
        Deadlines {
            connect: default_deadline,
            handshake: Duration::from_secs(10),
            rpc: default_deadline,
            close: default_deadline,
            confirm: default_deadline,
        }
    }
}

impl Deadlines {
    /// Caps each deadline at [`NEVER`], so that adding the deadline to an `Instant` does not overflow.
    #[cfg(feature = "tokio")]
    pub(crate) fn clamped(self) -> Self {
        Deadlines {
            connect: self.connect.min(NEVER),
            handshake: self.handshake.min(NEVER),
            rpc: self.rpc.min(NEVER),
            close: self.close.min(NEVER),
            confirm: self.confirm.min(NEVER),
        }
    }
}

/// A duration of 30 years, which stands for "no deadline". Adding a longer duration to an `Instant` might overflow.
pub(crate) const NEVER: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

impl From<&ConnectOptions> for ConnectOptions {
    fn from(options: &ConnectOptions) -> Self {
        options.clone()
    }
}

impl ConnectOptions {
    /// Creates the default options: user `guest` at localhost, virtual host `/`, and the limits that the server
    /// proposes.
    pub fn new() -> Self {
        ConnectOptions::default()
    }

    /// Adds an address. `host` is a host name or an IP address (IPv6 without brackets). If no address is added, the
    /// client connects to localhost on the default port. If a host name resolves to several IP addresses, the client
    /// tries them in the resolver's order.
    ///
    /// The addresses are tried in order until a connection is open. Each address gets an equal share of the time left
    /// until the connect deadline, but at least a second. The deadline may therefore pass before all addresses are
    /// tried.
    ///
    /// The client tries the next address after any error that may be specific to one address: a failure of name
    /// resolution, TCP or TLS, a timeout, a protocol violation, too many connections, or a close by the server with a
    /// code such as 320 or 541. The client gives up if the other addresses would fail in the same way: the server
    /// refuses the credentials (403) or the virtual host (530), or client and server cannot agree on an authentication
    /// mechanism or on limits.
    pub fn address(mut self, host: impl Into<String>, port: u16) -> Self {
        let mut host: String = host.into();
        // A URI cannot be resolved, and its password must reach neither an error nor a name server.
        let lowercase: String = host.to_ascii_lowercase();
        if lowercase.contains("amqp://") || lowercase.contains("amqps://") {
            host = "<a URI in place of a host>".to_owned();
        }
        self.addresses.push((host, port));
        self
    }

    /// Sets the virtual host. Default: `/`. An empty name is valid.
    pub fn virtual_host(mut self, name: impl Into<String>) -> Self {
        self.virtual_host = name.into();
        self
    }

    /// Sets the user name and password. Default: `guest` and `guest`.
    pub fn credentials(mut self, username: impl Into<String>, password: impl Into<Secret>) -> Self {
        self.credentials = Credentials {
            username: username.into(),
            password: password.into(),
        };
        self
    }

    /// Uses only this authentication mechanism. Default: PLAIN, or AMQPLAIN if the server does not offer PLAIN.
    pub fn mechanism(self, mechanism: impl Mechanism + 'static) -> Self {
        self.mechanisms([Arc::new(mechanism) as Arc<dyn Mechanism>])
    }

    /// Sets the authentication mechanisms, in order of preference. The client uses the first mechanism in this list
    /// that the server supports.
    pub fn mechanisms(mut self, mechanisms: impl IntoIterator<Item = Arc<dyn Mechanism>>) -> Self {
        self.mechanisms = mechanisms.into_iter().collect();
        self
    }

    /// Sets the name that the broker shows in its list of connections. By default a `Connection` has
    /// none, and a `Client` takes the program's file and the connection's role, as in `billing (main)`.
    pub fn connection_name(mut self, name: impl Into<String>) -> Self {
        self.connection_name = Some(name.into());
        self
    }

    /// Adds client properties. Each property replaces an existing property of the same name, including the defaults
    /// `product`, `version`, `platform` and `capabilities`. Keep the properties short, because they are sent in the
    /// connection.start-ok frame, which RabbitMQ before 4.1 limits to 4096 bytes.
    ///
    /// A `capabilities` table replaces all capabilities that this crate announces. The broker uses only the announced
    /// capabilities.
    pub fn client_properties(mut self, properties: Table<'static>) -> Self {
        for (name, value) in &properties {
            set(&mut self.client_properties, name, value);
        }
        self
    }

    /// Sets the locale of the broker's reply texts. Default: `en_US`, the only locale that RabbitMQ supports.
    pub fn locale(mut self, locale: impl Into<String>) -> Self {
        self.locale = locale.into();
        self
    }

    /// Sets the heartbeat interval. A plain number is in seconds, and 0 turns heartbeats off. Default: the server's
    /// proposal.
    pub fn heartbeat(mut self, heartbeat: impl Into<WantedHeartbeat>) -> Self {
        self.heartbeat = heartbeat.into();
        self
    }

    /// See [`Limits::channels`].
    pub fn channel_max(mut self, channels: u16) -> Self {
        self.limits.channels = channels;
        self
    }

    /// See [`Limits::frame_bytes`]. If `bytes` is below 8192, RabbitMQ since 4.1 refuses the connection.
    pub fn frame_max(mut self, bytes: u32) -> Self {
        self.limits.frame_bytes = bytes;
        self
    }

    /// Sends a frame for each ack, for example to test a broker. By default, the acks of a channel that wait for the same
    /// write become one frame with `multiple`, up to the first delivery that is still unsettled.
    pub fn without_joined_acks(mut self) -> Self {
        self.joins_acks = false;
        self
    }

    /// Accepts body frames that the protocol forbids, but that RobustMQ sends: an empty one after an empty body, and
    /// one above the negotiated `frame_max`. The smaller of [`Limits::message_bytes`] and [`Limits::assembly_bytes`]
    /// then limits a body frame. By default, such a frame closes the connection.
    ///
    /// A frame above that limit still closes it, because only a body in several frames can be
    /// skipped. So does a method between the frames of a message.
    pub fn lenient_body_frames(mut self) -> Self {
        self.has_lenient_body_frames = true;
        self
    }

    /// Says which broker this is, for example because a proxy hides it. Default: the client recognizes the broker by
    /// the properties that it announces.
    ///
    /// The client then relies on the behaviour of that broker. If you name the wrong one, messages can be lost without
    /// a report. [`BrokerKind::Other`] is right for every broker.
    pub fn broker(mut self, broker: BrokerKind) -> Self {
        self.broker = Some(broker);
        self
    }

    /// Replaces all [`Limits`], including those set by `channel_max`, `frame_max` and `outgoing_buffer`.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// How long opening a connection may take in total, including name resolution, TLS and the AMQP handshake for all
    /// addresses. Default: 30 seconds.
    pub fn connect_deadline(mut self, deadline: Duration) -> Self {
        self.deadlines.connect = deadline;
        self.has_deadline_from_uri = false;
        self
    }

    /// How long the AMQP handshake with one address may take, from the protocol header to open-ok. The same time limit
    /// applies separately to the TLS handshake. Default: 10 seconds, like RabbitMQ's own timeout.
    pub fn handshake_deadline(mut self, deadline: Duration) -> Self {
        self.deadlines.handshake = deadline;
        self
    }

    /// How long the reply to a synchronous method may take. Default: 30 seconds.
    pub fn rpc_deadline(mut self, deadline: Duration) -> Self {
        self.deadlines.rpc = deadline;
        self
    }

    /// How long closing a connection or channel may take, including the wait for confirms. Default: 30 seconds.
    pub fn close_deadline(mut self, deadline: Duration) -> Self {
        self.deadlines.close = deadline;
        self
    }

    /// How long a publish waits for its confirm before its outcome is reported as unknown. Default: 30 seconds. A
    /// channel with its own [`ConfirmOptions`] uses [`ConfirmOptions::timeout`] instead.
    pub fn confirm_deadline(mut self, deadline: Duration) -> Self {
        self.deadlines.confirm = deadline;
        self
    }

    /// See [`Limits::outgoing_bytes`].
    pub fn outgoing_buffer(mut self, bytes: usize) -> Self {
        self.limits.outgoing_bytes = bytes;
        self
    }

    /// Connects with TLS. Needs the feature `rustls`.
    ///
    /// **This replaces all earlier TLS settings, including those of a URI**, such as `cacertfile`
    /// and `certfile`. Set them on `tls` instead:
    ///
    /// ```
    /// use amqp_client::ConnectOptions;
    /// use amqp_client::config::Tls;
    ///
    /// let tls = Tls::new()
    ///     .pin_file("brokers.pem")
    ///     .client_certificate_files("client.pem", "client.key");
    /// let options = ConnectOptions::try_from("amqps://mq1?auth_mechanism=external")?.tls(tls);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Whether the options ask for TLS, as an `amqps` URI does.
    pub fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The names of the options that differ from their defaults, and that only the tokio driver can heed.
    pub(crate) fn for_the_driver(&self) -> impl Iterator<Item = &'static str> + use<> {
        let (set, default): (&Limits, Limits) = (&self.limits, Limits::default());
        let is_set: [(&str, bool); 6] = [
            ("tls", self.uses_tls()),
            (
                "connect_deadline",
                self.deadlines.connect != Deadlines::default().connect,
            ),
            (
                "undelivered_bytes",
                set.undelivered_bytes != default.undelivered_bytes,
            ),
            (
                "returned_messages",
                set.returned_messages != default.returned_messages,
            ),
            (
                "returned_bytes",
                set.returned_bytes != default.returned_bytes,
            ),
            ("events", set.events != default.events),
        ];
        is_set
            .into_iter()
            .filter_map(|(name, is_set)| is_set.then_some(name))
    }

    /// Checks the options.
    ///
    /// # Errors
    /// Returns an error for the first invalid option.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.virtual_host.len() > ShortStr::MAX_LEN {
            return Err(ConfigError::VirtualHostTooLong {
                len: self.virtual_host.len(),
            });
        }
        if self.locale.len() > ShortStr::MAX_LEN {
            return Err(ConfigError::LocaleTooLong {
                len: self.locale.len(),
            });
        }
        if self.mechanisms.is_empty() {
            return Err(ConfigError::NoMechanism);
        }
        if self.client_properties.has_non_finite() {
            return Err(ConfigError::NonFiniteProperty);
        }
        if let Some(tls) = &self.tls {
            tls.validate()?;
        }
        self.limits.validate()
    }

    /// The limits to ask for in tune-ok.
    pub(crate) fn wanted(&self) -> Wanted {
        Wanted::default()
            .channel_max(self.limits.channels)
            .frame_max(self.limits.frame_bytes)
            .heartbeat(self.heartbeat)
    }

    /// Returns the addresses to try, in order. The list is never empty.
    pub fn addresses_or_default(&self) -> Vec<(String, u16)> {
        if self.addresses.is_empty() {
            vec![(
                "localhost".to_owned(),
                if self.tls.is_some() { 5671 } else { 5672 },
            )]
        } else {
            self.addresses.clone()
        }
    }

    /// Returns the client properties to send in start-ok, including the connection name.
    pub(crate) fn start_ok_properties(&self) -> Table<'static> {
        let mut properties = self.client_properties.clone();
        if let Some(name) = &self.connection_name {
            set(
                &mut properties,
                short!("connection_name"),
                Value::from(name.as_str()),
            );
        }
        properties
    }
}

fn set(table: &mut Table<'static>, name: ShortStr<'_>, value: Value<'_>) {
    table.remove(name.as_bytes());
    table.extend([(name, value)]);
}

fn default_client_properties() -> Table<'static> {
    table! {
        "product" => env!("CARGO_PKG_NAME"),
        "version" => env!("CARGO_PKG_VERSION"),
        "platform" => "Rust",
        "capabilities" => table! {
            "publisher_confirms" => true,
            "exchange_exchange_bindings" => true,
            "basic.nack" => true,
            "consumer_cancel_notify" => true,
            "connection.blocked" => true,
            "authentication_failure_close" => true,
        },
    }
}

#[cfg(feature = "tokio")]
#[cfg(test)]
mod tests;
