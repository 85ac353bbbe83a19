//! Errors keep their cause, and come early.

use std::error::Error as StdError;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::{Client, ClientOptions, TopologyError, Transaction};
use amqp_client::config::{Tls, Verify};
use amqp_client::error::{CommitError, Error, ErrorKind, HandshakeError, Operation, Step};
use amqp_client::{
    Binding, ConnectOptions, Connection, Consume, ExchangeDeclare, QueueDeclare, Topology,
};
use amqp_codec::MethodId;
use amqp_test_support::handshake::play_until;
use amqp_tests::address::private_host;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::fixtures::scripted_server::{Servers, ready, scripted};
use crate::support::{
    connect, cut, message, over_pipes, quick, reconnected, soon, stage, state_classic, stop, until,
};

const HTTP: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n";
const AMQP: &[u8] = b"AMQP\x00\x00\x09\x01";
const AMQP_1_0: &[u8] = b"AMQP\x00\x01\x00\x00";
/// TLS alerts: unexpected_message, protocol_version and internal_error.
const TLS: &[u8] = b"\x15\x03\x03\x00\x02\x02\x0a";
const TLS_VERSION: &[u8] = b"\x15\x03\x03\x00\x02\x02\x46";
const TLS_CRASH: &[u8] = b"\x15\x03\x03\x00\x02\x02\x50";

/// Starts a server that gives each client this answer, and hangs up.
async fn answering(servers: &mut JoinSet<()>, answer: &'static [u8]) -> SocketAddr {
    let listener: TcpListener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address: SocketAddr = listener.local_addr().unwrap();
    servers.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(answer).await;
        }
    });
    address
}

fn to(addresses: &[SocketAddr]) -> ConnectOptions {
    let add =
        |options: ConnectOptions, it: &SocketAddr| options.address(it.ip().to_string(), it.port());
    addresses.iter().fold(ConnectOptions::new(), add)
}

fn tls(address: SocketAddr) -> ConnectOptions {
    to(&[address]).tls(Tls::new().verify(Verify::None))
}

/// Returns the error of `Client::connect`, or `None` if the client makes a second attempt.
async fn first_error(connect: ConnectOptions) -> Option<Error> {
    let options: ClientOptions = quick(connect);
    let mut events = options.events();
    tokio::select! {
        result = soon("an error", Client::connect(options)) => Some(result.unwrap_err()),
        _ = events.recv() => None,
    }
}

/// Checks that no error in the chain has the text of its source.
fn repeats_nothing(error: &dyn StdError) {
    if let Some(source) = error.source() {
        assert!(!error.to_string().contains(&source.to_string()), "{error}");
        repeats_nothing(source);
    }
}

#[tokio::test]
async fn an_answer_that_waiting_cannot_change_ends_the_first_connect() {
    let (broker, mut servers) = (Broker::start().await.unwrap(), JoinSet::new());
    let mut at = async |answer: &'static [u8]| answering(&mut servers, answer).await;
    let guest = || to(&[broker.address()]);
    #[rustfmt::skip]
    let mistakes: [(ConnectOptions, &str); 10] = [
        (to(&[at(TLS).await]), "the connection was not opened (the port needs amqps)"),
        (to(&[at(HTTP).await]), "the connection was not opened (not an AMQP port)"),
        (to(&[at(HTTP).await, at(HTTP).await]), "the connection was not opened (not an AMQP port)"),
        (to(&[at(AMQP_1_0).await]), "the connection was not opened (wrong AMQP version)"),
        (tls(at(AMQP).await), "cannot connect (the port needs amqp, not amqps)"),
        (tls(at(HTTP).await), "cannot connect (not a TLS port)"),
        (tls(at(TLS_VERSION).await), "cannot connect (wrong TLS version)"),
        (guest().credentials("guest", "wrong"), "the connection was not opened (login refused)"),
        (guest().virtual_host("nowhere"), "the connection was not opened (virtual host refused)"),
        (guest().tls(Tls::new().ca_pem("")), "the options cannot be used (certificate missing)"),
    ];
    for (options, expected) in mistakes {
        let error: Error = first_error(options).await.expect(expected);
        assert_eq!(error.to_string(), expected);
        repeats_nothing(&error);
    }
    let error: Error = Client::connect("http://localhost").await.unwrap_err();
    assert_eq!(error.to_string(), "the URI cannot be used (wrong scheme)");
}

