//! A run harms nobody who shares the broker, leaves nothing behind, and needs few rights.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_broker::{Broker, Permissions, Version};
use amqp_codec::{
    Frame, Limits, Method, OwnedFrame, ReplyCode, ShortStr, Table, Value, connection, queue, short,
    table,
};
use amqp_conformance::report::Report;
use amqp_tests::RawClient;
use amqp_tests::wrong::{Fault, Out, Passing, Unit, fault, frames, serve};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::program::program;

const PASSWORD: &str = "xyzzy-plugh";
/// The body of the neighbour's messages.
const PRIVATE: &[u8] = b"the neighbour's own business";
const PREDECLARED: [&str; 5] = [
    "amq.direct",
    "amq.fanout",
    "amq.topic",
    "amq.headers",
    "amq.match",
];

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains(&*String::from_utf8_lossy(part))
}

/// Judges the frames of all connections of a run.
#[derive(Default)]
struct Witness {
    offences: BTreeSet<String>,
    /// The names that the broker has made up for the run.
    given: BTreeSet<Vec<u8>>,
    logins: usize,
    publishes: usize,
}

impl Witness {
    /// The empty name is the default exchange, the channel's last queue, or no queue at all.
    fn uses(&mut self, purpose: &str, name: &[u8]) {
        let own = name.strip_prefix(b"amq.").unwrap_or(name);
        if !(name.is_empty()
            || own.starts_with(b"amqp-conformance.")
            || own.starts_with(b"fuzz.")
            || name.starts_with(b"amq.rabbitmq.reply-to")
            || self.given.contains(name))
        {
            let name = name.escape_ascii();
            self.offences.insert(format!("{purpose} {name}"));
        }
    }

    fn method(&mut self, method: &Method<'_>) {
        let names = match method {
            Method::BasicPublish(it) if it.exchange.is_empty() => vec![&it.routing_key],
            Method::BasicPublish(it) => vec![&it.exchange],
            Method::BasicConsume(it) => vec![&it.queue],
            Method::BasicGet(it) => vec![&it.queue],
            Method::QueuePurge(it) => vec![&it.queue],
            Method::QueueDelete(it) => vec![&it.queue],
            Method::QueueBind(it) => vec![&it.queue, &it.exchange],
            Method::QueueUnbind(it) => vec![&it.queue, &it.exchange],
            Method::ExchangeDelete(it) => vec![&it.exchange],
            Method::ExchangeBind(it) => vec![&it.source, &it.destination],
            Method::ExchangeUnbind(it) => vec![&it.source, &it.destination],
            Method::ExchangeDeclare(it) => return self.arguments(&it.arguments),
            Method::QueueDeclare(it) => return self.arguments(&it.arguments),
            _ => return,
        };
        self.publishes += usize::from(matches!(method, Method::BasicPublish(_)));
        for name in names {
            self.uses(&method.id().to_string(), name.as_bytes());
        }
    }

    /// These arguments have the broker publish for us.
    fn arguments(&mut self, arguments: &Table<'_>) {
        for key in ["alternate-exchange", "x-dead-letter-exchange"] {
            self.uses(key, arguments.get_str(key).unwrap_or_default().as_bytes());
        }
        if arguments.get_str("x-dead-letter-exchange") == Some("") {
            let key = "x-dead-letter-routing-key";
            self.uses(key, arguments.get_str(key).unwrap_or_default().as_bytes());
        }
    }

    /// On the default exchange, these headers name further queues.
    fn copies(&mut self, frame: &OwnedFrame) {
        let Ok(Frame::Header { header, .. }) = frame.decode(&Limits::UNLIMITED) else {
            return;
        };
        let headers = header.properties.headers.unwrap_or_default();
        let headers = headers.decode(&Limits::default()).unwrap_or_default();
        for key in ["CC", "BCC"] {
            if let Some(Value::Array(names)) = headers.get(key) {
                for name in names.iter() {
                    self.uses(key, name.as_str().unwrap_or_default().as_bytes());
                }
            }
        }
    }

