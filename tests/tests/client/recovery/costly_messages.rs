//! Messages for which the broker closes the connection.

use amqp_client::client::FailureReason;
use amqp_client::codec::ReplyCode;
use futures_util::future::join_all;

use super::*;

#[tokio::test]
async fn a_message_that_costs_a_connection_fails_alone() {
    let (broker, client) = stage().await;
    client.declare(exchanges(1)).await.unwrap();
    let fault = broker.on_publish("x0").key("20");
    fault
        .close(ReplyCode::INTERNAL_ERROR, "INTERNAL_ERROR")
        .always();
    // The close overtakes the confirms of the others.
    broker.on_publish("x0").hold().times(20);
    let publisher = client.publisher();
    let publish = |key: u32| publisher.publish("x0", key.to_string(), message("tea"));
    let mut results = join_all((0..=20).map(publish)).await;
    let failure = results.pop().unwrap().unwrap_err();
    assert!(matches!(failure.reason, FailureReason::Unknown(_)));
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(client.metrics().reconnects, 1);
}
