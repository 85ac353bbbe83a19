//! The example `proxy` of `amqp-codec`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use amqp_codec::{ProtocolHeader, ReplyCode, Table, basic, channel, connection, queue, short};
use amqp_tests::peer::Greeting;
use amqp_tests::wire::DEADLINE;
use amqp_tests::{Broker, Peer, RawClient, Version, drain};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

#[tokio::test]
async fn pools_the_channels_of_200_pika_connections_on_v4_3() {
    let broker = Broker::shared(Version::V4_3).await;
    let vhost = broker.vhost("proxy").await.name;
    let (mut proxy, address) = start(broker.address(), &vhost).await;
    let mut client = RawClient::open(address, &vhost).await;
    client.open_channel(1).await;
    for queue in ["all", "empty", "large"] {
        client.declare(1, queue, Table::EMPTY).await;
    }
    let shared = listed(&broker, "rabbit_networking:connection_info_all", &vhost).await;
    assert_eq!(shared.matches('<').count(), 1, "{shared}");

    // Their channels close only if the proxy disconnects them.
    let _silent = fall_silent(address, &vhost).await;
    let _slow = stop_reading(address, &vhost).await;
    run_pika(address, &vhost).await;
    cross_closes(&mut client).await;
    open_a_channel_twice(address, &vhost).await;
    client.close().await;

    let channels = || listed(&broker, "rabbit_channel:info_all", &vhost);
    let all_closed = async {
        while channels().await != "[]" {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(DEADLINE, all_closed)
        .await
        .expect("no channel is left");
    let now = listed(&broker, "rabbit_networking:connection_info_all", &vhost).await;
    assert_eq!(now, shared, "the broker still has only that connection");

    let messages = drain(broker.address(), &vhost, "all").await;
    let mut bodies: Vec<_> = messages.iter().map(|it| it.body.to_vec()).collect();
    let body_of = |number| format!("{number} ").repeat(5000).into_bytes();
    let mut expected: Vec<_> = (0..200).map(body_of).collect();
    bodies.sort();
    expected.sort();
    assert!(bodies == expected, "{} messages", bodies.len());
    let requeued = drain(broker.address(), &vhost, "large").await;
    assert_eq!(requeued.len(), LARGE_MESSAGES);

    let mut client = RawClient::open(address, &vhost).await;
    broker.close_connections(&vhost, "the test is over").await;
    client.expect_end().await;
    let status = timeout(DEADLINE, proxy.wait()).await.unwrap().unwrap();
    assert_eq!(status.code(), Some(1));
}

/// RabbitMQ can lose its close-ok if it gets ours first. The client would then wait forever.
#[tokio::test]
async fn answers_a_crossed_close_after_the_broker_has() {
    let listener = Peer::listen().await;
    let greet = async {
        let mut broker = listener.accept().await;
        broker.handshake(Greeting::default()).await;
        broker
    };
    let (mut broker, (_proxy, address)) = tokio::join!(greet, start(listener.address(), "/"));
    let mut client = RawClient::open(address, "/").await;
    let (number, ()) = tokio::join!(broker.open_channel(), client.open_channel(7));

    let close = channel::Close::new(ReplyCode::REPLY_SUCCESS, "");
    client.send(7, close).await;
    broker.expect::<channel::Close>(number).await;
    let refusal = channel::Close::new(ReplyCode::NOT_FOUND, "no such queue");
    broker.send(number, refusal).await;
    client.expect::<channel::Close>(7).await;
    client.send(7, channel::CloseOk {}).await;

    // An early close-ok would arrive before this open.
    let (other, ()) = tokio::join!(broker.open_channel(), client.open_channel(8));
    assert_ne!(other, number);

    broker.send(number, channel::CloseOk {}).await;
    broker.expect::<channel::CloseOk>(number).await;
    client.expect::<channel::CloseOk>(7).await;
    let (reused, ()) = tokio::join!(broker.open_channel(), client.open_channel(7));
    assert_eq!(reused, number);
}

async fn start(broker: SocketAddr, vhost: &str) -> (Child, SocketAddr) {
    let test = std::env::current_exe().unwrap();
    let mut proxy = Command::new(test.parent().unwrap().with_file_name("examples/proxy"))
        .env_clear()
        .env("BROKER", broker.to_string())
        .env("LISTEN", "127.0.0.1:0")
        .env("VHOST", vhost)
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("run `cargo build -p amqp-codec --features tokio-util --examples`");
    let mut lines = BufReader::new(proxy.stderr.take().unwrap()).lines();
    let first = lines.next_line().await.unwrap().unwrap();
    let address = first.strip_prefix("listening on ").expect(&first);
    tokio::spawn(async move {
        while let Ok(Some(line)) = lines.next_line().await {
            eprintln!("proxy: {line}");
        }
    });
    (proxy, address.parse().unwrap())
}

/// The process ids of the virtual host's connections or channels, as an Erlang list.
async fn listed(broker: &Broker, function: &str, vhost: &str) -> String {
    let pattern = format!("[{{pid, Pid}}, {{vhost, <<\"{vhost}\">>}}]");
    let expression = format!("[Pid || {pattern} <- {function}([pid, vhost])]");
    broker.eval(&expression).await
}

async fn run_pika(proxy: SocketAddr, vhost: &str) {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let python = Command::new("python3")
        .arg(tests.join("tests/tutorials/proxy.py"))
        .args([&proxy.port().to_string(), vhost])
        .env("PYTHONPATH", tests.join("../target/foreign-clients/python"))
        .kill_on_drop(true)
        .output();
    let output = timeout(2 * DEADLINE, python).await.unwrap().unwrap();
    assert!(
        output.status.success(),
        "{}\n`scripts/foreign-clients --install` installs pika",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// At 1 MiB each, these are more than the proxy's queue and the sockets can hold.
const LARGE_MESSAGES: usize = 32;

/// Returns a consumer that reads none of its messages. The proxy must disconnect it.
async fn stop_reading(proxy: SocketAddr, vhost: &str) -> RawClient {
    let mut client = RawClient::open(proxy, vhost).await;
    client.open_channel(1).await;
    for _ in 0..LARGE_MESSAGES {
        client.publish(1, "", "large", &vec![0; 1 << 20]).await;
    }
    let consume = basic::Consume {
        queue: short!("large"),
        ..Default::default()
    };
    client.call::<basic::ConsumeOk>(1, consume).await;
    client
}

/// Returns a client that has agreed to heartbeats, but sends none. The proxy must disconnect it.
async fn fall_silent(proxy: SocketAddr, vhost: &str) -> RawClient {
    let mut client = RawClient::connect(proxy).await;
    client.send_protocol(ProtocolHeader::AMQP_0_9_1).await;
    client.expect::<connection::Start>(0).await;
    let login = connection::StartOk {
        mechanism: short!("PLAIN"),
        response: "\0guest\0guest".into(),
        ..Default::default()
    };
    let tune: connection::Tune = client.call(0, login).await;
    let tune_ok = connection::TuneOk {
        channel_max: 1,
        frame_max: tune.frame_max,
        heartbeat: 2,
    };
    client.send(0, tune_ok).await;
    let open = connection::Open {
        virtual_host: vhost.try_into().unwrap(),
        ..Default::default()
    };
    client.call::<connection::OpenOk>(0, open).await;
    client.open_channel(1).await;
    client.expect_heartbeat().await;
    client
}

/// The client closes a channel while the broker does so too. The number can then be used again.
async fn cross_closes(client: &mut RawClient) {
    let missing = queue::Declare {
        queue: short!("missing"),
        passive: true,
        ..Default::default()
    };
    let close = channel::Close::new(ReplyCode::REPLY_SUCCESS, "");
    for round in 0..20 {
        client.open_channel(2).await;
        // In one write, the closes cross between the proxy and the broker. Otherwise they cross before the proxy.
        let mut bytes = Vec::new();
        amqp_codec::frame::encode_method(2, &missing, &mut bytes).unwrap();
        if round % 2 == 0 {
            amqp_codec::frame::encode_method(2, &close, &mut bytes).unwrap();
        }
        client.send_bytes(bytes).await;
        let refusal: channel::Close = client.expect(2).await;
        assert_eq!(refusal.reply_code, ReplyCode::NOT_FOUND);
        if round % 2 == 1 {
            client.send(2, close.clone()).await;
        }
        client
            .call::<channel::CloseOk>(2, channel::CloseOk {})
            .await;
    }
}

/// At the broker, this would be an error of the shared connection.
async fn open_a_channel_twice(proxy: SocketAddr, vhost: &str) {
    let mut client = RawClient::open(proxy, vhost).await;
    client.open_channel(1).await;
    client.send(1, channel::Open::default()).await;
    let close: connection::Close = client.expect(0).await;
    assert_eq!(close.reply_code, ReplyCode::NOT_ALLOWED);
}
