//! A broker that closes each connection just after the handshake.

use amqp_client::Consume;
use amqp_client::client::{FailureReason, NotSentReason};
use amqp_client::codec::{ReplyCode, connection};

use super::*;
use crate::fixtures::scripted_server::scripted;

const TEXT: &str = "the account is suspended";

fn client_closed_with(code: u16, is_separate: bool) -> Client {
    let (options, mut servers) = scripted();
    tokio::spawn(async move {
        while let Some(mut peer) = servers.0.recv().await {
            tokio::spawn(async move {
                peer.handshake(Default::default()).await;
                let close = connection::Close {
                    reply_code: ReplyCode(code),
                    reply_text: TEXT.try_into().unwrap(),
                    ..Default::default()
                };
                peer.send(0, close).await;
                tokio::time::sleep(Duration::from_millis(1)).await;
            });
        }
    });
    let options = options.backoff(Duration::from_secs(4), Duration::from_secs(4));
    match is_separate {
        true => Client::start(options.separate_connections()).unwrap(),
        false => Client::start(options).unwrap(),
    }
}

fn causes<T>(result: Result<T, impl std::error::Error>) -> String {
    let error = result.err().unwrap();
    let chain = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    chain.map(|cause| format!("{cause}: ")).collect()
}

#[tokio::test(start_paused = true)]
async fn each_call_has_the_reason_of_the_broker() {
    for (code, is_separate) in [(403, false), (530, false), (403, true)] {
        let client = client_closed_with(code, is_separate);
        let tea = || message("tea");
        let errors = [
            causes(client.declare(durable("work")).await),
            causes(client.delete(durable("work")).await),
            causes(client.consume(Consume::new("work")).await),
            causes(client.get("work").await),
            causes(client.publisher().publish("", "work", tea()).await),
            causes(client.fire_and_forget().publish("", "work", tea()).await),
            causes(client.transaction().publish("", "work", tea()).await),
            causes(client.requester().request("work", tea()).await),
        ];
        assert!(errors.iter().all(|it| it.contains(TEXT)), "{errors:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_forced_close_is_an_outage() {
    let client = client_closed_with(320, false);
    let error = causes(client.declare(durable("work")).await);
    assert!(error.contains(TEXT), "{error}");
    let published = client.publisher().publish("", "work", message("tea")).await;
    let reason = published.unwrap_err().reason;
    let is_outage = matches!(reason, FailureReason::NotSent(NotSentReason::Disconnected));
    assert!(is_outage, "{reason:?}");
}
