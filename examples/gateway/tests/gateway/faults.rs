//! Clients that do not read, and brokers that do not.

use amqp_codec::{ReplyCode, Table, basic, channel, connection, short};
use amqp_tests::proxy::{Ending, Proxy};
use amqp_tests::wire::DEADLINE;
use amqp_tests::{Broker, RawClient, Version, drain};
use tokio::time::{Duration, sleep, timeout};

use crate::{Gateway, SHARED_NAMES, start};

const BODY: usize = 16 << 10;
/// 160 MiB.
const BACKLOG: u32 = 10_000;

async fn behind_a_proxy() -> (Proxy, Gateway, String) {
    let broker = Broker::shared(Version::V4_3).await;
    let vhost = broker.vhost("held").await.name;
    let proxy = Proxy::start(broker.address()).await;
    let gateway = Gateway::start(&proxy.uri(&vhost), SHARED_NAMES).await;
    (proxy, gateway, vhost)
}

async fn ready(client: &mut RawClient) -> u32 {
    let declare = amqp_codec::queue::Declare {
        queue: short!("backlog"),
        passive: true,
        ..Default::default()
    };
    let ok: amqp_codec::queue::DeclareOk = client.call(1, declare).await;
    ok.message_count
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_consumer_that_reads_nothing_leaves_the_backlog_with_the_broker() {
    let (_broker, _, gateway) = start(SHARED_NAMES).await;
    let mut other = RawClient::open(gateway.address, "/").await;
    other.open_channel(1).await;
    other.declare(1, "backlog", Table::EMPTY).await;
    for _ in 0..BACKLOG {
        other.publish(1, "", "backlog", &[0; BODY]).await;
    }

    let mut stalled = RawClient::open(gateway.address, "/").await;
    for (number, no_ack) in [(1, false), (2, true)] {
        let consume = basic::Consume {
            queue: short!("backlog"),
            no_ack,
            no_wait: true,
            ..Default::default()
        };
        let mut bytes = Vec::new();
        amqp_codec::frame::encode_method(number, &channel::Open::default(), &mut bytes).unwrap();
        amqp_codec::frame::encode_method(number, &consume, &mut bytes).unwrap();
        stalled.send_bytes(bytes).await;
    }
    let settled = async {
        let mut last = BACKLOG;
        loop {
            sleep(Duration::from_secs(1)).await;
            let now = ready(&mut other).await;
            if now == std::mem::replace(&mut last, now) && now <= BACKLOG - 2256 {
                return now;
            }
        }
    };
    let left = timeout(DEADLINE, settled).await.unwrap();
    // The sockets hold some more of those without acks.
    assert!(left > BACKLOG / 2, "{left}");
    assert!(gateway.peak_mib() < 120, "{} MiB", gateway.peak_mib());

    drop(stalled);
    let requeued = async {
        while ready(&mut other).await < left + 2200 {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(DEADLINE, requeued).await.unwrap();
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_broker_that_reads_nothing_stops_the_publisher() {
    let (proxy, gateway, vhost) = behind_a_proxy().await;
    let mut client = RawClient::open(gateway.address, "/").await;
    client.open_channel(1).await;
    client.declare(1, "backlog", Table::EMPTY).await;

    let link = proxy.links().remove(0);
    link.to_server().hold();
    let mut publishing = Box::pin(async {
        for _ in 0..BACKLOG {
            client.publish(1, "", "backlog", &[0; BODY]).await;
        }
    });
    let early = timeout(Duration::from_secs(3), &mut publishing).await;
    assert!(early.is_err(), "the gateway has taken all messages");
    assert!(gateway.peak_mib() < 80, "{} MiB", gateway.peak_mib());

    link.to_server().release();
    publishing.await;
    client.close().await;
    let stored = drain(proxy.address(), &vhost, "backlog").await;
    assert_eq!(stored.len(), BACKLOG as usize);
}

#[tokio::test]
async fn a_slow_consumer_without_acks_takes_no_more_than_it_reads() {
    let (_broker, _, gateway) = start(SHARED_NAMES).await;
    let mut other = RawClient::open(gateway.address, "/").await;
    other.open_channel(1).await;
    other.declare(1, "backlog", Table::EMPTY).await;
    for _ in 0..700 {
        other.publish(1, "", "backlog", &[0; 200_000]).await;
    }
    ready(&mut other).await;

    let mut slow = RawClient::open(gateway.address, "/").await;
    slow.open_channel(1).await;
    let consume = basic::Consume {
        queue: short!("backlog"),
        no_ack: true,
        ..Default::default()
    };
    slow.call::<basic::ConsumeOk>(1, consume).await;
    for _ in 0..50 {
        slow.expect_content::<basic::Deliver>(1).await;
        sleep(Duration::from_millis(20)).await;
    }
    // The sockets hold up to 50 more.
    let left = ready(&mut other).await;
    assert!(left >= 700 - 50 - 256 - 100, "{left}");
}

#[tokio::test]
async fn a_close_is_not_answered_with_ok_alone_if_publishes_were_lost() {
    let (proxy, gateway, _) = behind_a_proxy().await;
    let mut client = RawClient::open(gateway.address, "/").await;
    client.open_channel(1).await;
    let link = proxy.links().remove(0);
    link.to_server().hold();

    let mut bytes = Vec::new();
    let publish = basic::Publish::default();
    amqp_codec::content::encode(
        1,
        &publish,
        &basic::Properties::EMPTY,
        b"a",
        4096,
        &mut bytes,
    )
    .unwrap();
    let close = connection::Close::new(ReplyCode::REPLY_SUCCESS, "");
    amqp_codec::frame::encode_method(0, &close, &mut bytes).unwrap();
    client.send_bytes(bytes).await;
    // The gateway has read both when it has answered a later client.
    RawClient::open(gateway.address, "/").await;
    link.cut(Ending::Reset);
    let close: connection::Close = client.expect(0).await;
    assert_eq!(close.reply_code, ReplyCode::CONNECTION_FORCED);
}

#[tokio::test]
async fn a_refusal_just_before_a_close_leaves_no_consumer_behind() {
    let (_broker, _, gateway) = start(SHARED_NAMES).await;
    let transient = amqp_codec::queue::Declare {
        queue: short!("transient"),
        ..Default::default()
    };
    let mut first = RawClient::open(gateway.address, "/").await;
    first.open_channel(1).await;
    first.send(1, transient.clone()).await;
    first.expect::<connection::Close>(0).await;

    let mut other = RawClient::open(gateway.address, "/").await;
    other.open_channel(1).await;
    other.declare(1, "backlog", Table::EMPTY).await;
    other.publish(1, "", "backlog", b"a").await;
    let mut client = RawClient::open(gateway.address, "/").await;
    client.open_channel(1).await;
    let consume = basic::Consume {
        queue: short!("backlog"),
        ..Default::default()
    };
    client.call::<basic::ConsumeOk>(1, consume).await;
    client.expect_content::<basic::Deliver>(1).await;

    // This time the gateway refuses the queue, while the close of the channel is still unsent.
    let mut bytes = Vec::new();
    let close = connection::Close::new(ReplyCode::REPLY_SUCCESS, "");
    amqp_codec::frame::encode_method(1, &transient, &mut bytes).unwrap();
    amqp_codec::frame::encode_method(0, &close, &mut bytes).unwrap();
    client.send_bytes(bytes).await;
    let refusal: connection::Close = client.expect(0).await;
    assert_eq!(refusal.reply_code, ReplyCode::INTERNAL_ERROR);
    drop(client);

    let requeued = async {
        while ready(&mut other).await == 0 {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(DEADLINE, requeued).await.unwrap();
}

#[tokio::test]
async fn a_client_is_told_if_there_is_no_broker() {
    let broker = Broker::shared(Version::V4_3).await;
    let gateway = Gateway::start(&format!("amqp://{}/missing", broker.address()), &[]).await;
    let opened = async {
        let connection = amqp_client::Connection::open(gateway.uri()).await;
        let connection = connection.map_err(|error| format!("{error:#}"))?;
        (connection.open_channel().await).map_err(|error| format!("{error:#}"))
    };
    let error = opened.await.unwrap_err();
    assert!(error.contains("no broker"), "{error}");
}
