//! The program as a test in another language uses it, and the definitions that it and the library load.

#![allow(clippy::unwrap_used, reason = "tests")]

mod command_line;
mod commands;
mod definitions;
mod import;
mod manual;
mod patterns;

use std::process::{Output, Stdio};
use std::time::Duration;

use amqp_client::{ConnectOptions, Connection};
use serde_json::Value as Json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdout, Command};

async fn in_time<T>(future: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future)
        .await
        .unwrap()
}

/// The arguments are separated by spaces. They must name port 0, or one that the test holds.
fn spawn(arguments: &str) -> Child {
    Command::new(env!("CARGO_BIN_EXE_amqp-broker"))
        .args(arguments.split(' '))
        .current_dir(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/program/exports"
        ))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

/// Ends standard input and waits. Returns the exit code, standard output and standard error.
async fn end(child: Child) -> (i32, String, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = in_time(child.wait_with_output()).await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (status.code().unwrap(), text(stdout), text(stderr))
}

struct Program {
    child: Child,
    output: BufReader<ChildStdout>,
    url: String,
}

impl Program {
    async fn start(arguments: &str) -> Self {
        let mut child = spawn(arguments);
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut url = String::new();
        in_time(output.read_line(&mut url)).await.unwrap();
        assert_eq!(url.pop(), Some('\n'), "{:?}", end(child).await);
        Self { child, output, url }
    }

    async fn connect(&self, name: &str) -> Result<Connection, amqp_client::Error> {
        let options = ConnectOptions::try_from(self.url.as_str()).unwrap();
        Connection::open(options.connection_name(name)).await
    }

    /// Sends a line and returns the answer.
    async fn line(&mut self, line: impl AsRef<[u8]>) -> Json {
        let input = self.child.stdin.as_mut().unwrap();
        in_time(input.write_all(&[line.as_ref(), b"\n"].concat()))
            .await
            .unwrap();
        let mut answer = String::new();
        in_time(self.output.read_line(&mut answer)).await.unwrap();
        let is_plain = |byte| matches!(byte, b' '..=b'~' | b'\n');
        assert!(answer.bytes().all(is_plain), "{answer:?}");
        serde_json::from_str(&answer).unwrap()
    }

    /// Runs a command that must succeed. `keys` is an object with its other keys.
    async fn ask(&mut self, command: &str, mut keys: Json) -> Json {
        keys["command"] = command.into();
        let answer = self.line(keys.to_string()).await;
        answer
            .get("ok")
            .unwrap_or_else(|| panic!("{keys}: {answer}"))
            .clone()
    }
}

#[tokio::test]
async fn a_misplaced_uri_is_not_shown() {
    for arguments in [
        "amqp://app:xyzzy@127.0.0.1:0",
        "0 amqp://127.0.0.1?password=xyzzy",
        "0 --definitions amqp://app:xyzzy@127.0.0.1",
        "0 --definitions=app:xyzzy@127.0.0.1",
        "0 --rabbitmq amqp://app:xyzzy@127.0.0.1",
        "0 --permit amqp://app:xyzzy@127.0.0.1",
        "0 --memory-max=amqp://app:xyzzy@127.0.0.1",
        "0 --log=amqp://app:xyzzy@127.0.0.1",
    ] {
        let output = spawn(arguments).wait_with_output().await.unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(
            said.contains("not a URI") && !said.contains("xyzzy"),
            "{said}"
        );
    }
}
