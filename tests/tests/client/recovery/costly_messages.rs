//! Messages for which the broker closes the connection.

use amqp_client::client::FailureReason;
use amqp_client::codec::ReplyCode;
use amqp_tests::Version;
use futures_util::future::join_all;

use super::*;

/// Each way to publish meets a key of its own, for which the broker closes the connection.
async fn fails_apart(client: &Client, exchange: &str, bad_key: &str) {
    let (publisher, requester) = (client.publisher(), client.requester().exchange(exchange));
    let publish = |key: String| {
        let publisher = &publisher;
        async move { publisher.publish(exchange, &key, message("tea")).await }
    };
    let keys = (0..20).map(|number| format!("good{number}"));
    let mut results = join_all(keys.chain([format!("{bad_key}0")]).map(publish)).await;
    let failure = results.pop().unwrap().unwrap_err();
    assert!(matches!(failure.reason, FailureReason::Unknown(_)));
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(client.metrics().reconnects, 1);
    publish(format!("{bad_key}0")).await.unwrap_err();
    for _ in 0..2 {
        let mut batch = publisher.batch();
        batch.add(exchange, &format!("{bad_key}1"), message("tea"));
        batch.finish().await.remove(0).unwrap_err();
        let key = format!("{bad_key}2");
        requester.request(&key, message("tea")).await.unwrap_err();
    }
    publish("good".to_owned()).await.unwrap();
    assert_eq!(client.metrics().reconnects, 3);
}

#[tokio::test]
async fn a_message_that_costs_a_connection_fails_apart() {
    let (broker, client) = stage().await;
    client.declare(exchanges(1)).await.unwrap();
    let _faults = ["bad0", "bad1", "bad2"].map(|key| {
        let fault = broker.on_publish("x0").key(key);
        (fault.close(ReplyCode::INTERNAL_ERROR, "INTERNAL_ERROR")).always()
    });
    fails_apart(&client, "x0", "bad").await;
}

/// The text that refuses the key is too long for a frame, so the channel crashes.
#[tokio::test]
async fn a_long_forbidden_key_fails_apart_on_v4_3() {
    let node = amqp_tests::Broker::shared(Version::V4_3).await;
    let client = connect(options(node.address())).await;
    let topology = durable("guarded")
        .exchange(ExchangeDeclare::new("guarded", ExchangeKind::Topic))
        .binding(Binding::queue("guarded").to("guarded").key("#"));
    client.declare(topology).await.unwrap();
    let forbid = r#"rabbit_auth_backend_internal:set_topic_permissions(
        <<"guest">>, <<"/">>, <<"guarded">>, <<"^good">>, <<".*">>, <<"test">>)"#;
    assert_eq!(node.eval(forbid).await, "ok");
    fails_apart(&client, "guarded", &"茶".repeat(60)).await;
}
