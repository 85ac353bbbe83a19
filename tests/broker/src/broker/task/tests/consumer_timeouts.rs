//! What follows when a consumer of a quorum queue holds its messages for too long.

use amqp_codec::basic::CancelOk;
use amqp_codec::{Value, queue, table};

use super::*;
use crate::Broker;

/// A consumer with a timeout of 5 seconds. It gets one message now, and one a second later.
async fn slow_consumer(broker: &Arc<Shared>) -> (Client, Queue) {
    let queue = Queue::new(Arc::clone(broker), "/", "orders");
    let declare = queue::Declare {
        durable: true,
        arguments: table! { "x-queue-type" => "quorum", "x-consumer-timeout" => 5000 },
        ..Default::default()
    };
    queue.declare_with(declare).unwrap();

    let mut client = Client::open(broker).await;
    let consume = Consume {
        queue: short!("orders"),
        consumer_tag: short!("slow"),
        ..Default::default()
    };
    client.send(1, consume).await;
    for _ in 0..2 {
        assert!(queue.put("tea"));
        assert_eq!(client.close().await, None);
    }
    (client, queue)
}

#[tokio::test(start_paused = true)]
async fn a_consumer_of_4_4_ends_at_its_cancel_ok_or_after_ten_seconds() {
    // The timeout is at second 5. The consumers are counted at the seconds 14 and 16.
    for (version, answer, expected) in [
        (Version::V4_4, None, [1, 0]),
        (Version::V4_4, Some("slow"), [0, 0]),
        (Version::V4_4, Some("other"), [1, 0]),
        (Version::V4_3, None, [1, 1]),
    ] {
        let broker = Broker::builder().version(version).start().await.unwrap();
        let (mut client, queue) = slow_consumer(&broker.shared).await;
        sleep(5 * SECOND).await;
        client.expect(MethodId::BASIC_CANCEL).await;
        if let Some(tag) = answer {
            let consumer_tag = tag.try_into().unwrap();
            client.send(1, CancelOk { consumer_tag }).await;
        }

        sleep(7 * SECOND).await;
        let early = queue.consumers();
        sleep(2 * SECOND).await;
        assert_eq!([early, queue.consumers()], expected, "{version} {answer:?}");
        if version == Version::V4_4 {
            // The second message has brought no second basic.cancel.
            client.send(1, amqp_codec::basic::Qos::default()).await;
            client.expect(MethodId::BASIC_QOS_OK).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_can_close_the_channel_instead() {
    let builder = Broker::builder().version(Version::V4_4);
    let broker = builder
        .close_channel_at_consumer_timeout()
        .start()
        .await
        .unwrap();
    let (mut client, queue) = slow_consumer(&broker.shared).await;
    sleep(5 * SECOND).await;

    let text = "0.0 PRECONDITION_FAILED - delivery acknowledgement on channel 1 timed out. This \
                timeout value can be configured, see consumers doc guide to learn more";
    assert_eq!(client.close().await.as_deref(), Some(text));
    assert_eq!((queue.consumers(), queue.ready()), (0, 2));
}

#[tokio::test]
async fn only_4_4_announces_that_it_accepts_cancel_ok() {
    for (version, expected) in [(Version::V4_3, None), (Version::V4_4, Some(true))] {
        let broker = broker_like(version, Config::default());
        let Some(Value::Table(capabilities)) = broker.config.server_properties.get("capabilities")
        else {
            panic!("{version} has no capabilities");
        };
        assert_eq!(capabilities.get_bool("accept_consumer_cancel_ok"), expected);
    }
}
