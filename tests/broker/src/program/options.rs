//! The command line.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use amqp_broker::{DeprecatedFeature, Version};
use lexopt::Arg::{Long, Short, Value};
use lexopt::{Error, Parser, ValueExt as _};

const HELP: &str = r#"An in-memory AMQP 0-9-1 broker for tests. The first line that it prints is its URL.

Usage: amqp-broker [OPTIONS] [ADDRESS]

Arguments:
  [ADDRESS]  HOST:PORT, or a PORT of 127.0.0.1. Port 0 is a free port [default: 5672]

Options:
      --rabbitmq <VERSION>   Behave like RabbitMQ 4.0, 4.3 or 4.4 [default: 4.0]
      --permit <FEATURE>     Permit what 4.3 and 4.4 deny: transient_nonexcl_queues,
                             global_qos or queue_master_locator. May be repeated
      --like <BROKER>        Play some differences of lavinmq or robustmq instead
      --definitions <FILE>   Load an export of RabbitMQ. May be repeated
      --virtual-host <NAME>  Where the export of a single virtual host goes
      --partial              List the definitions that cannot be honoured, and start without them
      --memory-max <BYTES>   Block publishers while messages take more [default: 1 GiB]
      --control              Take commands as JSON lines on standard input, and stop at its end
      --log                  Log connections, refusals and faults to standard error
  -h, --help                 Print help
  -V, --version              Print version

Commands of --control, each answered with a line {"ok": ...} or {"error": "..."}:
  {"command": "on_publish", "name": "orders", "fault": "nack", "often": "once"}
  {"command": "queue.messages", "queue": "orders"}
  {"command": "restart"}
All commands are in docs/broker-program.md."#;

/// What the command line asks for.
pub(crate) enum Task {
    Print(&'static str),
    Run(Options),
}

#[derive(Default)]
pub(crate) struct Options {
    address: Option<(String, u16)>,
    pub(super) version: Option<Version>,
    pub(super) permitted: Vec<DeprecatedFeature>,
    pub(super) definitions: Vec<PathBuf>,
    pub(super) virtual_host: Option<String>,
    pub(super) partial: bool,
    pub(super) memory_max: Option<usize>,
    pub(super) control: bool,
    pub(super) log: bool,
}

impl Task {
    pub(crate) fn from_command_line() -> Result<Self, Error> {
        let mut parser = Parser::from_env();
        let mut options = Options::default();
        while let Some(argument) = parser.next()? {
            match argument {
                Short('h') | Long("help") => return Ok(Self::Print(HELP)),
                Short('V') | Long("version") => {
                    return Ok(Self::Print(concat!(
                        "amqp-broker ",
                        env!("CARGO_PKG_VERSION")
                    )));
                }
                // The other errors quote the argument, which may have a password.
                Value(text) if text.to_string_lossy().contains(['/', '@']) => {
                    return Err("the address is a port, or a host and a port, not a URI".into());
                }
                Value(text) if options.address.is_none() => {
                    options.address = Some(text.parse_with(address)?)
                }
                Long("rabbitmq") => {
                    once(&mut options.version, "--rabbitmq", parser.value()?.parse()?)?
                }
                Long("like") => once(
                    &mut options.version,
                    "--like or --rabbitmq",
                    parser.value()?.parse()?,
                )?,
                Long("permit") => options.permitted.push(parser.value()?.parse_with(feature)?),
                Long("definitions") => options.definitions.push(parser.value()?.into()),
                Long("virtual-host") => once(
                    &mut options.virtual_host,
                    "--virtual-host",
                    parser.value()?.string()?,
                )?,
                Long("partial") => options.partial = true,
                Long("memory-max") => once(
                    &mut options.memory_max,
                    "--memory-max",
                    parser.value()?.parse()?,
                )?,
                Long("control") => options.control = true,
                Long("log") => options.log = true,
                _ => return Err(argument.unexpected()),
            }
        }
        if options.definitions.is_empty() && (options.partial || options.virtual_host.is_some()) {
            return Err("--partial and --virtual-host need --definitions".into());
        }
        Ok(Self::Run(options))
    }
}

impl Options {
    /// A host and a port.
    pub(super) fn address(&self) -> (String, u16) {
        self.address.clone().unwrap_or_else(|| loopback(5672))
    }
}

/// Replaces an error if an argument looks like a URI, because the error may quote its password.
pub(crate) fn without_uri(error: String) -> String {
    let is_uri = |argument: OsString| {
        let text = argument.to_string_lossy();
        let has_login = text
            .split_once(':')
            .is_some_and(|(_, rest)| rest.contains('@'));
        (text.contains("://") || has_login) && !Path::new(&argument).exists()
    };
    match std::env::args_os().skip(1).any(is_uri) {
        true => "an argument is an address, a file or a name, not a URI".to_owned(),
        false => error,
    }
}

fn once<T>(option: &mut Option<T>, name: &str, value: T) -> Result<(), Error> {
    match option.replace(value) {
        Some(_) => Err(format!("{name} is given twice").into()),
        None => Ok(()),
    }
}

fn feature(name: &str) -> Result<DeprecatedFeature, String> {
    let all: [DeprecatedFeature; 3] = [
        DeprecatedFeature::TransientQueues,
        DeprecatedFeature::GlobalQos,
        DeprecatedFeature::QueueMasterLocator,
    ];
    let names: [String; 3] = all.map(|feature| feature.to_string());
    let index: Option<usize> = names.iter().position(|known| known == name);
    index
        .map(|index| all[index])
        .ok_or_else(|| format!("expected one of {}", names.join(", ")))
}

fn address(text: &str) -> Result<(String, u16), &'static str> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        // Not `ip`, which would lose the scope of an IPv6 address.
        let host = text.rsplit_once(':').map_or(text, |(host, _)| host);
        return Ok((host.trim_matches(['[', ']']).to_owned(), address.port()));
    }
    let (host, port) = text.split_once(':').unwrap_or(("", text));
    match (host, port.parse()) {
        ("", Ok(port)) => Ok(loopback(port)),
        (host, Ok(port)) => Ok((host.to_owned(), port)),
        (_, Err(_)) => Err(
            "expected a port up to 65535, or a host and a port, as in localhost:5672 or [::1]:5672",
        ),
    }
}

fn loopback(port: u16) -> (String, u16) {
    (Ipv4Addr::LOCALHOST.to_string(), port)
}
