//! Private RabbitMQ nodes.
//!
//! Each node has its own directory, ports and cookie. It listens on the loopback address only, and uses neither epmd
//! nor a system service. It ends with the [`Broker`], or with the test's process, even if that is killed. A
//! [shared](Broker::shared) node ends with the run of the tests.
//!
//! To stop, kill or drop a node panics if the node listens on another address, or has started epmd.

mod cluster;
mod config;
mod control;
mod install;
mod listeners;
mod node;
mod operator;
mod ports;
mod shared;
mod tls;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tempfile::TempDir;

pub use cluster::Cluster;
pub use config::Builder;
pub use control::ControlError;
pub use install::{NotInstalled, Version};
pub use operator::Vhost;
pub use tls::{Certificates, Tls};

use install::Install;
use node::{Node, Signal};
use ports::Ports;

/// How long a node may take to start. It takes one to three seconds on an idle machine, and
/// minutes beside several clusters on two cores.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a node may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A private RabbitMQ node.
///
/// [`stop`](Self::stop), [`kill`](Self::kill), [`pause`](Self::pause) and similar methods take `&self`, so that a test
/// can call them while its other tasks use the node. When the last clone is dropped, the node is killed and its
/// directory removed.
#[derive(Clone)]
pub struct Broker(Arc<Inner>);

