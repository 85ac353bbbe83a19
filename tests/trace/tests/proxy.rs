//! Runs `amqp-trace` between a client and a broker in memory.
#![allow(clippy::unwrap_used, reason = "tests")]

mod proxy_headers;

use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, ChildStderr, Command, Stdio};

use amqp_broker::Broker;
use amqp_client::{Client, Message};

const PROXY: &str = env!("CARGO_BIN_EXE_amqp-trace");

/// Ends with the test.
struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

type Log = Lines<BufReader<ChildStderr>>;

/// Returns the program, its address, and the rest of its standard error.
fn start(command: &mut Command, broker: &Broker) -> (Program, String, Log) {
    command.args([&broker.address().to_string(), "--listen", "127.0.0.1:0"]);
    listening(command)
}

fn listening(command: &mut Command) -> (Program, String, Log) {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut program = Program(command.spawn().unwrap());
    let mut log = BufReader::new(program.0.stderr.take().unwrap()).lines();
    let listening = log.next().unwrap().unwrap();
    let address = listening.strip_prefix("connect clients to ").unwrap();
    (program, address.to_owned(), log)
}

/// Publishes through the proxy, and returns the lines up to the last one of the connection.
async fn trace(arguments: &[&str], message: Message) -> Vec<String> {
    let broker = Broker::start().await.unwrap();
    broker.queue("orders").declare();
    let (mut program, proxy, _log) = start(Command::new(PROXY).args(arguments), &broker);
    let client = Client::connect(format!("amqp://{proxy}")).await.unwrap();
    client
        .publisher()
        .publish("", "orders", message)
        .await
        .unwrap();
    client.close().await.unwrap();

    let lines = BufReader::new(program.0.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let mut ends = 0;
    let connection = lines.take_while(|line| {
        ends += usize::from(line.contains("closed"));
        ends < 2
    });
    connection.collect()
}

#[tokio::test]
async fn prints_a_line_for_each_frame() {
    let lines = trace(&[], Message::new("tea")).await;
    let position = |what: &str| {
        let found = lines.iter().position(|line| line.ends_with(what));
        found.unwrap_or_else(|| panic!("no line ends with {what}:\n{}", lines.join("\n")))
    };
    let publish = position(
        "1 client channel 1  basic.publish exchange=\"\" routing_key=\"orders\" mandatory=true",
    );
    assert_eq!(
        position("1 client channel 1  body bytes=3 payload=\"tea\""),
        publish + 2
    );
    assert!(position("1 broker channel 1  basic.ack delivery_tag=1") > publish);
    assert!(position("1 client channel 0  protocol-header version=\"0 0 9 1\"") < publish);
    // Not the password.
    assert!(
        lines
            .iter()
            .any(|line| line.contains("connection.start-ok") && line.contains("response=\"...\""))
    );
    assert!(!lines.iter().any(|line| line.contains("guest")));
    // No colours without a terminal.
    assert!(!lines.iter().any(|line| line.contains('\x1b')));
}

#[test]
fn an_error_names_the_addresses_of_the_broker() {
    // It keeps the port from others, and does not listen.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = closed.local_addr().unwrap();
    let name = format!("localhost:{}", address.port());
    let mut command = Command::new(PROXY);
    command.args([&name, "--listen", "127.0.0.1:0"]);
    let (mut program, proxy, _log) = listening(&mut command);
    let _client = std::net::TcpStream::connect(proxy).unwrap();
    let mut lines = BufReader::new(program.0.stdout.take().unwrap()).lines();
    let line = lines.next().unwrap().unwrap();
    assert!(
        line.contains(&name) && line.contains(&format!("{address}: ")),
        "{line}"
    );
}

#[tokio::test]
async fn prints_json() {
    let message = Message::new("it's thé")
        .header("count", 3)
        .header("note", "it's \"hot\"");
    let lines = trace(&["--json"], message).await;
    let frames = lines
        .iter()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let publish = frames
        .skip_while(|frame| frame["frame"] != "basic.publish")
        .take(3)
        .collect::<Vec<_>>();
    let [publish, header, body] = publish.as_slice() else {
        panic!("{publish:?}");
    };
    assert_eq!(publish["from"], "client");
    assert_eq!(publish["channel"], 1);
    assert_eq!(publish["fields"]["routing_key"], "orders");
    assert_eq!(publish["fields"]["mandatory"], true);
    // The types of the values, not their Rust form.
    assert_eq!(header["fields"]["delivery_mode"], 2);
    assert_eq!(header["fields"]["headers"]["count"], 3);
    assert_eq!(header["fields"]["headers"]["note"], "it's \"hot\"");
    assert_eq!(body["fields"]["payload"], "it's thé");
}

#[tokio::test]
async fn control_characters_are_escaped_and_none_is_dropped() {
    const TEXT: &str = "\u{7f}\u{85}\u{9b}\u{61c}\u{200f}\u{202e}\u{2066}\x1b[2J";
    let message = || Message::new(TEXT).header(TEXT, TEXT).message_id(TEXT);
    let (json, text) = (
        trace(&["--json"], message()).await,
        trace(&[], message()).await,
    );
    for line in json.iter().chain(&text) {
        assert!(
            line.bytes().all(|it| (b' '..=b'~').contains(&it)),
            "{line:?}"
        );
    }
    let frame = |name: &str| {
        let mut frames = json
            .iter()
            .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        frames.find(|frame| frame["frame"] == name).unwrap()
    };
    assert_eq!(frame("header")["fields"]["headers"][TEXT], TEXT);
    assert_eq!(frame("body")["fields"]["payload"], TEXT);
    let escaped = r"\u{7f}\u{85}\u{9b}\u{61c}\u{200f}\u{202e}\u{2066}\u{1b}[2J";
    assert_eq!(text.concat().matches(escaped).count(), 4, "{text:#?}");
}

#[cfg(unix)]
#[tokio::test]
async fn ends_its_summary_at_a_signal() {
    let broker = Broker::start().await.unwrap();
    let (mut program, proxy, _log) = start(Command::new(PROXY).arg("--summary"), &broker);
    let client = Client::connect(format!("amqp://{proxy}")).await.unwrap();
    let (publisher, message) = (client.publisher(), Message::new("tea").message_id("m1"));
    publisher.publish("", "nowhere", message).await.unwrap_err();
    client.close().await.unwrap();

    let interrupt = format!("kill -INT {}", program.0.id());
    Command::new("sh")
        .args(["-c", &interrupt])
        .status()
        .unwrap();
    let output = std::io::read_to_string(program.0.stdout.take().unwrap()).unwrap();
    assert!(program.0.wait().unwrap().success());
    for part in [
        r#"returned number=1 reply_code=312 exchange="" routing_key="nowhere" message_id="m1" body_size=3"#,
        "client channel 0  connection-closed reply_code=200",
        "publishes total=1 acked=1 ",
    ] {
        assert!(output.contains(part), "{output}");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn keeps_serving_without_descriptors() {
    let broker = Broker::start().await.unwrap();
    let limited = ["-c", r#"ulimit -n 32 && exec "$@""#, "sh", PROXY];
    let (_program, proxy, mut log) = start(Command::new("sh").args(limited), &broker);
    let url = format!("amqp://{proxy}");
    let early = amqp_client::Connection::open(&*url).await.unwrap();

    let crowd = [(); 32].map(|()| std::net::TcpStream::connect(&proxy));
    let told = log.next().unwrap().unwrap();
    assert!(told.starts_with("new clients have to wait"), "{told}");
    early.open_channel().await.unwrap();

    drop(crowd);
    let late = async { while amqp_client::Connection::open(&*url).await.is_err() {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), late)
        .await
        .unwrap();
}

#[test]
fn both_programs_tell_their_version() {
    for (name, path) in [
        ("amqp-trace", PROXY),
        ("amqp-decode", env!("CARGO_BIN_EXE_amqp-decode")),
    ] {
        let output = Command::new(path).arg("--version").output().unwrap();
        assert!(output.status.success());
        assert_eq!(
            output.stdout,
            format!("{name} {}\n", env!("CARGO_PKG_VERSION")).as_bytes()
        );
    }
}

#[tokio::test]
async fn a_uri_in_place_of_an_address_is_refused_and_not_shown() {
    let uri = "amqp://app:xyzzy@127.0.0.1/orders";
    for (program, arguments) in [
        (PROXY, &["127.0.0.1:0", "--listen", uri][..]),
        (PROXY, &["127.0.0.1:0", uri]),
        (PROXY, &[uri, "--listen", "no port"]),
        (PROXY, &["app:xyzzy@127.0.0.1", "--listen", "no port"]),
        (env!("CARGO_BIN_EXE_amqp-decode"), &[uri]),
    ] {
        let output = Command::new(program).args(arguments).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            said.contains("not a URI") && !said.contains("xyzzy"),
            "{said}"
        );
        assert!(!output.status.success());
    }
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let serve = amqp_trace::serve(listener, uri.to_owned(), amqp_trace::Format::Text);
    let ended = tokio::time::timeout(std::time::Duration::from_secs(60), serve).await;
    assert!(
        ended
            .unwrap()
            .unwrap_err()
            .to_string()
            .contains("not a URI")
    );
}

const AMQP: &[u8] = b"AMQP\0\0\x09\x01\x08\0\0\0\0\0\0\xce";
const AMQP_LINES: [&str; 2] = [r#"protocol-header version="0 0 9 1""#, "heartbeat"];

enum Sender {
    Client,
    Broker,
}

/// Sends the parts through the proxy, and returns what it prints before the sender's close. Each
/// part must arrive unchanged before the next one is sent, so the proxy cannot read two at once.
fn relayed<'a>(sender: Sender, parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (mut program, proxy, _log) =
        listening(Command::new(PROXY).args([&address, "--listen", "127.0.0.1:0"]));
    let client = TcpStream::connect(proxy).unwrap();
    let (broker, _) = listener.accept().unwrap();
    let (mut from, mut to) = match sender {
        Sender::Client => (client, broker),
        Sender::Broker => (broker, client),
    };
    from.set_nodelay(true).unwrap();
    to.set_read_timeout(Some(std::time::Duration::from_secs(60)))
        .unwrap();

    for part in parts.into_iter().flat_map(|part| part.chunks(4096)) {
        from.write_all(part).unwrap();
        let mut arrived = vec![0; part.len()];
        to.read_exact(&mut arrived).unwrap();
        assert_eq!(arrived, part);
    }
    from.shutdown(Shutdown::Write).unwrap();

    let lines = BufReader::new(program.0.stdout.take().unwrap()).lines();
    let frames = lines.map(|line| line.unwrap().split_once("  ").unwrap().1.to_owned());
    frames
        .take_while(|frame| !frame.starts_with("closed"))
        .collect()
}

fn not_printed(first_byte: u8) -> String {
    format!(r#"error text="not printed from here on: unknown frame type {first_byte} at offset 0""#)
}

#[test]
fn passes_on_a_proxy_header_and_prints_what_follows() {
    for header in proxy_headers::all() {
        assert_eq!(relayed(Sender::Client, [&header, AMQP]), AMQP_LINES);
        assert_eq!(relayed(Sender::Client, [&header[..]]), [""; 0]);
    }
    for header in proxy_headers::short() {
        let stream = [&header, AMQP].concat();
        for size in [1, stream.len()] {
            assert_eq!(relayed(Sender::Client, stream.chunks(size)), AMQP_LINES);
        }
        let tls = relayed(Sender::Client, [&header, proxy_headers::TLS_HELLO]);
        assert_eq!(tls, [not_printed(22)]);
    }
}

#[test]
fn a_proxy_header_comes_once_and_only_from_the_client() {
    let line = proxy_headers::LINE;
    let local = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
    assert_eq!(
        relayed(Sender::Client, [local, line, AMQP]),
        [not_printed(b'P')]
    );
    assert_eq!(
        relayed(Sender::Client, [AMQP, line])[2..],
        [not_printed(b'P')]
    );
    assert_eq!(relayed(Sender::Broker, [line, AMQP]), [not_printed(b'P')]);
}

#[test]
fn a_malformed_proxy_header_is_an_invalid_frame() {
    for stream in proxy_headers::malformed() {
        assert_eq!(
            relayed(Sender::Client, stream.chunks(1)),
            [not_printed(stream[0])]
        );
    }
}
