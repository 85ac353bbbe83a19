use std::fs::{self, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::install::Install;
use super::ports::Ports;

/// The file in the node's directory that has its output.
pub(super) const LOG: &str = "node.log";

/// The name of every node without a cluster. Such nodes do not know of each other, and with one name their output is
/// the same.
pub(super) fn name(ports: &Ports) -> String {
    format!("rabbit@{}", ports.host)
}

/// Runs the node, and ends it when the test's process ends, however that happens.
///
/// Its standard input is a pipe whose other end only the test's process has. Each line names a signal for the node.
/// When the pipe is closed, the test has ended or no longer needs the node: the script kills the node and removes the
/// directory. Its first line of output is the node's process id, its exit status is the node's.
const SUPERVISOR: &str = r#"
directory=$1 log=$2; shift 2
exec 3<&0 2>>"$log"
"$@" </dev/null 3<&- >&2 &
node=$!
echo "$node"
exec >&-
(
    while read -r signal <&3; do kill -s "$signal" "$node"; done
    : > "$directory/abandoned"
    kill -s KILL "$node"
) 2>/dev/null &
watcher=$!
wait "$node"
status=$?
kill "$watcher" 2>/dev/null
if [ -e "$directory/abandoned" ]; then rm -rf "$directory"; fi
exit "$status"
"#;

/// How long the system may take to stop, continue or kill a process on a busy machine.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The signals for the node's process.
#[derive(Debug, Clone, Copy)]
pub(super) enum Signal {
    Terminate,
    Kill,
    Stop,
    Continue,
}

impl Signal {
    fn name(self) -> &'static str {
        match self {
            Self::Terminate => "TERM",
            Self::Kill => "KILL",
            Self::Stop => "STOP",
            Self::Continue => "CONT",
        }
    }
}

/// The process of a node, with its supervisor. It is killed when this value is dropped.
pub(super) struct Node {
    supervisor: Child,
    signals: Option<ChildStdin>,
    pid: u32,
}