struct Inner {
    version: Version,
    install: Install,
    ports: Ports,
    plugins: bool,
    directory: PathBuf,
    /// `None` while the node is stopped, and for a shared node.
    node: Mutex<Option<Node>>,
    /// Removes the directory. Declared after the node, so that the node has ended by then.
    cleanup: Option<TempDir>,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// This version is not installed.
    #[error(transparent)]
    NotInstalled(#[from] NotInstalled),
    /// The system refused an operation.
    #[error("cannot set up a RabbitMQ node: {0}")]
    Io(#[from] std::io::Error),
    /// The node ended, or was not ready in time.
    #[error("RabbitMQ {series} {what}; from its log:\n{log}")]
    Node {
        /// The series, such as `4.1`.
        series: &'static str,
        /// What happened to the process.
        what: String,
        /// The first error in its log, and the last lines.
        log: String,
    },
}

impl Broker {
    /// Starts a node with the default configuration.
    ///
    /// # Panics
    /// The node is not installed, or does not start within two minutes. The message says why.
    pub async fn start(version: Version) -> Self {
        Self::builder(version).start().await
    }

    /// Returns a builder, for a node with other settings, plugins or TLS.
    pub fn builder(version: Version) -> Builder {
        Builder::new(version)
    }

    /// The node of this version that all tests of this run share, also from different processes. The first call starts
    /// it. Use your own [`vhost`](Self::vhost), and do not touch the node's policies and alarms. It cannot be stopped.
    ///
    /// # Panics
    /// Like [`start`](Self::start).
    pub async fn shared(version: Version) -> Self {
        Self::builder(version).shared("default").await
    }

    /// The version.
    pub fn version(&self) -> Version {
        self.0.version
    }

    /// The series that the node runs, such as `4.2`. Several count as one [`Version`].
    pub fn series(&self) -> &'static str {
        self.0.install.series
    }

    /// The address for AMQP without TLS.
    pub fn address(&self) -> SocketAddr {
        (self.0.ports.host, self.0.ports.amqp).into()
    }

    /// The address for AMQP over TLS.
    ///
    /// # Panics
    /// The node was built without [`Builder::tls`].
    pub fn tls_address(&self) -> SocketAddr {
        let port = self.0.ports.tls.expect("the node was built with TLS");
        (self.0.ports.host, port).into()
    }

    /// The URI of the user guest on the default vhost, `amqp://guest:guest@127.0.0.1:port/%2f`.
    pub fn uri(&self) -> String {
        self.uri_of("%2f")
    }

    /// The URI of the user guest on this vhost. The name must already be percent-encoded if it needs to be.
    fn uri_of(&self, vhost: &str) -> String {
        format!("amqp://guest:guest@{}/{vhost}", self.address())
    }

    /// The directory of the node's files.
    pub fn directory(&self) -> &Path {
        &self.0.directory
    }

    /// The node's log, of all its starts.
    pub fn log(&self) -> String {
        self.0.log()
    }

    /// The process id of the node.
    ///
    /// # Panics
    /// The node is not running.
    pub fn pid(&self) -> u32 {
        self.0.node().as_ref().expect("the node is running").pid()
    }

    /// Whether the node's process exists, frozen or not.
    pub fn is_running(&self) -> bool {
        self.0
            .node()
            .as_mut()
            .is_some_and(|node| node.exited().is_none())
    }

    /// Stops the node like an operator. Kills it if that takes longer than a minute.
    pub async fn stop(&self) {
        self.end(Signal::Terminate, STOP_TIMEOUT).await;
    }

    /// Kills the node. Nothing is written to disk, and connections get no close.
    pub async fn kill(&self) {
        self.end(Signal::Kill, Duration::ZERO).await;
    }

    async fn end(&self, signal: Signal, patience: Duration) {
        let node = self.0.node().take();
        if let Some(node) = node {
            let exposed = self.0.exposed();
            blocking(move || node.end(signal, patience)).await;
            assert!(exposed.is_empty(), "the node has opened {exposed:?}");
        }
    }

    /// Freezes the node. Its sockets stay open, and the system still accepts connections and bytes, but nobody answers.
    ///
    /// # Panics
    /// The node is not running.
    pub fn pause(&self) {
        self.0
            .node()
            .as_mut()
            .expect("the node is running")
            .freeze(true);
    }

    /// Ends [`pause`](Self::pause).
    ///
    /// # Panics
    /// The node is not running.
    pub fn resume(&self) {
        self.0
            .node()
            .as_mut()
            .expect("the node is running")
            .freeze(false);
    }

    /// Starts the stopped or killed node again, with the same ports and files.
    ///
    /// # Panics
    /// The node is running, or does not start within two minutes.
    pub async fn start_again(&self) {
        assert!(!self.is_running(), "the node is running already");
        let inner = Arc::clone(&self.0);
        if let Err(error) = blocking(move || inner.launch()).await {
            panic!("{error}");
        }
    }

    /// Calls [`stop`](Self::stop), then [`start_again`](Self::start_again).
    pub async fn restart(&self) {
        self.stop().await;
        self.start_again().await;
    }
}

impl Inner {
    /// Starts a node with these settings, in a new directory. Blocks until it is ready.
    fn start(builder: &Builder, directories: &tempfile::Builder) -> Result<Self, StartError> {
        let install = Install::find(builder.series)?;
        let mut attempts = 3;
        loop {
            let directory = directories.tempdir()?;
            let inner = Self {
                version: builder.version,
                install: install.clone(),
                ports: Ports::choose(builder.tls.is_some(), builder.cluster_port)?,
                plugins: !builder.plugins.is_empty(),
                directory: directory.path().to_owned(),
                node: Mutex::new(None),
                cleanup: Some(directory),
            };
            builder.write_files(&inner.ports, &inner.directory)?;
            attempts -= 1;
            match inner.launch() {
                Ok(()) => return Ok(inner),
                // Another process took one of the ports after it was chosen.
                Err(StartError::Node { log, .. }) if attempts > 0 && log.contains("eaddrinuse") => {
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Starts the node's process. Blocks until it is ready.
    fn launch(&self) -> Result<(), StartError> {
        let deadline = Instant::now() + START_TIMEOUT;
        let before = self.log().len();
        let mut node = Node::spawn(&self.install, &self.ports, &self.directory, self.plugins)?;
        loop {
            // Asks the node itself. A connection to its port would appear in its statistics.
            if self
                .log()
                .get(before..)
                .is_some_and(|log| log.contains("Server startup complete"))
            {
                *self.node() = Some(node);
                return Ok(());
            }
            let what = match node.exited() {
                Some(status) => format!("ended while starting ({status})"),
                None if Instant::now() > deadline => {
                    format!("was not ready within {} s", START_TIMEOUT.as_secs())
                }
                None => {
                    std::thread::sleep(Duration::from_millis(10));
                    continue;
                }
            };
            drop(node);
            return Err(StartError::Node {
                series: self.install.series,
                what,
                log: excerpt(self.log().get(before..).unwrap_or_default()),
            });
        }
    }

    fn log(&self) -> String {
        let bytes = fs::read(self.directory.join(node::LOG)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn node(&self) -> MutexGuard<'_, Option<Node>> {
        self.node.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let exposed = self.exposed();
            assert!(exposed.is_empty(), "the node has opened {exposed:?}");
        }
    }
}

/// Runs a blocking function where that is allowed.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// The part of a log that explains a failure: the first error, and the last lines.
fn excerpt(log: &str) -> String {
    const FIRST: usize = 25;
    const LAST: usize = 15;
    let lines: Vec<&str> = log.lines().collect();
    let first = lines
        .iter()
        .position(|line| line.contains("[error]"))
        .unwrap_or(lines.len());
    let last = lines.len().saturating_sub(LAST);
    match first + FIRST < last {
        true => {
            let parts = [&lines[first..first + FIRST], &["..."], &lines[last..]];
            parts.concat().join("\n")
        }
        false => lines[first.min(last)..].join("\n"),
    }
}