#[tokio::test]
async fn the_first_connect_goes_on_while_one_address_may_recover() {
    let mut servers: JoinSet<()> = JoinSet::new();
    let mut at = async |answer: &'static [u8]| answering(&mut servers, answer).await;
    let nobody: SocketAddr = (private_host(), 1).into();
    for options in [
        to(&[nobody]),
        to(&[at(b"").await]),
        tls(at(b"").await),
        tls(at(TLS_CRASH).await),
        to(&[at(HTTP).await, nobody]),
        to(&[at(TLS).await, at(b"").await]),
    ] {
        let error: Option<Error> = first_error(options.clone()).await;
        assert!(error.is_none(), "{options:?}: {error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_time_limit_of_the_first_connect_keeps_the_cause() {
    // Like an HTTP server that waits for the end of a line, and then hangs up.
    let slow = |options: ConnectOptions| async {
        let (near, far) = tokio::io::duplex(4096);
        let hang_up = async move {
            tokio::time::sleep(Duration::from_secs(7)).await;
            drop(far);
        };
        tokio::join!(Connection::open_over(near, options), hang_up).0
    };
    let options: ClientOptions = quick(ConnectOptions::new()).open_with(slow);
    let error: Error = Client::connect(options).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "connecting took longer than 60s; last attempt: the connection was not opened (no AMQP greeting)"
    );
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert_eq!(error.operation(), Some(Operation::Connect));
    assert!(format!("{error:#}").ends_with("the peer ended the stream"));
    repeats_nothing(&error);
}

#[tokio::test]
async fn the_time_limit_of_the_first_connect_names_a_small_frame_max() {
    let broker: Broker = Broker::start().await.unwrap();
    let _fault = broker
        .on_connect()
        .cut_at(MethodId::CONNECTION_OPEN_OK)
        .always();
    let small: ConnectOptions = format!("{}?frame_max=4096", broker.url())
        .try_into()
        .unwrap();
    let ended: Error = Connection::open(small.clone()).await.unwrap_err();
    let ended: HandshakeError = ended.handshake().unwrap().clone();
    // RabbitMQ 4.3 waits for some seconds before it hangs up.
    tokio::time::pause();
    let replay = move |_| {
        let error: Error = ended.clone().into();
        async {
            tokio::time::sleep(Duration::from_secs(7)).await;
            Err(error)
        }
    };
    let error: Error = Client::connect(quick(small).open_with(replay))
        .await
        .unwrap_err();
    assert!(
        error
            .to_string()
            .ends_with("(frame_max probably too small)"),
        "{error}"
    );
    assert!(format!("{error:#}").contains("at least 8192"), "{error:#}");
}

/// The server ends the stream after start-ok, as RabbitMQ does if that is too large.
#[tokio::test(start_paused = true)]
async fn a_large_login_fails_a_first_connect_at_once_and_no_reconnect() {
    let (options, mut servers) = scripted();
    let options = options.secret_provider(async || {
        Ok::<_, std::io::Error>(("t".repeat(12_000), Duration::from_secs(3600)))
    });
    let next_peer = async |servers: &mut Servers| {
        let mut peer = soon("a connection", servers.0.recv()).await.unwrap();
        peer.set_frame_max(1 << 14);
        peer
    };
    let refuse = async |servers: &mut Servers| {
        play_until(&mut next_peer(servers).await, Step::Credentials).await;
    };
    let accept = async |servers: &mut Servers| {
        let mut peer = next_peer(servers).await;
        peer.handshake(Default::default()).await;
        peer
    };

    let (connected, ()) = tokio::join!(Client::connect(options.clone()), refuse(&mut servers));
    let error = connected.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Handshake, "{error:#}");
    assert!(format!("{error:#}").contains("initial_frame_max"));

    let (client, peer) = tokio::join!(connect(options), accept(&mut servers));
    drop(peer);
    refuse(&mut servers).await;
    let _peer = accept(&mut servers).await;
    ready(&client).await;
}

