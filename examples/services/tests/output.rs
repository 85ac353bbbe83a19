//! Runs the examples and labs, and checks their output.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use amqp_broker::Broker;
use amqp_client::{Client, Message, Topology};

/// Runs a program to completion, and returns the lines that it printed.
fn run(program: &str, arguments: &[&str]) -> Vec<String> {
    let output = Command::new(program).args(arguments).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect()
}

#[test]
fn retries() {
    let mut lines = run(env!("CARGO_BIN_EXE_retries"), &[]);
    let parked = lines.pop().unwrap();
    lines.sort();
    assert_eq!(
        lines,
        [
            "attempt 1 of 'milk, which fails once': failed",
            "attempt 1 of 'poison': failed",
            "attempt 1 of 'tea': done",
            "attempt 2 of 'milk, which fails once': done",
            "attempt 2 of 'poison': failed",
            "attempt 3 of 'poison': failed",
        ]
    );
    assert_eq!(parked, "parked: 'poison' because of 'no stock'");
}

#[test]
fn lab_unroutable() {
    assert_eq!(
        run(env!("CARGO_BIN_EXE_lab_unroutable"), &[]),
        [
            "not mandatory: confirmed; queues have 0",
            "mandatory: no queue takes the message (312 NO_ROUTE); queues have 0",
            "mandatory, with an alternate exchange: confirmed; queues have 1",
        ]
    );
}

#[test]
fn lab_timeout() {
    let lines = run(env!("CARGO_BIN_EXE_lab_timeout"), &[]);
    assert!(
        lines[0].starts_with("after 200 ms: it is unknown whether a queue has the message"),
        "{lines:?}"
    );
    assert_eq!(lines[1], "the queue has 1");
}

#[test]
fn lab_slow_broker() {
    let lines = run(env!("CARGO_BIN_EXE_lab_slow_broker"), &["20000"]);
    assert!(lines[0].starts_with("20000 confirmed in "), "{lines:?}");
    let max_in_flight = lines[1]
        .strip_prefix("never more than ")
        .unwrap()
        .strip_suffix(" in flight")
        .unwrap();
    assert!(
        (1..=1000).contains(&max_in_flight.parse::<u64>().unwrap()),
        "{max_in_flight}"
    );
}

#[test]
fn lab_duplicate() {
    assert_eq!(
        run(env!("CARGO_BIN_EXE_lab_duplicate"), &[]),
        [
            "confirmed, after 1 retry",
            "the queue has 2",
            "order-1: handled",
            "order-1: a duplicate"
        ]
    );
}

fn http(address: &str, request: &str, body: &str) -> String {
    let mut socket = TcpStream::connect(address).unwrap();
    let length = body.len();
    write!(socket, "{request} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\nidempotency-key: order-7\r\ncontent-length: {length}\r\n\r\n{body}").unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    answer
}

/// A running example and its output. The process is killed on drop, even if the test fails.
struct RunningExample {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl RunningExample {
    fn start(program: &str, broker: &Broker) -> RunningExample {
        RunningExample::spawn(&mut Command::new(program), broker)
    }

