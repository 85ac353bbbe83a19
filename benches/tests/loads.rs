//! Tests of the loads against the null broker: they notice missing acks.

use std::net::SocketAddr;

use amqp_benches::blast;
use amqp_benches::load::Failure;
use amqp_benches::load::scale::{self, Amount, Idle, Traffic};
use amqp_benches::measure::Load;
use amqp_benches::null_broker::{Config, NullBroker, Plan, tls};
use amqp_benches::workload::{CONTENT_TYPE, Report};
use amqp_client::codec::ReplyCode;
use amqp_tests::Peer;
use amqp_tests::rabbitmq::Certificates;

const BARE: &str = env!("CARGO_BIN_EXE_load-amqp-client");
const SOCKET: &str = env!("CARGO_BIN_EXE_load-socket");
const CLIENTS: &[&str] = &[
    BARE,
    SOCKET,
    #[cfg(feature = "peers")]
    env!("CARGO_BIN_EXE_load-client"),
    #[cfg(feature = "peers")]
    env!("CARGO_BIN_EXE_load-amqprs"),
];

/// Fails unless the program reports `count` messages.
fn run(program: &str, address: SocketAddr, args: &str, count: u64) -> Result<Report, Failure> {
    let service = cfg!(feature = "peers") && program != BARE;
    let service = if service { "--service" } else { "" };
    let args = format!("{args} --address {address} {service}");
    let load = Load {
        program: program.into(),
        args: args.split_whitespace().map(String::from).collect(),
    };
    load.run(count)
}

fn does(program: &str, work: &str) -> bool {
    match program {
        BARE => !work.contains("tasks") && !work.contains("worker"),
        _ => !(program.ends_with("load-client") && work.contains("--ack-every")),
    }
}

#[test]
fn every_client_has_every_message_taken() {
    for (work, ack_every, count) in [
        ("confirmed", 1, 2_000),
        ("confirmed", 100, 2_000),
        ("tasks --window 7", 1, 200),
    ] {
        for client in CLIENTS.iter().filter(|client| does(client, work)) {
            let config = Config {
                ack_every,
                ..Config::default()
            };
            let broker = NullBroker::start(config).unwrap();
            let args = format!("{work} --warm-up 30 --broker-pid {}", std::process::id());
            let report = run(client, broker.address(), &args, count).unwrap();
            assert_eq!(broker.published(), count + 30, "{client} {work}");
            assert!(report.broker_cpu_ns.is_some() && report.sleeps.is_some());
            // A bare channel reads no clock where its instructions are counted.
            let is_timed = *client != BARE;
            assert_eq!(report.latency.is_some(), is_timed, "{client} {work}");
        }
    }
}

#[cfg(feature = "peers")]
#[test]
fn the_loop_on_a_channel_has_every_message_taken() {
    let broker = NullBroker::start(Config::default()).unwrap();
    let program = env!("CARGO_BIN_EXE_load-client");
    let args = "confirmed --channel --new-bodies --warm-up 30";
    run(program, broker.address(), args, 2_000).unwrap();
    assert_eq!(broker.published(), 2_030);
}

#[test]
fn batches_have_every_message_taken() {
    for program in [
        env!("CARGO_BIN_EXE_load-publisher"),
        #[cfg(feature = "peers")]
        env!("CARGO_BIN_EXE_load-client"),
    ] {
        let broker = NullBroker::start(Config::default()).unwrap();
        let args = "confirmed --batch --window 300 --warm-up 30";
        run(program, broker.address(), args, 2_000).unwrap();
        // One more message opens the channel of `load-publisher`.
        let opening = u64::from(program.ends_with("load-publisher"));
        assert_eq!(broker.published(), 2_030 + opening, "{program}");

        let failure = run(program, broker.address(), "confirmed --batch --window 0", 1);
        assert!(failure.unwrap_err().to_string().contains("at least 1"));
    }
}

