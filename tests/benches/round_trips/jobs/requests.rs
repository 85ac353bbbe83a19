//! Requests and replies, with one side behind the slow link.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::prelude::*;
use futures_util::{StreamExt, stream};
use tokio::sync::oneshot;

use crate::trial::{Trial, number, timed};

/// More than a server takes at once, so that the server sets the pace.
const WAITING_REQUESTS: usize = 100;

/// Sends one request after the other.
pub(super) async fn request(trial: &Trial) -> Duration {
    converse(trial, &trial.client, &trial.near, 1).await
}

/// Answers a backlog of requests.
pub(super) async fn server(trial: &Trial) -> Duration {
    converse(trial, &trial.near, &trial.client, WAITING_REQUESTS).await
}

async fn converse(trial: &Trial, asking: &Client, serving: &Client, at_once: usize) -> Duration {
    let echo = |request: Arc<Delivery>| {
        let reply = Message::new(request.body().to_vec());
        ready(Ok::<_, HandlerError>(reply))
    };
    let (stop, stopped) = oneshot::channel();
    let stopped = async { stopped.await.unwrap_or_default() };
    let server = tokio::spawn(serving.server(&trial.queue).run(echo, stopped));

    let requester = asking.requester();
    let ask = async |sent: usize| {
        let reply = requester.request(&trial.queue, Message::new(sent.to_string()));
        assert_eq!(number(reply.await.unwrap().body()), sent);
    };
    // The first reply shows that both sides have started.
    ask(0).await;
    let time = timed(stream::iter(0..trial.size).for_each_concurrent(at_once, &ask)).await;

    stop.send(()).unwrap();
    server.await.unwrap().unwrap();
    trial.expect_left(0).await;
    time
}