/// Makes each kind of call, and returns the errors.
async fn failures(client: &Client) -> Vec<Box<dyn StdError>> {
    let short: Duration = Duration::from_millis(50);
    let (publisher, forgetful) = (client.publisher().deadline(short), client.fire_and_forget());
    let (requester, mut transaction) = (client.requester().deadline(short), client.transaction());
    let impatient = client.publisher().fail_while_disconnected();
    let mut batch = publisher.batch();
    batch.add("", "work", message("tea"));
    let tea = || message("tea");
    let queue = || Topology::new().queue(QueueDeclare::new("work"));
    vec![
        (publisher.publish("", "work", tea()).await.unwrap_err()).into(),
        (impatient.publish("", "work", tea()).await.unwrap_err()).into(),
        (forgetful.publish("", "work", tea()).await.unwrap_err()).into(),
        (transaction.publish("", "work", tea()).await.unwrap_err()).into(),
        batch.finish().await.remove(0).unwrap_err().into(),
        requester.request("work", tea()).await.unwrap_err().into(),
        (client.consume(Consume::new("work")).await.unwrap_err()).into(),
        client.get("work").await.unwrap_err().into(),
        client.declare(queue()).await.unwrap_err().into(),
        client.delete(queue()).await.unwrap_err().into(),
    ]
}

#[tokio::test]
async fn each_call_and_health_name_a_refused_login() {
    let broker: Broker = Broker::start().await.unwrap();
    let wrong: ConnectOptions = to(&[broker.address()]).credentials("guest", "hunter2");
    let refused: Error = Connection::open(wrong.clone()).await.unwrap_err();
    let refused: HandshakeError = refused.handshake().unwrap().clone();
    // The broker's answer is replayed, so that the deadlines can pass in virtual time.
    tokio::time::pause();
    let replay = move |_| std::future::ready(Err(refused.clone().into()));
    let client: Client = Client::start(quick(wrong).open_with(replay)).unwrap();
    for error in failures(&client).await {
        assert!(error.to_string().ends_with("(login refused)"), "{error}");
        let all: String = format!("{error:#}");
        assert_eq!(all.matches("403 ACCESS_REFUSED").count(), 1, "{all}");
        assert!(!format!("{all} {error:?}").contains("hunter2"));
        repeats_nothing(&*error);
    }
    let health: String = client.health().to_string();
    assert!(health.contains("403 ACCESS_REFUSED"), "{health}");
}

#[tokio::test]
async fn the_cause_is_that_of_the_current_outage() {
    let broker: Broker = Broker::start().await.unwrap();
    let attempts: Arc<AtomicU32> = Arc::default();
    let counted: Arc<AtomicU32> = attempts.clone();
    let open = move |options: ConnectOptions| {
        let attempt: u32 = counted.fetch_add(1, Ordering::Relaxed);
        async move {
            match attempt {
                0 => Err(Error::other("an old story")),
                1 => Connection::open(options).await,
                _ => std::future::pending().await,
            }
        }
    };
    let client: Client = Client::start(quick(to(&[broker.address()])).open_with(open)).unwrap();
    until("ready", || client.health().is_ready()).await;
    cut(&broker);
    until("an attempt", || attempts.load(Ordering::Relaxed) == 3).await;
    let health: String = client.health().to_string();
    assert!(!health.contains("an old story"), "{health}");
}

#[tokio::test]
async fn health_and_calls_name_why_reconnecting_fails() {
    let (broker, client) = stage().await;
    stop(broker, &client).await;
    let cause: &str = "last attempt: cannot connect (nobody listens)";
    until("the cause", || client.health().to_string().contains(cause)).await;
    tokio::time::pause();
    let error: Error = client.get("work").await.unwrap_err();
    assert!(error.to_string().contains("; last attempt: "), "{error}");
    assert_eq!(error.attempts().len(), 1, "{error:#}");
}

#[tokio::test]
async fn a_publish_names_why_its_own_connection_is_missing() {
    let broker: Broker = Broker::start().await.unwrap();
    let attempts: AtomicU32 = AtomicU32::new(0);
    let open = move |options: ConnectOptions| match attempts.fetch_add(1, Ordering::Relaxed) {
        0 => Connection::open(options),
        _ => Connection::open(options.credentials("guest", "wrong")),
    };
    let options: ClientOptions = quick(to(&[broker.address()])).separate_connections();
    let client: Client = connect(options.open_with(open)).await;
    let publisher = client.publisher().fail_while_disconnected();
    let failure = publisher.publish("", "work", message("tea")).await;
    let text: String = failure.unwrap_err().to_string();
    assert!(text.contains("(login refused)"), "{text}");
}