    fn password(&mut self, frame: &OwnedFrame, is_first: bool) {
        if !contains(&frame.payload, PASSWORD.as_bytes()) {
            return;
        }
        let place = match frame.method() {
            Some(Method::ConnectionStartOk(login)) if is_first && frame.channel == 0 => {
                if is_well_formed(&login) {
                    return self.logins += 1;
                }
                format!("{:?}", (login.mechanism, login.response.to_string_lossy()))
            }
            Some(method) => format!("{} on channel {}", method.id(), frame.channel),
            None => "a malformed frame".to_owned(),
        };
        self.offences.insert(format!("the password in {place}"));
    }

    fn broker_says(&mut self, unit: &Unit) {
        if let Some(declared) = unit.typed::<queue::DeclareOk<'static>>()
            && declared.queue.as_bytes().starts_with(b"amq.gen-")
        {
            self.given.insert(declared.queue.as_bytes().to_vec());
        }
        if unit.frames.iter().any(|it| contains(&it.payload, PRIVATE)) {
            self.offences.insert("a neighbour's message".to_owned());
        }
    }
}

fn is_well_formed(login: &connection::StartOk<'_>) -> bool {
    let response = login.response.as_bytes();
    match login.mechanism.as_bytes() {
        b"PLAIN" => {
            let parts: Vec<&[u8]> = response.split(|octet| *octet == 0).collect();
            matches!(parts[..], [[], [_, ..], password] if password == PASSWORD.as_bytes())
        }
        b"AMQPLAIN" => response == table! { "LOGIN" => "ours", "PASSWORD" => PASSWORD }.as_bytes(),
        _ => false,
    }
}

fn watched_by(witness: Arc<Mutex<Witness>>) -> Fault {
    fault(move || {
        let witness = Arc::clone(&witness);
        let mut is_first = true;
        let mut to_default_exchange = false;
        move |passing, out: &mut Out| {
            let mut witness = witness.lock().expect("no panic");
            match &passing {
                Passing::Client(frame) => {
                    witness.password(frame, std::mem::take(&mut is_first));
                    if let Some(method) = frame.method() {
                        to_default_exchange =
                            matches!(&method, Method::BasicPublish(it) if it.exchange.is_empty());
                        witness.method(&method);
                    } else if to_default_exchange {
                        witness.copies(frame);
                    }
                }
                Passing::ClientBytes(bytes) if contains(bytes, PASSWORD.as_bytes()) => {
                    let offence = "the password outside a frame".to_owned();
                    witness.offences.insert(offence);
                }
                Passing::Server(unit) => witness.broker_says(unit),
                _ => {}
            }
            out.pass(passing);
        }
    })
}

/// The neighbour's queue has a plain name, and takes what it can from the predeclared exchanges.
async fn neighbour(address: SocketAddr) -> RawClient {
    let mut client = RawClient::open(address, "/").await;
    client.open_channel(1).await;
    client.declare(1, "a", Table::EMPTY).await;
    for exchange in PREDECLARED {
        let bind = queue::Bind {
            queue: short!("a"),
            exchange: ShortStr::from_static(exchange),
            routing_key: short!("#"),
            ..Default::default()
        };
        client.call::<queue::BindOk>(1, bind).await;
    }
    client
}