impl Node {
    pub(super) fn spawn(
        install: &Install,
        ports: &Ports,
        directory: &Path,
        plugins: bool,
    ) -> io::Result<Self> {
        OpenOptions::new()
            .create(true)
            .append(true)
            .open(directory.join(LOG))?;
        let mut supervisor = in_its_own_group("/bin/sh")
            .args(["-c", SUPERVISOR, "broker-supervisor"])
            .args([directory, &directory.join(LOG)])
            .arg(install.erl())
            .args(arguments(ports))
            .env_clear()
            .envs(environment(ports, directory))
            .env("RABBITMQ_PLUGINS_DIR", install.plugins(plugins))
            .env("RABBITMQ_DIST_PORT", ports.distribution.to_string())
            .current_dir(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let signals = supervisor.stdin.take();
        let output = supervisor.stdout.take().expect("the output is a pipe");
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        let pid = line
            .trim()
            .parse()
            .map_err(|_| io::Error::other("the supervisor did not start the node"))?;
        Ok(Self {
            supervisor,
            signals,
            pid,
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.pid
    }

    /// Lets the node run until the process `owner` ends, however long this process lives.
    pub(super) fn leave_to(mut self, owner: u32) -> io::Result<()> {
        let pipe = self.signals.take().expect("the node is kept");
        // It writes nothing. It keeps the supervisor's pipe open, and ends with the owner.
        in_its_own_group("tail")
            .args(["--follow", "/dev/null", "--pid", &owner.to_string()])
            .stdin(Stdio::null())
            .stdout(pipe)
            .stderr(Stdio::null())
            .spawn()?;
        Ok(())
    }

    /// How the process ended; `None` while it runs.
    pub(super) fn exited(&mut self) -> Option<ExitStatus> {
        self.supervisor
            .try_wait()
            .expect("a child can be waited for")
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        let signals = self
            .signals
            .as_mut()
            .expect("the pipe is open as long as the node is kept");
        // This fails if the node has already ended. Then there is nothing to do.
        let _ = writeln!(signals, "{}", signal.name());
    }

    /// Stops or continues all threads of the process. Blocks until they have changed their state.
    pub(super) fn freeze(&mut self, freeze: bool) {
        self.signal(if freeze {
            Signal::Stop
        } else {
            Signal::Continue
        });
        let deadline = Instant::now() + SIGNAL_TIMEOUT;
        while !self.threads().all(|state| (state == b'T') == freeze) {
            assert!(
                Instant::now() < deadline,
                "the node does not take the signal"
            );
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// The state of each thread. `T` means stopped.
    fn threads(&self) -> impl Iterator<Item = u8> {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.pid));
        tasks.into_iter().flatten().flatten().filter_map(|task| {
            // The name before the state is in parentheses, and can contain any character.
            let stat = fs::read(task.path().join("stat")).ok()?;
            let name_end = stat.iter().rposition(|&byte| byte == b')')?;
            stat.get(name_end + 2).copied()
        })
    }

    /// Ends the process. Kills it if it has not ended within `patience`. Blocks until it has ended.
    pub(super) fn end(mut self, signal: Signal, patience: Duration) {
        // A frozen process does not handle the signal.
        self.signal(Signal::Continue);
        self.signal(signal);
        if self.wait(patience).is_none() {
            self.signal(Signal::Kill);
            self.wait(SIGNAL_TIMEOUT).expect("a killed process ends");
        }
    }

    fn wait(&mut self, patience: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + patience;
        loop {
            let status = self.exited();
            if status.is_some() || Instant::now() >= deadline {
                return status;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.signals.is_some() && self.exited().is_none() {
            self.signal(Signal::Kill);
            if self.wait(SIGNAL_TIMEOUT).is_none() {
                // Nothing more can be done here: the pipe is closed, and the supervisor tries again.
                self.signals = None;
            }
        }
    }
}

/// A program that signals for the tests do not reach, be they from the terminal or from the runner.
fn in_its_own_group(program: &str) -> Command {
    let mut command = Command::new(program);
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    command
}

/// The environment of a node's process and of the programs that talk to it.
pub(super) fn environment(ports: &Ports, directory: &Path) -> Vec<(&'static str, String)> {
    let inside = |name: &str| directory.join(name).display().to_string();
    // Every minute RabbitMQ runs another `erl`, to start epmd. That one gets no arguments of the
    // node, and would listen on all interfaces itself.
    let interface = ports.host.to_string().replace('.', ",");
    let flags = format!("-start_epmd false -kernel inet_dist_use_interface {{{interface}}}");

    vec![
        ("ERL_AFLAGS", flags),
        ("ERL_EPMD_ADDRESS", Ipv4Addr::LOCALHOST.to_string()),
        ("PATH", "/usr/bin:/bin:/usr/sbin:/sbin".into()),
        ("HOME", directory.display().to_string()),
        ("LANG", "C.UTF-8".into()),
        ("RABBITMQ_NODENAME", name(ports)),
        ("RABBITMQ_USE_LONGNAME", "true".into()),
        ("RABBITMQ_CONF_ENV_FILE", "/dev/null".into()),
        ("RABBITMQ_CONFIG_FILE", inside("rabbitmq.conf")),
        ("RABBITMQ_ADVANCED_CONFIG_FILE", inside("advanced.config")),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", inside("enabled_plugins")),
        ("RABBITMQ_MNESIA_BASE", inside("data")),
        ("RABBITMQ_LOG_BASE", inside("log")),
        ("RABBITMQ_FEATURE_FLAGS_FILE", inside("feature_flags")),
        ("SYS_PREFIX", String::new()),
    ]
}

/// Starts Erlang like `rabbitmq-server`, but seconds faster. The distribution runs from the start on a fixed port, so
/// that epmd is neither needed nor started. Erlang does not search every plugin for its modules.
fn arguments(ports: &Ports) -> Vec<String> {
    let mut arguments = common_arguments(ports);
    arguments.extend(
        [
            "-noinput",
            "-s",
            "rabbit",
            "boot",
            "-boot",
            "start_sasl",
            "-name",
            &name(ports),
            "+W",
            "w",
            "+B",
            "i",
            // Only two schedulers, because many nodes and tests share a machine.
            "+S",
            "2:2",
            "-kernel",
            "prevent_overlapping_partitions",
            "false",
            "-syslog",
            "logger",
            "[]",
            "-syslog",
            "syslog_error_logger",
            "false",
        ]
        .map(str::to_owned),
    );
    if ports.host != Ipv4Addr::LOCALHOST {
        // In a cluster, the replicas of streams listen too. No setting gives them an address.
        let on_loopback: &str = r#"[{bind_to_device,<<"lo">>}]"#;
        arguments
            .extend(["-kernel", "inet_default_listen_options", on_loopback].map(str::to_owned));
    }
    arguments
}

/// The arguments of Erlang for a node and for `rabbitmqctl`.
pub(super) fn common_arguments(ports: &Ports) -> Vec<String> {
    // Erlang finds the node by its port, without epmd.
    let port = format!("-erl_epmd_port {}", ports.distribution);
    // Idle schedulers sleep. By default they spin and yield, and then a command takes minutes on a busy machine.
    let idle = "+sbwt none +sbwtdcpu none +sbwtdio none";
    port.split(' ')
        .chain(idle.split(' '))
        .map(str::to_owned)
        .collect()
}