#[tokio::test]
async fn a_transaction_that_was_cut_says_so() {
    let (broker, client) = stage().await;
    state_classic(&client, "work").await;
    let mut transaction: Transaction = client.transaction();
    transaction.publish("", "work", message("1")).await.unwrap();
    reconnected(&client, || cut(&broker)).await;
    let failure = transaction.publish("", "work", message("2")).await;
    let text: String = failure.unwrap_err().to_string();
    assert!(
        text.ends_with("the transaction was lost with its connection"),
        "{text}"
    );
}

#[tokio::test]
async fn a_commit_that_had_no_effect_shows_the_reply() {
    let (_broker, client) = stage().await;
    let mut transaction: Transaction = client.transaction();
    transaction.publish("none", "", message("1")).await.unwrap();
    let error: CommitError = transaction.commit().await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the transaction was not committed (code 404); the broker says: NOT_FOUND - no exchange 'none' in vhost '/'"
    );
    let all: String = format!("{error:#}");
    assert!(all.contains("404 NOT_FOUND - no exchange 'none'"), "{all}");
}

#[tokio::test]
async fn a_topology_error_names_each_cause_once() {
    let (_broker, client) = stage().await;
    let with_bindings = |topology: Topology, exchange: &str| {
        let binding = |key: u32| Binding::queue("work").to(exchange).key(key.to_string());
        (0..100).map(binding).fold(topology, Topology::binding)
    };

    let unknown_type = Topology::new().exchange(ExchangeDeclare::new("later", "x-unknown"));
    let error = client.declare(with_bindings(unknown_type, "later")).await;
    let text = format!("{:#}", error.unwrap_err());
    assert!(text.contains("x-unknown") && text.len() < 1000, "{text}");

    let two_missing = with_bindings(with_bindings(Topology::new(), "first"), "second");
    let error = client.declare(two_missing).await.unwrap_err();
    assert!(matches!(&error, TopologyError::Parts(parts) if parts.len() == 200));
    let text = error.to_string();
    let entries: Vec<&str> = text.split("; ").collect();
    assert_eq!(entries.len(), 2, "{text}");
    for (entry, exchange) in entries.iter().zip(["first", "second"]) {
        assert!(
            entry.contains(&format!("no exchange '{exchange}'")),
            "{text}"
        );
        assert!(entry.ends_with(", and 99 more in the same way"), "{text}");
    }

    // The client itself refuses a binding to the default exchange.
    let error = client.declare(with_bindings(Topology::new(), "")).await;
    let text = error.unwrap_err().to_string();
    assert!(text.ends_with(", and 99 more in the same way"), "{text}");
}

#[tokio::test]
async fn a_timeout_from_the_uri_names_its_parameter_and_unit() {
    const HINT: &str = "connection_timeout is in milliseconds";
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    let uri = format!("amqp://{address}?connection_timeout=3");
    let options = ConnectOptions::try_from(uri).unwrap();

    let error = Connection::open(&options).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert!(error.to_string().contains(HINT), "{error}");
    let briefly = ClientOptions::new(options.clone()).first_connect(Duration::from_secs(3));
    let error = Client::connect(briefly).await.unwrap_err();
    assert!(error.to_string().contains(HINT), "{error}");

    let replaced = options.connect_deadline(Duration::from_millis(3));
    let error = Connection::open(replaced).await.unwrap_err();
    assert!(!format!("{error:#}").contains(HINT), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn a_close_that_fails_in_an_alarm_names_the_alarm() {
    let broker = Arc::new(Broker::start().await.unwrap());
    assert!(broker.queue("work").declare());
    let client = connect(over_pipes(quick(ConnectOptions::new()), broker.clone())).await;
    let (near, far) = tokio::io::duplex(1 << 16);
    broker.serve(far);
    let connection = Connection::open_over(near, ConnectOptions::new())
        .await
        .unwrap();
    let channel = connection.open_channel().await.unwrap();

    broker.block("low on memory");
    let publisher = client.publisher();
    publisher
        .publish("", "work", message(""))
        .await
        .unwrap_err();
    // The news of the alarm comes only during this close.
    channel.publish("", "work", message("")).await.unwrap();
    for closed in [connection.close().await, client.close().await] {
        let error = closed.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionClosed);
        assert!(error.closed().is_some());
        assert!(
            error.to_string().contains("alarm (low on memory)"),
            "{error}"
        );
    }
}
