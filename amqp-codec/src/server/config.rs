use std::borrow::ToOwned;
use std::string::String;
use std::time::Duration;
use std::vec::Vec;

use super::feature::capabilities;
use super::{Decision, Feature, Quirk};
use crate::connection::Tune;
use crate::frame::{FRAME_MIN_SIZE, FRAME_OVERHEAD};
use crate::link::handshake::ServerHandshake;
use crate::{Limits, Table, Value};

/// Declares the settings. Each has a field, a default and a setter.
macro_rules! settings {
    ($(#[$docs:meta])* pub struct Config { $($(#[$doc:meta])* $name:ident: $type:ty = $default:expr,)* }) => {
        $(#[$docs])*
        #[derive(Debug, Clone)]
        #[non_exhaustive]
        pub struct Config {
            $($(#[$doc])* pub $name: $type,)*
            features: Vec<Feature>,
        }

        impl Default for Config {
            fn default() -> Self {
                Config { $($name: $default,)* features: DEFAULT_FEATURES.to_vec() }
            }
        }

        impl Config {
            $(
                #[doc = concat!("Sets the field `", stringify!($name), "`.")]
                #[must_use]
                pub fn $name(mut self, $name: $type) -> Self {
                    self.$name = $name;
                    self
                }
            )*
        }
    };
}

settings! {
    /// The settings of the server side: properties and limits.
    ///
    /// Start from [`Config::new`]. `Config::default()` suits only a broker that answers each event
    /// at once and has all the features of RabbitMQ.
    ///
    /// Each limit is for one connection. The defaults are those of RabbitMQ 4.0, if it has the
    /// setting.
    pub struct Config {
        /// Sent in connection.start: product, version and capabilities. By default those of this package, with the
        /// capabilities of the chosen features. Insert your own `product` and `version`; a new table
        /// would also replace the capabilities.
        server_properties: Table<'static> = server_properties(DEFAULT_FEATURES),
        /// The login mechanisms, separated by spaces. Default: `PLAIN AMQPLAIN`.
        mechanisms: String = "PLAIN AMQPLAIN".to_owned(),
        /// How many channels a connection may have open; 0 for no limit. Default: 2,047.
        channel_max: u16 = 2047,
        /// The largest frame in bytes: at least 4,096, or 0 for no limit. As on RabbitMQ, a client's
        /// frame may exceed it by the eight bytes around the payload, which AMQPStorm does not
        /// count. Default: 131,072.
        frame_max: u32 = 131_072,
        /// A client that asks for a `frame_max` below this many bytes is disconnected. Values below
        /// 4,096, the minimum of the protocol, have no effect. Default: 0.
        frame_min: u32 = 0,
        /// The proposed heartbeat interval in seconds; 0 for none. The client decides. Default: 60.
        heartbeat: u16 = 60,
        /// How long it may take until the connection is open. That includes the time that the
        /// broker takes to answer the login and the virtual host. Default: 10 seconds.
        handshake_timeout: Duration = Duration::from_secs(10),
        /// How long a client may take to answer connection.close. Default: 30 seconds.
        close_timeout: Duration = Duration::from_secs(30),
        /// The largest body of a message in bytes. A larger one closes its channel with 406,
        /// unless the broker takes [`Decision::TooLarge`]. Default: 16 MiB.
        message_max: u64 = 16 << 20,
        /// The size of the incomplete messages of all channels in bytes. If they exceed it, the connection is closed
        /// with 506. Default: 256 MiB.
        assembly_max: usize = 256 << 20,
        /// How many consumers a connection may have. Another one closes the connection with 530. Default: 65,536.
        consumer_max: usize = 65_536,
        /// How many publishes of a connection may wait for their confirm. At this number, the connection stops reading
        /// from the client until the broker confirms one. Default: 1,048,576.
        unconfirmed_max: usize = 1 << 20,
        /// How many bytes may wait to be written. Above it, [`deliver`](super::Connection::deliver) finds no room, and
        /// the connection stops reading from a client that does not read replies. Default: 1 MiB.
        output_max: usize = 1 << 20,
        /// How many bytes of publishes and commits may wait for the broker's answer. At this size,
        /// the connection stops reading at the client's next publish. A message counts with its
        /// [`size`](super::Message::size) and 256 bytes more.
        ///
        /// With a limit, the broker must answer every [`Event::Publish`](super::Event::Publish),
        /// even without confirms and after the end of its channel. Default: none; 8 MiB with
        /// [`new`](Self::new).
        unanswered_max: Option<usize> = None,
        /// How many bytes of uncommitted publishes the connection keeps for
        /// [`take_commit`](super::Connection::take_commit). A publish above that closes its channel
        /// with 406. RabbitMQ has no such limit.
        ///
        /// With `None` it keeps none: the broker gets each as an event with
        /// [`in_transaction`](super::Publish::in_transaction), and must answer tx.rollback too.
        /// With `unanswered_max`, answer such a publish without waiting for its commit.
        /// Default: `None`; 32 MiB with [`new`](Self::new).
        transaction_max: Option<usize> = None,
        /// How many bytes of frames are set aside while their channels wait for the answer to a
        /// request. Up to this size, the other channels go on. Default: 0; 1 MiB with
        /// [`new`](Self::new).
        read_ahead_max: usize = 0,
        /// How many basic.get may wait for the broker's answer, for each of which it may have a
        /// message in memory. At this number, the connection stops reading at the client's next
        /// get. 0 counts as 1. Default: none; 4 with [`new`](Self::new).
        get_max: Option<usize> = None,
        /// What the broker decides in place of the connection. Default: nothing.
        decisions: Vec<Decision> = Vec::new(),
        /// The habits of other brokers to imitate. Default: [`Quirk::AnyChannelNumber`] and
        /// [`Quirk::ConfirmsBeforeReturn`]; none with [`new`](Self::new).
        quirks: Vec<Quirk> = Vec::from([Quirk::AnyChannelNumber, Quirk::ConfirmsBeforeReturn]),
    }
}

/// The largest frame before tune. Logins with a token need more than the 4,096 bytes of the specification.
const HANDSHAKE_FRAME_MAX: u32 = 8192;

/// The features of the default settings: those of RabbitMQ.
const DEFAULT_FEATURES: &[Feature] = &[
    Feature::Transactions,
    Feature::ExchangeBindings,
    Feature::ConsumerPriorities,
    Feature::DirectReplyTo,
];

fn server_properties(features: &[Feature]) -> Table<'static> {
    let capabilities = capabilities(features).map(|name| (name, Value::from(true)));
    let capabilities = Table::try_from_iter(capabilities).unwrap_or_default();
    let about = [
        ("capabilities", Value::from(capabilities)),
        ("copyright", "the authors of amqp-broker".into()),
        ("host", "localhost".into()),
        (
            "information",
            "Licensed under the MIT or Apache-2.0 licence".into(),
        ),
        ("platform", "Rust".into()),
        ("product", "amqp-broker".into()),
        ("version", env!("CARGO_PKG_VERSION").into()),
    ];
    Table::try_from_iter(about).unwrap_or_default()
}

impl Config {
    /// The settings for a broker that has these features, and may answer any event late.
    ///
    /// They differ from the defaults in `unanswered_max`, `transaction_max`, `read_ahead_max`,
    /// `get_max` and `quirks`.
    ///
    /// ```
    /// use amqp_codec::server::{Config, Feature};
    ///
    /// let mut config = Config::new(&[Feature::Transactions]).message_max(1 << 20);
    /// config.server_properties.insert("product", "my-broker").unwrap();
    /// assert_eq!(config.server_properties.get_str("product"), Some("my-broker"));
    /// ```
    pub fn new(features: &[Feature]) -> Self {
        Config {
            server_properties: server_properties(features),
            unanswered_max: Some(8 << 20),
            transaction_max: Some(32 << 20),
            read_ahead_max: 1 << 20,
            get_max: Some(4),
            quirks: Vec::new(),
            features: features.to_vec(),
            ..Config::default()
        }
    }

    /// The settings for a proxy in front of RabbitMQ. They have RabbitMQ's features, and leave each
    /// [`Decision`] to the proxy. `transaction_max` is `None`, so the publishes of a transaction
    /// come one by one, for the broker to keep. The rest is as in [`new`](Self::new).
    pub fn proxy() -> Self {
        Config::new(DEFAULT_FEATURES)
            .decisions(Decision::ALL.to_vec())
            .transaction_max(None)
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(super) fn leaves(&self, decision: Decision) -> bool {
        self.decisions.contains(&decision)
    }

    pub(super) fn imitates(&self, quirk: Quirk) -> bool {
        self.quirks.contains(&quirk)
    }

    pub(super) fn handshake(&self) -> ServerHandshake {
        ServerHandshake::new()
            .properties(self.server_properties.as_borrowed())
            .mechanisms(&self.mechanisms)
            .tune(self.proposal())
    }

    pub(super) fn proposal(&self) -> Tune {
        Tune {
            channel_max: self.channel_max,
            frame_max: self.frame_max,
            heartbeat: self.heartbeat,
        }
    }

    /// The limits of decoding during the handshake, until tune-ok.
    pub(super) fn handshake_limits(&self) -> Limits {
        self.limits(FRAME_MIN_SIZE)
            .method_frame_max(HANDSHAKE_FRAME_MAX)
    }

    /// The limits of decoding after tune-ok.
    pub(super) fn limits(&self, frame_max: u32) -> Limits {
        #[expect(clippy::cast_possible_truncation, reason = "it is 8")]
        let excess = FRAME_OVERHEAD as u32;
        Limits::server(frame_max.saturating_add(excess)).body_max(self.message_max)
    }
}
