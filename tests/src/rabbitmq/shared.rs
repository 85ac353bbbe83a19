//! Nodes that the tests of one run share. cargo-nextest gives each test a process of its own, so the tests find a node by
//! the name of its directory. The test that creates the directory starts the node, and the others wait for it.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use super::install::Install;
use super::ports::Ports;
use super::{Broker, Builder, Inner, START_TIMEOUT, StartError, blocking};

/// The file that appears in the node's directory when the node is ready. It has the ports.
const READY: &str = "ready";

/// The tests that one command runs.
struct Run {
    id: String,
    /// The process that lives as long as the run.
    owner: u32,
}

static RUN: LazyLock<Run> = LazyLock::new(|| match std::env::var("NEXTEST_RUN_ID") {
    Ok(id) => Run {
        owner: runner(&id).expect("the processes above this one are in /proc"),
        id,
    },
    Err(_) => Run {
        id: rand::random::<u64>().to_string(),
        owner: std::process::id(),
    },
});

/// The process that started the run: the nearest ancestor that lacks the run's variable. The parent may be a wrapper, such as
/// a profiler, which ends with this test.
fn runner(id: &str) -> Option<u32> {
    let variable: String = format!("NEXTEST_RUN_ID={id}");
    let mut pid: u32 = std::process::id();
    loop {
        let environment: Vec<u8> = fs::read(format!("/proc/{pid}/environ")).ok()?;
        if !environment
            .split(|byte| *byte == 0)
            .any(|it| it == variable.as_bytes())
        {
            return Some(pid);
        }
        let status: String = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let parent: &str = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        pid = parent.trim().parse().ok()?;
    }
}

impl Builder {
    /// The node that all tests of this run share under this name, as [`Broker::shared`] describes. The first call starts
    /// it, so all calls with one name must have the same settings.
    ///
    /// # Panics
    /// The node is not installed, or does not start within two minutes. The message says why.
    pub async fn shared(self, name: &str) -> Broker {
        let name = format!(
            "amqp-broker-{name}-{}-{}-{}",
            self.series, RUN.owner, RUN.id
        );
        match blocking(move || self.find_or_start(&name)).await {
            Ok(inner) => Broker(Arc::new(inner)),
            Err(error) => panic!("{error}"),
        }
    }

    fn find_or_start(&self, name: &str) -> Result<Inner, StartError> {
        let directory = std::env::temp_dir().join(name);
        let deadline = Instant::now() + 2 * START_TIMEOUT;
        loop {
            if let Some(ports) = read_ports(&directory) {
                return Ok(Inner {
                    version: self.version,
                    install: Install::find(self.series)?,
                    ports,
                    plugins: !self.plugins.is_empty(),
                    directory,
                    node: Mutex::new(None),
                    cleanup: None,
                });
            }
            match Inner::start(self, tempfile::Builder::new().prefix(name).rand_bytes(0)) {
                Ok(started) => share(started)?,
                // Another test is starting the node. If that fails, the directory goes, and this test tries.
                Err(StartError::Io(error))
                    if error.kind() == ErrorKind::AlreadyExists && Instant::now() < deadline =>
                {
                    std::thread::sleep(Duration::from_millis(50));
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Leaves the node and its directory to the run, and tells the other tests.
fn share(mut started: Inner) -> io::Result<()> {
    let node = started.node().take().expect("it was just started");
    node.leave_to(RUN.owner)?;
    let directory = started.cleanup.take().expect("it was just made").keep();
    let Ports {
        amqp,
        distribution,
        tls,
        ..
    } = started.ports;
    let tls = tls.map(|port| port.to_string()).unwrap_or_default();
    fs::write(
        directory.join(READY),
        format!("{amqp} {distribution} {tls}\n"),
    )
}

fn read_ports(directory: &Path) -> Option<Ports> {
    let text = fs::read_to_string(directory.join(READY)).ok()?;
    // Without its end, the line is still being written.
    let mut ports = text.strip_suffix('\n')?.split(' ').map(str::parse);
    Some(Ports {
        host: Ipv4Addr::LOCALHOST,
        amqp: ports.next()?.ok()?,
        distribution: ports.next()?.ok()?,
        tls: ports.next()?.ok(),
    })
}