    fn spawn(command: &mut Command, broker: &Broker) -> RunningExample {
        command.env("AMQP_URL", broker.url()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        RunningExample { process, lines }
    }

    fn line(&mut self) -> String {
        self.lines.next().unwrap().unwrap()
    }

    #[cfg(unix)]
    fn signal(&self, signal: &str) {
        let process = self.process.id().to_string();
        let sent = Command::new("kill").args([signal, &process]).status();
        assert!(sent.unwrap().success());
    }
}

impl Drop for RunningExample {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publisher() {
    let broker = Broker::start().await.unwrap();
    let mut publisher = RunningExample::start(env!("CARGO_BIN_EXE_publisher"), &broker);
    let confirmed = publisher.line();
    assert!(confirmed.contains(" after "), "{confirmed}");
    broker.clients()[0].cut();
    // The pipe buffers fewer than 5,000 lines, so the last lines were printed after the connection was cut.
    for _ in 0..5_000 {
        publisher.line();
    }
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker() {
    let broker = Broker::start().await.unwrap();
    let mut worker = RunningExample::start(env!("CARGO_BIN_EXE_worker"), &broker);
    let mut begun = [worker.line(), worker.line(), worker.line()];
    begun.sort();
    assert_eq!(begun, ["begin milk", "begin sugar", "begin tea"]);
    worker.signal("-TERM");
    let mut ended = [worker.line(), worker.line(), worker.line()];
    ended.sort();
    assert_eq!(ended, ["end milk", "end sugar", "end tea"]);
    assert!(worker.process.wait().unwrap().success());
    let jobs = broker.queue("jobs");
    assert_eq!((jobs.ready(), jobs.unacked()), (0, 0));
}

/// The second run publishes the same readings again.
#[cfg(unix)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches() {
    let broker = Broker::start().await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    for run in 1..=2 {
        let mut command = Command::new(env!("CARGO_BIN_EXE_batches"));
        let mut example = RunningExample::spawn(command.current_dir(&folder), &broker);
        let mut stored = 0;
        while stored < 999 {
            let line = example.line();
            let size = line.strip_prefix("stored a batch of ").unwrap();
            stored += size.parse::<u32>().unwrap();
        }
        let parked = broker.queue("readings.parked").wait_for(run).await.unwrap();
        assert!(parked.iter().all(|message| message.body() == b"warm"));
        example.signal("-INT");
        assert!(example.process.wait().unwrap().success());

        let readings = broker.queue("readings");
        assert_eq!((readings.ready(), readings.unacked()), (0, 0));
        let database = rusqlite::Connection::open(folder.path().join("readings.db")).unwrap();
        let rows = database.query_row("SELECT count(*) FROM readings", [], |row| row.get(0));
        assert_eq!((stored, rows), (999, Ok(999)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parked() {
    let broker = Broker::start().await.unwrap();
    let client = Client::connect(broker.url()).await.unwrap();
    let topology = Topology::new().work_queue("jobs");
    client.declare(topology).await.unwrap();
    for id in ["dead", "one", "two\x1b"] {
        let job = Message::new("tea\x1b").message_id(id);
        client.publisher().publish("", "jobs", job).await.unwrap();
    }
    client.get("jobs").await.unwrap().unwrap().reject();
    let worker = client
        .worker("jobs")
        .concurrency(1)
        .retries(0, Duration::ZERO);
    let stop = async { drop(broker.queue("jobs.parked").wait_for(2).await) };
    worker.run(async |_| Err("no\n"), stop).await.unwrap();
    let run = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_parked"));
        let output = command
            .env("AMQP_URL", broker.url())
            .args(arguments)
            .output()
            .unwrap();
        (
            output.status.success(),
            String::from_utf8(output.stdout).unwrap(),
        )
    };
    let list = |arguments: &[&str]| {
        let (_, listed) = run(arguments);
        // A time of this century, such as `time=2027-01-05T06:00:00Z`.
        let is_time = |word: &&str| word.starts_with("time=20") && word.ends_with('Z');
        let words = listed.split(' ').filter(|word| !is_time(word));
        Vec::from_iter(words).join(" ")
    };
    let lengths = || ["jobs", "jobs.parked", "jobs.dead"].map(|name| broker.queue(name).ready());

    let parked = r#"id="one" key="jobs" error="no\n" body="tea\u{1b}"
id="two\u{1b}" key="jobs" error="no\n" body="tea\u{1b}"
2 in jobs.parked
"#;
    assert_eq!(list(&["jobs"]), parked);
    let dead = r#"id="dead" key="jobs" error="rejected" body="tea\u{1b}"
1 in jobs.dead
"#;
    assert_eq!(list(&["jobs", "--from", "jobs.dead"]), dead);
    assert_eq!(run(&["jobs", "--replya"]), (false, String::new()));
    assert_eq!(run(&["jobs", "--replay", "dead"]), (false, String::new()));
    assert_eq!(lengths(), [0, 2, 1]);

    for (arguments, left) in [
        (&["jobs", "--replay", "one"][..], [1, 1, 1]),
        (
            &["jobs", "--from", "jobs.dead", "--replay", "dead"],
            [2, 1, 0],
        ),
        (&["jobs", "--replay"], [3, 0, 0]),
    ] {
        assert_eq!(run(arguments), (true, "1 replayed\n".into()));
        assert_eq!(lengths(), left);
    }

    for arguments in [
        &["jobs", "--from", "amqp://app:xyzzy@127.0.0.1"][..],
        &["AMQP_URL=amqp://app:xyzzy@127.0.0.1"],
        &["jobs", "--replay", "AMQPS://127.0.0.1?password=xyzzy"],
        &["rabbitmq://app:xyzzy@127.0.0.1"],
    ] {
        let mut misplaced = Command::new(env!("CARGO_BIN_EXE_parked"));
        misplaced.env("AMQP_URL", broker.url()).args(arguments);
        let said = String::from_utf8(misplaced.output().unwrap().stderr).unwrap();
        assert!(
            said.starts_with("usage") && !said.contains("xyzzy"),
            "{said}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service() {
    let broker = Broker::start().await.unwrap();
    let mut service = RunningExample::start(env!("CARGO_BIN_EXE_service"), &broker);
    let address = service.line();
    let address = address.strip_prefix("http://").unwrap();

    let ordered = http(address, "POST /orders", "tea");
    assert!(ordered.starts_with("HTTP/1.1 201"), "{ordered}");
    assert!(ordered.ends_with("order-7"), "{ordered}");
    assert_eq!(broker.queue("orders").ready(), 1);
    let healthy = http(address, "GET /health", "");
    assert!(
        healthy.starts_with("HTTP/1.1 200") && healthy.ends_with("ready"),
        "{healthy}"
    );
    let metrics = http(address, "GET /metrics", "");
    let is_sent =
        |line: &&str| line.starts_with("messaging_client_sent_messages") && !line.contains("error");
    let sent = metrics.lines().find(is_sent);
    assert!(sent.is_some_and(|line| line.ends_with(" 1")), "{metrics}");
    let has_exchange = |line: &str| line.contains("messaging_destination_name=");
    assert!(sent.is_some_and(has_exchange), "{metrics}");
    drop(broker);
    let began = Instant::now();
    let mut health = healthy;
    while health.starts_with("HTTP/1.1 200") && began.elapsed() < Duration::from_secs(60) {
        health = http(address, "GET /health", "");
    }
    assert!(health.starts_with("HTTP/1.1 503"), "{health}");
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_web_services_stop_at_each_signal() {
    let broker = Broker::start().await.unwrap();
    for program in [
        env!("CARGO_BIN_EXE_service"),
        env!("CARGO_BIN_EXE_production"),
    ] {
        for signal in ["-TERM", "-INT"] {
            let mut service = RunningExample::start(program, &broker);
            let address = service.line();
            let address = address.strip_prefix("http://").unwrap();
            let health = http(address, "GET /health", "");
            assert!(health.starts_with("HTTP/1.1 "), "{health}");
            service.signal(signal);
            let status = service.process.wait().unwrap();
            assert!(status.success(), "{program} {signal}: {status}");
        }
    }
}

#[test]
fn delay() {
    let lines = run(env!("CARGO_BIN_EXE_delay"), &[]);
    let seconds = lines[0].split(' ').nth(2).unwrap();
    assert!(seconds.parse::<u32>().unwrap() >= 2, "{lines:?}");
}

#[test]
fn every_program_tells_its_version() {
    for program in [
        env!("CARGO_BIN_EXE_batches"),
        env!("CARGO_BIN_EXE_delay"),
        env!("CARGO_BIN_EXE_idempotent"),
        env!("CARGO_BIN_EXE_lab_duplicate"),
        env!("CARGO_BIN_EXE_lab_slow_broker"),
        env!("CARGO_BIN_EXE_lab_timeout"),
        env!("CARGO_BIN_EXE_lab_unroutable"),
        env!("CARGO_BIN_EXE_outbox"),
        env!("CARGO_BIN_EXE_parked"),
        env!("CARGO_BIN_EXE_production"),
        env!("CARGO_BIN_EXE_publisher"),
        env!("CARGO_BIN_EXE_retries"),
        env!("CARGO_BIN_EXE_service"),
        env!("CARGO_BIN_EXE_worker"),
    ] {
        assert_eq!(
            run(program, &["--version"]),
            [concat!("amqp-examples ", env!("CARGO_PKG_VERSION"))]
        );
    }
}
