//! Which connections are lent again, and what the close-ok of the gateway proves.

use amqp_codec::{MethodId, ReplyCode, Table, basic, channel, connection, queue, short, tx};
use amqp_tests::proxy::Ending;

use crate::{LONG_REUSE, Setup, consume, eventually, exclusive_queue, goodbye};

#[derive(Debug, Clone, Copy)]
enum Leftover {
    OpenChannel,
    ClosedChannel,
    UnackedMessage,
    OpenTransaction,
    ChannelError,
    ExclusiveQueue,
    HalfAMessage,
    NewSecret,
}

#[tokio::test]
async fn a_connection_is_lent_again_only_if_its_client_has_left_nothing_behind() {
    let setup = Setup::start(LONG_REUSE).await;
    let mut direct = setup.direct().await;
    direct.declare(1, "jobs", Table::EMPTY).await;
    direct.publish(1, "", "jobs", b"only").await;

    for (leftover, new_connections) in [
        (Leftover::OpenChannel, 0),
        (Leftover::ClosedChannel, 0),
        (Leftover::UnackedMessage, 0),
        (Leftover::OpenTransaction, 0),
        (Leftover::ChannelError, 1),
        (Leftover::ExclusiveQueue, 1),
        (Leftover::HalfAMessage, 1),
        (Leftover::NewSecret, 1),
    ] {
        let mut client = setup.client().await;
        leave(&mut client, leftover).await;
        client.send(0, goodbye()).await;
        client.skip_to::<connection::CloseOk>(0).await;

        let before = setup.connections();
        let mut next = setup.client().await;
        let opened = setup.connections() - before;
        assert_eq!(opened, new_connections, "{leftover:?}");
        eventually(async || next.message_count(1, "jobs").await == 1).await;
        next.close().await;
    }
}

async fn leave(client: &mut amqp_tests::RawClient, leftover: Leftover) {
    match leftover {
        Leftover::OpenChannel => {}
        Leftover::ClosedChannel => {
            let close = channel::Close::new(ReplyCode::REPLY_SUCCESS, "");
            client.call::<channel::CloseOk>(1, close).await;
        }
        Leftover::UnackedMessage => {
            client.call::<basic::ConsumeOk>(1, consume("jobs")).await;
            client.expect_content::<basic::Deliver>(1).await;
        }
        Leftover::OpenTransaction => {
            client.call::<tx::SelectOk>(1, tx::Select {}).await;
            client.publish(1, "", "jobs", b"uncommitted").await;
        }
        // The error comes while the gateway holds the close.
        Leftover::ChannelError => client.publish(1, "missing", "", b"").await,
        Leftover::ExclusiveQueue => {
            client.call::<queue::DeclareOk>(1, exclusive_queue()).await;
        }
        Leftover::HalfAMessage => client.send(1, basic::Publish::default()).await,
        Leftover::NewSecret => {
            let update = connection::UpdateSecret {
                new_secret: "guest".into(),
                reason: short!(""),
            };
            client.call::<connection::UpdateSecretOk>(0, update).await;
        }
    }
}

#[tokio::test]
async fn the_publishes_before_a_close_are_stored() {
    let setup = Setup::start(LONG_REUSE).await;
    let mut direct = setup.direct().await;
    direct.declare(1, "jobs", Table::EMPTY).await;
    for _ in 0..20 {
        let mut client = setup.client().await;
        for _ in 0..50 {
            client.publish(1, "", "jobs", b"job").await;
        }
        client.send(0, goodbye()).await;
        // The close-ok of the channel is the gateway's own.
        let (_, connection::CloseOk {}) = client.expect_any().await;
    }
    eventually(async || direct.message_count(1, "jobs").await == 1000).await;
    assert_eq!(setup.connections(), 1);
}

#[tokio::test]
async fn a_close_is_not_answered_if_the_publishes_before_it_were_lost() {
    let setup = Setup::start(LONG_REUSE).await;
    let mut client = setup.client().await;
    let link = setup.proxy.link(0).await;
    link.to_client().hold();
    client.publish(1, "", "jobs", b"job").await;
    client.send(0, goodbye()).await;

    eventually(async || setup.proxy.count(MethodId::CHANNEL_CLOSE) == 1).await;
    link.cut(Ending::Reset);
    assert!(client.next().await.is_end());
}

#[tokio::test]
async fn the_broker_sees_a_client_that_leaves_without_a_close() {
    let setup = Setup::start(LONG_REUSE).await;
    drop(setup.client().await);
    setup.proxy.link(0).await.ended().await;
}

#[tokio::test]
async fn an_idle_connection_that_the_broker_has_closed_is_not_lent() {
    let setup = Setup::start(LONG_REUSE).await;
    setup.client().await.close().await;
    setup.broker.close_connections(&setup.vhost, "test").await;
    setup.proxy.link(0).await.ended().await;
    setup.client().await;
}

#[tokio::test]
async fn idle_connections_that_have_vanished_fail_one_client_and_hang_none() {
    let setup = Setup::start(LONG_REUSE).await;
    for client in [setup.client().await, setup.client().await] {
        client.close().await;
    }
    for link in setup.proxy.links() {
        link.to_client().hold();
    }

    let mut client = amqp_tests::RawClient::open(setup.gateway.address, &setup.vhost).await;
    client.send(1, channel::Open::default()).await;
    let close: connection::Close = client.expect(0).await;
    assert_eq!(close.reply_code, ReplyCode::CONNECTION_FORCED);
    setup.client().await;
    assert_eq!(setup.connections(), 3);
}
