//! Many short connections share one, and leave nothing behind however they end.

use std::net::SocketAddr;
use std::time::Duration;

use amqp_codec::{ProtocolHeader, ReplyCode, Table, basic, channel, connection, queue, short};
use amqp_tests::wire::DEADLINE;
use amqp_tests::{Broker, RawClient, drain};
use tokio::time::{sleep, timeout};

use crate::{SHARED_NAMES, python, start};

#[tokio::test]
async fn pools_the_channels_of_200_pika_connections() {
    let (broker, vhost, gateway) = start(SHARED_NAMES).await;
    let address = gateway.address;
    let mut client = RawClient::open(address, "/").await;
    client.open_channel(1).await;
    for queue in ["all", "empty", "large"] {
        client.declare(1, queue, Table::EMPTY).await;
    }
    let shared = listed(&broker, "rabbit_networking:connection_info_all", &vhost).await;
    assert_eq!(shared.matches('<').count(), 1, "{shared}");

    // Its channel closes only if the gateway disconnects it.
    let _silent = fall_silent(address).await;
    let slow = stop_reading(address).await;
    python("pooling.py", &[&address.port().to_string()]).await;
    cross_closes(&mut client).await;
    open_a_channel_twice(address).await;
    drop(slow);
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

    let mut client = RawClient::open(address, "/").await;
    client.open_channel(1).await;
    broker.close_connections(&vhost, "an operator").await;
    client.declare(1, "after", Table::EMPTY).await;
}

/// The process ids of the virtual host's connections or channels, as an Erlang list.
async fn listed(broker: &Broker, function: &str, vhost: &str) -> String {
    let pattern = format!("[{{pid, Pid}}, {{vhost, <<\"{vhost}\">>}}]");
    let expression = format!("[Pid || {pattern} <- {function}([pid, vhost])]");
    broker.eval(&expression).await
}

/// At 1 MiB each, these are more than the sockets can hold.
const LARGE_MESSAGES: usize = 32;

/// Returns a consumer that reads none of its messages.
async fn stop_reading(gateway: SocketAddr) -> RawClient {
    let mut client = RawClient::open(gateway, "/").await;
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

/// Returns a client that has agreed to heartbeats, but sends none.
async fn fall_silent(gateway: SocketAddr) -> RawClient {
    let mut client = RawClient::connect(gateway).await;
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
        virtual_host: short!("/"),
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
        // In one write, the closes cross in the gateway. Otherwise they cross before it.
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
async fn open_a_channel_twice(gateway: SocketAddr) {
    let mut client = RawClient::open(gateway, "/").await;
    client.open_channel(1).await;
    client.send(1, channel::Open::default()).await;
    let close: connection::Close = client.expect(0).await;
    assert_eq!(close.reply_code, ReplyCode::CHANNEL_ERROR);
}