#[test]
fn a_sink_has_every_message_taken() {
    let broker = NullBroker::start(Config::default()).unwrap();
    let program = env!("CARGO_BIN_EXE_load-publisher");
    let args = "confirmed --sink --window 300 --warm-up 30";
    run(program, broker.address(), args, 2_000).unwrap();
    assert_eq!(broker.published(), 2_031);
}

#[test]
fn each_interface_does_all_its_work() {
    let program = env!("CARGO_BIN_EXE_load-publisher");
    for (interface, published) in [
        ("transaction", 530),
        ("consume-tx", 530),
        ("run", 0),
        ("ordered-by", 0),
        ("run-batches", 0),
        ("request", 1_062),
    ] {
        let broker = NullBroker::start(Config::default()).unwrap();
        let args = format!("worker --interface {interface} --window 100 --warm-up 30");
        run(program, broker.address(), &args, 500).unwrap();
        // The first request is repeated until its server has started.
        assert!(broker.published() >= published, "{interface}");
    }
}

#[test]
fn a_whole_life_has_no_warm_up() {
    let broker = NullBroker::start(Config::default()).unwrap();
    let life = run(SOCKET, broker.address(), "confirmed --whole-life", 100).unwrap();
    assert!(life.sleeps.is_some());
    assert_eq!(broker.published(), 100);
}

#[test]
fn what_is_delivered_is_consumed() {
    let broker = NullBroker::start(Config::default()).unwrap();
    for (work, count) in [
        ("consume --size 0", 500),
        ("consume --ack-every 100", 500),
        ("consume --size 200000", 20),
        ("worker", 500),
    ] {
        for client in CLIENTS.iter().filter(|client| does(client, work)) {
            // Without its acks, a client would get only the first hundred.
            let args = format!("{work} --warm-up 30 --window 100");
            run(client, broker.address(), &args, count).unwrap();
        }
    }
}

#[test]
fn a_wrong_delivery_fails_the_load() {
    let plan = Plan {
        count: 10,
        size: 17,
    };
    let broker = NullBroker::start(Config {
        plan,
        ..Config::default()
    })
    .unwrap();
    for work in ["consume", "worker"] {
        for client in CLIENTS.iter().filter(|client| does(client, work)) {
            let args = format!("{work} --warm-up 0 --queue q --size 16");
            let failure = run(client, broker.address(), &args, 10)
                .unwrap_err()
                .to_string();
            assert!(failure.contains(" body "), "{failure}");
        }
    }
}

#[tokio::test]
async fn every_client_sends_the_same_message_and_fails_if_it_returns() {
    for client in CLIENTS {
        let listener = Peer::listen().await;
        let address = listener.address();
        let load = tokio::task::spawn_blocking(move || {
            run(client, address, "confirmed --warm-up 0 --queue q", 1)
        });
        let mut peer = listener.accept().await;
        peer.handshake(Default::default()).await;
        let channel = peer.open_confirm_channel().await;
        let publish = peer.expect_publish().await;
        let properties = &publish.properties;
        assert!(
            publish.method.mandatory && properties.message_id.is_some(),
            "{client}"
        );
        assert_eq!(properties.delivery_mode, Some(2), "{client}");
        assert_eq!(
            properties.content_type.as_ref().unwrap(),
            CONTENT_TYPE,
            "{client}"
        );
        assert_eq!(publish.body.len(), 16, "{client}");

        peer.send_return(&publish, ReplyCode::NO_ROUTE, "NO_ROUTE")
            .await;
        if *client != SOCKET {
            peer.send_ack(channel, 1, false).await;
        }
        if client.ends_with("amqprs") {
            peer.accept_close().await;
        }
        let failure = load.await.unwrap().unwrap_err().to_string();
        let why = if *client == SOCKET {
            "not an ack"
        } else {
            "NO_ROUTE"
        };
        assert!(failure.contains(why), "{failure}");
    }
}

