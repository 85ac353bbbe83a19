//! A client has what a connection of its own would give it, whatever the others do.

use amqp_codec::{ProtocolHeader, ReplyCode, Table, basic, channel, connection, queue, short};
use amqp_tests::RawClient;

use crate::{LONG_REUSE, Setup, consume, eventually, exclusive_queue, queue_type};

#[tokio::test]
async fn a_mistake_costs_a_neighbour_no_delivery_and_leaves_no_gap_in_its_stream() {
    let setup = Setup::start(LONG_REUSE).await;
    let mut direct = setup.direct().await;
    direct.declare(1, "jobs", queue_type("quorum")).await;
    direct.declare(1, "log", queue_type("stream")).await;
    direct.publish(1, "", "jobs", b"precious").await;

    setup.client().await.close().await;
    let mut neighbour = setup.client().await;
    neighbour.call::<basic::ConsumeOk>(1, consume("jobs")).await;
    neighbour.expect_content::<basic::Deliver>(1).await;
    neighbour.open_channel(2).await;
    let qos = basic::Qos {
        prefetch_count: 100,
        ..Default::default()
    };
    neighbour.call::<basic::QosOk>(2, qos).await;
    neighbour.call::<basic::ConsumeOk>(2, consume("log")).await;

    // More often than the queue's delivery limit of 20.
    for number in 0..25 {
        let mut other = setup.client().await;
        let delete = queue::Delete {
            queue: short!("jobs"),
            if_unused: true,
            ..Default::default()
        };
        other.send(1, delete).await;
        let close: connection::Close = other.expect(0).await;
        assert_eq!(close.reply_code, ReplyCode::NOT_IMPLEMENTED);
        direct.publish(1, "", "log", &[number]).await;
    }
    for number in 0..25 {
        let delivery = neighbour.expect_content::<basic::Deliver>(2).await;
        assert_eq!(delivery.body[..], [number]);
    }
    // A second delivery would come before this reply.
    assert_eq!(neighbour.message_count(1, "jobs").await, 0);
    neighbour.close().await;
    eventually(async || direct.message_count(1, "jobs").await == 1).await;
}

#[tokio::test]
async fn an_exclusive_queue_is_locked_and_ends_with_its_client() {
    let setup = Setup::start(LONG_REUSE).await;
    let refusal = async |mut other: RawClient| {
        let close: channel::Close = other.call(1, consume("mine")).await;
        close.reply_code
    };
    let mut owner = setup.client().await;
    owner.call::<queue::DeclareOk>(1, exclusive_queue()).await;
    for other in [setup.client().await, setup.direct().await] {
        assert_eq!(refusal(other).await, ReplyCode::RESOURCE_LOCKED);
    }

    owner.close().await;
    assert_eq!(refusal(setup.client().await).await, ReplyCode::NOT_FOUND);
}

#[tokio::test]
async fn a_borrower_hears_the_brokers_own_product_version_and_capabilities() {
    let setup = Setup::start(LONG_REUSE).await;
    let start = async |address| {
        let mut client = RawClient::connect(address).await;
        client.send_protocol(ProtocolHeader::AMQP_0_9_1).await;
        client.expect::<connection::Start>(0).await
    };
    setup.client().await.close().await;

    let told = start(setup.gateway.address).await;
    assert_eq!(told, start(setup.broker.address()).await);
    assert_eq!(setup.connections(), 1);
}

/// AMQPStorm's frames have eight bytes too many, and a worker's retry can have the header `BCC`.
#[tokio::test]
async fn a_message_that_the_broker_takes_passes() {
    let setup = Setup::start(LONG_REUSE).await;
    let mut client = setup.client().await;
    for queue in ["first", "second"] {
        client.declare(1, queue, Table::EMPTY).await;
    }
    let publish = basic::Publish {
        routing_key: short!("first"),
        ..Default::default()
    };
    let keys = amqp_codec::Array::from_iter(["second"]);
    let properties = basic::Properties {
        headers: Some(
            Table::try_from_iter([("BCC", amqp_codec::Value::from(keys))])
                .unwrap()
                .into(),
        ),
        ..Default::default()
    };
    let body = Vec::from_iter((0..500_000).map(|index| (index % 251) as u8));
    let (frame_max, mut bytes) = (client.frame_max() + 8, Vec::new());
    amqp_codec::content::encode(1, &publish, &properties, &body, frame_max, &mut bytes).unwrap();
    client.send_bytes(bytes).await;
    client.close().await;

    let mut client = setup.client().await;
    for queue in ["first", "second"] {
        eventually(async || client.message_count(1, queue).await == 1).await;
        assert!(client.get(1, queue).await.unwrap().body == body);
    }
    assert_eq!(setup.connections(), 1);
}
