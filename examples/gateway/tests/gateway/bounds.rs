//! The limits on clients, idle connections and buffers.

use amqp_codec::{ProtocolHeader, Table, basic, connection};
use amqp_tests::RawClient;
use amqp_tests::proxy::Ending;
use tokio::time::{Duration, sleep};

use crate::{Setup, consume, eventually};

#[tokio::test]
async fn a_client_above_the_limit_waits_until_one_leaves() {
    let setup = Setup::start(&["--client-max", "1"]).await;
    let first = setup.client().await;
    let mut second = RawClient::connect(setup.gateway.address).await;
    second.send_protocol(ProtocolHeader::AMQP_0_9_1).await;
    second.expect_silence(Duration::from_millis(300)).await;
    first.close().await;
    second.expect::<connection::Start>(0).await;
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_client_that_reads_nothing_loses_its_place_after_a_reset_by_the_broker() {
    let setup = Setup::start(&["--client-max", "1"]).await;
    let mut first = setup.client().await;
    first.forget_transcript();
    first.declare(1, "backlog", Table::EMPTY).await;
    for _ in 0..32 {
        first.publish(1, "", "backlog", &[0; 1 << 20]).await;
    }
    eventually(async || first.message_count(1, "backlog").await == 32).await;
    first.call::<basic::ConsumeOk>(1, consume("backlog")).await;
    sleep(Duration::from_secs(1)).await;

    setup.proxy.link(0).await.cut(Ending::Reset);
    setup.client().await;
}

#[tokio::test]
async fn the_oldest_idle_connection_above_the_limit_is_closed() {
    let setup = Setup::start(&["--idle-max", "1", "--reuse-seconds", "3600"]).await;
    for client in [setup.client().await, setup.client().await] {
        client.close().await;
    }
    setup.proxy.link(0).await.ended().await;
    setup.client().await;
    assert_eq!(setup.connections(), 2);
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_side_that_reads_nothing_stops_the_other() {
    const BODY: &[u8] = &[0; 1 << 20];
    const BACKLOG: u32 = 64;
    let setup = Setup::start(&[]).await;
    let mut client = setup.client().await;
    client.forget_transcript();
    client.declare(1, "backlog", Table::EMPTY).await;
    let at_rest = setup.gateway.peak_mib();

    let link = setup.proxy.link(0).await;
    link.to_server().hold();
    let publishing = async {
        for _ in 0..BACKLOG {
            client.publish(1, "", "backlog", BODY).await;
        }
    };
    let release = async {
        sleep(Duration::from_secs(1)).await;
        link.to_server().release();
    };
    tokio::join!(publishing, release);
    eventually(async || client.message_count(1, "backlog").await == BACKLOG).await;

    client.call::<basic::ConsumeOk>(1, consume("backlog")).await;
    sleep(Duration::from_secs(1)).await;
    for _ in 0..BACKLOG {
        assert!(client.expect_content::<basic::Deliver>(1).await.body == BODY);
    }
    let growth = setup.gateway.peak_mib() - at_rest;
    assert!(growth <= 4, "{growth} MiB");
}