#[tokio::test]
async fn channels_and_connections_may_be_many() {
    let broker = NullBroker::start(Config::default()).unwrap();
    let address = broker.address();
    let amount = Amount {
        warm_up: 30,
        count: 3_000,
    };
    for traffic in [Traffic::OnLast, Traffic::OnAll] {
        let report = scale::publish(address, amount, 20, traffic).await;
        assert_eq!(report.unwrap().acked, 3_000, "{traffic:?}");
    }
    assert_eq!(broker.published(), 2 * 3_030);
    let report = scale::consume(address, 2_000, 20).await.unwrap();
    assert_eq!(report.acked, 2_000);
}

#[tokio::test]
async fn consumers_tasks_and_a_stuck_tag_are_all_served() {
    let broker = NullBroker::start(Config::default()).unwrap();
    let address = broker.address();
    let amount = Amount {
        warm_up: 30,
        count: 3_001,
    };
    let taken = scale::share(address, 2_003, 20).await.unwrap();
    assert_eq!(taken.acked, 2_003);
    scale::tasks(address, amount, 7).await.unwrap();
    assert_eq!(broker.published(), 3_031);

    let broker = NullBroker::start(Config {
        hold_first: true,
        ..Config::default()
    })
    .unwrap();
    scale::stuck(broker.address(), amount).await.unwrap();
    assert_eq!(broker.published(), 1 + 3_031);
}

#[test]
fn tls_in_front_of_the_broker_hides_nothing() {
    let certificates = Certificates::generate();
    let node = certificates.node(false);
    for client in CLIENTS {
        let broker = NullBroker::start(Config::default()).unwrap();
        let front = tls::in_front_of(broker.address(), &node.certificate, &node.key).unwrap();
        let args = format!("confirmed --warm-up 30 --ca {}", node.ca.display());
        run(client, front, &args, 1_000).unwrap();
        assert_eq!(broker.published(), 1_030, "{client}");
    }
}

#[test]
fn what_idle_connections_cost_is_read_as_it_is_written() {
    let idle = Idle {
        memory: 1234.5,
        cpu: 0.25,
        threads: -1,
    };
    assert_eq!(Idle::parse(&idle.to_line()), Some(idle));
    assert_eq!(Idle::parse("memory=1 cpu=2"), None);
}

#[test]
fn a_blast_is_acked_to_the_last() {
    let broker = NullBroker::start(Config {
        ack_every: 100,
        ..Config::default()
    })
    .unwrap();
    assert!(blast::publish(broker.address(), 20_000, 16).unwrap() > 0.0);
    assert_eq!(broker.published(), 20_000);
}

#[test]
fn every_program_tells_its_version() {
    let others = [
        env!("CARGO_BIN_EXE_codec-load"),
        env!("CARGO_BIN_EXE_load-publisher"),
        env!("CARGO_BIN_EXE_null-broker"),
        env!("CARGO_BIN_EXE_scale-load"),
        #[cfg(feature = "peers")]
        env!("CARGO_BIN_EXE_side-by-side"),
    ];
    for program in CLIENTS.iter().chain(&others) {
        let output = std::process::Command::new(program)
            .arg("--version")
            .output()
            .unwrap();
        let version = concat!("amqp-benches ", env!("CARGO_PKG_VERSION"), "\n");
        assert!(
            output.status.success() && output.stdout == version.as_bytes(),
            "{program}: {output:?}"
        );
    }
}

#[test]
fn no_program_quotes_a_uri() {
    for program in [
        env!("CARGO_BIN_EXE_codec-load"),
        env!("CARGO_BIN_EXE_load-socket"),
        env!("CARGO_BIN_EXE_null-broker"),
        env!("CARGO_BIN_EXE_scale-load"),
    ] {
        let mut command = std::process::Command::new(program);
        let output = command.arg("amqp://app:xyzzy@127.0.0.1").output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains("URI") && !said.contains("xyzzy"), "{said}");
    }
}
