use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io;
#[cfg(unix)]
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use rand::distr::{Alphanumeric, SampleString as _};

use super::install::OPTIONAL;
use super::ports::Ports;
use super::{Broker, Inner, StartError, Tls, Version, blocking};

/// What the nodes of a cluster know of each other.
const COOKIE: &str = ".erlang.cookie";

/// The settings of a node that is not started yet.
#[derive(Debug, Clone)]
pub struct Builder {
    pub(super) version: Version,
    /// The directory of the installation, such as `4.1`.
    pub(super) series: &'static str,
    pub(super) plugins: Vec<String>,
    pub(super) tls: Option<Tls>,
    /// The port for connections between the nodes of a cluster.
    pub(super) cluster_port: Option<u16>,
    cookie: String,
    transient_queues: bool,
    config: String,
}

impl Builder {
    pub(super) fn new(version: Version) -> Self {
        Self {
            version,
            series: version.series(),
            plugins: Vec::new(),
            tls: None,
            cluster_port: None,
            transient_queues: false,
            cookie: Alphanumeric.sample_string(&mut rand::rng(), 32),
            config: String::new(),
        }
    }

    /// The settings of a node of any series that `scripts/setup` knows, such as `4.1`. A node of 4.4
    /// counts as [`Version::V4_3`], and one of 3.13, 4.1 or 4.2 as [`Version::V4_0`]. Like
    /// [`Version::V4_3`], the name `4.3` stands for 4.4 if only that is installed.
    ///
    /// # Errors
    /// The series is unknown. The text lists the known ones.
    pub fn of_series(name: &str) -> Result<Self, String> {
        let usual = Version::all()
            .iter()
            .map(|&version| (version.name(), version));
        let known: BTreeMap<&'static str, Version> = usual.chain(OPTIONAL).collect();
        let Some((&series, &version)) = known.get_key_value(name) else {
            let names: Vec<&str> = known.into_keys().collect();
            return Err(format!(
                "RabbitMQ {name} is not known here: {}",
                names.join(", ")
            ));
        };
        let series = match series == version.name() {
            true => version.default_series(),
            false => series,
        };
        Ok(Self {
            series,
            ..Self::new(version)
        })
    }

    /// Adds to the node's `rabbitmq.conf`: one or several lines such as `channel_max = 10`.
    #[must_use]
    pub fn config(mut self, lines: &str) -> Self {
        self.config.push_str(lines);
        self.config.push('\n');
        self
    }

    /// Lets RabbitMQ 4.3 declare queues that are neither durable nor exclusive. By default it refuses them, as RabbitMQ's
    /// own builds do.
    #[must_use]
    pub fn permit_transient_queues(mut self) -> Self {
        self.transient_queues = true;
        self
    }

    /// Enables a plugin, `rabbitmq_auth_mechanism_ssl` for example. A node with plugins starts more slowly.
    #[must_use]
    pub fn plugin(mut self, name: &str) -> Self {
        self.plugins.push(name.to_owned());
        self
    }

    /// Makes the node accept TLS on a second port. The files must exist at each start of the node.
    #[must_use]
    pub fn tls(mut self, tls: &Tls) -> Self {
        self.tls = Some(tls.clone());
        self
    }

    /// Starts the node.
    ///
    /// # Panics
    /// The node is not installed, or does not start within two minutes. The message says why.
    pub async fn start(self) -> Broker {
        match self.try_start().await {
            Ok(broker) => broker,
            Err(error) => panic!("{error}"),
        }
    }

    /// Starts the node.
    ///
    /// # Errors
    /// The node is not installed, or does not start within two minutes.
    pub async fn try_start(self) -> Result<Broker, StartError> {
        let start = move || Inner::start(&self, tempfile::Builder::new().prefix("amqp-broker-"));
        Ok(Broker(Arc::new(blocking(start).await?)))
    }

    /// Writes the files that a node reads at its start.
    pub(super) fn write_files(&self, ports: &Ports, directory: &Path) -> io::Result<()> {
        // The directory is the node's HOME. Erlang requires that only the owner can read the cookie.
        #[cfg(unix)]
        fs::set_permissions(directory, fs::Permissions::from_mode(0o700))?;
        fs::write(directory.join(COOKIE), &self.cookie)?;
        #[cfg(unix)]
        fs::set_permissions(directory.join(COOKIE), fs::Permissions::from_mode(0o600))?;
        fs::write(
            directory.join("enabled_plugins"),
            format!("[{}].", self.plugins.join(",")),
        )?;
        fs::write(directory.join("rabbitmq.conf"), self.rabbitmq_conf(ports))
    }

    fn rabbitmq_conf(&self, ports: &Ports) -> String {
        let mut conf = format!(
            "listeners.tcp.1 = {}:{}\n\
             log.console = true\nlog.console.level = info\nlog.file = false\n",
            ports.host, ports.amqp
        );
        if let (Some(tls), Some(port)) = (&self.tls, ports.tls) {
            let verify = if tls.client_certificates {
                "verify_peer"
            } else {
                "verify_none"
            };
            write!(
                conf,
                "listeners.ssl.1 = {}:{port}\n\
                 ssl_options.cacertfile = {}\nssl_options.certfile = {}\nssl_options.keyfile = {}\n\
                 ssl_options.verify = {verify}\nssl_options.fail_if_no_peer_cert = {}\n",
                ports.host,
                tls.ca.display(),
                tls.certificate.display(),
                tls.key.display(),
                tls.client_certificates,
            )
            .expect("a string takes all that is written to it");
        }
        if self.version == Version::V4_3 {
            let permit = self.transient_queues;
            writeln!(
                conf,
                "deprecated_features.permit.transient_nonexcl_queues = {permit}"
            )
            .expect("a string takes all that is written to it");
        }
        conf.push_str(&self.config);
        conf
    }
}
