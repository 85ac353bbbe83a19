//! Brokers accept the generated conversations of a client, and answer each violation with its reply code.
//!
//! Each answer has a deadline. A whole test has none, because its size varies.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use amqp_codec::ReplyCode;
use amqp_codec::conversation::{Peer, Scope, Violation, seed};
use amqp_tests::Version;
use futures_util::{StreamExt as _, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::broker::Broker;
use crate::support::soon;

type Close = Option<(Scope, ReplyCode)>;

/// Where RabbitMQ 4.3 answers otherwise, and the conformance check that lists its answer. `None` is
/// the end of the stream.
const DIFFERENCES: [(Violation, Close, &str); 5] = [
    (
        Violation::HeartbeatOnChannel,
        Some((Scope::Connection, ReplyCode(505))),
        "framing/heartbeat-on-channel-1",
    ),
    (
        Violation::ContentOnChannelZero,
        Some((Scope::Connection, ReplyCode(505))),
        "framing/header-on-channel-0",
    ),
    (
        Violation::TruncatedMethod,
        Some((Scope::Connection, ReplyCode(501))),
        "framing/truncated-arguments",
    ),
    (Violation::UnknownMethod, None, "framing/unknown-method"),
    (
        Violation::UnknownExchangeType,
        Some((Scope::Channel, ReplyCode(406))),
        "exchange.declare/unknown-type-refused",
    ),
];

#[tokio::test]
async fn valid_ones_on_v4_3() {
    valid_ones(&Broker::shared(Version::V4_3).await).await;
}

#[tokio::test]
async fn valid_ones_in_memory() {
    valid_ones(&Broker::in_memory().await).await;
}

#[tokio::test]
async fn violations_on_v4_3() {
    violations(&Broker::shared(Version::V4_3).await, &DIFFERENCES).await;
}

/// The broker in memory answers a heartbeat on a channel and an unknown type of exchange as RabbitMQ
/// does.
#[tokio::test]
async fn violations_in_memory() {
    violations(
        &Broker::in_memory().await,
        &[DIFFERENCES[0], DIFFERENCES[4]],
    )
    .await;
}

#[test]
fn the_differences_are_documented() {
    let profile = include_str!("../../conformance/profiles/rabbitmq-4.3.toml");
    let checks = include_str!("../../../docs/conformance.md");
    let line_after = |text: &'static str, start: String| text.split_once(&start)?.1.lines().next();
    for (_, close, check) in DIFFERENCES {
        let answer = match close {
            Some((scope, code)) => format!("{scope:?}.close {}", code.0).to_lowercase(),
            None => "end of stream".to_owned(),
        };
        if let Some(instead) = line_after(profile, format!("check = \"{check}\"\n")) {
            assert!(instead.contains(&answer), "{check}");
        } else {
            // Without a deviation, the rule itself allows the code.
            let rule = line_after(checks, format!("- `{check}` ")).unwrap();
            assert!(rule.contains(&close.unwrap().1.0.to_string()), "{check}");
        }
    }
}

/// `AMQP_CONVERSATIONS=1000` selects the full size.
fn count() -> u64 {
    std::env::var("AMQP_CONVERSATIONS").map_or(20, |count| count.parse().unwrap())
}

async fn converse(address: SocketAddr, mut client: Peer) -> Peer {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.set_nodelay(true).unwrap();
    let mut buffer = vec![0; 1 << 16];
    loop {
        // After a fatal error the broker may not read any more. Its last frames still count.
        let _ = socket.write_all(&client.take_output()).await;
        if client.is_over() {
            return client;
        }
        match soon("an answer", socket.read(&mut buffer)).await {
            Ok(0) | Err(_) => client.handle_end_of_stream(),
            Ok(len) => client.handle_input(&buffer[..len]),
        }
    }
}

async fn valid_ones(broker: &Broker) {
    const DEPTHS: [&str; 12] = [
        "client basic.publish",
        "client basic.ack",
        "client basic.nack",
        "client basic.reject",
        "client queue.bind",
        "server basic.deliver",
        "server basic.get-ok",
        "server basic.ack",
        "server basic.return",
        "server tx.commit-ok",
        "server tx.rollback-ok",
        "server channel.close-ok",
    ];
    let vhost = broker.vhost("conversations").await;
    let start = |number| {
        let client = Peer::client(&seed(number)).virtual_host(&vhost.name);
        async move { (number, converse(broker.address(), client).await) }
    };
    let mut ended = stream::iter(0..count()).map(start).buffer_unordered(8);
    let mut reached = BTreeMap::from(DEPTHS.map(|depth| (depth, 0)));
    while let Some((number, client)) = ended.next().await {
        assert!(
            matches!(client.verdict(), Ok(None)),
            "seed {number}: {:?}",
            client.verdict()
        );
        let transcript = client.transcript();
        for (depth, count) in &mut reached {
            let (side, method) = depth.split_once(' ').unwrap();
            let mut lines = transcript.lines();
            *count += u64::from(
                lines.any(|it| it.starts_with(side) && it.split(' ').nth(3) == Some(method)),
            );
        }
    }
    println!("of {}: {reached:#?}", count());
    assert!(reached.values().all(|it| it * 10 >= count()), "{reached:?}");
}

async fn violations(broker: &Broker, differences: &[(Violation, Close, &str)]) {
    let vhost = broker.vhost("violations").await;
    let each = 2 + count() / 50;
    let cases = Violation::OF_CLIENTS
        .iter()
        .flat_map(|it| (0..each).map(move |_| *it));
    let start = |(violation, number)| {
        let client = Peer::client(&seed(number))
            .virtual_host(&vhost.name)
            .violation(violation);
        async move {
            (
                violation,
                number,
                converse(broker.address(), client).await.verdict(),
            )
        }
    };
    let mut ended = stream::iter(cases.zip(0..)).map(start).buffer_unordered(16);
    while let Some((violation, number, verdict)) = ended.next().await {
        let is_right = match (differences.iter().find(|it| it.0 == violation), &verdict) {
            (None, Ok(answered)) => *answered == Some(violation),
            (Some((_, None, _)), Err(failure)) => {
                failure.to_string().starts_with("the stream ended")
            }
            (Some((_, close, _)), Err(failure)) => failure.close() == *close,
            _ => false,
        };
        assert!(is_right, "{violation:?}, seed {number}: {verdict:?}");
    }
}