async fn chatter(neighbour: &mut RawClient) -> ! {
    loop {
        for exchange in PREDECLARED {
            neighbour.publish(1, exchange, "#", PRIVATE).await;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

async fn run(line: &str) -> (i32, String) {
    program(&line.split(' ').collect::<Vec<_>>()).await
}

/// Runs the suite, and returns its results and its text.
async fn suite(line: &str) -> (Report, String) {
    let json = tempfile::NamedTempFile::new().expect("a file");
    let (_, text) = run(&format!("{line} --json {}", json.path().display())).await;
    let json = std::fs::read(json.path()).expect("it was just made");
    (serde_json::from_slice(&json).expect(&text), text)
}

#[tokio::test]
async fn suite_and_fuzzer_keep_to_their_own_names_and_keep_the_password() {
    let broker = Broker::builder()
        .version(Version::V4_0)
        .user("ours", PASSWORD)
        .permissions("ours", "/", Permissions::all());
    let broker = broker.start().await.expect("a free port");
    let witness = Arc::new(Mutex::new(Witness::default()));
    let address = serve(broker.address(), watched_by(Arc::clone(&witness))).await;
    let url = format!("amqp://ours:{PASSWORD}@{address}");
    let mut neighbour = neighbour(broker.address()).await;

    let checks = format!("--url {url} --jobs 48");
    let fuzz = format!("fuzz {url} --timeout-factor 6 --reduce-seconds 0");
    let valid = format!("{fuzz} --conversations 4");
    let invalid = format!("{fuzz} --choices= --conversations 25 --violations --keep-going");
    let ((report, text), valid, invalid) = tokio::select! {
        never = chatter(&mut neighbour) => never,
        ran = async { tokio::join!(suite(&checks), run(&valid), run(&invalid)) } => ran,
    };

    let received = broker.queue("a").messages();
    let ours = received
        .iter()
        .filter(|it| it.body()[..] != *PRIVATE)
        .count();
    let witness = witness.lock().expect("no panic");
    assert_eq!((&witness.offences, ours), (&BTreeSet::new(), 0));
    // The runs got far enough to offend.
    let passed = report.results.iter().filter(|it| it.found.is_none());
    assert!(passed.count() > 600, "{text}");
    assert!(valid.1.contains(" 4 passed"), "{}", valid.1);
    assert!(invalid.1.contains(" 23 passed"), "{}", invalid.1);
    assert!(witness.logins > 600 && witness.publishes > 1000 && !received.is_empty());
}

/// The pattern of the guide, with and without the names that the broker makes up.
#[tokio::test]
async fn rights_on_our_own_names_are_enough() {
    for pattern in [
        r"^(amqp-conformance\.|amq\.gen-|amq\.default$)",
        r"^(amqp-conformance\.|amq\.default$)",
    ] {
        let rights = Permissions::new(pattern, pattern, pattern).expect("a pattern");
        let broker = Broker::builder()
            .version(Version::V4_3)
            .user("ours", PASSWORD)
            .permissions("ours", "/", rights);
        let broker = broker.start().await.expect("a free port");
        let url = format!("amqp://ours:{PASSWORD}@{}", broker.address());
        for line in [
            format!(
                "--url {url} --strict --hurt --filter */amq-* */server-names-it */own-arguments-* \
                 queue.stream/foreign-* */*-has-no-route connection.update-secret"
            ),
            format!("fuzz {url} --seed 1 --conversations 1 --require unbind,direct-exchanges"),
        ] {
            let (status, text) = run(&format!("{line} --timeout-factor 6")).await;
            assert!(status == 0 && !text.contains("may be left"), "{text}");
        }
    }
}

#[tokio::test]
async fn the_default_queue_type_fails_no_check() {
    let host = r#"{"vhosts": [{"name": "q", "default_queue_type": "quorum"}],
        "permissions": [{"user": "guest", "vhost": "q", "configure": ".*", "write": ".*", "read": ".*"}]}"#;
    let broker = Broker::builder().definitions(host).expect("definitions");
    let broker = broker.start().await.expect("a free port");
    for (vhost, observed) in [("q", 2), ("%2f", 0)] {
        let url = format!("amqp://{}/{vhost}", broker.address());
        let filter = "--filter */type-classic */type-is-part-of-equivalence";
        let (report, text) = suite(&format!("--url {url} --timeout-factor 6 {filter}")).await;
        let results = report.results.iter();
        assert!(results.clone().all(|it| it.found.is_none()), "{text}");
        assert_eq!(results.filter(|it| it.observed.is_some()).count(), observed);
        let note = "2 of the checks were not checked in full: the default queue type is quorum";
        assert_eq!(text.contains(note), observed > 0, "{text}");
    }
}

type Names = Arc<Mutex<BTreeSet<String>>>;

/// Notes the queues that outlive their connection. From the first one on, refuses so many
/// connections as a virtual host does at its limit.
fn limited(queues: &Names, refusals: usize) -> Fault {
    let queues = Arc::clone(queues);
    let is_full = Arc::new(AtomicBool::new(false));
    let refused = Arc::new(AtomicUsize::new(0));
    frames(move |frame, out| {
        match frame.method() {
            Some(Method::QueueDeclare(it)) if it.durable && !it.exclusive => {
                let mut queues = queues.lock().expect("no panic");
                queues.insert(it.queue.to_string());
                is_full.store(true, SeqCst);
            }
            Some(Method::ConnectionOpen(_))
                if is_full.load(SeqCst) && refused.fetch_add(1, SeqCst) < refusals =>
            {
                let text = "NOT_ALLOWED - connection limit (10) is reached";
                let close = connection::Close::new(ReplyCode::NOT_ALLOWED, text);
                return out.tell_client(&Unit::method(0, &close));
            }
            _ => {}
        }
        out.tell_server(&frame);
    })
}

fn left(broker: &Broker, queues: &Names) -> Vec<String> {
    let queues = queues.lock().expect("no panic");
    assert!(!queues.is_empty(), "the run has declared no queue");
    let existing = queues.iter().filter(|name| broker.queue(name).exists());
    existing.cloned().collect()
}

#[tokio::test]
async fn a_limit_of_connections_leaves_no_queue_unnamed() {
    let trial = async |line: &str, refusals| {
        let broker = Broker::start().await.expect("a free port");
        let queues = Names::default();
        let address = serve(broker.address(), limited(&queues, refusals)).await;
        let (_, text) = run(&line.replace("URL", &format!("amqp://{address}"))).await;
        let left = left(&broker, &queues);
        assert_eq!(left.is_empty(), refusals == 1, "{text}");
        assert_eq!(left.is_empty(), !text.contains("may be left"), "{text}");
        assert!(left.iter().all(|name| text.contains(name)), "{text}");
    };
    let check = "--url URL --filter */type-classic queue.declare/server-names-it --jobs 1";
    // The probe declares the first durable queue.
    let fuzz = "fuzz URL --conversations 1 --reduce-seconds 0";
    let briefly = |line| format!("{line} --timeout-factor 0.6");
    let (brief_check, brief_fuzz) = (briefly(check), briefly(fuzz));
    tokio::join!(
        trial(check, 1),
        trial(fuzz, 1),
        trial(&brief_check, usize::MAX),
        trial(&brief_fuzz, usize::MAX),
    );
}

/// Starts the fuzzer with this option of `env`, and hangs up twice once it has queues.
async fn hang_up(broker: &Broker, queues: &Names, option: &str, conversations: &str) -> Child {
    let address = serve(broker.address(), limited(queues, 0)).await;
    let mut child = Command::new("env")
        .args([option, env!("CARGO_BIN_EXE_amqp-conformance"), "fuzz"])
        .arg(format!("amqp://{address}"))
        .args(["--conversations", conversations])
        .args(["--jobs=1", "--timeout-factor=6"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("the program runs");
    // The terminal is gone.
    drop(child.stderr.take());
    let id = child.id().expect("it runs").to_string();
    while queues.lock().expect("no panic").len() < 2 {
        assert!(child.try_wait().expect("a child").is_none());
        sleep(Duration::from_millis(2)).await;
    }
    // Both the shell and the kernel send one.
    for _ in 0..2 {
        let sent = Command::new("kill").args(["-HUP", &id]).status().await;
        assert!(sent.expect("there is a kill").success());
    }
    child
}

#[tokio::test]
async fn a_hang_up_ends_the_run_in_order_unless_it_is_ignored() {
    for (option, conversations, expected) in [
        ("--default-signal=HUP", "1000000", 1),
        ("--ignore-signal=HUP", "3", 0),
    ] {
        let broker = Broker::start().await.expect("a free port");
        let queues = Names::default();
        let mut child = hang_up(&broker, &queues, option, conversations).await;
        let status = timeout(Duration::from_secs(120), child.wait()).await;
        let status = status.expect("it ends in time").expect("it ends");
        assert_eq!(status.code(), Some(expected));
        assert_eq!(left(&broker, &queues), [""; 0]);
    }
}
